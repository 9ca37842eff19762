//! Sender check: accepts or refuses peers by node id and data directory.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Mutex,
};

use rivven_raft_client::system::membership::Records;
use rivven_transport_rpc::{CallError, Caller, Rejection, identity::Role};
use rivven_types::{InstanceId, NodeId, codes, internal::lock};
use tokio::sync::watch;

/// Data directories that members must present, and nodes that are refused. Shared by the client side, the
/// server side and the state machine.
#[derive(Debug, Default)]
pub(crate) struct SenderCheck {
    /// Data directory of each member, from the newest membership in the log.
    bound: Mutex<BTreeMap<NodeId, InstanceId>>,
    /// Removed nodes and fenced data directories as of the last applied entry.
    blocked: watch::Sender<Blocked>,
    /// Peers that refuse this node, with their reasons.
    refused_by: Mutex<BTreeMap<NodeId, Exclusion>>,
}

/// Reason why the members refuse a node for good.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Exclusion {
    /// Its id was removed.
    Removed,
    /// Its id is a member with another data directory.
    Fenced,
}

/// Removed nodes and fenced data directories.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Blocked {
    pub(crate) removed: BTreeSet<NodeId>,
    pub(crate) fenced: BTreeSet<InstanceId>,
    /// Last leader that this node has followed since its start.
    leader: Option<NodeId>,
}

impl Blocked {
    /// Removed nodes to refuse.
    ///
    /// This node's applied state may be outdated: a removed node may have been readmitted and may lead by
    /// now. Nobody is therefore refused until a leader is known, and the current leader never is, because a
    /// quorum elected it.
    pub(crate) fn refused(&self) -> BTreeSet<NodeId> {
        let Some(leader) = self.leader else {
            return BTreeSet::new();
        };
        let mut refused = self.removed.clone();
        refused.remove(&leader);
        refused
    }

    fn refuses(&self, node: NodeId) -> bool {
        self.leader.is_some_and(|leader| leader != node) && self.removed.contains(&node)
    }
}

impl SenderCheck {
    /// Sets the leader that this node follows.
    pub(crate) fn set_leader(&self, leader: NodeId) {
        self.blocked
            .send_if_modified(|blocked| blocked.leader.replace(leader) != Some(leader));
    }

    /// Sets the data directory that the membership binds `node` to.
    pub(crate) fn bind(&self, node: NodeId, instance: Option<InstanceId>) {
        let mut bound = lock(&self.bound);
        match instance {
            Some(instance) => bound.insert(node, instance),
            None => bound.remove(&node),
        };
    }

    /// Refuses answers of a node that presents another data directory than it is bound to.
    ///
    /// Such a node has lost its vote and its log. Counting it could elect a leader that lacks acknowledged
    /// entries.
    ///
    /// # Errors
    /// The peer was removed, or has another data directory than the member with its id.
    pub(crate) fn check_peer(&self, node: NodeId, proven: Option<InstanceId>) -> Result<(), String> {
        let bound = lock(&self.bound).get(&node).copied();
        match (bound, proven) {
            (Some(bound), Some(found)) if bound != found => {
                Err(Records::other_instance(node, bound, found).to_string())
            }
            _ => Ok(()),
        }
    }

    /// Takes over removed nodes and fenced data directories from the member records.
    pub(crate) fn update(&self, records: &Records) {
        self.blocked.send_modify(|blocked| {
            blocked.removed = records.removed();
            blocked.fenced = records.fenced();
        });
    }

    /// Returns a watch that fires on every change of the member records.
    pub(crate) fn watch(&self) -> watch::Receiver<Blocked> {
        self.blocked.subscribe()
    }

    /// Whether the node is removed or the data directory fenced, in the state that this node has applied.
    pub(crate) fn is_blocked(&self, node: NodeId, instance: InstanceId) -> bool {
        let blocked = self.blocked.borrow();
        blocked.removed.contains(&node) || blocked.fenced.contains(&instance)
    }

    /// Refuses removed nodes and fenced data directories, as of the last applied entry.
    ///
    /// # Errors
    /// The peer was removed, or has another data directory than the member with its id.
    pub(crate) fn check_caller(&self, caller: &Caller) -> Result<(), Rejection> {
        if caller.role != Some(Role::Node) {
            return Ok(());
        }
        let peer = &caller.peer;
        let blocked = self.blocked.borrow();
        if blocked.refuses(peer.node) {
            let message = format!("node {} was removed from the cluster", peer.node);
            return Err(Rejection::new(codes::MEMBER_REMOVED, message));
        }
        if blocked.fenced.contains(&peer.instance) {
            let cause = format!(
                "the data directory {} of node {} was replaced and must not come back",
                peer.instance, peer.node
            );
            let remedy = "start the node after `rivven-node reset --data-dir DIR`, which keeps its records";
            return Err(Rejection::new(codes::INSTANCE_FENCED, cause).with_remedy(remedy));
        }
        Ok(())
    }

    /// Records from a failed call whether the peer refuses this node as removed.
    pub(crate) fn record_failure(&self, peer: NodeId, error: &CallError) {
        let exclusion = match error {
            CallError::Removed { .. } => Some(Exclusion::Removed),
            CallError::Rejected(rejection) => match codes::find(&rejection.code) {
                Some(codes::MEMBER_REMOVED) => Some(Exclusion::Removed),
                Some(codes::INSTANCE_FENCED) => Some(Exclusion::Fenced),
                _ => None,
            },
            _ => return,
        };
        let mut refused_by = lock(&self.refused_by);
        match exclusion {
            Some(exclusion) => refused_by.insert(peer, exclusion),
            None => refused_by.remove(&peer),
        };
    }

