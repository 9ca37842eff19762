//! [`Group`]: the members of one group, and the changes that are not stored yet.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    time::Duration,
};

use tokio::time::Instant;

use super::{member::Member, usage::Usage};
use crate::{
    assign::{Lookup, Share, Topics, assign},
    planted::is_planted,
    record::{Record, epoch},
    types::{MemberId, PartitionId},
    wire::{Answer, Request, Step},
};

/// Members whose records have changed, with the partitions that are free once the change is stored.
type Changes = BTreeMap<String, Vec<PartitionId>>;

#[derive(Debug, Default)]
#[cfg_attr(test, derive(Clone, Hash))]
pub(super) struct Group {
    pub(super) members: BTreeMap<String, Member>,
    pub(super) usage: Usage,
    /// Partitions that have an owner, in memory or in a stored record.
    owned: BTreeSet<PartitionId>,
    /// Subscribed topics, as the assignor has last seen them.
    topics: Topics,
    /// Members that have not reached their targets.
    unsettled: BTreeSet<String>,
    changed: Changes,
    writing: Changes,
    /// Whether members, subscriptions or topics have changed since the assignor ran.
    needs_targets: bool,
    /// Whether an unsettled member may be able to move closer to its target.
    may_advance: bool,
    pub(super) is_queued: bool,
    /// Whether a write has already deleted the group's idle mark. No new mark is set while the group has members.
    pub(super) is_unmarked: bool,
}

impl Group {
    pub(super) fn load(&mut self, now: Instant, name: &str, record: Option<Record>) {
        self.needs_targets = true;
        let Some(record) = record else {
            return self.change(name, []);
        };
        let mut member = Member::stored(now, record);
        if is_planted("group-short-session") {
            member.expires = now;
        }
        self.owned.extend(member.partitions());
        self.insert(name, member);
    }

    pub(super) fn handle_request(
        &mut self,
        now: Instant,
        request: &Request,
        session: Duration,
    ) -> Result<(), Answer> {
        let MemberId { name, id } = &request.member;
        match &request.step {
            Step::Join {
                attempt,
                replaces,
                subscription,
            } => {
                let mut joiner = Member::new(now, id, *attempt, subscription, session);
                joiner.record.client.clone_from(&request.client);
                joiner.record.host.clone_from(&request.host);
                self.join(name, joiner, replaces.as_deref())
            }
            Step::Renew {
                epoch,
                owned,
                sources,
                ..
            } => {
                let member = self.members.get_mut(name).ok_or(Answer::Unknown)?;
                check_process(member, id)?;
                let was_current = member.is_current;
                let released = member.renew(now, *epoch, owned.as_deref())?;
                self.may_advance |= member.is_current != was_current && self.unsettled.contains(name);
                let sources = sources
                    .as_ref()
                    .filter(|sources| **sources != member.record.sources);
                if let Some(sources) = sources {
                    self.usage.remove(&member.record);
                    (member.record.sources, member.record.client) = (sources.clone(), request.client.clone());
                    self.usage.add(&member.record);
                    self.needs_targets = true;
                }
                if sources.is_some() || !released.is_empty() {
                    self.change(name, released);
                }
                Ok(())
            }
            // A leave is valid at any epoch, because a heartbeat in flight may have changed the epoch.
            Step::Leave { keeps_share } => {
                if self
                    .members
                    .get(name)
                    .is_some_and(|member| member.record.is_of(id))
                {
                    self.end_session(now, name, *keeps_share);
                }
                Ok(())
            }
            Step::Evict => {
                self.evict(now, name, id);
                Ok(())
            }
        }
    }

    /// Ends the sessions that are over, and returns the names of their members.
    pub(super) fn expire(&mut self, now: Instant) -> Vec<String> {
        let over = self.members.iter().filter(|(_, member)| member.expires <= now);
        let over: Vec<_> = over
            .map(|(name, member)| (name.clone(), member.is_replaced))
            .collect();
        for (name, has_successor) in &over {
            self.end_session(now, name, *has_successor);
        }
        over.into_iter().map(|(name, _)| name).collect()
    }

