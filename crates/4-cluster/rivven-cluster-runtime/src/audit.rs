//! [`AuditLog`]: who changed what, from where, and with what outcome.
//!
//! Callers hand over entries and never wait. A thread of its own decides which of them are written (`Refusals`), and
//! writes them to a file or the log stream. `docs/operating/audit.md` describes the entries.

pub mod actions;
mod commands;
mod entry;
mod file;
mod own;
mod refusals;
mod writer;

use std::{
    fmt,
    sync::{
        Arc, OnceLock,
        atomic::Ordering,
        mpsc::{SyncSender, TrySendError, sync_channel},
    },
    time::Duration,
};

use rivven_cluster_config::{
    settings::{AuditConfig, AuditOutput},
    validate::CheckedConfig,
};
use rivven_transport::{Refused, Router, Supervisor};
use rivven_transport_rpc::internal::unix_ms;
use rivven_types::{NodeId, internal::lock};
use tokio::{
    sync::oneshot,
    time::{sleep, timeout},
};

use self::{
    entry::Recorded,
    writer::{Counters, Message, QUEUE, Writer},
};
use crate::{Problem, ProblemKind};

pub use self::entry::{AuditEntry, AuditOutcome};

/// Time that a stopping node waits for the last entries to be written.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// Pause before a flush is requested again, if the queue was full.
const FULL_PAUSE: Duration = Duration::from_millis(1);

/// Audit log of a node. Clones share it.
#[derive(Clone, Debug)]
pub struct AuditLog(Arc<Shared>);

struct Shared {
    node: NodeId,
    config: AuditConfig,
    /// Queue of the writer, which the first entry starts. `None` if its thread could not be started.
    queue: OnceLock<Option<SyncSender<Message>>>,
    counters: Arc<Counters>,
    supervisor: Supervisor,
}

impl fmt::Debug for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shared")
            .field("config", &self.config)
            .finish_non_exhaustive()
    }
}

impl AuditLog {
    /// Audit log of a running node, which also records the refusals of its transport. A simulated node has no threads,
    /// and so records nothing.
    pub(crate) fn of_node(config: &CheckedConfig, router: &Router, is_simulated: bool) -> Self {
        let mut audit = config.audit.clone();
        if is_simulated {
            audit.output = AuditOutput::Off;
        }
        let log = Self::supervised(config.node_id, audit, router.lifecycle().supervisor().clone());
        let observer = log.clone();
        router.observe_refusals(move |refused| observer.refused(refused));
        log
    }

    pub(crate) fn new(node: NodeId, config: AuditConfig) -> Self {
        Self::supervised(node, config, Supervisor::default())
    }

    fn supervised(node: NodeId, config: AuditConfig, supervisor: Supervisor) -> Self {
        Self(Arc::new(Shared {
            node,
            config,
            queue: OnceLock::new(),
            counters: Arc::default(),
            supervisor,
        }))
    }

    /// Records an action. Never waits: if the disk does not keep up, the entry is lost and counted.
    ///
    /// Actions on keys are recorded only with the setting `audit.keys`, except those that the sender was not allowed.
    pub fn record(&self, mut entry: AuditEntry) {
        let AuditConfig { output, keys } = &self.0.config;
        let is_wanted = *keys || !entry.is_about_keys() || entry.is_denied();
        if matches!(output, AuditOutput::Off) || !is_wanted {
            return;
        }
        if entry.is_by_node() {
            entry.who = Some(format!("node/{}", self.0.node));
        }
        let recorded = Recorded {
            at_ms: unix_ms(),
            node: self.0.node,
            entry,
            omitted: 0,
        };
        let sent = match self.0.queue.get_or_init(|| self.start()) {
            Some(queue) => queue.try_send(Message::Entry(Box::new(recorded))),
            None => Err(TrySendError::Full(Message::Entry(Box::new(recorded)))),
        };
        if sent.is_err() {
            self.0.counters.lose(1);
        }
    }

