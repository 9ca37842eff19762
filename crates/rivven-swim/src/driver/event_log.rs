//! Log messages about members.

use std::{collections::BTreeMap, time::Duration};

use rivven_types::{BootEpoch, InstanceId, NodeId};
use tokio::time::Instant;
use tracing::{debug, info, warn};

use crate::{MemberEvent, MemberView};

/// Time in which a start of a member is announced once. While the process of a removed member still runs, the others
/// hear of it again and again, and forget it each time.
const ANNOUNCED_FOR: Duration = Duration::from_secs(60);

/// Logs the events that an operator should see.
#[derive(Debug, Default)]
pub(super) struct EventLog {
    /// Starts of members that were announced lately.
    announced: BTreeMap<NodeId, (InstanceId, BootEpoch, Instant)>,
}

impl EventLog {
    pub(super) fn write(&mut self, event: &MemberEvent) {
        match event {
            MemberEvent::Alive(member) if !self.announce(member, Instant::now()) => {
                debug!(node = member.node, "member is known again");
                return;
            }
            MemberEvent::Dead(member) | MemberEvent::Left(member) => {
                self.announced.remove(&member.node);
            }
            _ => {}
        }
        write(event);
    }

    /// Records that a member is announced. Returns `false` if this start of it was announced lately.
    fn announce(&mut self, member: &MemberView, now: Instant) -> bool {
        self.announced.retain(|_, (.., at)| now < *at + ANNOUNCED_FOR);
        let start = (member.instance, member.boot_epoch);
        let known = self.announced.get(&member.node);
        let is_new = known.is_none_or(|(instance, epoch, _)| (*instance, *epoch) != start);
        if is_new {
            self.announced.insert(member.node, (start.0, start.1, now));
        }
        is_new
    }
}

fn write(event: &MemberEvent) {
    match event {
        MemberEvent::Alive(m) => {
            info!(node = m.node, boot_epoch = m.boot_epoch.0, addr = %m.addr, "member is alive");
        }
        MemberEvent::Updated(m) => debug!(node = m.node, addr = %m.addr, "member changed"),
        MemberEvent::Degraded(m) => info!(node = m.node, "member is degraded"),
        MemberEvent::Recovered(m) => info!(node = m.node, "member has recovered"),
        MemberEvent::Suspect(m) => info!(node = m.node, "member is suspect"),
        MemberEvent::Confirmed(m) => info!(node = m.node, "suspicion is confirmed"),
        MemberEvent::Dead(m) => warn!(node = m.node, addr = %m.addr, "member is dead"),
        MemberEvent::Left(m) => info!(node = m.node, "member left"),
        MemberEvent::Forgotten(node) => debug!(node, "member is forgotten"),
        MemberEvent::Conflict {
            node,
            known,
            other,
            addr,
        } => warn!(
            node,
            %known,
            %other,
            told_by = %addr,
            "two data directories use one node id; the one known first is kept. This passes if a node has \
             replaced one that lost its disk; otherwise give the other node its own id or its old data directory"
        ),
        MemberEvent::Superseded { known } => warn!(
            known = known.0,
            "others know a later start of this node: its data directory is an old copy or in use twice, \
             and they ignore this node"
        ),
        MemberEvent::Missed { .. } => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{MemberState, driver::batch::tests::member};

    #[test]
    fn a_start_of_a_member_is_announced_once_a_minute_unless_it_was_lost() {
        let mut log = EventLog::default();
        let now = Instant::now();
        let alive = |epoch| member(4, epoch, MemberState::Alive);
        assert!(log.announce(&alive(1), now));
        assert!(!log.announce(&alive(1), now + ANNOUNCED_FOR / 2));
        assert!(log.announce(&alive(1), now + ANNOUNCED_FOR));
        log.write(&MemberEvent::Dead(alive(1)));
        assert!(log.announce(&alive(1), now + ANNOUNCED_FOR));
        assert!(log.announce(&alive(2), now + ANNOUNCED_FOR), "it has restarted");
    }
}
