//! [`Coordinator`]: the members of all groups, their sessions and their grants. Pure.
//!
//! The rules follow KIP-848, except that targets are not stored: the next coordinator derives them from the grants.
//!
//! Invariants:
//! - A member learns of a change only after the change is stored.
//! - A partition is granted only after the end of its previous grant is stored.
//! - A grant ends only when its owner gives it up, or a full session after the last answer that extended it.

mod group;
mod member;
#[cfg(test)]
mod rewind;
mod timers;
mod usage;

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use rivven_cluster::keys::KvOp;
use tokio::time::Instant;

use self::group::Group;
pub(crate) use self::{timers::Timers, usage::Room};
use crate::{
    assign::Lookup,
    record::{Record, active_key, encode, idle_key, member_key, quota_bytes},
    wire::{Answer, Request, Step},
};

/// Most groups with members.
const MAX_GROUPS: usize = 10_000;

/// Most members of one group.
const MAX_GROUP_MEMBERS: usize = 20_000;

/// Most members of all groups.
const MAX_MEMBERS: usize = 100_000;

/// Limit on the granted partitions of all groups. At this limit, no new group is admitted.
const MAX_GRANTS: usize = 4_000_000;

/// Most operations in a write. A transaction may have 128 operations, and one of them replaces the head.
const MAX_WRITE_OPS: usize = 127;

/// Size at which a write takes no further record. The last record may add up to 1 MiB, which still fits a command.
const MAX_WRITE_BYTES: usize = 1 << 20;

/// State of the active coordinator.
///
/// The driver may use the result of [`Self::handle_request`] only after it has confirmed that no later coordinator has
/// begun.
#[derive(Debug)]
#[cfg_attr(test, derive(Clone, Hash))]
pub(crate) struct Coordinator {
    groups: BTreeMap<String, Group>,
    /// Groups that may have something to write, in the order in which they are served. Each has [`Group::is_queued`]
    /// set.
    queue: VecDeque<String>,
    /// Groups in the write that is in flight.
    writing: Vec<String>,
    /// Revision of the last write.
    revision: u64,
    /// Lower bound on the end of all sessions.
    next_expiry: Option<Instant>,
    /// Session length for members that do not choose their own.
    pub(crate) default_session: Duration,
}

impl Coordinator {
    /// Creates a coordinator without members, whose head was written at `revision`.
    pub(crate) const fn new(revision: u64, default_session: Duration) -> Self {
        Self {
            groups: BTreeMap::new(),
            queue: VecDeque::new(),
            writing: Vec::new(),
            revision,
            next_expiry: None,
            default_session,
        }
    }

    /// Adds a stored member. It gets a full session, because the previous coordinator may have just extended its
    /// session. A member without a readable record is deleted.
    pub(crate) fn load(&mut self, now: Instant, group: &str, name: &str, record: Option<Record>) {
        self.groups
            .entry(group.to_owned())
            .or_default()
            .load(now, name, record);
        self.next_expiry = Some(now);
        self.enqueue(group);
    }

    /// Applies a request. If it is accepted, [`Self::answer`] has the answer.
    ///
    /// # Errors
    /// Answer to a refused request, which has extended no session.
    pub(crate) fn handle_request(&mut self, now: Instant, request: &Request) -> Result<(), Answer> {
        if matches!(request.step, Step::Join { .. }) {
            self.admit(request)?;
            self.groups.entry(request.group.clone()).or_default();
        }
        let Some(group) = self.groups.get_mut(&request.group) else {
            return Err(Group::without_member(request));
        };
        let handled = group.handle_request(now, request, self.default_session);
        let expiry = group.expiry_of(&request.member.name);
        self.next_expiry = self.next_expiry.into_iter().chain(expiry).min();
        self.enqueue(&request.group);
        handled
    }

    /// Ends the sessions that are over, and returns the groups and names of their members.
    pub(crate) fn handle_timeout(&mut self, now: Instant) -> Vec<(String, String)> {
        let mut expired = Vec::new();
        if self.next_expiry.is_some_and(|next| next <= now) {
            for (name, group) in &mut self.groups {
                expired.extend(group.expire(now).into_iter().map(|member| (name.clone(), member)));
            }
            self.next_expiry = self.groups.values().filter_map(Group::next_expiry).min();
            expired.iter().for_each(|(group, _)| self.enqueue(group));
        }
        expired
    }

    /// Checks for subscribed topics that were created, deleted or given more partitions.
    pub(crate) fn handle_topics(&mut self, lookup: Lookup<'_>) {
        let groups = self.groups.iter_mut();
        let changed = groups.filter_map(|(name, group)| group.handle_topics(lookup).then(|| name.clone()));
        for name in changed.collect::<Vec<_>>() {
            self.enqueue(&name);
        }
    }

