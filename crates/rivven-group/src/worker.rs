//! [`Worker`], and the task that sends its heartbeats.

pub(crate) mod claim;
mod shared;
pub(crate) mod state;

use std::{pin::pin, sync::Arc, time::Duration};

use futures_util::FutureExt as _;
use rivven_cluster::transport::{Lifecycle, random_bytes};
use rivven_types::internal::lock;
use tokio::{
    sync::watch,
    task::JoinHandle,
    time::{Instant, sleep_until, timeout_at},
};

use self::{
    claim::Claim,
    shared::Shared,
    state::{HEARTBEATS, WorkerState},
};
use crate::{
    error::GroupError,
    groups::Group,
    types::{MemberId, Subscription},
    wire::{Answer, Request, Step},
};

/// Time limit of the first join.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);

/// Time limit of later joins, and of leaving.
const STEP_TIMEOUT: Duration = Duration::from_secs(2);

/// Time after which a join or a leave is also sent through another node.
const HEDGE_DELAY: Duration = Duration::from_millis(250);

/// Latest membership of a worker, or the reason why there will be no further one.
type Membership = Result<Arc<Shared>, GroupError>;

/// Member of a group, which gets a [`Claim`] for each partition of its share. From [`Group::join`].
///
/// A task sends its heartbeats, and joins again after a lost session. Dropping the worker is like [`Self::leave`]
/// without waiting.
///
/// A worker on a node leaves by itself when the node is drained or shuts down, and the node waits until the program has
/// dropped the revoked claims. It joins again when the node is resumed.
#[derive(Debug)]
pub struct Worker {
    current: watch::Receiver<Membership>,
    /// Set when the program leaves.
    leaves: watch::Sender<bool>,
    task: JoinHandle<Option<Result<(), GroupError>>>,
}

impl Group {
    /// Joins the group as a worker.
    ///
    /// Cancel safety: if the future is dropped, a share may stay idle for one session.
    ///
    /// # Errors
    /// The subscription is not valid or not allowed, or no coordinator has answered for ten seconds.
    pub async fn join(&self, subscription: Subscription) -> Result<Worker, GroupError> {
        Worker::start(self, MemberId::new(random_id()?), subscription)
            .boxed()
            .await
    }

    /// Joins under a stable name of up to 200 bytes, so that a restart within a session moves no partition.
    ///
    /// If another worker already has the name, that worker is stopped with [`GroupError::Replaced`]. The new worker
    /// inherits the share once the old worker has left, or its session has ended.
    ///
    /// # Errors
    /// As [`Self::join`].
    pub async fn join_as(&self, name: &str, subscription: Subscription) -> Result<Worker, GroupError> {
        Worker::start(self, MemberId::named(name, random_id()?), subscription)
            .boxed()
            .await
    }
}

impl Worker {
    async fn start(group: &Group, member: MemberId, subscription: Subscription) -> Result<Self, GroupError> {
        let mut state = WorkerState::new(Instant::now(), group.name(), member.clone(), subscription.clone());
        if let Some(request) = state.poll_request(Instant::now()) {
            let answer = group.link.send(&request, HEDGE_DELAY, JOIN_TIMEOUT).await?;
            state.handle_answer(Instant::now(), answer);
        }
        if let Some(failure) = state.failure() {
            return Err(failure.clone());
        }
        let shared = Shared::new(group, &member, state);
        let (memberships, current) = watch::channel(Ok(Arc::clone(&shared)));
        let leaves = watch::Sender::new(false);
        let supervisor = Supervisor {
            shared,
            member,
            subscription,
            memberships,
            leaves: leaves.subscribe(),
        };
        let task = group.link.tasks().spawn(supervisor.run());
        Ok(Self {
            current,
            leaves,
            task,
        })
    }

    /// Revokes all claims at once, and makes the task leave the group.
    fn stop(&self) {
        self.leaves.send_replace(true);
        if let Ok(shared) = &*self.current.borrow() {
            shared.stop(None);
        }
    }

