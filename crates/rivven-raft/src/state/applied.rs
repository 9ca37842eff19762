//! Replicated state of a node: applying entries, reading and restoring it.

use std::{io, mem, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use openraft::{
    EntryPayload,
    storage::{ApplyResponder, EntryResponder},
};
use rivven_kv::internal::Defragmenter;
use rivven_raft_client::{
    ApplyCtx, StateMachine,
    command::{Client, ClientCommand, LogCommand, Namespace},
    system::{Admission, Features, Reply, SessionTag, System, SystemCommand, SystemResponse},
};
use tokio::{
    sync::{Mutex, RwLock, watch},
    task::yield_now,
    time::Instant,
};

use super::{
    member_events::Journal,
    published::{Numbers, Published},
};
use crate::{
    snapshots::{LogGrowth, SnapshotRule},
    state::{
        erased::{
            Answer, ErasedMachine, ErasedSnapshot, MachineType, at, contain, decoded::Decoded, erase,
            not_decoded, not_encoded, typed,
        },
        readers::Readers,
        sender_check::SenderCheck,
        snapshot::SnapshotData,
    },
    types::{
        LogEntry, LogId, LogReply, SnapshotMeta, StoredMembership, TypeConfig,
        codec::{KIND_BLANK, KIND_COMMAND, KIND_MEMBERSHIP},
        term_of,
    },
};

/// Time after which the application of entries lets other tasks of its thread run, such as heartbeats.
const APPLY_SLICE: Duration = Duration::from_millis(2);

/// Receiver of the entries that the state machine of an attached group passes on, and that its snapshots lack.
pub trait Consumer: Send + Sync {
    /// Completes when the consumer can take further entries.
    fn has_room(&self) -> BoxFuture<'_, ()>;

    /// Makes the effect of all entries so far durable, so that a snapshot may replace them. `false` postpones that.
    fn secure(&self) -> BoxFuture<'_, bool>;
}

/// State machine shared between the core, which applies entries, and readers.
///
/// Outlives the core: applied entries are committed, even if this node's log has lost them.
pub(crate) struct Shared {
    state: RwLock<Applied>,
    /// Held while a snapshot is decoded or the keys are defragmented: the memory suffices for one copy of the state.
    copying: Mutex<()>,
    machine_type: MachineType,
    /// Features that this node supports.
    features: Features,
    applied: watch::Sender<Option<u64>>,
    published: Published,
    sender_check: Arc<SenderCheck>,
    journal: Arc<Journal>,
    growth: Arc<LogGrowth>,
    pub(crate) readers: Readers,
    /// `None` unless the group is an attached one.
    pub(crate) consumer: Option<Arc<dyn Consumer>>,
}

struct Applied {
    machine: Box<dyn ErasedMachine>,
    system: System,
    last: Option<LogId>,
    membership: StoredMembership,
    sender_check: Arc<SenderCheck>,
    journal: Arc<Journal>,
    is_attached: bool,
}

impl Shared {
    pub(crate) fn new<S: StateMachine>(machine: S, features: Features, snapshots: SnapshotRule) -> Self {
        let features = features.of_application(S::HAS_FEATURES);
        Self::erased(erase(machine), MachineType::of::<S>(), features, snapshots)
    }

    fn erased(
        machine: Box<dyn ErasedMachine>,
        machine_type: MachineType,
        features: Features,
        snapshots: SnapshotRule,
    ) -> Self {
        let system = System {
            features: features.clone(),
            ..System::default()
        };
        let state = Applied {
            machine,
            system,
            last: None,
            membership: StoredMembership::default(),
            sender_check: Arc::default(),
            journal: Arc::default(),
            is_attached: false,
        };
        Self {
            sender_check: Arc::clone(&state.sender_check),
            journal: Arc::clone(&state.journal),
            state: RwLock::new(state),
            copying: Mutex::default(),
            machine_type,
            features,
            applied: watch::Sender::new(None),
            published: Published::default(),
            growth: Arc::new(LogGrowth::new(snapshots)),
            readers: Readers::default(),
            consumer: None,
        }
    }

    /// Sets the consumer of an attached group.
    pub(crate) fn feeding(mut self, consumer: Option<Arc<dyn Consumer>>) -> Self {
        self.state.get_mut().is_attached = consumer.is_some();
        if consumer.is_some() {
            self.growth.keep_short_log();
        }
        Self { consumer, ..self }
    }

    /// Whether the group takes its members and elections from its owner.
    pub(crate) const fn is_attached(&self) -> bool {
        self.consumer.is_some()
    }

    /// Type information of the state machine.
    pub(crate) const fn machine_type(&self) -> MachineType {
        self.machine_type
    }

    /// Check of senders by the replicated membership.
    pub(crate) const fn sender_check(&self) -> &Arc<SenderCheck> {
        &self.sender_check
    }

    /// Journal of recent membership changes.
    pub(crate) const fn journal(&self) -> &Arc<Journal> {
        &self.journal
    }

    /// Growth of the log, which determines when the next snapshot is due.
    pub(crate) const fn growth(&self) -> &Arc<LogGrowth> {
        &self.growth
    }

    /// Numbers as of the last applied batch.
    pub(crate) fn numbers(&self) -> Numbers {
        self.published.get()
    }

    /// Index of the last entry applied.
    pub(crate) fn applied_index(&self) -> Option<u64> {
        *self.applied.borrow()
    }

    /// Watch of [`Self::applied_index`].
    pub(crate) fn watch_applied(&self) -> watch::Receiver<Option<u64>> {
        self.applied.subscribe()
    }

    /// Reads the state machine by its type. Also returns the index of the last applied entry.
    pub(crate) async fn read<S: StateMachine, T>(&self, read: impl FnOnce(&S) -> T) -> (T, Option<u64>) {
        self.read_erased(|machine| read(typed(machine))).await
    }

    /// Reads the state machine. Also returns the index of the last applied entry.
    pub(crate) async fn read_erased<T>(
        &self,
        read: impl FnOnce(&dyn ErasedMachine) -> T,
    ) -> (T, Option<u64>) {
        let state = self.state.read().await;
        (read(&*state.machine), state.last.map(|id| id.index))
    }

    /// Reads the system state.
    pub(crate) async fn read_system<T>(&self, read: impl FnOnce(&System) -> T) -> T {
        read(&self.state.read().await.system)
    }

    /// Log time, if the state depends on time passing.
    pub(crate) async fn awaited_time(&self) -> Option<u64> {
        let state = self.state.read().await;
        let awaited = state.system.needs_ticks() || state.machine.needs_ticks();
        awaited.then_some(state.system.log_time_ms)
    }

    /// Applies entries in order. Skips those that are already applied.
    ///
    /// # Errors
    /// The state machine failed, or an entry differs from the one applied at its index.
    pub(crate) async fn apply(
        &self,
        batch: Vec<io::Result<EntryResponder<TypeConfig>>>,
    ) -> io::Result<Vec<(ApplyResponder<TypeConfig>, LogReply)>> {
        let mut replies = Vec::new();
        let mut entries = 0_usize;
        let mut bytes = 0_usize;
        let mut state = self.state.write().await;
        let mut slice = Instant::now();
        for item in batch {
            if let Some(consumer) = &self.consumer {
                consumer.has_room().await;
            }
            if slice.elapsed() >= APPLY_SLICE {
                yield_now().await;
                slice = Instant::now();
            }
            let (entry, responder) = item?;
            if state.has(&entry.log_id)? {
                // A new proposal of this core has an index beyond all applied entries.
                if responder.is_some() {
                    let text = format!("{} is a new proposal, but was already applied", entry.log_id);
                    return Err(io::Error::other(text));
                }
                continue;
            }
            entries += 1;
            if let EntryPayload::Normal(command) = &entry.payload {
                bytes = bytes.saturating_add(command.body.len());
            }
            let reply = state.apply(entry).map_err(io::Error::other)?;
            self.readers.observe(&*state.machine);
            replies.extend(responder.map(|responder| (responder, reply)));
        }
        let last = state.last.map(|id| id.index);
        if let Some(last) = last {
            contain(|| state.machine.batch_applied(last)).map_err(io::Error::other)?;
        }
        self.published.set(&state.system, state.machine.client_limits());
        self.record_size(&*state.machine);
        drop(state);
        self.growth.add(entries, bytes);
        self.announce(last);
        Ok(replies)
    }

    /// State to write into a snapshot, and its position in the log.
    pub(crate) async fn snapshot(&self) -> (System, Box<dyn ErasedSnapshot>, SnapshotMeta) {
        let state = self.state.read().await;
        let meta = SnapshotMeta {
            last_log_id: state.last,
            last_membership: state.membership.clone(),
        };
        (state.system.clone(), state.machine.snapshot(), meta)
    }

    /// Defragments the keys as long as `may_continue`. Blocks; readers and entries wait for one step at most.
    pub(crate) fn defragment(&self, may_continue: &dyn Fn() -> bool) {
        let _copying = self.copying.blocking_lock();
        let mut defragmenter = Defragmenter::default();
        while may_continue() {
            let mut state = self.state.blocking_write();
            let store = state.machine.store_to_defragment();
            if !store.is_some_and(|store| defragmenter.step(store)) {
                return;
            }
        }
    }

    fn record_size(&self, machine: &dyn ErasedMachine) {
        if let Some(store) = self.readers.store(machine) {
            self.growth.history_resized(store.history_bytes() as u64);
        }
        self.growth.resized(machine.size_hint());
    }

    fn announce(&self, last: Option<u64>) {
        self.applied.send_if_modified(|applied| {
            let changed = *applied != last;
            *applied = last;
            changed
        });
    }

    /// Decodes a snapshot next to the current state; `None` if the state is already as far. Blocks. Meanwhile the
    /// state can be read, and entries may be applied.
    ///
    /// # Errors
    /// The snapshot cannot be restored. The state is unchanged.
    pub(crate) fn decode(&self, meta: &SnapshotMeta, data: &SnapshotData) -> io::Result<Option<Decoded>> {
        if !self.state.blocking_read().is_behind(meta) {
            return Ok(None);
        }
        let _copying = self.copying.blocking_lock();
        Decoded::read(self.machine_type, self.features.clone(), &mut data.content())
            .map(Some)
            .map_err(|cause| io::Error::other(format!("the snapshot cannot be restored: {cause}")))
    }

    /// Replaces the state by a decoded snapshot of `bytes`, unless the state has caught up meanwhile. Blocks;
    /// readers wait briefly, without blocking their threads.
    ///
    /// # Errors
    /// The state machine panicked, so its state may be inconsistent.
    pub(crate) fn restore(&self, meta: &SnapshotMeta, decoded: Decoded, bytes: u64) -> io::Result<()> {
        let mut state = self.state.blocking_write();
        if !state.is_behind(meta) {
            return Ok(());
        }
        let replaced = state.replace(meta, decoded).map_err(io::Error::other)?;
        self.growth.restored(bytes);
        self.readers.observe(&*state.machine);
        let last = state.last.map(|id| id.index);
        if let Some(last) = last {
            contain(|| state.machine.batch_applied(last)).map_err(io::Error::other)?;
        }
        self.published.set(&state.system, state.machine.client_limits());
        self.record_size(&*state.machine);
        drop(state);
        self.announce(last);
        drop(replaced); // Takes long for a large state, so the lock is released before.
        Ok(())
    }
}

/// Digest entry for a reply that is repeated.
const REPEATED: &[u8] = b"repeated";

impl Applied {
    /// Returns whether an entry is already applied.
    fn has(&self, id: &LogId) -> io::Result<bool> {
        match self.last {
            Some(last) if last.index == id.index && last != *id => Err(io::Error::other(format!(
                "{id} is committed where {last} was applied; this node has diverged, rebuild it with \
                 `rivven-node member replace`"
            ))),
            last => Ok(last.is_some_and(|last| id.index <= last.index)),
        }
    }

    /// Replaces the state and returns the old one.
    fn replace(&mut self, meta: &SnapshotMeta, decoded: Decoded) -> Result<Decoded, String> {
        let machine = contain(|| {
            // This snapshot shares the old state, so that it is not dropped while readers wait.
            let replaced = self.machine.snapshot();
            self.machine.restore(decoded.machine);
            replaced
        })?;
        let system = mem::replace(&mut self.system, decoded.system);
        self.last = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        self.sender_check.update(&self.system.members);
        Ok(Decoded { system, machine })
    }

    fn is_behind(&self, meta: &SnapshotMeta) -> bool {
        self.last.map(|id| id.index) < meta.last_log_id.map(|id| id.index)
    }
}

impl Applied {
    /// Applies one entry, and adds it with its reply to the digest.
    fn apply(&mut self, entry: LogEntry) -> Result<LogReply, String> {
        let id = entry.log_id;
        let add = |kind: u8, namespace: u16, command: &[u8], reply: &[u8], system: &mut System| {
            let [low, high] = namespace.to_le_bytes();
            system
                .chain
                .add(term_of(&id), id.index, &[kind, low, high], command, reply);
        };
        let reply = match entry.payload {
            EntryPayload::Blank => {
                add(KIND_BLANK, 0, &[], &[], &mut self.system);
                Bytes::new()
            }
            EntryPayload::Membership(membership) => {
                let membership = StoredMembership::new(Some(id), membership);
                if !self.is_attached {
                    self.journal.membership(id.index, &self.membership, &membership);
                }
                self.membership = membership;
                add(KIND_MEMBERSHIP, 0, &[], &[], &mut self.system);
                Bytes::new()
            }
            EntryPayload::Normal(command) => {
                let Answer { reply, digested } = self.command(&id, &command)?;
                add(
                    KIND_COMMAND,
                    command.namespace,
                    &command.body,
                    digested.as_ref().unwrap_or(&reply),
                    &mut self.system,
                );
                reply
            }
        };
        self.last = Some(id);
        Ok(LogReply(reply))
    }

    fn command(&mut self, id: &LogId, command: &LogCommand) -> Result<Answer, String> {
        if command.namespace != Namespace::Client.number() {
            return self.command_of(id, None, command.namespace, &command.body);
        }
        let command = ClientCommand::decode(&command.body)
            .ok_or_else(|| at(id.index, "the name of the client is malformed; upgrade this node"))?;
        self.command_of(id, Some(command.client()), command.namespace, &command.body)
    }

    /// Applies a command, of a client if one is named.
    fn command_of(
        &mut self,
        id: &LogId,
        client: Option<Client<'_>>,
        namespace: u16,
        body: &Bytes,
    ) -> Result<Answer, String> {
        match Namespace::of(namespace) {
            Some(Namespace::System) => self.system_command(id, client, body),
            Some(Namespace::Application) => self.application_command(id, client, body),
            Some(Namespace::Session) => self.session_command(id, client, body),
            Some(Namespace::Client) | None => Err(format!(
                "log entry {} is for namespace {namespace}, which this release does not know; upgrade this node",
                id.index
            )),
        }
    }

    fn system_command(
        &mut self,
        id: &LogId,
        client: Option<Client<'_>>,
        body: &Bytes,
    ) -> Result<Answer, String> {
        let command = SystemCommand::from_log(body).map_err(|error| not_decoded(id.index, &error))?;
        let response = match command {
            SystemCommand::Tick { now_ms } => {
                self.system.tick(now_ms);
                let ctx = self.ctx(id);
                contain(|| self.machine.tick(&ctx)).map_err(|cause| at(id.index, &cause))?;
                SystemResponse::Done
            }
            SystemCommand::Refound(refound) => {
                let cause = refound.record.cause;
                let at_ms = self.system.refound(*refound);
                let ctx = self.ctx(id).refounded_at(at_ms);
                contain(|| self.machine.refounded(&ctx, cause)).map_err(|cause| at(id.index, &cause))?;
                self.sender_check.update(&self.system.members);
                SystemResponse::Done
            }
            SystemCommand::OpenSession { ttl_ms } => {
                self.system
                    .open_session(id.index, ttl_ms, self.with_session_quota(client))
            }
            SystemCommand::OpenNamedSession {
                session,
                ttl_ms,
                seen_ms,
            } => {
                let client = self.with_session_quota(client);
                self.system.open_named_session(session, ttl_ms, seen_ms, client)
            }
            SystemCommand::RenewSession { session } | SystemCommand::CloseSession { session }
                if !self.system.may_use(session, client) =>
            {
                SystemResponse::NoSession
            }
            command => self.change_system(id, command)?,
        };
        let encode =
            |response| SystemResponse::encode(response).map_err(|error| not_encoded(id.index, &error));
        Ok(Answer {
            reply: encode(&response)?,
            digested: response.without_texts().as_ref().map(encode).transpose()?,
        })
    }

    fn with_session_quota<'a>(&self, client: Option<Client<'a>>) -> Option<(&'a str, usize)> {
        client.map(|client| (client.name, self.machine.client_limits().sessions))
    }

    fn change_system(&mut self, id: &LogId, command: SystemCommand) -> Result<SystemResponse, String> {
        let member = match &command {
            SystemCommand::Member(command) => Some(command.clone()),
            _ => None,
        };
        let response = self
            .system
            .apply(id.index, command)
            .map_err(|cause| at(id.index, &cause))?;
        if let (Some(command), SystemResponse::Done) = (member, &response) {
            self.journal.command(id.index, &command);
            self.sender_check.update(&self.system.members);
        }
        Ok(response)
    }

    /// Applies a session's command, unless an earlier entry already has.
    fn session_command(
        &mut self,
        id: &LogId,
        client: Option<Client<'_>>,
        body: &Bytes,
    ) -> Result<Answer, String> {
        let (tag, command) =
            SessionTag::decode(body).ok_or_else(|| at(id.index, "the session tag is incomplete"))?;
        if !self.system.may_use(tag.session, client) {
            return Answer::of(id.index, &Reply::NoSession);
        }
        // Tells commands with the same number apart.
        let crc = crc32c::crc32c(&command);
        let reply = match self.system.sessions.admit(tag, crc) {
            Admission::New => {
                let answer = self.application_command(id, client, &command)?;
                self.system.keep_reply(tag, id.index, crc, &answer.reply);
                return Ok(answer);
            }
            // The digest already contains the reply, from the entry that was first answered with it.
            Admission::Repeated(reply) => {
                return Ok(Answer {
                    reply,
                    digested: Some(Bytes::from_static(REPEATED)),
                });
            }
            Admission::NotKept => Reply::NotKept,
            Admission::NoSession => Reply::NoSession,
            Admission::Passed => Reply::Passed,
            Admission::Reused(refusal) => Reply::Refused(refusal),
        };
        Answer::of(id.index, &reply)
    }

    fn application_command(
        &mut self,
        id: &LogId,
        client: Option<Client<'_>>,
        body: &Bytes,
    ) -> Result<Answer, String> {
        let mut ctx = self.ctx(id);
        ctx.of_restricted_client = client.is_some_and(|client| client.is_restricted);
        let client = client.map(|client| client.name);
        self.machine.apply(&ctx, client, body, &self.system.features)
    }

    fn ctx(&self, id: &LogId) -> ApplyCtx {
        ApplyCtx::new(id.index, term_of(id))
            .at(self.system.log_time_ms)
            .at_level(self.system.features.rivven_level())
    }
}

#[cfg(test)]
mod altered;
#[cfg(test)]
mod property_tests;
#[cfg(test)]
mod tests;
