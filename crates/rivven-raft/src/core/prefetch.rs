//! Limits the memory of the entries that the core reads ahead of the state machine.
//!
//! The core holds up to 2,048 entries whatever their size, and all entries of one commit even if they are more. Behind
//! a slow state machine that could be gigabytes. So the core gets large commands without their bodies, and the adapter
//! reads those again just before it applies them. That read is cheap, because such entries are usually in the cache.

use std::io;

use bytes::Bytes;
use futures_util::{Stream, TryStreamExt as _};
use openraft::{EntryPayload, RaftLogReader};

use crate::types::{LogEntry, TypeConfig};

/// Largest body that the core may hold: 8 MiB for 2,048 entries.
const MAX_BODY_BYTES: usize = 4 << 10;

/// Most bytes of bodies that the core may hold from one read.
const MAX_READ_BYTES: usize = 4 << 20;

/// Returns what the core gets when it reads `entries` in order to apply them. They need an [`ApplyReader`].
pub(crate) fn entries_to_apply(
    entries: impl Stream<Item = io::Result<LogEntry>>,
) -> impl Stream<Item = io::Result<LogEntry>> {
    let mut bytes_left = MAX_READ_BYTES;
    entries.map_ok(move |mut entry| {
        if let EntryPayload::Normal(command) = &mut entry.payload {
            if command.body.len() <= MAX_BODY_BYTES.min(bytes_left) {
                bytes_left -= command.body.len();
            } else {
                command.body = Bytes::new();
            }
        }
        entry
    })
}

/// Completes the entries of [`entries_to_apply`].
pub(crate) struct ApplyReader<R>(R);

impl<R: RaftLogReader<TypeConfig>> ApplyReader<R> {
    pub(crate) const fn new(log: R) -> Self {
        Self(log)
    }

    /// Reads the body of a command that has none. A body that is empty in the log too costs a needless read.
    pub(crate) async fn complete(&mut self, entry: &mut LogEntry) -> io::Result<()> {
        if !matches!(&entry.payload, EntryPayload::Normal(command) if command.body.is_empty()) {
            return Ok(());
        }
        let log_id = entry.log_id;
        let mut read = self.0.try_get_log_entries(log_id.index..=log_id.index).await?;
        let whole = read.pop().filter(|whole| whole.log_id == log_id);
        *entry = whole
            .ok_or_else(|| io::Error::other(format!("the committed entry {log_id} has left the log")))?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use openraft::storage::{RaftLogStorage as _, RaftLogStorageExt as _};
    use rivven_raft_client::command::LogCommand;
    use rivven_raft_store::MemLogStore;

    use super::*;
    use crate::{core::node_log::NodeLogReader, types::log_id};

    fn body(entry: &LogEntry) -> &Bytes {
        match &entry.payload {
            EntryPayload::Normal(command) => &command.body,
            other => panic!("{other} is no command"),
        }
    }

    #[tokio::test]
    async fn the_core_holds_few_bytes_and_the_state_machine_gets_all() {
        let bytes = Bytes::from(vec![7; 1 << 20]);
        let lengths = [1 << 20, 0, MAX_BODY_BYTES + 1]
            .into_iter()
            .chain([MAX_BODY_BYTES; 1_500]);
        let entry = |(index, length)| LogEntry {
            log_id: log_id(1, index),
            payload: EntryPayload::Normal(LogCommand {
                namespace: 1,
                body: bytes.slice(..length),
            }),
        };
        let written: Vec<_> = (0..).zip(lengths).map(entry).collect();
        let mut log = MemLogStore::new();
        log.blocking_append(written.clone()).await.unwrap();

        let mut reader = NodeLogReader::Memory(log.clone());
        let mut held: Vec<_> = reader.entries_stream(..).await.try_collect().await.unwrap();
        let held_bytes: usize = held.iter().map(|entry| body(entry).len()).sum();
        assert_eq!(held_bytes, MAX_READ_BYTES);
        assert!(held.iter().all(|entry| body(entry).len() <= MAX_BODY_BYTES));

        let mut reader = ApplyReader::new(reader);
        let mut purged = held[0].clone();
        for entry in &mut held {
            reader.complete(entry).await.unwrap();
        }
        assert!(held.iter().map(body).eq(written.iter().map(body)));
        log.purge(log_id(1, 0)).await.unwrap();
        reader.complete(&mut purged).await.unwrap_err();
    }
}
