//! Carries all key watches of a client in one session of [`PollWatches`], and moves them when its node fails.

mod inbox;
mod table;

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use crate::watch::wire::{PollPosition, PollWatches, PushedChanges, WatchAnswer, WatchPoll, WatchResults};
use futures_util::{StreamExt as _, stream::FuturesOrdered};
use rivven_kv::{ChangePosition, KeyRange, Refusal};
use rivven_transport_rpc::{CallCtx, CallError, Transport, internal::PartReceiver};
use rivven_types::{NodeId, internal::lock};
use tokio::{
    sync::{Notify, watch},
    time::{Instant, sleep, sleep_until},
};

use self::table::Table;
use super::{
    routes::Need,
    search::{NoRoute, Search},
};

pub(super) use self::inbox::{Inbox, Received, Reply};

/// Time limit of a call. A node that answers nothing else is left much earlier.
const CALL_TIMEOUT: Duration = Duration::from_mins(2);

// Otherwise the call of an idle watch would time out before the node answers it.
const _: () = assert!(CALL_TIMEOUT.as_millis() > WatchPoll::MAX_WAIT.as_millis());

/// Time limit of one search for a node, after which the reason of its failure is updated.
const SEARCH_TIMEOUT: Duration = Duration::from_millis(500);

/// Pause after a session has failed.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// Time for which watches send queries after a node could not push changes.
const UNSUPPORTED_FOR: Duration = Duration::from_secs(30);

/// Key watches of a client.
#[derive(Debug, Default)]
pub(super) struct Watches {
    table: Mutex<Table>,
    next_id: AtomicU64,
    /// Notified when there is something to send.
    news: Notify,
    /// Notified when the client stops watching.
    pub(super) stopped: Notify,
    /// Start and reason of the time without a session. Receivers are notified when it begins and ends.
    outage: watch::Sender<Option<(Instant, String)>>,
    unsupported_until: Mutex<Option<Instant>>,
}

/// Reason why a session has ended.
enum End {
    /// Another one can be opened at once, when it is needed.
    Closed,
    /// This member should serve the next one.
    Elsewhere(NodeId),
    /// The node has failed.
    Failed(String),
    /// No node serves the requests.
    Final(Reply),
}

impl Watches {
    /// Id for a new watch.
    pub(super) fn new_id(&self) -> u64 {
        self.next_id.fetch_add(1, Ordering::Relaxed)
    }

    /// Requests the next changes of a watch. `None` if it must send a query instead.
    pub(super) fn request(&self, id: u64, range: &KeyRange, from: ChangePosition) -> Option<Arc<Inbox>> {
        if lock(&self.unsupported_until).is_some_and(|until| Instant::now() < until) {
            return None;
        }
        let inbox = lock(&self.table).request(id, range.clone(), from);
        self.news.notify_one();
        Some(inbox)
    }

    /// Ends a watch.
    pub(super) fn end(&self, id: u64) {
        lock(&self.table).end(id);
        self.news.notify_one();
    }

    /// Completes with the reason once there has been no session for `timeout`, counted from `asked` at the earliest.
    pub(super) async fn lost(&self, asked: Instant, timeout: Duration) -> String {
        let mut outage = self.outage.subscribe();
        loop {
            let found = outage.borrow_and_update().clone();
            let due = found.map(|(since, cause)| (since.max(asked) + timeout, cause));
            // The sender is part of `self`.
            match due {
                Some((due, cause)) if Instant::now() >= due => return cause,
                Some((due, _)) => tokio::select! {
                    biased;
                    _ = outage.changed() => {}
                    () = sleep_until(due) => {}
                },
                None => drop(outage.changed().await),
            }
        }
    }

    /// Serves the watches until the client stops watching.
    pub(super) async fn serve(self: Arc<Self>, search: Arc<Search>, transport: Transport) {
        tokio::select! {
            biased;
            () = self.stopped.notified() => {}
            () = self.keep_session(search, transport) => {}
        }
        self.note_outage("the client has stopped watching".into());
    }

