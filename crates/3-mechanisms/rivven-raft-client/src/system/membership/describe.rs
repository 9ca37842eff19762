//! Public form of the leader's view of the membership.

use std::time::Duration;

use rivven_types::NodeId;

use super::{MemberInfo, MemberStanding, MembershipEvent, MembershipView, Policy, View};

impl View {
    /// Describes the membership, as of the leader's term and the index of the membership in the log.
    pub fn describe(
        &self,
        policy: &Policy,
        (term, index): (u64, u64),
        events: Vec<MembershipEvent>,
    ) -> MembershipView {
        let next = self.next(policy);
        let in_log = self.members.keys().copied();
        let others = self.records.iter().map(|(node, _)| node);
        let mut members: Vec<NodeId> = in_log.chain(others).collect();
        members.sort_unstable();
        members.dedup();
        MembershipView {
            leader: self.leader,
            term,
            index,
            members: members.into_iter().map(|node| info(self, policy, node)).collect(),
            removed: self.records.removed(),
            named: self.records.named(),
            quorum: self.quorum(&self.voters(), policy),
            next: next.step,
            holds: next.holds,
            events,
        }
    }
}

fn info(view: &View, policy: &Policy, node: NodeId) -> MemberInfo {
    let record = view.records.get(node);
    let member = view.members.get(&node);
    let votes = view.configs.iter().any(|voters| voters.contains(&node));
    let silent = member.map_or(Duration::ZERO, |member| member.health.silent);
    MemberInfo {
        node,
        standing: match member {
            _ if node == view.leader => MemberStanding::Leader,
            Some(_) if votes => MemberStanding::Voter,
            Some(_) => MemberStanding::Learner,
            None => MemberStanding::Awaited,
        },
        role: view.records.role(node),
        zone: record.map_or_else(String::new, |record| record.zone.clone()),
        addr: member
            .map(|member| member.addr.clone())
            .or_else(|| record?.addr.clone()),
        instance: member
            .and_then(|member| member.instance)
            .or_else(|| record?.instance),
        lives: member.is_some() && view.lives(node, policy),
        silent_ms: u64::try_from(silent.as_millis()).unwrap_or(u64::MAX),
        lag: member.and_then(|member| member.health.lag),
        leaving: record.is_some_and(|record| record.leaving),
        priority: view.records.priority(node),
    }
}
