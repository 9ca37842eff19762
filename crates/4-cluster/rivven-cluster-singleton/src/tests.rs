//! Decisions who may run a job.

use rivven_partition::{NodeAddrs, NodeStatus, PartitionCommand, PartitionState, Registration, Start};
use rivven_types::{BootEpoch, InstanceId, NodeId};

use super::*;

const LEASE: Duration = Duration::from_millis(500);

const EARLIER: Duration = Duration::from_millis(700);

/// Nodes with the status and the weight given, in their first start.
fn nodes(nodes: &[(NodeId, NodeStatus, u16)]) -> PartitionMap {
    let mut state = PartitionState::default();
    let mut apply = |command| state.apply(state.generation() + 1, command).unwrap();
    for (node, status, weight) in nodes.iter().copied() {
        let addr = || "node:1".parse().unwrap();
        let boot_epoch = BootEpoch(1);
        apply(PartitionCommand::RegisterNode(Registration {
            node,
            instance: InstanceId::from_bytes([1; 16]),
            boot_epoch,
            addrs: NodeAddrs {
                quic: addr(),
                gossip: addr(),
                admin: None,
            },
            zone: None,
            weight,
            endpoints: std::collections::BTreeMap::new(),
        }));
        for status in [NodeStatus::Active, status] {
            apply(PartitionCommand::SetNodeStatus {
                node,
                boot_epoch,
                status,
                at_ms: 1,
            });
        }
    }
    state.map().clone()
}

fn candidate(node: NodeId, boot_epoch: u64) -> Candidate {
    Candidate {
        start: Start {
            node,
            instance: InstanceId::from_bytes([1; 16]),
            boot_epoch: BootEpoch(boot_epoch),
        },
        call: 0,
    }
}

/// Wait of node 1 if `holder` has the job and node 2 has `status`.
fn wait(holder: Option<Candidate>, status: NodeStatus) -> Option<Duration> {
    let map = nodes(&[(1, NodeStatus::Active, 100), (2, status, 100)]);
    let record = Record::new(holder, EARLIER);
    may_take(Some(&record), &map, &candidate(1, 1), LEASE)
}

#[test]
fn a_job_is_taken_only_from_a_process_that_has_ended() {
    use NodeStatus::{Active, Down, Draining, Removed};
    let other = Some(candidate(2, 1));
    for status in [Active, Draining] {
        assert_eq!(wait(other, status), None, "{status:?}");
    }
    for status in [Down, Removed] {
        assert_eq!(wait(other, status), Some(EARLIER), "{status:?}");
    }
    assert_eq!(wait(Some(candidate(2, 0)), Active), Some(EARLIER), "restarted");
    assert_eq!(
        wait(Some(candidate(1, 1)), Active),
        Some(EARLIER),
        "its own write"
    );
    let again = Candidate {
        call: 1,
        ..candidate(1, 1)
    };
    assert_eq!(wait(Some(again), Active), None, "another call in this process");
    assert_eq!(wait(None, Active), Some(EARLIER), "free");
}

#[test]
fn without_a_record_the_next_holder_waits_for_a_lease() {
    let map = nodes(&[(1, NodeStatus::Active, 100)]);
    assert_eq!(may_take(None, &map, &candidate(1, 1), LEASE), Some(LEASE));
    assert_eq!(
        may_take(None, &map, &candidate(1, 2), LEASE),
        None,
        "not registered"
    );
}

#[test]
fn drained_nodes_run_jobs_only_among_themselves() {
    use NodeStatus::{Active, Down, Draining};
    let may = |map: &PartitionMap, node| may_run(map, &candidate(node, 1).start, true);
    let map = nodes(&[(1, Active, 0), (2, Active, 100), (3, Draining, 100)]);
    assert_eq!([1, 2, 3].map(|node| may(&map, node)), [false, true, false]);
    let map = nodes(&[(1, Active, 0), (2, Down, 100), (3, Active, 0)]);
    assert_eq!([1, 2, 3].map(|node| may(&map, node)), [true, false, true]);
}

#[test]
fn the_record_keeps_its_format() {
    let record = Record::new(Some(candidate(2, 7)), LEASE);
    let text = serde_json::to_string(&record).unwrap();
    let golden = r#"{"holder":{"start":{"node":2,"instance":[1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1],"boot_epoch":7},"call":0},"wait_ms":500}"#;
    assert_eq!(text, golden);
    assert_eq!(serde_json::from_str::<Record>(golden).unwrap(), record);
}
