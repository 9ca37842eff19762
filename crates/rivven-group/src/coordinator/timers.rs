//! [`Timers`]: the time that members had left when a coordinator ended.
//!
//! A node that stalls again and again restarts its coordinator each time. If every start gave full sessions, the
//! partitions of a dead member would never move.

use std::time::Duration;

use tokio::time::Instant;

use super::Coordinator;
use crate::{planted::is_planted, record::Head};

/// After a restart, every member gets at least its session divided by this number, because it could not send heartbeats
/// during the stall.
const LEAST_PART: u32 = 4;

/// Timers of all members, stopped at the end of a coordinator.
#[derive(Debug)]
#[cfg_attr(test, derive(Clone, Hash))]
pub(crate) struct Timers {
    /// Fencing token of the coordinator that ended.
    token: u64,
    members: Vec<TimeLeft>,
}

#[derive(Debug)]
#[cfg_attr(test, derive(Clone, Hash))]
struct TimeLeft {
    group: String,
    name: String,
    session: Duration,
    revocation: Duration,
}

impl Coordinator {
    /// Captures the timers of this coordinator, whose fencing token is `token`. The coordinator must not extend any
    /// session afterwards.
    pub(crate) fn timers(&self, now: Instant, token: u64) -> Timers {
        let members = self.groups.iter().flat_map(|(group, state)| {
            state.members.iter().map(move |(name, member)| TimeLeft {
                group: group.clone(),
                name: name.clone(),
                session: member.expires.saturating_duration_since(now),
                revocation: member.revoke_by.saturating_duration_since(now),
            })
        });
        let members = members.collect();
        Timers { token, members }
    }

    /// Continues `timers` of an earlier coordinator of this process, after the members were loaded at `now`.
    ///
    /// Does nothing unless the earlier coordinator wrote the head `replaced`, which this coordinator has overwritten.
    /// Otherwise another coordinator ran in between, and may have extended sessions.
    pub(crate) fn resume(&mut self, now: Instant, timers: &Timers, replaced: Head) {
        if replaced.token != timers.token && !is_planted("group-outdated-timers") {
            return;
        }
        for left in &timers.members {
            let group = self.groups.get_mut(&left.group);
            if let Some(member) = group.and_then(|group| group.members.get_mut(&left.name)) {
                let least = member.record.session / LEAST_PART;
                member.expires = member.expires.min(now + left.session.max(least));
                member.revoke_by = member.revoke_by.min(now + left.revocation.max(least));
            }
        }
    }
}