    /// Updates the assignments, and returns the next write.
    ///
    /// The driver repeats the write until it is stored or this coordinator is fenced. Changes accumulate meanwhile, so
    /// one run of the assignor covers many of them.
    pub(crate) fn poll_write(&mut self, now: Instant, lookup: Lookup<'_>) -> Option<Vec<KvOp>> {
        if !self.writing.is_empty() {
            return None;
        }
        let mut ops = Vec::new();
        let mut bytes = 0;
        // There must be room for a record, and for the keys `idle` and `active`.
        let has_room = |ops: &[KvOp], bytes| ops.len() + 3 <= MAX_WRITE_OPS && bytes < MAX_WRITE_BYTES;
        while has_room(&ops, bytes)
            && let Some(name) = self.queue.pop_front()
        {
            let Some(group) = self.groups.get_mut(&name) else {
                continue;
            };
            group.is_queued = false;
            group.reconcile(now, self.revision + 1, lookup);
            let before = ops.len();
            while has_room(&ops, bytes)
                && let Some((member, record)) = group.next_change()
            {
                let key = member_key(&name, &member);
                let value = record.map(encode);
                bytes += value.as_ref().map_or(0, |value| value.len());
                ops.push(match value {
                    Some(value) => KvOp::put(key, value),
                    None => KvOp::delete(key),
                });
            }
            if ops.len() > before {
                // Delete the idle mark, because even a member that commits nothing and leaves at once has used the
                // group.
                if !std::mem::replace(&mut group.is_unmarked, true) {
                    ops.push(KvOp::delete(idle_key(&name)));
                }
                ops.push(match group.is_empty() {
                    true => KvOp::delete(active_key(&name)),
                    false => KvOp::put(active_key(&name), encode(&())),
                });
                self.writing.push(name);
            }
        }
        Some(ops).filter(|ops| !ops.is_empty())
    }

    /// Completes the write in flight, and returns the groups and names of the members in it.
    pub(crate) fn handle_written(&mut self, revision: u64) -> Vec<(String, String)> {
        self.revision = revision;
        let mut written = Vec::new();
        for name in std::mem::take(&mut self.writing) {
            let Some(group) = self.groups.get_mut(&name) else {
                continue;
            };
            written.extend(group.handle_written().map(|member| (name.clone(), member)));
            if group.is_empty() {
                self.groups.remove(&name);
            }
            self.enqueue(&name);
        }
        written
    }

    /// Answer to an accepted request. `has_waited` says that the request's wait time is over.
    ///
    /// Returns `None` while the member's last change is not stored, and while a request that may still wait has no
    /// news.
    pub(crate) fn answer(&self, request: &Request, has_waited: bool) -> Option<Answer> {
        let answer = match self.groups.get(&request.group) {
            Some(group) => group.answer(request),
            None => Some(Group::without_member(request)),
        };
        // A waiting heartbeat may be answered before the write, because a worker repeats its confirmations. Waiting for
        // a slow write would cost the worker its session.
        let needs_no_write = matches!(request.step, Step::Renew { .. }) && !request.wait.is_zero();
        let answer = answer.or(needs_no_write.then_some(Answer::Unchanged));
        answer.filter(|answer| has_waited || *answer != Answer::Unchanged)
    }

    /// Refuses a client's request if the member's quota size would grow beyond `room`. A request that does not grow the
    /// member is always accepted.
    pub(crate) fn check_room(&self, request: &Request, room: Room) -> Result<(), Answer> {
        let (Some(client), Some(sources)) = (&request.client, request.sources()) else {
            return Ok(());
        };
        let group = self.groups.get(&request.group);
        let known = group.and_then(|group| group.members.get(&request.member.name));
        let before = known.map_or(0, |member| quota_bytes(&member.record.sources));
        let after = quota_bytes(sources);
        if after <= before {
            return Ok(());
        }
        let used: u64 = self.groups.values().map(|group| group.usage.of(client)).sum();
        let own = known.filter(|member| member.record.client == request.client);
        if (used + after).saturating_sub(own.map_or(0, |_| before)) > room.client {
            return Err(Answer::Full(format!(
                "the members of {client} count as {used} bytes, and its keys leave {} of its quota; stop some workers, \
                 or ask an operator to raise `client-bytes`",
                room.client
            )));
        }
        if after - before > room.total {
            let cause = "the cluster has no room for further members of clients; delete keys, or ask an operator to raise \
                `total-bytes` or the memory of the nodes";
            return Err(Answer::Full(cause.into()));
        }
        Ok(())
    }

    /// Time of the next call of [`Self::handle_timeout`].
    pub(crate) const fn poll_timeout(&self) -> Option<Instant> {
        self.next_expiry
    }

    /// Whether [`Self::poll_write`] may have a write.
    pub(crate) fn has_work(&self) -> bool {
        !self.queue.is_empty()
    }

    pub(crate) fn members(&self) -> usize {
        self.groups.values().map(Group::members).sum()
    }

    fn enqueue(&mut self, name: &str) {
        if let Some(group) = self.groups.get_mut(name)
            && group.has_work()
            && !std::mem::replace(&mut group.is_queued, true)
        {
            self.queue.push_back(name.to_owned());
        }
    }

    /// Refuses a new member beyond the limits.
    fn admit(&self, request: &Request) -> Result<(), Answer> {
        let grants = || self.groups.values().map(Group::grants).sum::<usize>();
        let (limit, what) = match self.groups.get(&request.group) {
            Some(group) if group.expiry_of(&request.member.name).is_some() => return Ok(()),
            Some(group) if group.members() >= MAX_GROUP_MEMBERS => (MAX_GROUP_MEMBERS, "members in a group"),
            None if self.groups.len() >= MAX_GROUPS => (MAX_GROUPS, "groups with members"),
            None if grants() >= MAX_GRANTS => (MAX_GRANTS, "owned partitions in all groups"),
            _ if self.members() >= MAX_MEMBERS => (MAX_MEMBERS, "members in all groups"),
            _ => return Ok(()),
        };
        Err(Answer::Full(format!(
            "the fixed limit of {limit} {what} is reached; stop some workers"
        )))
    }
}
