//! Log that is synced and never read back, and a state machine that only counts its position.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, Seek as _, Write as _},
    ops::RangeBounds,
    path::Path,
    sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc},
};

use futures_util::{Stream, StreamExt as _};
use openraft::{
    EntryPayload, LogState, RaftLogReader, RaftSnapshotBuilder, StoredMembership,
    storage::{EntryResponder, IOFlushed, RaftLogStorage, RaftStateMachine},
    type_config::alias::{EntryOf, LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf, VoteOf},
};

use super::Types;

/// Size of the file, which is written once before and then again and again, so that no sync has to extend it.
const FILE_BYTES: usize = 8 << 20;

/// Commands to sync, and the callback.
type Append = (Vec<u8>, IOFlushed<Types>);

#[derive(Clone)]
pub(super) struct Log(Arc<Mutex<Memory>>, mpsc::Sender<Append>);

#[derive(Default)]
struct Memory {
    vote: Option<VoteOf<Types>>,
    entries: BTreeMap<u64, EntryOf<Types>>,
}

impl Log {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        let mut file = File::create(path)?;
        let (appends, waiting) = mpsc::channel::<Append>();
        file.write_all(&vec![0; FILE_BYTES])?;
        file.sync_all()?;
        std::thread::Builder::new().name("sync".into()).spawn(move || {
            let mut position = FILE_BYTES;
            while let Ok(first) = waiting.recv() {
                let (bytes, callbacks): (Vec<_>, Vec<_>) =
                    [first].into_iter().chain(waiting.try_iter()).unzip();
                let bytes = bytes.concat();
                position += bytes.len();
                if position > FILE_BYTES {
                    position = bytes.len();
                    file.rewind()?;
                }
                file.write_all(&bytes)?;
                file.sync_data()?;
                callbacks
                    .into_iter()
                    .for_each(|callback| callback.io_completed(Ok(())));
            }
            io::Result::Ok(())
        })?;
        Ok(Self(Arc::default(), appends))
    }

    fn memory(&self) -> MutexGuard<'_, Memory> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl RaftLogReader<Types> for Log {
    async fn try_get_log_entries<R: RangeBounds<u64> + Send>(
        &mut self,
        range: R,
    ) -> io::Result<Vec<EntryOf<Types>>> {
        Ok(self
            .memory()
            .entries
            .range(range)
            .map(|(_, entry)| entry.clone())
            .collect())
    }

    async fn read_vote(&mut self) -> io::Result<Option<VoteOf<Types>>> {
        Ok(self.memory().vote)
    }
}

impl RaftLogStorage<Types> for Log {
    type LogReader = Self;

    /// Asked only at the start, when the log is empty.
    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        Ok(LogState::default())
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<Types>) -> io::Result<()> {
        self.memory().vote = Some(*vote);
        Ok(())
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = EntryOf<Types>> + Send,
    {
        let mut bytes = Vec::new();
        let mut memory = self.memory();
        for entry in entries {
            if let EntryPayload::Normal(command) = &entry.payload {
                bytes.extend_from_slice(&command.0);
            }
            memory.entries.insert(entry.log_id.index, entry);
        }
        self.1
            .send((bytes, callback))
            .map_err(|_| io::Error::other("a sync has failed"))
    }

    async fn truncate_after(&mut self, last: Option<LogIdOf<Types>>) -> io::Result<()> {
        self.memory()
            .entries
            .split_off(&last.map_or(0, |id| id.index + 1));
        Ok(())
    }

    async fn purge(&mut self, last: LogIdOf<Types>) -> io::Result<()> {
        let entries = &mut self.memory().entries;
        *entries = entries.split_off(&(last.index + 1));
        Ok(())
    }
}

#[derive(Clone, Default)]
pub(super) struct Machine(SnapshotMetaOf<Types>);

impl RaftSnapshotBuilder<Types> for Machine {
    type SnapshotData = ();

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<Types, ()>> {
        Ok(SnapshotOf::<Types, ()> {
            meta: self.0.clone(),
            snapshot: (),
        })
    }
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotData = ();
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogIdOf<Types>>, StoredMembershipOf<Types>)> {
        Ok((self.0.last_log_id, self.0.last_membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send,
    {
        while let Some((entry, responder)) = entries.next().await.transpose()? {
            self.0.last_log_id = Some(entry.log_id);
            if let EntryPayload::Membership(membership) = entry.payload {
                self.0.last_membership = StoredMembership::new(Some(entry.log_id), membership);
            }
            if let Some(responder) = responder {
                responder.send(());
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMetaOf<Types>, (): ()) -> io::Result<()> {
        self.0 = meta.clone();
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<Types, ()>>> {
        let snapshot = self.build_snapshot().await?;
        Ok(snapshot.meta.last_log_id.map(|_| snapshot))
    }
}