    /// Records a connection or request that the transport refused.
    fn refused(&self, refused: Refused<'_>) {
        let action = refused.method.map_or(actions::CONNECT, |_| actions::REQUEST);
        let outcome = AuditOutcome::Denied(refused.code.to_owned());
        let mut entry = AuditEntry::new(action, refused.method.unwrap_or_default(), outcome);
        entry.who = refused.who.map(str::to_owned);
        entry.from = refused.from.map(|address| address.to_string());
        self.record(entry);
    }

    /// Whether every change of a key is recorded.
    fn records_keys(&self) -> bool {
        self.0.config.keys && !matches!(self.0.config.output, AuditOutput::Off)
    }

    /// Number of entries that could not be written since the start of the node.
    #[must_use]
    pub fn lost(&self) -> u64 {
        self.0.counters.lost.load(Ordering::Relaxed)
    }

    /// Number of refusals that were counted in a later entry instead of being written.
    #[must_use]
    pub fn omitted(&self) -> u64 {
        self.0.counters.omitted.load(Ordering::Relaxed)
    }

    /// Starts the thread that writes. It ends with the last clone of this log.
    fn start(&self) -> Option<SyncSender<Message>> {
        let (queue, entries) = sync_channel(QUEUE);
        let writer = Writer::new(self.0.node, &self.0.config.output, Arc::clone(&self.0.counters));
        let thread = std::thread::Builder::new().name("audit".into());
        let supervisor = self.0.supervisor.clone();
        match thread.spawn(move || supervisor.run_thread("audit-writer", || writer.run(&entries))) {
            Ok(_) => Some(queue),
            Err(error) => {
                let cause = format!("the audit log has no thread to write it: {error}; restart the node");
                *lock(&self.0.counters.failure) = Some(cause);
                None
            }
        }
    }

    /// Waits until everything recorded so far is written, at most a second.
    pub async fn flush(&self) {
        let Some(Some(queue)) = self.0.queue.get() else {
            return;
        };
        let (written, done) = oneshot::channel();
        let mut message = Message::Flush(written);
        let flushed = async {
            while let Err(TrySendError::Full(unsent)) = queue.try_send(message) {
                message = unsent;
                sleep(FULL_PAUSE).await;
            }
            done.await
        };
        let _ = timeout(FLUSH_TIMEOUT, flushed).await;
    }

    /// Records a command that has changed the files of a stopped node, in the calling thread. Blocks.
    pub(crate) fn record_command(&self, action: &'static str, object: String) {
        if matches!(self.0.config.output, AuditOutput::Off) {
            return;
        }
        let mut entry = AuditEntry::new(action, object, AuditOutcome::Done);
        entry.who = Some(local_user());
        let recorded = Recorded {
            at_ms: unix_ms(),
            node: self.0.node,
            entry,
            omitted: 0,
        };
        let mut writer = Writer::new(self.0.node, &self.0.config.output, Arc::clone(&self.0.counters));
        writer.write(vec![recorded]);
        if let Some(problem) = self.problem() {
            tracing::warn!(problem = problem.message, "the command is not in the audit log");
        }
    }

    /// Problem to report while entries are lost.
    pub(crate) fn problem(&self) -> Option<Problem> {
        let counters = &self.0.counters;
        let gap = counters.gap.load(Ordering::Relaxed);
        let failure = lock(&counters.failure).clone();
        let cause = failure.or_else(|| {
            let slow =
                "the audit log is written too slowly; check its disk, or set `cluster.audit.keys: false`";
            (gap > 0).then(|| slow.to_owned())
        })?;
        let message = format!("{cause}; {gap} entries are lost since the last one that was written");
        Some(Problem::new(ProblemKind::AuditFailed, message))
    }
}

/// User of this process, such as `local/uid-1000`.
fn local_user() -> String {
    #[cfg(unix)]
    if let Ok(process) = std::fs::metadata("/proc/self") {
        return format!("local/uid-{}", std::os::unix::fs::MetadataExt::uid(&process));
    }
    "local".to_owned()
}
