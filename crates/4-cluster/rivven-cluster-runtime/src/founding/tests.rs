//! Tests of founding decisions and of their durability.

mod acceptance;
mod durability;
mod steps;

use rivven_cluster_config::settings::Rule;
use rivven_types::{BootEpoch, ClusterId};

use super::{accept::Findings, *};

fn instance(byte: u8) -> InstanceId {
    InstanceId::from_bytes([byte; 16])
}

/// Node 2 on instance 2.
fn local() -> LocalIdentity {
    LocalIdentity {
        cluster: ClusterId::from_bytes([9; 16]),
        node: 2,
        instance: instance(2),
        boot_epoch: BootEpoch(1),
    }
}

/// Data directories by node id, from pairs of node id and instance number.
fn set(nodes: &[(NodeId, u8)]) -> Instances {
    nodes
        .iter()
        .map(|(node, byte)| (*node, instance(*byte)))
        .collect()
}

fn founding(id: u8, nodes: &[(NodeId, u8)]) -> Founding {
    let founder = |(node, byte): &(NodeId, u8)| {
        let addr = format!("node{node}:9093").parse().unwrap();
        let instance = instance(*byte);
        (*node, Founder { instance, addr })
    };
    Founding {
        id: FoundingId::from_random([id; 16]),
        founders: nodes.iter().map(founder).collect(),
        predecessors: Vec::new(),
    }
}

/// Founding with the id `next` that results from a recovery of `before` on node 2.
fn recovered(next: u8, before: &Founding) -> Founding {
    let founder = before.founders[&2].clone();
    Founding::recovered(FoundingId::from_random([next; 16]), (2, founder), Some(before))
}

const THREE: &[(NodeId, u8)] = &[(1, 1), (2, 2), (3, 3)];

fn report(rule: Rule) -> Report {
    Report {
        rule,
        joins: false,
        addr: None,
        nodes_at: BTreeMap::new(),
    }
}

#[test]
fn a_founder_is_a_data_directory_and_not_a_number() {
    let check = |founders: &[(NodeId, u8)], names, led| {
        let founding = founding(7, founders);
        assert_eq!(
            (founding.names(&local()), founding.is_led_by(&local())),
            (names, led),
            "{founders:?}"
        );
    };
    check(THREE, true, false);
    check(&[(2, 2), (3, 3)], true, true);
    // A founder that lost its disk joins with a new one, and must not found the cluster again.
    check(&[(2, 8), (3, 3)], false, false);
    check(&[(1, 1), (3, 3)], false, false);
}

#[test]
fn a_peer_on_the_other_side_of_a_recovery_is_forgotten_once_it_stops() {
    let old = founding(7, THREE);
    let new = View::Accepted(recovered(8, &old));
    let old = View::Accepted(old);
    let now = tokio::time::Instant::now();
    let later = |seconds| now + std::time::Duration::from_secs(seconds);
    let mut peers = other_side::OtherSide::default();
    peers.note(1, (&new, &old), now);
    peers.note(2, (&new, &old), now);
    peers.note(2, (&new, &View::Looking), now);
    peers.note(3, (&old, &new), later(1));
    assert!(peers.take_stopped(later(29)).is_empty());
    assert_eq!(peers.take_stopped(later(30)), [1]);
    let Sides {
        abandoned, recovered, ..
    } = peers.sides();
    assert_eq!((abandoned, recovered), ([].into(), [3].into()));
    assert_eq!(peers.take_stopped(later(31)), [3]);
    assert_eq!(peers.sides().abandonment(), None);
    // The data directory of the recovered peer is remembered until the peer returns with another one.
    assert_eq!(peers.sides().stopped_recovered, [3].into());
    peers.note(3, (&old, &View::Looking), later(40));
    assert_eq!(peers.sides(), Sides::default());
}