    /// Keeps a session while there are watches. Never returns.
    async fn keep_session(self: &Arc<Self>, search: Arc<Search>, transport: Transport) {
        // Last session with each node.
        let mut sessions = BTreeMap::new();
        let mut assigned = None;
        let mut may_redirect = true;
        loop {
            lock(&self.table).restart();
            while lock(&self.table).is_unused() {
                self.outage.send_replace(None);
                self.news.notified().await;
            }
            let is_assigned = assigned.is_some();
            let end = match self.choose(&search, assigned.take()).await {
                Ok(node) => {
                    let replaces = sessions.remove(&node);
                    let open = PollPosition::Open {
                        may_redirect,
                        replaces,
                    };
                    let mut id = replaces;
                    let end = self.session((&search, &transport), node, open, &mut id).await;
                    sessions.extend(id.map(|id| (node, id)));
                    end
                }
                Err(end) => end,
            };
            // A client that cannot reach the assigned member stays with the leader.
            may_redirect = !is_assigned || self.outage.borrow().is_none();
            match end {
                End::Closed => {}
                End::Elsewhere(node) => (assigned, may_redirect) = (Some(node), false),
                End::Failed(cause) => {
                    self.note_outage(cause);
                    sleep(RETRY_PAUSE).await;
                }
                End::Final(reply) => lock(&self.table).reply_to_all(&reply),
            }
        }
    }

    /// Node for the next session.
    async fn choose(&self, search: &Arc<Search>, assigned: Option<NodeId>) -> Result<NodeId, End> {
        if self.outage.borrow().is_none() {
            self.note_outage("no node has answered".into());
        }
        let deadline = Instant::now() + SEARCH_TIMEOUT;
        if let Some(node) = assigned {
            return search.reach(node, deadline).await.map(|()| node).map_err(failure);
        }
        match search.find(Need::Changes, deadline).await {
            Ok(route) => Ok(route.node),
            Err(NoRoute::Late(cause)) => Err(End::Failed(cause)),
            Err(revoked) => Err(failure(revoked.into())),
        }
    }

    fn note_outage(&self, cause: String) {
        self.outage.send_if_modified(|outage| {
            let since = outage.take().map(|(since, _)| since);
            *outage = Some((since.unwrap_or_else(Instant::now), cause));
            since.is_none()
        });
    }

    /// Runs one session, whose id it writes to `id`. One call waits at the node, and a second one carries news.
    async fn session(
        self: &Arc<Self>,
        (search, transport): (&Arc<Search>, &Transport),
        node: NodeId,
        open: PollPosition,
        id: &mut Option<u64>,
    ) -> End {
        let call = |position, number, wait: Duration| {
            let (wanted, ended) = lock(&self.table).send(number);
            let wait_ms = u32::try_from(wait.as_millis()).unwrap_or(u32::MAX);
            let poll = WatchPoll {
                position,
                wait_ms,
                wanted,
                ended,
            };
            async move { (number, self.poll((search, transport), node, number, &poll).await) }
        };
        let mut calls = FuturesOrdered::from_iter([call(open, 0, Duration::ZERO)]);
        let mut session = None;
        let mut sent = 0;
        // The wait doubles while nothing changes, so that an idle watch costs little.
        let mut wait = WatchPoll::BUSY_WAIT;
        loop {
            let answered = tokio::select! {
                biased;
                answered = calls.next() => answered,
                () = self.news.notified(), if session.is_some() && calls.len() < 2 => None,
            };
            if let Some((number, answer)) = answered {
                let answer = match self.results(search, node, answer) {
                    Ok(answer) => answer,
                    Err(end) => return end,
                };
                let of = answer.session;
                let has_results = !answer.results.is_empty();
                let is_busy = lock(&self.table).deliver(number, answer);
                if of == 0 || *session.get_or_insert(of) != of {
                    return End::Closed;
                }
                *id = session;
                self.outage.send_if_modified(|outage| outage.take().is_some());
                if is_busy {
                    wait = WatchPoll::BUSY_WAIT;
                } else if calls.is_empty() {
                    wait = WatchPoll::MAX_WAIT.min(2 * wait);
                }
                if has_results {
                    // The readers can ask again first, which saves a call.
                    tokio::task::yield_now().await;
                }
            }
            let (has_news, is_unused) = {
                let table = lock(&self.table);
                (table.has_news(), table.is_unused())
            };
            match session {
                _ if calls.is_empty() && is_unused => return End::Closed,
                Some(session) if calls.is_empty() || (has_news && calls.len() < 2) => {
                    sent += 1;
                    calls.push_back(call(
                        PollPosition::Next {
                            session,
                            number: sent,
                        },
                        sent,
                        wait,
                    ));
                    if lock(&self.table).has_news() {
                        self.news.notify_one();
                    }
                }
                _ => {}
            }
        }
    }

