//! [`WorkerState`]: the session and the partitions of a worker. Pure.

#[cfg(test)]
mod rewind;

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    time::Duration,
};

use rivven_cluster::TopicId;
use tokio::time::Instant;

use crate::{
    error::GroupError,
    planted::is_planted,
    types::{Assignment, Grants, MemberId, PartitionId, Subscription, TIMEOUTS},
    wire::{Answer, Request, Step},
};

/// Number of heartbeats per session.
pub(crate) const HEARTBEATS: u32 = 8;

/// Wait time of a heartbeat that carries news. The worker abandons such a heartbeat only to leave, so constant news
/// cannot keep the session from being extended.
const SHORT_WAIT: Duration = Duration::from_millis(1);

/// Pause between two joins.
const JOIN_PAUSE: Duration = Duration::from_millis(50);

/// Time until a partition is offered again, after the program has dropped a claim that was not revoked.
const OFFER_PAUSE: Duration = Duration::from_secs(1);

/// State of a worker. The driver keeps at most one request in flight, and discards answers to earlier requests.
#[derive(Debug)]
#[cfg_attr(test, derive(Clone))]
pub(crate) struct WorkerState {
    group: String,
    member: MemberId,
    subscription: Subscription,
    phase: Phase,
    /// Number of the current or next session, from 1.
    attempt: u64,
    assigned: Grants,
    topics: BTreeMap<TopicId, String>,
    /// Assigned partitions without a claim, each with the time from which the program can take its claim.
    offers: BTreeSet<(Instant, PartitionId)>,
    /// Revoked partitions whose claim the program still holds, each with the claim's token and its deadline.
    revoked: BTreeMap<PartitionId, (u64, Instant)>,
    /// Time at which the request in flight was sent, and its wait.
    in_flight: Option<(Instant, Duration)>,
    /// Time of the next request, unless there is news.
    due: Instant,
    /// Whether a request should be sent at once, to confirm a revocation or to leave the group.
    has_news: bool,
    is_stopping: bool,
    /// Reason for stopping, or `None` if the program has asked to stop.
    failure: Option<GroupError>,
    /// Last time at which the program has taken or dropped a claim.
    acted: Instant,
    /// Time of the last progress of each claim. Tracked only if there is a progress timeout.
    progress: BTreeMap<PartitionId, Instant>,
    /// Number of items that keep failing, for each claim that has any.
    failing: BTreeMap<PartitionId, u32>,
    /// Whether the worker lets its session end, until the program asks for a claim.
    is_paused: bool,
    /// Rises whenever a claim is offered, revoked or lost.
    version: u64,
}

#[derive(Debug)]
#[cfg_attr(test, derive(Clone, Hash))]
enum Phase {
    Joining {
        replaces: Option<String>,
    },
    Member {
        epoch: u32,
        session: Duration,
        /// Time until which the coordinator certainly keeps the session.
        until: Instant,
    },
    Left,
}

/// Standing of a claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Standing {
    Assigned,
    Revoked,
    Lost,
}

impl WorkerState {
    pub(crate) fn new(now: Instant, group: &str, member: MemberId, subscription: Subscription) -> Self {
        Self {
            group: group.to_owned(),
            member,
            subscription,
            phase: Phase::Joining { replaces: None },
            attempt: 1,
            assigned: Grants::new(),
            topics: BTreeMap::new(),
            offers: BTreeSet::new(),
            revoked: BTreeMap::new(),
            in_flight: None,
            due: now,
            has_news: false,
            is_stopping: false,
            failure: None,
            acted: now,
            progress: BTreeMap::new(),
            failing: BTreeMap::new(),
            is_paused: false,
            version: 0,
        }
    }

