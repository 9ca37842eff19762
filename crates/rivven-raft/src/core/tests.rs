//! Tests of the behaviour of openraft that a node relies on (`docs/design/openraft.md`).

use std::{assert_matches, collections::BTreeMap, ops::RangeInclusive};

use openraft::{
    EntryPayload,
    raft::{AppendEntriesRequest, VoteRequest},
};
use rivven_raft_client::{RaftConfig, config::voters, system::System};
use rivven_raft_store::{NodeDir, SimulatedDisk};
use rivven_transport_rpc::{LinkProfile, Router, Transport};
use rivven_types::{ClusterId, NodeId};
use tempfile::TempDir;
use tokio::time::{sleep, timeout};
use tracing_subscriber::{filter::Targets, layer::SubscriberExt as _};

use super::*;
use crate::{
    Fabric, RaftNode, StateMachine as _,
    fabric::fabric_addr,
    keys::{KvCommand, KvStore},
    service::tests::{call, node_and_peer},
    state::snapshot::{SnapshotData, Snapshots},
    types::{LogEntry, Member, Membership, Snapshot, SnapshotMeta, StoredMembership, log_id, vote},
    wire::{AppendEntries, Heartbeat, RequestVote, WireAppendResponse, WireVoteRequest},
};

pub(super) type Append = AppendEntriesRequest<TypeConfig>;

pub(super) const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

pub(super) fn config(node_id: NodeId, voters: u64) -> RaftConfig {
    RaftConfig {
        node_id,
        peers: (1..=voters).filter(|peer| *peer != node_id).collect(),
        election_timeout_ms: 150..300,
        heartbeat_interval_ms: 50,
    }
}

fn membership() -> Membership {
    let members = [1, 2].map(|id| (id, Member::unbound(fabric_addr(id))));
    Membership::new(vec![[1, 2].into()], BTreeMap::from(members)).unwrap()
}

/// Entries of term 9, behind the first membership.
pub(super) fn entries(indexes: RangeInclusive<u64>) -> Vec<LogEntry> {
    let entry = |index| match index {
        0 => LogEntry {
            log_id: log_id(0, 0),
            payload: EntryPayload::Membership(membership()),
        },
        _ => LogEntry {
            log_id: log_id(9, index),
            payload: EntryPayload::Blank,
        },
    };
    indexes.map(entry).collect()
}

/// Request of node 2 as the leader of `term`, with entries of term 9.
pub(super) fn append(term: u64, prev: Option<u64>, entries: Vec<LogEntry>, commit: Option<LogId>) -> Append {
    Append {
        vote: vote(term, 2, true),
        prev_log_id: prev.map(|index| log_id(9, index)),
        entries,
        leader_commit: commit,
    }
}

async fn send(peer: &Transport, request: Append) {
    let answer = call::<AppendEntries>(peer, &request.into()).await;
    assert_matches!(answer.unwrap().response, WireAppendResponse::Success);
}

/// Snapshot of an empty state up to an entry of term 9.
fn snapshot(index: u64) -> Snapshot<SnapshotData> {
    let meta = SnapshotMeta {
        last_log_id: Some(log_id(9, index)),
        last_membership: StoredMembership::new(Some(log_id(0, 0)), membership()),
    };
    let written = Snapshots::memory().write(&meta, false, |out| {
        System::default().encode(out)?;
        KvStore::encode_snapshot(&KvStore::new(), out)
    });
    let snapshot = written.unwrap();
    Snapshot { meta, snapshot }
}

async fn applied(node: &RaftNode<KvStore>) -> Option<u64> {
    sleep(ms(10)).await;
    node.inner().shared.applied_index()
}

#[tokio::test(start_paused = true)]
async fn a_commit_index_of_a_later_term_is_not_applied() {
    let (node, peer) = node_and_peer().await;
    send(&peer, append(9, None, entries(0..=5), Some(log_id(9, 2)))).await;
    assert_eq!(applied(&node).await, Some(2));
    send(&peer, append(9, Some(5), Vec::new(), Some(log_id(11, 7)))).await;
    assert_eq!(applied(&node).await, Some(2));
}

