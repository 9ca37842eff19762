//! [`Member`]: the session of one member, and the steps that move its partitions towards its target.

use std::{collections::BTreeSet, mem, time::Duration};

use tokio::time::Instant;

use crate::{
    assign::Topics,
    planted::is_planted,
    record::Record,
    types::{Grants, MAX_SHARE, PartitionId, Subscription},
    wire::Answer,
};

#[derive(Debug)]
#[cfg_attr(test, derive(Clone, Hash))]
pub(super) struct Member {
    pub(super) record: Record,
    /// Partitions that the member should own, sorted.
    pub(super) target: Vec<PartitionId>,
    /// End of the session.
    pub(super) expires: Instant,
    /// Deadline for giving up `record.revoking`. After it, the session is not extended while any of those partitions
    /// remains.
    pub(super) revoke_by: Instant,
    /// Whether the member has presented `record.stamp`. The assignment changes only while this is true, so the member
    /// is never more than one epoch behind.
    pub(super) is_current: bool,
    /// Whether a successor waits for the member's name. If so, the session is not extended.
    pub(super) is_replaced: bool,
    /// Whether an operator has evicted the process. If so, the session is not extended.
    pub(super) is_evicted: bool,
}

impl Member {
    /// Member that has just joined.
    pub(super) fn new(
        now: Instant,
        id: &str,
        attempt: u64,
        wanted: &Subscription,
        session: Duration,
    ) -> Self {
        let record = Record {
            id: Some(id.to_owned()),
            attempt,
            sources: wanted.sources.clone(),
            session: wanted.session.unwrap_or(session),
            revoke_timeout: wanted.revoke_timeout,
            stamp: 0,
            previous: 0,
            assigned: Grants::new(),
            revoking: Grants::new(),
            revoked_at: 0,
            topics: Default::default(),
            client: None,
            host: None,
        };
        Self {
            is_current: true,
            ..Self::stored(now, record)
        }
    }

    pub(super) fn stored(now: Instant, record: Record) -> Self {
        Self {
            target: record.assigned.keys().copied().collect(),
            expires: now + record.session,
            revoke_by: now + record.revoke_timeout + record.session,
            is_current: false,
            is_replaced: false,
            is_evicted: false,
            record,
        }
    }

    /// Extends the session of a member that has seen `epoch`, and returns the partitions that it has given up.
    pub(super) fn renew(
        &mut self,
        now: Instant,
        epoch: u32,
        owned: Option<&[PartitionId]>,
    ) -> Result<Vec<PartitionId>, Answer> {
        let seen = self.accepted_stamp(epoch).ok_or(Answer::Fenced)?;
        let record = &mut self.record;
        let is_foreign = |partition| record.token(partition).is_none();
        if seen != record.stamp && owned.is_some_and(|owned| owned.iter().any(is_foreign)) {
            return Err(Answer::Fenced);
        }
        // A request with an epoch from before the revocation cannot confirm the revocation.
        let knows = seen >= record.revoked_at || is_planted("group-early-confirmation");
        let mut released = Vec::new();
        if let Some(owned) = owned.filter(|_| knows && !record.revoking.is_empty()) {
            let owned: BTreeSet<_> = owned.iter().collect();
            released.extend(
                record
                    .revoking
                    .keys()
                    .filter(|partition| !owned.contains(partition)),
            );
        }
        // A stuck member still sends heartbeats, and may use its partitions until its session ends. So stop extending
        // the session.
        if released.len() < record.revoking.len() && now >= self.revoke_by {
            return Err(Answer::Fenced);
        }
        for partition in &released {
            record.revoking.remove(partition);
        }
        self.is_current |= seen == record.stamp;
        self.expires = now + record.session;
        Ok(released)
    }

    /// Stamp of `epoch`, if it is the member's current or previous epoch. The previous epoch is accepted because an
    /// answer may have been lost.
    pub(super) fn accepted_stamp(&self, epoch: u32) -> Option<u64> {
        let accepted = [self.record.stamp, self.record.previous];
        self.record
            .stamp_of(epoch)
            .filter(|stamp| accepted.contains(stamp))
    }

    /// Reserves the share of a stopped process for a successor, for one session. Returns the partitions that were being
    /// revoked, which are not reserved.
    pub(super) fn vacate(&mut self, now: Instant) -> Vec<PartitionId> {
        self.record.id = None;
        self.is_replaced = false;
        self.expires = now + self.record.session;
        mem::take(&mut self.record.revoking).into_keys().collect()
    }

    /// Moves the member towards its target. Revokes the partitions outside the target, and grants the target's
    /// partitions that are not in `owned`.
    ///
    /// Returns `None` if the record is unchanged. Otherwise returns the revoked partitions that need no confirmation,
    /// because no process works on them.
    pub(super) fn advance(
        &mut self,
        (now, stamp): (Instant, u64),
        owned: &mut BTreeSet<PartitionId>,
        topics: &Topics,
    ) -> Option<Vec<PartitionId>> {
        let record = &mut self.record;
        let target = &self.target;
        let is_vacant = record.id.is_none();
        if !self.is_current && !is_vacant {
            return None;
        }
        let is_kept = |partition: &PartitionId| target.binary_search(partition).is_ok();
        // Allow only one revocation at a time, so that each revocation has its own deadline.
        if !record.revoking.is_empty() && !record.assigned.keys().all(is_kept) {
            return None;
        }
        let revoked: Grants;
        (record.assigned, revoked) = mem::take(&mut record.assigned)
            .into_iter()
            .partition(|grant| is_kept(&grant.0));
        if is_vacant {
            return Some(revoked.into_keys().collect()).filter(|released: &Vec<_>| !released.is_empty());
        }
        let mut is_changed = record.stamp == 0 || !revoked.is_empty();
        if !revoked.is_empty() {
            (record.revoking, record.revoked_at) = (revoked, stamp);
            // Add a session, because the member may learn of the revocation that much later, and only then starts its
            // own timer.
            self.revoke_by = now + record.revoke_timeout + record.session;
        }
        // A partition that returns to the target during its revocation is still in `owned`. It is granted again only
        // after the revocation is confirmed.
        for partition in target {
            let is_free =
                |owned: &mut BTreeSet<_>| owned.insert(*partition) || is_planted("group-no-revocation");
            if record.assigned.len() + record.revoking.len() < MAX_SHARE
                && record.token(partition).is_none()
                && is_free(owned)
            {
                let token = match is_planted("group-token-of-last-stamp") {
                    true => record.stamp,
                    false => stamp,
                };
                record.assigned.insert(*partition, token);
                is_changed = true;
            }
        }
        if !is_changed {
            return None;
        }
        let existing = record
            .sources
            .topics()
            .filter_map(|name| Some(((*topics.get(name)?)?.0, name.to_owned())));
        record.topics.extend(existing);
        let assigned: BTreeSet<_> = record
            .assigned
            .keys()
            .filter_map(|partition| partition.topic)
            .collect();
        record.topics.retain(|id, _| assigned.contains(id));
        record.previous = mem::replace(&mut record.stamp, stamp);
        self.is_current = false;
        Some(Vec::new())
    }

    /// Whether [`Self::advance`] has nothing left to do.
    pub(super) fn is_settled(&self) -> bool {
        self.record.stamp > 0 && self.record.assigned.keys().eq(&self.target)
    }

    /// Partitions that the member owns, revoked or not.
    pub(super) fn partitions(&self) -> impl Iterator<Item = PartitionId> {
        self.record
            .assigned
            .keys()
            .chain(self.record.revoking.keys())
            .copied()
    }
}
