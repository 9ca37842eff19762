//! Table tests of the checks.

use std::collections::BTreeMap;

use rivven_cluster_runtime::HealthState;
use rivven_types::NodeId;

use super::{
    checks,
    measure::{DiskSyncs, Measurements, PeerPath},
};
use crate::cluster_health::{CertificateReport, Users};

const NOW_S: u64 = 1_800_000_000;

fn healthy(node: NodeId) -> Measurements {
    let path = PeerPath {
        calls: 10,
        median_us: 300,
        max_us: 900,
        ahead_ms: Some(1),
        sent_packets: 10_000,
        ..PeerPath::default()
    };
    let peers = (1..=3).filter(|peer| *peer != node);
    Measurements {
        disk: DiskSyncs {
            median_us: 400,
            max_us: 2_000,
            election_timeout_ms: 150,
            heartbeat_ms: 50,
            failure: None,
            hangs: false,
        },
        peers: peers.map(|peer| (peer, path.clone())).collect(),
        max_round_trip_ms: Some(90),
        unreached: BTreeMap::new(),
        backup_dir: None,
        volumes: Default::default(),
        buffers: (4 << 20, 8 << 20, 8 << 20),
        authorities: Vec::new(),
        exposure: Default::default(),
        certificate: CertificateReport {
            from_s: NOW_S - 65 * 86_400,
            until_s: NOW_S + 300 * 86_400,
            renews: true,
            issues: false,
        },
        names: [("node1:9093".to_owned(), Ok(vec!["10.0.0.1".to_owned()]))].into(),
        settings: [("raft.voter_target".to_owned(), "3".to_owned())].into(),
    }
}

/// Changes the measurements of node 3, and checks the checks that fail.
#[track_caller]
fn check(change: impl FnOnce(&mut Measurements), expected: &[&str]) {
    let mut answers: BTreeMap<NodeId, Result<Measurements, String>> =
        (1..=3).map(|node| (node, Ok(healthy(node)))).collect();
    change(answers.get_mut(&3).unwrap().as_mut().unwrap());
    let checks = checks::of(&answers, &Users::default(), NOW_S);
    let failed = checks.iter().filter(|check| check.state > HealthState::Healthy);
    let failed: Vec<&str> = failed.map(|check| check.title.as_str()).collect();
    assert_eq!(failed, expected);
    for check in &checks {
        let needs_command = check.state > HealthState::Healthy;
        assert!(!needs_command || !check.command.is_empty(), "{check:?}");
    }
}

#[test]
fn each_check_finds_its_fault() {
    check(|_| {}, &[]);
    check(
        |node| (node.disk.median_us, node.disk.max_us) = (60_000, 400_000),
        &["the disk of node 3 needs 60 ms for a sync, and up to 400 ms"],
    );
    check(
        |node| node.peers.get_mut(&1).unwrap().unanswered = 2,
        &["node 1 left 2 of 10 calls of node 3 unanswered"],
    );
    check(|node| node.peers.get_mut(&1).unwrap().median_us = 80_000, &[]);
    check(
        |node| {
            let path = node.peers.get_mut(&1).unwrap();
            (path.median_us, path.max_us) = (95_000, 99_000);
        },
        &["a call from node 3 to node 1 takes 95 ms, and up to 99 ms"],
    );
    check(
        |node| node.unreached = [("10.0.0.1:9093".into(), "no answer".into())].into(),
        &["node 3 is in no cluster yet, and does not reach 10.0.0.1:9093: no answer"],
    );
    check(
        |node| node.peers.get_mut(&1).unwrap().lost_packets = 500,
        &["500 of 10000 packets from node 3 to node 1 were lost"],
    );
    check(
        |node| {
            node.peers
                .values_mut()
                .for_each(|path| path.ahead_ms = Some(-5_000))
        },
        &["the clock of node 3 is 5000 ms behind others"],
    );
    check(|node| node.buffers.1 = 212_992, &[]);
    check(
        |node| node.certificate.until_s = NOW_S + 3 * 86_400,
        &["the certificate of node 3 expires in 3 days"],
    );
    check(
        |node| drop(node.names.insert("node9:9093".into(), Err("unknown".into()))),
        &["node9:9093 does not resolve on node 3: unknown"],
    );
    check(
        |node| drop(node.settings.insert("raft.voter_target".into(), "5".into())),
        &["`raft.voter_target` differs: 3 on nodes 1, 2, 5 on node 3"],
    );
}

#[test]
fn a_healthy_cluster_shows_what_was_measured() {
    let answers = (1..=3).map(|node| (node, Ok(healthy(node)))).collect();
    let checks = checks::of(&answers, &Users::default(), NOW_S);
    let titles: Vec<&str> = checks.iter().map(|check| check.title.as_str()).collect();
    assert_eq!(
        titles,
        [
            "disk sync: node 1 0.4 ms (at most 2.0 ms), node 2 0.4 ms (at most 2.0 ms), node 3 0.4 ms (at most 2.0 ms); \
             election timeout 150 ms",
            "round trips: 1-2 0.3 ms, 1-3 0.3 ms, 2-3 0.3 ms",
            "packet loss: 0 of 60000 packets",
            "clock offsets: at most 1 ms",
            "UDP buffers: 8192 KiB",
            "certificates: the first expires in 300 days (node 1)",
            "name resolution: 1 of 1 names",
            "settings: 1 are equal on all nodes",
        ]
    );
}
