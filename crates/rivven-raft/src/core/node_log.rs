//! Log of a node, in a file or in memory. A single type, so that the consensus core is compiled once.

use std::{fmt::Debug, io, ops::RangeBounds, sync::Arc};

use futures_util::{Stream, future::Either};
use openraft::{
    OptionalSend, RaftLogReader,
    storage::{IOFlushed, LogState, RaftLogStorage},
};
use rivven_raft_store::{MemLogStore, RedbLogReader, RedbLogStore};

use crate::{
    core::{prefetch::entries_to_apply, write_metrics::WriteMetrics},
    types::{LogEntry, LogId, TypeConfig, Vote, codec::LogCodec},
};

/// Storage of the log.
pub(crate) enum Store {
    Memory(MemLogStore<TypeConfig>),
    File(Box<RedbLogStore<TypeConfig, LogCodec>>),
}

/// Log of a node, which records the times of appends and commits.
pub(crate) struct NodeLog {
    store: Store,
    write_metrics: Arc<WriteMetrics>,
}

/// Reader of a node's log.
pub(crate) enum NodeLogReader {
    Memory(MemLogStore<TypeConfig>),
    File(RedbLogReader<TypeConfig, LogCodec>),
}

impl NodeLog {
    pub(crate) const fn new(store: Store, write_metrics: Arc<WriteMetrics>) -> Self {
        Self { store, write_metrics }
    }
}

/// Calls a method of either variant.
macro_rules! either {
    ($which:ident, $log:expr, $found:ident => $call:expr) => {
        match $log {
            $which::Memory($found) => $call,
            $which::File($found) => $call,
        }
    };
}

impl RaftLogReader<TypeConfig> for NodeLogReader {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<LogEntry>, io::Error> {
        either!(NodeLogReader, self, log => log.try_get_log_entries(range).await)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<LogEntry>, io::Error> {
        either!(NodeLogReader, self, log => log.limited_get_log_entries(start, end).await)
    }

    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = Result<LogEntry, io::Error>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        // The core calls this only for entries that it is about to apply.
        entries_to_apply(match self {
            Self::Memory(log) => Either::Left(log.entries_stream(range).await),
            Self::File(log) => Either::Right(log.entries_stream(range).await),
        })
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        either!(NodeLogReader, self, log => log.read_vote().await)
    }
}

impl RaftLogStorage<TypeConfig> for NodeLog {
    type LogReader = NodeLogReader;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        either!(Store, &mut self.store, log => log.get_log_state().await)
    }

    async fn get_log_reader(&mut self) -> NodeLogReader {
        match &mut self.store {
            Store::Memory(log) => NodeLogReader::Memory(log.get_log_reader().await),
            Store::File(log) => NodeLogReader::File(log.get_log_reader().await),
        }
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        either!(Store, &mut self.store, log => log.save_vote(vote).await)
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        if let Some(committed) = &committed {
            self.write_metrics.committed(committed.index);
        }
        either!(Store, &mut self.store, log => log.save_committed(committed).await)
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        either!(Store, &mut self.store, log => log.read_committed().await)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = LogEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<_> = entries.into_iter().collect();
        if let Some(last) = entries.last() {
            self.write_metrics.appended(last.log_id.index);
        }
        either!(Store, &mut self.store, log => log.append(entries, callback).await)
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> Result<(), io::Error> {
        either!(Store, &mut self.store, log => log.truncate_after(last_log_id).await)
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), io::Error> {
        either!(Store, &mut self.store, log => log.purge(log_id).await)
    }
}