    /// Returns whether a subscribed topic has changed.
    pub(super) fn handle_topics(&mut self, lookup: Lookup<'_>) -> bool {
        self.needs_targets |= self.topics.iter().any(|(name, known)| lookup(name) != *known);
        self.needs_targets
    }

    /// Updates the targets, and moves each member towards its target.
    pub(super) fn reconcile(&mut self, now: Instant, stamp: u64, lookup: Lookup<'_>) {
        if mem::take(&mut self.needs_targets) {
            self.assign(lookup);
        }
        if !mem::take(&mut self.may_advance) {
            return;
        }
        for name in mem::take(&mut self.unsettled) {
            let Some(member) = self.members.get_mut(&name) else {
                continue;
            };
            let released = member.advance((now, stamp), &mut self.owned, &self.topics);
            let is_settled = member.is_settled();
            if let Some(released) = released {
                self.change(&name, released);
            }
            if !is_settled {
                self.unsettled.insert(name);
            }
        }
    }

    /// Moves one changed member into the write in flight. Returns the member's name and record. The record is `None` if
    /// the member is to be deleted.
    pub(super) fn next_change(&mut self) -> Option<(String, Option<&Record>)> {
        let (name, released) = self.changed.pop_first()?;
        self.writing.insert(name.clone(), released);
        let record = self.members.get(&name).map(|member| &member.record);
        Some((name, record))
    }

    /// Completes the write in flight, and returns the names of the members that it contained.
    pub(super) fn handle_written(&mut self) -> impl Iterator<Item = String> + use<> {
        for partition in self.writing.values().flatten() {
            self.owned.remove(partition);
            self.may_advance = true;
        }
        mem::take(&mut self.writing).into_keys()
    }

    /// Current answer to an accepted request. `None` until the last change of its member is stored.
    pub(super) fn answer(&self, request: &Request) -> Option<Answer> {
        let MemberId { name, id } = &request.member;
        let is_stored = !self.changed.contains_key(name) && !self.writing.contains_key(name);
        let is_early = is_planted("group-early-answer") && matches!(request.step, Step::Renew { .. });
        if !is_stored && !is_early {
            return None;
        }
        let Some(member) = self.members.get(name) else {
            return Some(Self::without_member(request));
        };
        let record = &member.record;
        Some(match (&request.step, check_process(member, id)) {
            (Step::Leave { .. } | Step::Evict, _) => Answer::Left,
            (_, Err(refusal)) => refusal,
            (Step::Join { attempt, .. }, _) if *attempt != record.attempt => Answer::Fenced,
            (Step::Renew { epoch, .. }, _) if member.accepted_stamp(*epoch).is_none() => Answer::Fenced,
            (
                Step::Renew {
                    epoch: seen,
                    wants_assignment: false,
                    ..
                },
                _,
            ) if *seen == epoch(record.stamp) => Answer::Unchanged,
            (Step::Join { .. } | Step::Renew { .. }, _) => Answer::Assigned(record.assignment()),
        })
    }

    /// Answer to a request whose member does not exist.
    pub(super) const fn without_member(request: &Request) -> Answer {
        match request.step {
            Step::Leave { .. } | Step::Evict => Answer::Left,
            Step::Join { .. } | Step::Renew { .. } => Answer::Unknown,
        }
    }

    pub(super) fn expiry_of(&self, name: &str) -> Option<Instant> {
        self.members.get(name).map(|member| member.expires)
    }

    pub(super) fn next_expiry(&self) -> Option<Instant> {
        self.members.values().map(|member| member.expires).min()
    }

    pub(super) fn has_work(&self) -> bool {
        self.needs_targets || self.may_advance || !self.changed.is_empty()
    }

    /// Whether no member is stored after the write in flight.
    pub(super) fn is_empty(&self) -> bool {
        self.members.is_empty() && self.changed.is_empty()
    }

    pub(super) fn members(&self) -> usize {
        self.members.len()
    }

    pub(super) fn grants(&self) -> usize {
        self.owned.len()
    }