    /// Records an answer: the peer does not refuse this node, or no longer does since its readmission.
    pub(crate) fn record_answer(&self, peer: NodeId) {
        lock(&self.refused_by).remove(&peer);
    }

    /// Reason why more than half of `others` refuse this node, if they do.
    ///
    /// A single peer is not enough: its state may be older than this node's readmission.
    pub(crate) fn exclusion(&self, others: &BTreeSet<NodeId>) -> Option<Exclusion> {
        let refused_by = lock(&self.refused_by);
        let reasons: Vec<_> = others.iter().filter_map(|peer| refused_by.get(peer)).collect();
        // The directory of a removed node is fenced too, and a peer that knows no leader names only that.
        let is_removed = reasons.contains(&&Exclusion::Removed);
        let reason = if is_removed {
            Exclusion::Removed
        } else {
            Exclusion::Fenced
        };
        (reasons.len() > others.len() / 2).then_some(reason)
    }
}

#[cfg(test)]
mod tests {
    use rivven_raft_client::{DEFAULT_PRIORITY, JoinRequest, MemberRole, system::membership::MemberCommand};
    use rivven_transport_rpc::PeerIdentity;
    use rivven_types::BootEpoch;
    use tokio::time::Instant;

    use super::*;

    fn instance(node: NodeId, disk: u8) -> InstanceId {
        let mut bytes = [disk; 16];
        bytes[..8].copy_from_slice(&node.to_le_bytes());
        InstanceId::from_random(bytes)
    }

    fn join(node: NodeId) -> MemberCommand {
        MemberCommand::Join(JoinRequest {
            node,
            instance: instance(node, 0),
            addr: format!("node{node}:9093").parse().unwrap(),
            zone: String::new(),
            role: MemberRole::Auto,
            priority: DEFAULT_PRIORITY,
        })
    }

    fn peer(node: NodeId, disk: u8) -> Caller {
        let peer = PeerIdentity {
            node,
            instance: instance(node, disk),
            boot_epoch: BootEpoch(1),
        };
        Caller {
            peer,
            role: Some(Role::Node),
            deadline: Instant::now(),
            trace: None,
            rights: rivven_transport_rpc::identity::Rights::MEMBER,
        }
    }

    #[test]
    fn a_known_id_with_another_disk_is_not_counted() {
        let check = SenderCheck::default();
        assert_eq!(check.check_peer(1, Some(instance(1, 0))), Ok(()));
        check.bind(1, Some(instance(1, 0)));
        assert_eq!(check.check_peer(1, Some(instance(1, 0))), Ok(()));
        assert_eq!(check.check_peer(1, None), Ok(()), "a call that is not made yet");
        let refused = check.check_peer(1, Some(instance(1, 1))).unwrap_err();
        assert!(refused.contains("member replace 1"), "{refused}");
        check.bind(1, None);
        assert_eq!(check.check_peer(1, Some(instance(1, 1))), Ok(()));
    }

    #[test]
    fn a_removed_caller_is_refused_unless_it_may_lead() {
        let check = SenderCheck::default();
        let mut records = Records::default();
        records.apply(join(1)).unwrap();
        records.apply(MemberCommand::Forget { node: 1 }).unwrap();
        check.update(&records);
        assert_eq!(
            check.check_caller(&peer(1, 1)),
            Ok(()),
            "it may have been let in again, and lead"
        );
        check.set_leader(1);
        assert_eq!(check.check_caller(&peer(1, 1)), Ok(()), "it leads");
        check.set_leader(2);
        assert_eq!(
            check.check_caller(&peer(1, 1)).unwrap_err().code,
            "member-removed"
        );
        let node = 1;
        records
            .apply(MemberCommand::Welcome { node, role: None })
            .unwrap();
        check.update(&records);
        assert_eq!(
            check.check_caller(&peer(1, 0)).unwrap_err().code,
            "instance-fenced"
        );
        assert_eq!(check.check_caller(&peer(1, 1)), Ok(()));
        let client = Caller {
            role: Some(Role::Client),
            ..peer(1, 0)
        };
        assert_eq!(
            check.check_caller(&client),
            Ok(()),
            "numbers of clients are not those of nodes"
        );
    }

    #[test]
    fn a_node_believes_most_of_the_others_that_it_was_removed() {
        let check = SenderCheck::default();
        let others = BTreeSet::from([1, 2, 3]);
        let removed = |node| CallError::Removed {
            node,
            cause: String::new(),
        };
        check.record_failure(1, &removed(1));
        check.record_failure(9, &removed(9));
        assert!(check.exclusion(&others).is_none());
        check.record_failure(2, &CallError::Rejected(Rejection::new("instance-fenced", "")));
        assert_eq!(check.exclusion(&others), Some(Exclusion::Removed));
        check.record_failure(1, &CallError::Rejected(Rejection::new("instance-fenced", "")));
        assert_eq!(check.exclusion(&others), Some(Exclusion::Fenced));
        check.record_failure(2, &CallError::Rejected(Rejection::new("not-running", "")));
        assert!(check.exclusion(&others).is_none());
        check.record_failure(2, &removed(2));
        check.record_answer(1);
        assert!(
            check.exclusion(&others).is_none(),
            "a peer that answers has learned of the readmission"
        );
        assert!(check.exclusion(&BTreeSet::new()).is_none());
    }
}
