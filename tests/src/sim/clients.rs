//! Clients that send random requests to any node, and record the answers.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use rivven_raft::{
    Consistency, Outcome, ProposeError,
    keys::{KvCommand, KvCompare, KvEntry, KvOp, KvOpResult, KvResponse, KvStore, KvTxn},
    sessions::{ProposalId, ProposeOptions, SessionId},
};
use tokio::time::{Instant, sleep, timeout};

use super::{
    Chance,
    cluster::Cluster,
    history::{Change, History, Request, text_of, value_of},
    host::{Host, Node},
    linear::{Content, Key},
};

/// Number of keys that all clients share. Transactions change neighbouring keys together.
pub const KEYS: u32 = 6;

/// Time after which a client treats the outcome of a request as unknown.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// Time for which a client retries a proposal in a session.
const SESSION_RETRY_TIME: Duration = Duration::from_secs(12);

/// Time to live of a session, longer than any run.
const SESSION_TTL: Duration = Duration::from_hours(1);

/// Behaviour of the clients.
#[derive(Clone, Copy, Debug)]
pub struct Habits {
    /// True if all writes use sessions, which is necessary if requests are duplicated.
    pub sessions_only: bool,
    /// Maximum pause between two requests, in milliseconds.
    pub pause_ms: u64,
    /// Length of most values, in bytes; some are 40 times as long.
    pub value_bytes: u64,
}

/// Simulated client.
pub struct Client {
    cluster: Cluster,
    history: Arc<Mutex<History>>,
    number: u64,
    chance: Chance,
    habits: Habits,
    /// Last version that the client saw of each key: value and revision.
    seen: BTreeMap<Key, Option<(u64, u64)>>,
    session: Option<(SessionId, u64)>,
}

/// Result of a request.
enum Attempt<T> {
    Answered(T),
    /// The change did not and will not take effect.
    NotDone,
    Unknown,
    /// The session has expired; the change may have taken effect.
    SessionLost,
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Client")
            .field("number", &self.number)
            .finish_non_exhaustive()
    }
}

impl Client {
    /// Creates the client with this number.
    #[must_use]
    pub fn new(cluster: &Cluster, history: &Arc<Mutex<History>>, number: u64, habits: Habits) -> Self {
        Self {
            cluster: cluster.clone(),
            history: Arc::clone(history),
            number,
            chance: Chance::new(cluster.world().seed, 1 << 40 | number),
            habits,
            seen: BTreeMap::new(),
            session: None,
        }
    }

    /// Sends requests until `until`.
    pub async fn run(mut self, until: Instant) {
        // At least every second client has a session.
        let with_session = self.habits.sessions_only || self.number.is_multiple_of(2);
        while Instant::now() < until {
            let pause = Duration::from_millis(self.chance.below(self.habits.pause_ms + 1));
            sleep(pause).await;
            let Some(host) = self.cluster.any_host(&mut self.chance) else {
                sleep(Duration::from_millis(20)).await;
                continue;
            };
            if self.chance.percent(40) {
                self.read(&host).await;
                continue;
            }
            if with_session && self.session.is_none() {
                self.open_session(&host).await;
                continue;
            }
            let request = self.request();
            match self.session {
                Some((session, seq)) => {
                    let next = (session, seq + 1);
                    self.session = Some(next);
                    self.change_in_session(request, next).await;
                }
                None => self.change(&host, request).await,
            }
        }
    }

    /// Reads every key once, so that the history ends with the final contents.
    pub async fn read_all(mut self, host: &Host) {
        for key in 0..KEYS {
            self.read_key(host, key, Consistency::Linearizable).await;
        }
    }

    fn history(&self) -> MutexGuard<'_, History> {
        // The history remains usable after a panic.
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn read(&mut self, host: &Host) {
        let key = self.any_key();
        let by_lease = self.cluster.world().lease_reads && self.chance.percent(50);
        let how = if by_lease {
            Consistency::Lease
        } else {
            Consistency::Linearizable
        };
        self.read_key(host, key, how).await;
    }