    fn join(&mut self, name: &str, mut joiner: Member, replaces: Option<&str>) -> Result<(), Answer> {
        let mut released = Vec::new();
        if let Some(member) = self.members.get_mut(name) {
            let known = &member.record;
            let attempt = joiner.record.attempt;
            match &known.id {
                None => {}
                Some(other) if !joiner.record.is_of(other) && !is_planted("group-eager-successor") => {
                    member.is_replaced |= replaces == Some(other);
                    return Err(Answer::Taken(other.clone()));
                }
                Some(_) if member.is_evicted => return Err(Answer::Evicted),
                Some(_) if member.is_replaced => return Err(Answer::Replaced),
                // The join is repeated because its answer was lost.
                Some(_) if attempt == known.attempt && known.previous == 0 => {
                    member.expires = member.expires.max(joiner.expires);
                    return Ok(());
                }
                Some(_) if attempt <= known.attempt && !is_planted("group-delayed-join") => {
                    return Err(Answer::Fenced);
                }
                Some(_) => {}
            }
            // No process works on these partitions any more. The member name keeps them as its target, and they are
            // granted again with new tokens.
            released.extend(member.partitions());
            joiner.target = mem::take(&mut member.target);
        }
        self.insert(name, joiner);
        self.needs_targets = true;
        self.change(name, released);
        Ok(())
    }

    /// Evicts a member. A running process relies on its session, so it keeps its partitions until it leaves or the
    /// session ends.
    fn evict(&mut self, now: Instant, name: &str, id: &str) {
        match self.members.get_mut(name) {
            Some(member) if member.record.id.is_none() => self.end_session(now, name, false),
            Some(member) => member.is_evicted |= member.record.is_of(id),
            None => {}
        }
    }

    fn insert(&mut self, name: &str, member: Member) {
        self.usage.add(&member.record);
        if let Some(replaced) = self.members.insert(name.to_owned(), member) {
            self.usage.remove(&replaced.record);
        }
    }

    fn end_session(&mut self, now: Instant, name: &str, keeps_share: bool) {
        let released = match self.members.get_mut(name) {
            // A member that has never been stored has no share.
            Some(member) if keeps_share && !member.is_evicted && member.record.stamp > 0 => {
                member.vacate(now)
            }
            Some(_) | None => {
                self.needs_targets = true;
                let member = self
                    .members
                    .remove(name)
                    .inspect(|member| self.usage.remove(&member.record));
                member.iter().flat_map(Member::partitions).collect()
            }
        };
        self.may_advance = true;
        self.change(name, released);
    }

    fn assign(&mut self, lookup: Lookup<'_>) {
        let distinct: BTreeSet<_> = self
            .members
            .values()
            .map(|member| &member.record.sources)
            .collect();
        let names = distinct.into_iter().flat_map(|sources| sources.topics());
        self.topics = names.map(|name| (name.to_owned(), lookup(name))).collect();
        let shares = self
            .members
            .iter_mut()
            .map(|(name, Member { record, target, .. })| Share {
                sources: &record.sources,
                granted: (record.stamp == 0 || self.unsettled.contains(name)).then_some(&record.assigned),
                target,
            });
        assign(&mut shares.collect::<Vec<_>>(), &self.topics);
        let unsettled = self.members.iter().filter(|(_, member)| !member.is_settled());
        self.unsettled = unsettled.map(|(name, _)| name.clone()).collect();
        self.may_advance = true;
    }

    fn change(&mut self, name: &str, released: impl IntoIterator<Item = PartitionId>) {
        self.changed.entry(name.to_owned()).or_default().extend(released);
    }
}

/// Accepts only the process that holds the member's name and was neither replaced nor evicted.
fn check_process(member: &Member, id: &str) -> Result<(), Answer> {
    match &member.record.id {
        None => Err(Answer::Unknown),
        Some(known) if known != id || member.is_replaced => Err(Answer::Replaced),
        Some(_) if member.is_evicted => Err(Answer::Evicted),
        Some(_) => Ok(()),
    }
}
