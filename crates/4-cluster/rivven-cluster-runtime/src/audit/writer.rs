//! [`Writer`]: writes the entries of the audit log on a thread of its own.

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
        mpsc::{Receiver, RecvTimeoutError},
    },
    time::Duration,
};

use rivven_cluster_config::settings::AuditOutput;
use rivven_transport_rpc::internal::unix_ms;
use rivven_types::{NodeId, internal::lock};
use tokio::{sync::oneshot, time::Instant};

use super::{
    actions,
    entry::{AuditEntry, AuditOutcome, Recorded},
    file::RotatedFile,
    refusals::Refusals,
};

/// Maximum number of entries that wait for the writer. Further ones are lost, and counted.
pub(super) const QUEUE: usize = 4_096;

/// Longest wait for an entry. Afterwards, the writer tells of lost ones if it can write again.
const IDLE: Duration = Duration::from_secs(60);

/// Numbers and problem that the writer reports.
#[derive(Debug, Default)]
pub(super) struct Counters {
    /// Entries that were not written, since the start of the node.
    pub(super) lost: AtomicU64,
    /// Entries that were lost since the last successful write.
    pub(super) gap: AtomicU64,
    /// Refusals that were counted in a later entry instead of being written.
    pub(super) omitted: AtomicU64,
    pub(super) failure: Mutex<Option<String>>,
}

impl Counters {
    pub(super) fn lose(&self, entries: u64) {
        self.lost.fetch_add(entries, Ordering::Relaxed);
        self.gap.fetch_add(entries, Ordering::Relaxed);
    }
}

/// Message to the writer.
pub(super) enum Message {
    Entry(Box<Recorded>),
    /// Answered once everything before it is written.
    Flush(oneshot::Sender<()>),
}

pub(super) struct Writer {
    node: NodeId,
    /// `None` writes to the log stream.
    file: Option<RotatedFile>,
    refusals: Refusals,
    counters: Arc<Counters>,
}

impl Writer {
    pub(super) fn new(node: NodeId, output: &AuditOutput, counters: Arc<Counters>) -> Self {
        let file = match output {
            AuditOutput::File {
                path,
                max_bytes,
                keep,
            } => Some(RotatedFile::new(path.clone(), *max_bytes, *keep)),
            AuditOutput::Log | AuditOutput::Off => None,
        };
        Self {
            node,
            file,
            refusals: Refusals::default(),
            counters,
        }
    }

    /// Writes until the last sender is dropped.
    pub(super) fn run(mut self, queue: &Receiver<Message>) {
        loop {
            let now = Instant::now();
            let wait = self
                .refusals
                .next_end()
                .map_or(IDLE, |end| end.saturating_duration_since(now));
            let first = match queue.recv_timeout(wait) {
                Ok(message) => Some(message),
                Err(RecvTimeoutError::Timeout) => None,
                Err(RecvTimeoutError::Disconnected) => {
                    let last = self.refusals.finish();
                    self.write(last);
                    return;
                }
            };
            let now = Instant::now();
            let mut entries = self.refusals.end(now);
            let mut flushed = Vec::new();
            for message in first.into_iter().chain(queue.try_iter().take(QUEUE)) {
                match message {
                    Message::Entry(entry) => match self.refusals.admit(now, *entry) {
                        Some(entry) => entries.push(entry),
                        None => drop(self.counters.omitted.fetch_add(1, Ordering::Relaxed)),
                    },
                    Message::Flush(done) => {
                        entries.extend(self.refusals.finish());
                        flushed.push(done);
                    }
                }
            }
            self.write(entries);
            for done in flushed {
                let _ = done.send(());
            }
        }
    }

    /// Writes `entries`, or counts them as lost. Entries that were lost before leave an entry with their number.
    pub(super) fn write(&mut self, mut entries: Vec<Recorded>) {
        let count = entries.len() as u64;
        let gap = self.counters.gap.load(Ordering::Relaxed);
        if gap > 0 {
            let outcome = AuditOutcome::Failed(crate::ProblemKind::AuditFailed.code().into());
            let lost = Recorded {
                at_ms: unix_ms(),
                node: self.node,
                entry: AuditEntry::new(actions::AUDIT_LOST, format!("{gap} entries"), outcome),
                omitted: 0,
            };
            entries.insert(0, lost);
        }
        if entries.is_empty() {
            return;
        }
        let Some(file) = &mut self.file else {
            entries.iter().for_each(Recorded::log);
            self.counters.gap.fetch_sub(gap, Ordering::Relaxed);
            return;
        };
        let mut lines = String::new();
        for entry in &entries {
            entry.write(&mut lines);
        }
        let written = file.append(lines.as_bytes());
        let failure = written.as_ref().err().map(|error| {
            let remedy = match error.kind() {
                _ if rivven_disk::is_full(error) => "make room there",
                std::io::ErrorKind::NotFound => "create its directory",
                _ => {
                    rivven_disk::read_only_remedy(error).unwrap_or("make it a file that this user can write")
                }
            };
            format!(
                "the audit log cannot be written to {}: {error}; {remedy}",
                file.path().display()
            )
        });
        match written {
            Ok(()) => drop(self.counters.gap.fetch_sub(gap, Ordering::Relaxed)),
            Err(_) => self.counters.lose(count),
        }
        *lock(&self.counters.failure) = failure;
    }
}