    async fn read_key(&mut self, host: &Host, key: Key, how: Consistency) {
        let invoked = self.history().moment();
        let name = text_of(key);
        let read = move |node: Node| async move {
            let read = node.read_within(how, REQUEST_TIMEOUT, |kv: &KvStore| kv.get(&name).cloned());
            read.await.map_err(|error| error.to_string())
        };
        // A failed read has no effect, and is not recorded.
        if let Some(Ok(read)) = on(host, read).await {
            let version = read.value.as_ref().map(version);
            self.seen.insert(key, version);
            self.history().read(self.number, invoked, (key, how), version);
        }
    }

    async fn open_session(&mut self, host: &Host) {
        let open =
            |node: Node| async move { node.open_session(SESSION_TTL).await.map(|session| session.id()) };
        if let Some(Ok(session)) = on(host, open).await {
            self.session = Some((session, 0));
        }
    }

    fn any_key(&mut self) -> Key {
        u32::try_from(self.chance.below(KEYS.into())).unwrap_or_default()
    }

    /// Random change, based on the last version that this client saw.
    fn request(&mut self) -> Request {
        let key = self.any_key();
        let seen = self.seen.get(&key).copied();
        let value = self.history().next_value();
        match self.chance.below(10) {
            0..5 => Request::Put { key, value },
            5..7 => Request::Cas {
                key,
                expected: seen.flatten(),
                content: self.chance.percent(85).then_some(value),
            },
            7 => Request::Delete { key },
            8 => Request::Txn {
                keys: [key, key ^ 1],
                expected: seen.flatten(),
                value,
            },
            _ => Request::Once { value },
        }
    }

    fn command(&mut self, request: &Request) -> KvCommand {
        let len =
            if self.chance.percent(2) { 40 } else { 1 } * self.chance.below(self.habits.value_bytes + 1);
        let bytes = |value: u64| super::history::bytes_of(value, len);
        match *request {
            Request::Put { key, value } => KvCommand::put(text_of(key), bytes(value)),
            Request::Delete { key } => KvCommand::delete(text_of(key)),
            Request::Cas {
                key,
                expected,
                content,
            } => KvCommand::cas(
                text_of(key),
                expected.map(|(_, revision)| revision),
                content.map(bytes),
            ),
            Request::Once { value } => KvCommand::put(super::history::once_of(value), bytes(value)),
            Request::Txn {
                keys: [first, second],
                expected,
                value,
            } => {
                let first = text_of(first);
                let second = text_of(second);
                let when = match expected {
                    Some((_, revision)) => KvCompare::mod_revision(&first, revision),
                    None => KvCompare::absent(&first),
                };
                let txn = KvTxn::new().when(when);
                let txn = txn
                    .then(KvOp::put(&first, bytes(value)))
                    .then(KvOp::put(&second, bytes(value)));
                KvCommand::Txn(txn.otherwise(KvOp::get(first)).otherwise(KvOp::get(second)))
            }
        }
    }

    async fn change(&mut self, host: &Host, request: Request) {
        let command = self.command(&request);
        let change = self.history().invoke(self.number, request);
        let asked = propose(host, command, None).await;
        self.end(change, asked);
    }

    /// Retries one proposal, on any node, until its outcome is known.
    async fn change_in_session(&mut self, request: Request, (session, seq): (SessionId, u64)) {
        let command = self.command(&request);
        let change = self.history().invoke(self.number, request);
        let until = Instant::now() + SESSION_RETRY_TIME;
        let mut tried = false;
        let asked = loop {
            let Some(host) = self.cluster.any_host(&mut self.chance) else {
                sleep(Duration::from_millis(20)).await;
                if Instant::now() >= until {
                    break if tried { Attempt::Unknown } else { Attempt::NotDone };
                }
                continue;
            };
            let id = ProposalId { session, seq };
            match propose(&host, command.clone(), Some(id)).await {
                // After an attempt with unknown outcome, a later refusal proves nothing.
                Attempt::NotDone if !tried => {}
                Attempt::NotDone | Attempt::Unknown => tried = true,
                ended @ (Attempt::Answered(_) | Attempt::SessionLost) => break ended,
            }
            if Instant::now() >= until {
                break if tried { Attempt::Unknown } else { Attempt::NotDone };
            }
            sleep(self.chance.millis(1, 50)).await;
        };
        if matches!(asked, Attempt::SessionLost) {
            self.session = None;
        }
        self.end(change, asked);
    }

