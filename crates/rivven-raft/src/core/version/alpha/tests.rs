//! Tests that call the guards directly. `core::tests` has those that need only a node.

use openraft::{
    RaftLogReader as _, RaftNetworkFactory as _, RaftNetworkV2 as _,
    network::RPCOption,
    storage::{RaftLogStorage as _, RaftLogStorageExt as _},
};
use openraft_rt::AsyncRuntime as _;
use rivven_raft_client::config::voters;
use rivven_raft_store::MemLogStore;
use rivven_transport_rpc::Router;

use super::*;
use crate::{
    Fabric, RaftNode,
    core::{
        network::PeerFactory,
        node_log::NodeLogReader,
        tests::{Append, append, config, entries, ms},
    },
    fabric::fabric_addr,
    keys::KvStore,
    runtime::{NodeRuntime, scope::NodeScope},
    types::{Member, log_id},
    wire::AppendEntries,
};

#[tokio::test(start_paused = true)]
async fn a_commit_index_of_a_later_term_is_not_sent() {
    let fabric = Fabric::new();
    let router = Router::new();
    let (record, mut commits) = tokio::sync::mpsc::unbounded_channel();
    router.register::<AppendEntries, _, _>(move |_, request| {
        record
            .send(Append::try_from(request).unwrap().leader_commit)
            .unwrap();
        async { Ok(WireAppendResponse::Success) }
    });
    let builder = RaftNode::builder(config(1, 2)).fabric(&fabric);
    let node = builder.state_machine(KvStore::new()).start().await.unwrap();
    let voters = voters(&config(1, 2)).unwrap();
    let _follower = fabric.join((2, "test"), None, Some(&voters), router).unwrap();
    let inner = node.inner();
    let mut peers = PeerFactory {
        transport: inner.transport.clone(),
        sender_check: Arc::clone(inner.shared.sender_check()),
        snapshot_rate: Arc::clone(&inner.snapshot_rate),
        timing: inner.timing,
        silence: Arc::default(),
        metrics: Arc::default(),
        vote_lease: None,
        write_metrics: Arc::default(),
    };
    let mut peer = peers.new_client(2, &Member::unbound(fabric_addr(2))).await;
    for (term, is_sent) in [(8, true), (9, true), (10, false)] {
        let commit = Some(log_id(term, 5));
        let request = append(9, Some(5), Vec::new(), commit);
        peer.append_entries(request, RPCOption::new(ms(50)))
            .await
            .unwrap();
        assert_eq!(commits.recv().await.unwrap(), commit.filter(|_| is_sent));
    }
}

#[tokio::test]
async fn a_read_for_a_follower_returns_nothing_if_its_first_entry_was_purged() {
    let mut log = MemLogStore::<TypeConfig>::new();
    log.blocking_append(entries(0..=9)).await.unwrap();
    log.purge(log_id(9, 4)).await.unwrap();
    let mut reader = NodeLogReader::Memory(log);
    for (start, expected) in [(3, 0), (4, 0), (5, 5)] {
        let read = reader.limited_get_log_entries(start, 10).await.unwrap();
        assert_eq!(read.len(), expected, "from {start}");
    }
}

#[tokio::test(start_paused = true)]
async fn votes_and_heartbeats_are_waited_for_longer_than_the_core_means_to() {
    let ttl = Duration::from_millis(60);
    let timing = Timing {
        election_min_ms: 60,
        election_max_ms: 90,
        heartbeat_ms: 20,
    };
    let timeouts = core_timeouts(timing);
    let scope = NodeScope::new(TaskGroup::current(), 7).with_timeouts(timeouts);
    let waits = async |timeout| {
        let begun = tokio::time::Instant::now();
        let never = std::future::pending::<()>();
        let child = scope.child();
        let waited = child.run(async { NodeRuntime::timeout(timeout, never).await });
        waited.await.unwrap_err();
        begun.elapsed()
    };
    for (timeout, waited) in [
        (ttl, VOTE_TIMEOUT),
        (ttl / 3, VOTE_TIMEOUT),
        (ttl / 2, ttl / 2),
        (ttl * 2, ttl * 2),
    ] {
        let over = waits(timeout).await.checked_sub(waited).unwrap();
        assert!(over <= Duration::from_millis(2), "{timeout:?}: {over:?} too long");
    }
}
