//! Handler of the call that carries all key watches of a client.

use std::{pin::pin, sync::Arc, time::Duration};

use rivven_kv::{KvAnswer, Refusal};
use rivven_raft_client::{
    machine::not_allowed,
    watch::wire::{PollPosition, WatchAnswer, WatchPoll, WatchResults},
};
use rivven_transport_rpc::{Caller, Rejection, identity::Rights, internal::part_sender};
use rivven_types::NodeId;
use tokio::time::{Instant, sleep_until, timeout};

use super::observer::Observer;
use crate::{
    node::{Inner, clients::load::ClientLoads},
    runtime::scope::entropy,
    service::reject::{malformed, stopped},
    state::{applied::Shared, readers::session::Session},
};

/// Number of sessions from which a leader spreads new ones over the members. Below it, a client saves a second
/// connection, and the time until a follower has applied a change.
const SPREAD_FROM: usize = 64;

/// Longest time since the last answer of a member that gets sessions.
const MAX_SILENCE: Duration = Duration::from_secs(2);

/// Adds and ends watches, and pushes their changes. Answers when its time is over, or with changes that cannot be pushed.
pub(super) async fn poll(
    node: Arc<Inner>,
    caller: Caller,
    poll: WatchPoll,
) -> Result<WatchAnswer, Rejection> {
    let rights = &caller.rights;
    if poll.wanted.len().max(poll.ended.len()) > WatchPoll::MAX_WATCHES {
        return Err(malformed(format!(
            "more than {} watches in one call",
            WatchPoll::MAX_WATCHES
        )));
    }
    if let Some(cause) = node.abandoned.message() {
        return Ok(WatchAnswer::Failed(cause));
    }
    let shared = Arc::clone(&node.shared);
    let loads = Arc::clone(&node.client_loads);
    let limits = shared.numbers().client_limits;
    if let Err(refusal) = node.admit_read(rights, caller.deadline).await {
        return Ok(refuse_all(&poll, &refusal));
    }
    let (session, number) = match enter(&node, rights, &poll, limits.watches).await {
        Ok(entered) => entered,
        Err(answer) => return Ok(answer),
    };
    let mut call = Call {
        shared: &shared,
        session: &session,
        number,
        loads: &loads,
        rights,
        bytes: 0,
        continues: false,
    };
    let wait = Duration::from_millis(poll.wait_ms.into()).min(WatchPoll::MAX_WAIT);
    let Some(refused) = update(&node, &caller, &session, (number, poll)).await else {
        return Ok(WatchAnswer::Unsupported);
    };
    let until = Instant::now()
        + if number > 0 && refused.is_empty() {
            wait
        } else {
            Duration::ZERO
        };
    // The node is not held during the wait, so that dropping its last handle stops it.
    let source = Arc::clone(&node.source);
    let cut_off = Arc::clone(&node.cut_off);
    drop(node);
    let mut answer = tokio::select! {
        biased;
        () = source.until_stopped() => return Err(stopped("it has stopped")),
        results = call.results(until) => results,
        cause = cut_off.suspect() => return Ok(WatchAnswer::Failed(cause)),
    };
    answer.results.extend(refused);
    call.continues = !session.is_empty() || *session.turn.borrow() != number;
    Ok(WatchAnswer::Results(answer))
}

/// Call in progress. Its session ends with it, unless the client gets results and has watches left.
struct Call<'a> {
    shared: &'a Shared,
    session: &'a Session,
    number: u64,
    loads: &'a ClientLoads,
    rights: &'a Rights,
    /// Size of the changes that the call has sent. They count towards the client's rate, however the call ends.
    bytes: usize,
    continues: bool,
}

impl Call<'_> {
    /// Pushes changes and waits for results, until `until` or until a later call takes over.
    async fn results(&mut self, until: Instant) -> WatchResults {
        let session = self.session;
        let number = self.number;
        let parts = part_sender();
        let mut turn = session.turn.subscribe();
        let mut end = pin!(sleep_until(until));
        loop {
            let raised = session.signal.raised.notified();
            let now = Instant::now();
            let mut part = Vec::new();
            let is_work_left = parts
                .as_ref()
                .is_none_or(|parts| session.push(number, &mut part, parts.room()));
            if let Some(parts) = parts.as_ref().filter(|_| !part.is_empty()) {
                self.bytes += part.len();
                parts.send(part.into());
                if now + WatchPoll::BUSY_WAIT < end.deadline() {
                    end.as_mut().reset(now + WatchPoll::BUSY_WAIT);
                }
            }
            let is_over = now >= end.deadline() || *turn.borrow_and_update() != number;
            if is_work_left || is_over {
                let collect = self
                    .shared
                    .read_erased(|machine| Some(session.collect(number, machine.queried_store()?)));
                let (answer, bytes) = collect.await.0.unwrap_or_default();
                self.bytes += bytes;
                if is_over || !answer.results.is_empty() {
                    return answer;
                }
            }
            tokio::select! {
                biased;
                () = raised => {}
                _ = turn.changed() => {}
                () = &mut end => {}
            }
        }
    }
}