    /// Applies the answer to the request in flight.
    pub(crate) fn handle_answer(&mut self, now: Instant, answer: Answer) {
        self.handle_timeout(now);
        let Some((sent, wait)) = self.in_flight.take() else {
            return;
        };
        // Pace the heartbeats. If the coordinator has answered early, the worker waits for the rest of the time itself.
        self.due = sent + if wait.is_zero() { JOIN_PAUSE } else { wait };
        let sent = if is_planted("group-counts-from-answer") {
            now
        } else {
            sent
        };
        match (answer, &mut self.phase) {
            (Answer::Unchanged, Phase::Member { session, until, .. }) => *until = sent + validity(*session),
            (Answer::Unchanged, _) | (_, Phase::Left) => {}
            (Answer::Assigned(assignment), _) => self.adopt(now, sent, assignment),
            (Answer::Left, _) => {
                self.phase = Phase::Left;
                self.due = now;
            }
            // Only a process in its first session may take over a name. Otherwise two processes would displace each
            // other forever.
            (Answer::Taken(other), Phase::Joining { replaces }) if self.attempt == 1 => {
                // Only a join that names the other process makes that one leave.
                if replaces.replace(other).is_none() {
                    self.due = now;
                }
            }
            (Answer::Taken(_) | Answer::Replaced, _) => self.stop(now, Some(GroupError::Replaced)),
            (Answer::Evicted, _) => self.stop(now, Some(GroupError::Evicted)),
            (Answer::Full(cause), _) => self.stop(now, Some(GroupError::Limit { cause })),
            (Answer::Unknown | Answer::Fenced, _) => self.lose_session(now),
        }
    }

    /// Notes that a request got no answer.
    pub(crate) fn handle_failure(&mut self, now: Instant) {
        (self.in_flight, self.due) = (None, now + JOIN_PAUSE);
    }

    /// Ends a session that was not extended in time, and the claims whose revocation is overdue.
    pub(crate) fn handle_timeout(&mut self, now: Instant) {
        if matches!(self.phase, Phase::Member { until, .. } if until <= now) {
            self.lose_session(now);
        }
        let before = self.revoked.len();
        self.revoked.retain(|_, (_, deadline)| now < *deadline);
        if self.revoked.len() < before {
            (self.has_news, self.version) = (true, self.version + 1);
        }
    }

    /// Notes that the program has dropped a claim, which confirms its revocation.
    pub(crate) fn handle_drop(&mut self, now: Instant, partition: PartitionId, token: u64) {
        self.acted = now;
        if self.assigned.get(&partition) == Some(&token) {
            self.progress.remove(&partition);
            self.offers.insert((now + OFFER_PAUSE, partition));
            self.version += 1;
        } else if self
            .revoked
            .get(&partition)
            .is_some_and(|revoked| revoked.0 == token)
        {
            self.revoked.remove(&partition);
            self.has_news = true;
        }
    }

    pub(crate) fn handle_progress(&mut self, now: Instant, partition: PartitionId, token: u64) {
        if self.subscription.progress_timeout.is_some() && self.assigned.get(&partition) == Some(&token) {
            self.progress.insert(partition, now);
        }
    }

    pub(crate) fn handle_failing(&mut self, partition: PartitionId, token: u64, items: u32) {
        if self.assigned.get(&partition) == Some(&token) {
            match items {
                0 => self.failing.remove(&partition),
                _ => self.failing.insert(partition, items),
            };
        }
    }

    /// Time from which the program counts as hung.
    pub(crate) fn stalls_at(&self) -> Option<Instant> {
        let timeout = self.subscription.progress_timeout;
        let has_none = self.offers.len() == self.assigned.len() && self.revoked.is_empty();
        let untaken = self.untaken_from().filter(|_| has_none || timeout.is_some());
        let silent = self.progress.values().min().zip(timeout);
        untaken
            .into_iter()
            .chain(silent.map(|(last, timeout)| *last + timeout))
            .min()
    }