    fn end(&mut self, change: Change, asked: Attempt<KvResponse>) {
        let mut history = self.history();
        match asked {
            Attempt::NotDone => history.forget(change),
            Attempt::Unknown | Attempt::SessionLost => history.lose(change),
            Attempt::Answered(response) => {
                let known_after = known_after(&change.request, &response);
                history.finish(change, response);
                drop(history);
                self.seen.extend(known_after);
            }
        }
    }
}

/// Versions of keys that a client learns from an answer.
fn known_after(request: &Request, response: &KvResponse) -> Vec<(Key, Option<(u64, u64)>)> {
    match (request, response) {
        (Request::Put { key, value }, KvResponse::Written { revision, .. }) => {
            vec![(*key, Some((*value, *revision)))]
        }
        (Request::Cas { key, content, .. }, KvResponse::Written { revision, .. }) => {
            vec![(*key, content.map(|value| (value, *revision)))]
        }
        (Request::Delete { key } | Request::Cas { key, .. }, KvResponse::Deleted { .. }) => {
            vec![(*key, None)]
        }
        (
            Request::Txn { keys, value, .. },
            KvResponse::Txn {
                succeeded: true,
                revision,
                ..
            },
        ) => keys.map(|key| (key, Some((*value, *revision)))).to_vec(),
        (Request::Txn { keys, .. }, KvResponse::Txn { results, .. }) => {
            keys.iter().copied().zip(results.iter().map(read_in)).collect()
        }
        _ => Vec::new(),
    }
}

/// Version of a key that a read in a transaction returned.
#[must_use]
pub fn read_in(result: &KvOpResult) -> Option<(u64, u64)> {
    match result {
        KvOpResult::Range { entries, .. } => entries.first().map(|(_, entry)| version(entry)),
        _ => None,
    }
}

/// Value and revision of an entry.
#[must_use]
pub fn version(entry: &KvEntry) -> (u64, u64) {
    (value_of(&entry.value), entry.mod_revision)
}

/// Runs a request as a task of the node's process, so that the answer is lost when the process ends.
async fn on<T, F, Fut>(host: &Host, ask: F) -> Option<T>
where
    T: Send + 'static,
    F: FnOnce(Node) -> Fut,
    Fut: Future<Output = T> + Send + 'static,
{
    let (node, tasks) = host.node()?;
    let asked = tasks.spawn(ask(node));
    timeout(REQUEST_TIMEOUT + Duration::from_secs(1), asked)
        .await
        .ok()?
        .ok()?
}

async fn propose(host: &Host, command: KvCommand, id: Option<ProposalId>) -> Attempt<KvResponse> {
    if host.node().is_none() {
        return Attempt::NotDone;
    }
    let propose = |node: Node| async move {
        let options = ProposeOptions {
            deadline: REQUEST_TIMEOUT,
            id,
        };
        node.propose_with(command, options).await
    };
    match on(host, propose).await {
        Some(Ok(response)) => Attempt::Answered(response),
        Some(Err(ProposeError::SessionLost { .. })) => Attempt::SessionLost,
        Some(Err(error)) if error.outcome() == Outcome::NotDone => Attempt::NotDone,
        Some(Err(_)) | None => Attempt::Unknown,
    }
}

/// Contents of the keys after a successful change.
#[must_use]
pub fn leaves(request: &Request) -> Vec<(Key, Content)> {
    match *request {
        Request::Put { key, value } => vec![(key, Some(value))],
        Request::Cas { key, content, .. } => vec![(key, content)],
        Request::Delete { key } => vec![(key, None)],
        Request::Txn { keys, value, .. } => keys.map(|key| (key, Some(value))).to_vec(),
        Request::Once { .. } => Vec::new(),
    }
}