#[tokio::test(start_paused = true)]
async fn a_late_hand_over_does_not_end_the_lease_of_the_next_leader() {
    let fabric = Fabric::new();
    let builder = RaftNode::builder(config(1, 3)).fabric(&fabric);
    let node = builder.state_machine(KvStore::new()).start().await.unwrap();
    let voters = voters(&config(1, 3)).unwrap();
    let [leader, target] = [2, 3].map(|id| {
        let joined = fabric.join((id, "test"), None, Some(&voters), Router::new());
        joined.unwrap()
    });
    // The leader of term 8 has handed over to node 3, but node 2 has won term 9.
    send(&leader, append(9, None, Vec::new(), None)).await;
    let request = VoteRequest::new(vote(9, 3, false), Some(log_id(8, 100)));
    let request = WireVoteRequest::new(&request, true);
    let answer = call::<RequestVote>(&target, &request).await.unwrap();
    assert!(!openraft::raft::VoteResponse::from(answer).vote_granted);
    assert_eq!(node.inner().current_vote(), vote(9, 2, true));
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_no_other_voter_can_replace_leads_again_after_a_lost_hand_over() {
    let fabric = Fabric::new();
    let mut nodes = BTreeMap::new();
    for id in 1..=5 {
        let builder = RaftNode::builder(config(id, 5)).fabric(&fabric).seed(id);
        nodes.insert(id, builder.state_machine(KvStore::new()).start().await.unwrap());
    }
    nodes[&1].propose(KvCommand::put("a", "1")).await.unwrap();
    let leader = nodes[&1].status().leader.unwrap();
    let followers: Vec<_> = (1..=5).filter(|id| *id != leader).collect();
    let network = fabric.network();
    let target = followers[0];
    let slow = LinkProfile {
        delay: ms(10),
        ..LinkProfile::default()
    };
    network.link(target, leader, slow);
    // The followers reach only the leader.
    for from in &followers {
        for to in followers.iter().filter(|to| *to != from) {
            network.cut(*from, *to);
        }
    }
    sleep(ms(500)).await;
    // The target answers the heartbeat that precedes the hand-over, and hears nothing afterwards.
    let node = &nodes[&leader];
    let deadline = tokio::time::Instant::now() + ms(1_000);
    let (started, ()) = tokio::join!(node.inner().hand_over(target, deadline), async {
        sleep(ms(5)).await;
        network.cut(leader, target);
    });
    assert_eq!(started, Ok(true));
    node.propose(KvCommand::put("a", "2")).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn entries_behind_a_snapshot_that_ends_inside_the_log_are_applied() {
    let (node, peer) = node_and_peer().await;
    send(&peer, append(9, None, entries(0..=9), None)).await;
    let core = node.inner().raft().unwrap();
    let leader = vote(9, 2, true);
    assert_eq!(core.install_snapshot(leader, snapshot(5)).await.unwrap(), leader);
    assert_eq!(applied(&node).await, Some(5));
    send(&peer, append(9, Some(9), Vec::new(), Some(log_id(9, 9)))).await;
    assert_eq!(applied(&node).await, Some(9));
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_that_arrives_during_an_installation_is_not_overtaken_by_entries() {
    let (node, peer) = node_and_peer().await;
    let core = node.inner().raft().unwrap();
    let busy = core.raft.with_state_machine(|_| Box::pin(sleep(ms(50))));
    let first = core.install_snapshot(vote(9, 2, true), snapshot(20));
    // Entries follow the first snapshot. Then the next leader searches for the end of the log.
    let requests = [
        append(9, Some(20), entries(21..=30), None),
        append(10, Some(22), Vec::new(), None),
        append(10, Some(24), Vec::new(), None),
    ];
    let appends = (1..).zip(requests).map(async |(turn, request)| {
        sleep(ms(turn * 10)).await;
        send(&peer, request).await;
    });
    let second = async {
        sleep(ms(40)).await;
        core.install_snapshot(vote(10, 2, true), snapshot(40)).await
    };
    let appends = futures_util::future::join_all(appends);
    let (_, first, _, second) = tokio::join!(busy, first, appends, second);
    first.unwrap();
    assert_eq!(second.unwrap(), vote(10, 2, true));
    assert_eq!(applied(&node).await, Some(40));
}

#[tokio::test(start_paused = true)]
async fn a_core_continues_after_its_disk_hung_for_longer_than_its_queue_of_timer_events_lasts() {
    let root = TempDir::new().unwrap();
    let disk = SimulatedDisk::new(1);
    let dir = NodeDir::open(root.path().join("1"), ClusterId::from_bytes([7; 16]), 1, [1; 16]).unwrap();
    // The core's timer has a period of about 1 ms.
    let config = RaftConfig {
        heartbeat_interval_ms: 5,
        ..config(1, 2)
    };
    let builder = RaftNode::builder(config).fabric(&Fabric::new());
    let builder = builder.data_dir(dir).simulated_disk(&disk);
    let node = builder.state_machine(KvStore::new()).start().await.unwrap();
    let core = node.inner().raft().unwrap();
    sleep(ms(1_000)).await;
    disk.hang();
    let request = VoteRequest::new(vote(9, 2, false), Some(log_id(8, 100)));
    let voted = core.call(|raft| async move { raft.vote(request).await });
    let (voted, ()) = tokio::join!(timeout(ms(81_000), voted), async {
        sleep(ms(80_000)).await;
        disk.unhang();
    });
    assert!(voted.unwrap().unwrap().vote_granted);
}

#[tokio::test(start_paused = true)]
async fn a_heartbeat_is_answered_only_after_the_entries_before_it_are_synced() {
    let root = TempDir::new().unwrap();
    let disk = SimulatedDisk::new(1);
    let dir = NodeDir::open(root.path().join("1"), ClusterId::from_bytes([7; 16]), 1, [1; 16]).unwrap();
    let fabric = Fabric::new();
    let builder = RaftNode::builder(config(1, 2)).fabric(&fabric);
    let builder = builder.data_dir(dir).simulated_disk(&disk);
    let _node = builder.state_machine(KvStore::new()).start().await.unwrap();
    let voters = voters(&config(1, 2)).unwrap();
    let leader = fabric
        .join((2, "test"), None, Some(&voters), Router::new())
        .unwrap();
    send(&leader, append(9, None, entries(0..=5), None)).await;
    let heartbeat = append(9, Some(5), Vec::new(), None).into();
    disk.hang();
    // A heartbeat needs no disk by itself.
    call::<Heartbeat>(&leader, &heartbeat).await.unwrap();
    let later = async {
        sleep(ms(10)).await;
        let mut answer = std::pin::pin!(call::<Heartbeat>(&leader, &heartbeat));
        assert!(timeout(ms(100), &mut answer).await.is_err());
        disk.unhang();
        assert_matches!(answer.await, Ok(WireAppendResponse::Success));
    };
    tokio::join!(send(&leader, append(9, Some(5), entries(6..=6), None)), later);
}

#[tokio::test(start_paused = true)]
async fn appends_do_not_wake_the_tasks_that_wait_for_another_leader() {
    let (node, peer) = node_and_peer().await;
    send(&peer, append(9, None, entries(0..=5), Some(log_id(9, 5)))).await;
    sleep(ms(10)).await;
    let mut servers = node.inner().raft().unwrap().server_metrics();
    assert_eq!(servers.borrow_and_update().current_leader, Some(2));
    send(&peer, append(9, Some(5), entries(6..=6), None)).await;
    assert!(timeout(ms(10), servers.changed()).await.is_err());
    send(&peer, append(10, Some(6), Vec::new(), None)).await;
    timeout(ms(10), servers.changed()).await.unwrap().unwrap();
}

/// Log of a node whose core is asked for its state until it has ended, by a shutdown of the node or by itself.
async fn log_at_end(filter: &str, is_shutdown: bool) -> String {
    let file = tempfile::NamedTempFile::new().unwrap();
    let subscriber = tracing_subscriber::fmt().with_writer(file.reopen().unwrap());
    let subscriber = subscriber.with_ansi(false).finish();
    let subscriber = subscriber.with(filter.parse::<Targets>().unwrap());
    // With a single subscriber in the process, the thread of another test could disable a line of the log for all.
    let _second = tracing::Dispatch::new(tracing::subscriber::NoSubscriber::new());
    let _subscribed = tracing::subscriber::set_default(subscriber);
    let (node, _peer) = node_and_peer().await;
    let core = node.inner().raft().unwrap();
    let end = async {
        match is_shutdown {
            true => node.shutdown().await,
            false => core.end().await,
        }
    };
    tokio::join!(biased; end, async { while core.log_end().await.is_ok() {} });
    std::fs::read_to_string(file.path()).unwrap()
}

#[tokio::test(start_paused = true)]
async fn calls_that_a_shutdown_cuts_off_are_not_logged_as_errors() {
    for filter in ["info", "info,openraft=error"] {
        let log = log_at_end(filter, false).await;
        assert!(log.contains("ERROR openraft"), "{filter}: {log}");
        let log = log_at_end(filter, true).await;
        assert!(!log.contains("ERROR"), "{filter}: {log}");
    }
}