    /// If the program hangs, drops all claims and pauses the heartbeats. Returns whether the program hangs.
    ///
    /// The worker sends no leave request, because that request could arrive after the worker's next join.
    pub(crate) fn handle_stall(&mut self, now: Instant) -> bool {
        let is_stalled = self.stalls_at().is_some_and(|at| at <= now);
        if is_stalled {
            self.lose_session(now);
            self.is_paused = true;
        }
        is_stalled
    }

    /// Ends the pause that follows a stall. Returns whether the worker was paused.
    pub(crate) fn resume(&mut self) -> bool {
        mem::take(&mut self.is_paused)
    }

    /// Time from which the offered claims have waited too long.
    fn untaken_from(&self) -> Option<Instant> {
        let Subscription {
            progress_timeout,
            revoke_timeout,
            ..
        } = self.subscription;
        Some(self.next_offer()?.max(self.acted) + progress_timeout.unwrap_or(revoke_timeout))
    }

    /// Revokes all claims, and leaves the group once they are gone.
    pub(crate) fn stop(&mut self, now: Instant, failure: Option<GroupError>) {
        if !mem::replace(&mut self.is_stopping, true) {
            self.failure = failure;
            self.replace_assigned(now, Grants::new());
            self.has_news |= self.can_leave();
        }
    }

    /// Next claim for the program: partition, token and name of the topic.
    pub(crate) fn poll_claim(&mut self, now: Instant) -> Option<(PartitionId, u64, Option<String>)> {
        if self.next_offer()? > now || !self.has_session(now) {
            return None;
        }
        let (_, partition) = self.offers.pop_first()?;
        let topic = partition.topic.and_then(|id| self.topics.get(&id).cloned());
        let token = *self.assigned.get(&partition)?;
        self.acted = now;
        self.handle_progress(now, partition, token);
        Some((partition, token, topic))
    }

    /// Request to send now, in place of any in flight. `None` once the worker has left.
    pub(crate) fn poll_request(&mut self, now: Instant) -> Option<Request> {
        self.handle_timeout(now);
        let has_news = mem::take(&mut self.has_news);
        let (step, wait) = match &self.phase {
            Phase::Left => return None,
            _ if self.can_leave() => {
                let keeps_share = self.member.is_named();
                (Step::Leave { keeps_share }, Duration::ZERO)
            }
            Phase::Joining { replaces } => {
                let join = Step::Join {
                    attempt: self.attempt,
                    replaces: replaces.clone(),
                    subscription: self.subscription.clone(),
                };
                (join, Duration::ZERO)
            }
            Phase::Member { epoch, .. } => {
                let renew = Step::Renew {
                    epoch: *epoch,
                    owned: Some(self.revoked.keys().copied().collect()),
                    sources: None,
                    wants_assignment: false,
                };
                (renew, if has_news { SHORT_WAIT } else { self.interval() })
            }
        };
        self.in_flight = Some((now, wait));
        let is_untaken = self.untaken_from().is_some_and(|from| from <= now);
        self.failing
            .retain(|partition, _| self.assigned.contains_key(partition));
        Some(Request {
            wait,
            failing: self.failing.values().copied().reduce(u32::saturating_add),
            untaken: is_untaken.then(|| u32::try_from(self.offers.len()).unwrap_or(u32::MAX)),
            ..Request::new(&self.group, &self.member, step)
        })
    }

    /// Time of the next call of [`Self::poll_request`], or `None` while the worker awaits an answer. The answer to a
    /// join is always awaited, because a leave that overtook the join would have no effect.
    pub(crate) fn due(&self, now: Instant) -> Option<Instant> {
        match self.in_flight {
            None if self.is_paused && !self.is_stopping => Some(now + *TIMEOUTS.end()),
            Some((_, wait)) => {
                let awaited = if self.can_leave() {
                    Duration::ZERO
                } else {
                    SHORT_WAIT
                };
                (self.has_news && wait > awaited).then_some(now)
            }
            None => Some(if self.has_news { now } else { self.due }),
        }
    }