    /// Makes the call `number` of the current session, and delivers the changes that it pushes.
    async fn poll(
        self: &Arc<Self>,
        (search, transport): (&Arc<Search>, &Transport),
        node: NodeId,
        number: u64,
        poll: &WatchPoll,
    ) -> Result<WatchAnswer, CallError> {
        let has_pushed = Arc::new(Notify::new());
        let receiver = {
            let epoch = lock(&self.table).epoch;
            let watches = Arc::clone(self);
            let search = Arc::clone(search);
            let has_pushed = Arc::clone(&has_pushed);
            PartReceiver::new(move |part| {
                let part = PushedChanges::decode(&part);
                search.spread().note_change();
                lock(&watches.table).push(epoch, number, part);
                has_pushed.notify_one();
            })
        };
        let wait = Duration::from_millis(poll.wait_ms.into());
        let overdue_after_push = async {
            has_pushed.notified().await;
            search.overdue(node, WatchPoll::BUSY_WAIT).await
        };
        let ctx = CallCtx::timeout(CALL_TIMEOUT);
        tokio::select! {
            biased;
            answer = transport.call_with_parts::<PollWatches>(node, poll, ctx, receiver) => answer,
            cause = search.overdue(node, wait) => Ok(WatchAnswer::Failed(cause)),
            cause = overdue_after_push, if wait > WatchPoll::BUSY_WAIT => Ok(WatchAnswer::Failed(cause)),
        }
    }

    /// Results of a call, or the end of its session.
    fn results(
        &self,
        search: &Search,
        node: NodeId,
        answer: Result<WatchAnswer, CallError>,
    ) -> Result<WatchResults, End> {
        match answer {
            Ok(WatchAnswer::Results(_)) if lock(&self.table).has_gap => {
                Err(End::Failed(format!("node {node} has sent malformed changes")))
            }
            Ok(WatchAnswer::Results(results)) => {
                if !results.results.is_empty() {
                    search.spread().note_change();
                }
                Ok(results)
            }
            Ok(WatchAnswer::Elsewhere(node)) => Err(End::Elsewhere(node)),
            Ok(WatchAnswer::Closed) => Err(End::Closed),
            Ok(WatchAnswer::Failed(cause)) => {
                search.failed(node, cause.clone());
                Err(End::Failed(cause))
            }
            Err(error) => {
                search.call_failed(node, &error);
                Err(failure(error))
            }
            Ok(WatchAnswer::Unsupported) => {
                *lock(&self.unsupported_until) = Some(Instant::now() + UNSUPPORTED_FOR);
                Err(End::Final(Reply::Unsupported))
            }
        }
    }
}

fn failure(error: CallError) -> End {
    match error {
        CallError::Revoked { .. } => End::Final(Reply::Answered(Err(Refusal::new(
            error.code(),
            error.to_string(),
        )))),
        error => End::Failed(error.to_string()),
    }
}