    /// Waits for the next partition to work on. Cancel safety: no claim is lost.
    ///
    /// # Errors
    /// The worker has stopped for good, and its claims are revoked: it was [replaced](GroupError::Replaced) or
    /// [evicted](GroupError::Evicted), is no longer admitted, or its node has stopped. An outage is no error.
    pub async fn next(&mut self) -> Result<Claim, GroupError> {
        loop {
            let shared = self.current.borrow_and_update().clone()?;
            let mut changes = shared.changes.subscribe();
            let next_offer = {
                let mut state = lock(&shared.state);
                let now = Instant::now();
                if let Some(failure) = state.failure() {
                    return Err(failure.clone());
                }
                if state.resume() {
                    shared.wake.notify_one();
                }
                if let Some((partition, token, topic)) = state.poll_claim(now) {
                    return Ok(Claim {
                        shared: Arc::clone(&shared),
                        partition,
                        token,
                        topic,
                    });
                }
                state.next_offer().filter(|from| *from > now)
            };
            tokio::select! {
                biased;
                _ = changes.changed() => {}
                _ = self.current.changed() => {}
                () = sleep_until_some(next_offer) => {}
            }
        }
    }

    /// Revokes all claims, waits until they are dropped or their revoke timeout ends, and leaves the group.
    ///
    /// If the worker has a stable name, its share waits one session for a successor. Otherwise the share moves at once.
    ///
    /// # Errors
    /// No coordinator has answered, so the share moves when the session ends.
    pub async fn leave(mut self) -> Result<(), GroupError> {
        self.stop();
        (&mut self.task)
            .await
            .ok()
            .flatten()
            .unwrap_or_else(|| Err(node_stopped()))
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Task of a worker: keeps it in the group as long as its node takes work. Dropping it, as happens when the node stops,
/// revokes all claims.
struct Supervisor {
    shared: Arc<Shared>,
    member: MemberId,
    subscription: Subscription,
    memberships: watch::Sender<Membership>,
    leaves: watch::Receiver<bool>,
}

impl Drop for Supervisor {
    fn drop(&mut self) {
        self.shared.stop(Some(node_stopped()));
        let failure = lock(&self.shared.state).failure().cloned();
        drop(
            self.memberships
                .send_replace(Err(failure.unwrap_or_else(node_stopped))),
        );
    }
}

impl Supervisor {
    async fn run(mut self) -> Result<(), GroupError> {
        let group = self.shared.group.clone();
        let lifecycle = group.link.lifecycle();
        loop {
            let left = self.take_part(&lifecycle).await;
            let has_failed = lock(&self.shared.state).failure().is_some();
            let continues = !has_failed
                && tokio::select! {
                    biased;
                    _ = self.leaves.wait_for(|leaves| *leaves) => false,
                    is_resumed = lifecycle.resumed() => is_resumed,
                };
            if !continues {
                return left;
            }
            // The coordinator may still get delayed requests of the old id.
            let member = self.member.successor(random_id()?);
            let state = WorkerState::new(
                Instant::now(),
                group.name(),
                member.clone(),
                self.subscription.clone(),
            );
            self.shared = Shared::new(&group, &member, state);
            drop(self.memberships.send_replace(Ok(Arc::clone(&self.shared))));
        }
    }

    /// Sends heartbeats until the worker has left, for whichever reason.
    async fn take_part(&mut self, lifecycle: &Lifecycle) -> Result<(), GroupError> {
        let shared = &self.shared;
        let work = lifecycle.begin(format!("worker of group {}", shared.group.name()));
        let mut left = pin!(Driver(Arc::clone(shared)).run());
        tokio::select! {
            biased;
            _ = self.leaves.wait_for(|leaves| *leaves).map(drop) => {}
            () = lifecycle.winding_down() => {}
            left = &mut left => return left,
        }
        shared.stop(None);
        let Some(work) = work else {
            return left.await;
        };
        tokio::select! {
            biased;
            left = left => left,
            () = work.cut() => Err(node_stopped()),
        }
    }
}

/// Sends the requests of one membership.
struct Driver(Arc<Shared>);

impl Driver {
    async fn run(self) -> Result<(), GroupError> {
        tokio::select! {
            biased;
            left = self.send_requests() => left,
            never = self.0.group.link.probe(&self.0.can_read) => match never {},
        }
    }

    /// Sends requests until the worker has left.
    async fn send_requests(&self) -> Result<(), GroupError> {
        let shared = &*self.0;
        loop {
            while let Some(due) = self.due().filter(|due| *due > Instant::now()) {
                let _ = timeout_at(due, self.tick()).await;
            }
            let Some(request) = shared.update(WorkerState::poll_request) else {
                return Ok(());
            };
            match self.exchange(&request).await {
                None => {}
                Some(Ok(answer)) => shared.update(|state, now| state.handle_answer(now, answer)),
                Some(Err(error)) if matches!(request.step, Step::Leave { .. }) => return Err(error),
                Some(Err(error)) => {
                    tracing::warn!(group = request.group, member = request.member.name, %error, "a heartbeat failed");
                    if !matches!(error, GroupError::NoCoordinator { .. }) {
                        shared.stop(Some(error));
                    }
                    shared.update(WorkerState::handle_failure);
                }
            }
        }
    }

    /// Sends `request`. Returns `None` if a new request becomes due before the answer arrives.
    async fn exchange(&self, request: &Request) -> Option<Result<Answer, GroupError>> {
        let interval = lock(&self.0.state).interval();
        let (hedge_delay, timeout) = match request.step {
            Step::Renew { .. } => (interval / 2, interval * HEARTBEATS),
            Step::Join { .. } | Step::Leave { .. } | Step::Evict => (HEDGE_DELAY, STEP_TIMEOUT),
        };
        let mut answer = pin!(async {
            let mut can_read = self.0.can_read.subscribe();
            let may_send = |can_read: &bool| *can_read || matches!(request.step, Step::Leave { .. });
            if timeout_at(Instant::now() + timeout, can_read.wait_for(may_send))
                .await
                .is_err()
            {
                let cause = "the node of this worker cannot read keys".into();
                return Err(GroupError::NoCoordinator { cause });
            }
            self.0.group.link.send(request, hedge_delay, timeout).await
        });
        loop {
            tokio::select! {
                biased;
                answer = &mut answer => return Some(answer),
                () = self.tick() => {}
            }
            if self.due().is_some() {
                return None;
            }
        }
    }

    fn due(&self) -> Option<Instant> {
        lock(&self.0.state).due(Instant::now())
    }

    /// Waits until the program acts or a timer expires, and then handles timeouts and stalls.
    async fn tick(&self) {
        let (timeout, stalls_at) = {
            let state = lock(&self.0.state);
            (state.poll_timeout(), state.stalls_at())
        };
        tokio::select! {
            biased;
            () = self.0.wake.notified() => {}
            () = sleep_until_some(timeout.into_iter().chain(stalls_at).min()) => {}
        }
        let group = self.0.group.name();
        self.0.update(|state, now| {
            state.handle_timeout(now);
            if state.handle_stall(now) {
                tracing::warn!(group, "a worker has made no progress, and loses its claims");
            } else if timeout.is_some() && !state.has_session(now) {
                tracing::warn!(group, "a worker has lost its session, and joins again");
            }
        });
    }
}

async fn sleep_until_some(time: Option<Instant>) {
    match time {
        Some(time) => sleep_until(time).await,
        None => std::future::pending().await,
    }
}

fn node_stopped() -> GroupError {
    let cause = "the node of this worker has stopped".into();
    GroupError::NoCoordinator { cause }
}

fn random_id() -> Result<String, GroupError> {
    let bytes = random_bytes().map_err(|error| GroupError::Invalid {
        cause: format!("cannot choose the id of a worker: {error}"),
    })?;
    Ok(format!("{:032x}", u128::from_le_bytes(bytes)))
}