    /// Time of the next call of [`Self::handle_timeout`].
    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        let Phase::Member { until, .. } = self.phase else {
            return None;
        };
        Some(
            self.revoked
                .values()
                .fold(until, |first, (_, deadline)| first.min(*deadline)),
        )
    }

    pub(crate) fn next_offer(&self) -> Option<Instant> {
        self.offers.first().map(|(from, _)| *from)
    }

    /// Standing of a claim. The result is correct even if the driver has been suspended and has missed its timeouts.
    pub(crate) fn standing(&self, now: Instant, partition: PartitionId, token: u64) -> Standing {
        match self.revoked.get(&partition) {
            _ if !self.has_session(now) => Standing::Lost,
            _ if self.assigned.get(&partition) == Some(&token) => Standing::Assigned,
            Some(&(revoked, deadline)) if revoked == token && now < deadline => Standing::Revoked,
            Some(_) | None => Standing::Lost,
        }
    }

    pub(crate) const fn failure(&self) -> Option<&GroupError> {
        self.failure.as_ref()
    }

    pub(crate) const fn version(&self) -> u64 {
        self.version
    }

    pub(crate) fn has_session(&self, now: Instant) -> bool {
        matches!(self.phase, Phase::Member { until, .. } if now < until)
    }

    /// Time between two requests without news.
    pub(crate) fn interval(&self) -> Duration {
        match self.phase {
            Phase::Member { session, .. } => session / HEARTBEATS,
            Phase::Joining { .. } | Phase::Left => JOIN_PAUSE,
        }
    }

    fn can_leave(&self) -> bool {
        self.is_stopping && self.revoked.is_empty()
    }

    fn adopt(&mut self, now: Instant, sent: Instant, assignment: Assignment) {
        let epoch = assignment.epoch;
        let session = assignment.session;
        let until = sent + validity(session);
        self.phase = Phase::Member {
            epoch,
            session,
            until,
        };
        // Send the next heartbeat at once, because the coordinator makes no further change until it sees this epoch.
        self.due = now;
        if !self.is_stopping {
            self.topics = assignment.topics;
            self.replace_assigned(now, assignment.partitions);
        }
    }

    fn replace_assigned(&mut self, now: Instant, new: Grants) {
        let old = mem::replace(&mut self.assigned, new);
        let offers = mem::take(&mut self.offers).into_iter();
        let offered: BTreeMap<_, _> = offers.map(|(from, partition)| (partition, from)).collect();
        for (partition, token) in &old {
            match (
                self.assigned.get(partition) == Some(token),
                offered.get(partition),
            ) {
                (true, Some(from)) => drop(self.offers.insert((*from, *partition))),
                (false, None) => drop(
                    self.revoked
                        .insert(*partition, (*token, now + self.subscription.revoke_timeout)),
                ),
                (true, None) | (false, Some(_)) => {}
            }
        }
        (self.progress).retain(|partition, _| self.assigned.get(partition) == old.get(partition));
        let granted = self
            .assigned
            .iter()
            .filter(|(partition, token)| old.get(partition) != Some(token));
        self.offers
            .extend(granted.map(|(partition, _)| (now, *partition)));
        self.version += 1;
    }

    /// Ends the session, and with it all claims. The next session gets the same share with new tokens, unless the
    /// coordinator has also ended the old session.
    fn lose_session(&mut self, now: Instant) {
        if matches!(self.phase, Phase::Member { .. }) {
            (self.in_flight, self.due) = (None, now);
        }
        self.phase = Phase::Joining { replaces: None };
        self.attempt += 1;
        self.assigned.clear();
        self.offers.clear();
        self.revoked.clear();
        self.progress.clear();
        self.version += 1;
    }
}

/// Part of a session that a worker relies on. The margin allows for a worker clock that is 10 % slow and a coordinator
/// clock that is 10 % fast.
fn validity(session: Duration) -> Duration {
    match is_planted("group-no-drift-margin") {
        true => session,
        false => session / 5 * 4,
    }
}