impl Drop for Call<'_> {
    fn drop(&mut self) {
        if let Some(client) = self.rights.sender() {
            let per_second = self.shared.numbers().client_limits.requests_per_second;
            self.loads.charge(&client.name, self.bytes, per_second);
        }
        if !self.continues {
            self.shared.readers.sessions.close(self.session);
        }
    }
}

/// Finds or opens the session of a call, and waits for the call before it. Returns the number of the call.
async fn enter(
    node: &Inner,
    rights: &Rights,
    poll: &WatchPoll,
    most: usize,
) -> Result<(Arc<Session>, u64), WatchAnswer> {
    let sessions = &node.shared.readers.sessions;
    let client = rights.sender();
    let name = client.map_or("a member", |client| &client.name);
    let may_redirect = match poll.position {
        PollPosition::Open {
            may_redirect,
            replaces,
        } => {
            replaces.inspect(|id| sessions.abandon(*id, name, Instant::now()));
            may_redirect
        }
        PollPosition::Next { session, number } => {
            let session = sessions
                .resume(session, name, Instant::now())
                .ok_or(WatchAnswer::Closed)?;
            let mut turn = session.turn.subscribe();
            let _ = timeout(WatchPoll::MAX_WAIT, turn.wait_for(|turn| turn + 1 >= number)).await;
            let is_next = *turn.borrow() + 1 == number;
            return is_next.then_some((session, number)).ok_or(WatchAnswer::Closed);
        }
    };
    if let Some(cause) = node.no_quorum() {
        return Err(WatchAnswer::Failed(cause));
    }
    if let Some(other) = (may_redirect && sessions.count() >= SPREAD_FROM)
        .then(|| pick(node))
        .flatten()
    {
        return Err(WatchAnswer::Elsewhere(other));
    }
    let opened = sessions.open(entropy(), name, most, Instant::now());
    Ok((opened.map_err(|refusal| refuse_all(poll, &refusal))?, 0))
}

/// Random member that follows this node; `None` for this node itself.
fn pick(node: &Inner) -> Option<NodeId> {
    let mut members = node.source.heartbeat_ages();
    members.retain(|member, age| *member != node.node_id && *age <= MAX_SILENCE);
    let place = entropy() % (members.len() as u64 + 1);
    members.into_keys().nth(usize::try_from(place).ok()?)
}

fn refuse_all(poll: &WatchPoll, refusal: &Refusal) -> WatchAnswer {
    let refused = poll.wanted.iter().map(|wanted| (wanted.id, Err(refusal.clone())));
    WatchAnswer::Results(WatchResults {
        results: refused.collect(),
        ..WatchResults::default()
    })
}

/// Lets the call `number` take effect, and returns its refused watches. `None` if the state offers no store.
async fn update(
    node: &Inner,
    caller: &Caller,
    session: &Session,
    (number, poll): (u64, WatchPoll),
) -> Option<Vec<(u64, Result<KvAnswer, Refusal>)>> {
    let most = node.shared.numbers().client_limits.watches;
    let keys = caller.rights.keys();
    let observer = Observer::of(node.driver.observer.get(), caller);
    let read = node.shared.read_erased(|machine| {
        let store = machine.queried_store()?;
        let may_read = |query: &[u8]| {
            let role = caller.role.ok_or_else(|| not_allowed(None))?;
            let answer = machine.query(role, keys, query).map(drop);
            answer.inspect_err(|refusal| {
                observer
                    .iter()
                    .for_each(|observer| observer.refused_query(query, refusal))
            })
        };
        session.advance(number, &poll.ended);
        let refused = poll.wanted.into_iter().filter_map(|wanted| {
            let id = wanted.id;
            let wanted = session.want((&node.shared.readers.feed, store), wanted, most, may_read);
            Some((id, Err(wanted.err()?)))
        });
        Some(refused.collect())
    });
    read.await.0
}
