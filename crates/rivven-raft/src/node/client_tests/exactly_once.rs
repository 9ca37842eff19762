//! Tests of proposals in a session of their own, and in the sessions of a pool.

use std::assert_matches;

use rivven_raft_client::{session::SessionPool, system::SystemResponse};
use rivven_transport_rpc::LinkProfile;

use super::*;

const CLIENT: NodeId = 100;

const WITHIN: Duration = Duration::from_secs(10);

/// Starts a group at `level`, and a client that knows its leader.
async fn group_at(network: &MemoryNetwork, level: u32) -> (Vec<Node>, Client<KvStore>) {
    let nodes = group_supporting(network, level).await;
    nodes[0].finalize_feature(RIVVEN_FEATURE, level).await.unwrap();
    sleep(Duration::from_millis(100)).await;
    let client = client(network, Role::Client);
    client.get("k", Consistency::Linearizable).await.unwrap();
    (nodes, client)
}

async fn version(node: &Node) -> u64 {
    let read = node.read(Consistency::Linearizable, |kv| {
        kv.get("k").map(|entry| entry.version)
    });
    read.await.unwrap().value.unwrap_or(0)
}

#[tokio::test(start_paused = true)]
async fn the_session_costs_a_round_trip_only_below_level_9_and_is_closed() {
    for (level, round_trips) in [(8, 2), (9, 1)] {
        let network = MemoryNetwork::new();
        let (nodes, client) = group_at(&network, level).await;
        let delay = Duration::from_millis(100);
        let far = LinkProfile {
            delay,
            ..LinkProfile::default()
        };
        network.link(CLIENT, leader(&nodes), far);
        let began = Instant::now();
        let put = client.propose_exactly_once(KvCommand::put("k", "v"), WITHIN);
        put.await.unwrap();
        assert_eq!(
            began.elapsed().as_millis() / delay.as_millis(),
            round_trips,
            "level {level}"
        );
        sleep(Duration::from_secs(1)).await;
        assert_eq!(version(&nodes[0]).await, 1);
        assert_eq!(nodes[0].session_count(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_command_is_applied_once_whichever_message_is_lost() {
    for (level, is_request_lost) in [(8, false), (9, false), (9, true)] {
        let network = MemoryNetwork::new();
        let (nodes, client) = group_at(&network, level).await;
        match is_request_lost {
            true => network.cut(CLIENT, leader(&nodes)),
            false => network.cut(leader(&nodes), CLIENT),
        }
        let put = client.propose_exactly_once(KvCommand::put("k", "v"), WITHIN);
        let written = put.await.unwrap();
        assert_matches!(written, KvResponse::Written { revision: 1, .. });
        assert_eq!(version(&nodes[0]).await, 1, "level {level}");
        if level == 9 {
            assert_eq!(nodes[0].session_count(), 1, "the first message may still arrive");
        }
        sleep(2 * WITHIN).await;
        assert_eq!(nodes[0].session_count(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn an_unknown_outcome_names_the_attempt_that_may_have_been_applied() {
    let network = MemoryNetwork::new();
    let (_nodes, client) = group_at(&network, 9).await;
    network.partition(&[1], &[2, 3]);
    network.partition(&[2], &[3]);
    let put = client.propose_exactly_once(KvCommand::put("k", "v"), Duration::from_secs(3));
    let error = put.await.unwrap_err();
    assert_eq!(error.outcome(), Outcome::Unknown);
    let text = error.to_string();
    assert!(
        !text.contains("no leader accepted") && !text.contains("not sent"),
        "{text}"
    );
}

#[tokio::test(start_paused = true)]
async fn an_old_log_time_opens_no_named_session_and_costs_no_write() {
    let network = MemoryNetwork::new();
    let (nodes, client) = group_at(&network, 9).await;
    // Log time passes only while something can expire.
    let _session = nodes[0].open_session(Duration::from_mins(10)).await.unwrap();
    sleep(Duration::from_secs(25)).await;
    let submitter = Submitter::of_client(&client, WITHIN);
    let late = SystemCommand::OpenNamedSession {
        session: SystemCommand::named_session(1),
        ttl_ms: 5_000,
        seen_ms: 0,
    };
    let opened = submitter.proposer().submit_system(&late, WITHIN).await;
    assert_eq!(opened.unwrap(), SystemResponse::NoSession);

    // The log time that the client knows grows old meanwhile.
    network.partition(&[CLIENT], &[1, 2, 3]);
    sleep(Duration::from_secs(100)).await;
    network.heal();
    let put = client.propose_exactly_once(KvCommand::put("k", "v"), WITHIN);
    put.await.unwrap();
    assert_eq!(version(&nodes[0]).await, 1);
}

#[tokio::test(start_paused = true)]
async fn a_named_session_is_refused_below_its_level_and_with_an_id_of_the_log() {
    let network = MemoryNetwork::new();
    let (_nodes, client) = group_at(&network, 8).await;
    let submitter = Submitter::of_client(&client, WITHIN);
    for (session, code) in [
        (SystemCommand::named_session(1), "feature-not-finalized"),
        (crate::sessions::SessionId(1), "malformed-request"),
    ] {
        let open = SystemCommand::OpenNamedSession {
            session,
            ttl_ms: 5_000,
            seen_ms: 0,
        };
        let opened = submitter.proposer().submit_system(&open, WITHIN).await;
        assert_matches!(&opened, Err(ProposeError::Refused(refusal)) if refusal.code == code);
    }
}

#[tokio::test(start_paused = true)]
async fn a_pool_opens_few_sessions_for_any_number_of_proposals_and_closes_them() {
    let network = MemoryNetwork::new();
    let (nodes, client) = group_at(&network, 9).await;
    let submitter = Submitter::of_client(&client, WITHIN);
    let pool = SessionPool::default();
    let put = || pool.propose::<KvStore>(&submitter, KvCommand::put("k", "v"));
    put().await.unwrap();
    put().await.unwrap();
    assert_eq!((version(&nodes[0]).await, nodes[0].session_count()), (2, 1));

    for written in futures_util::future::join_all((0..2_500).map(|_| put())).await {
        written.unwrap();
    }
    assert_eq!(version(&nodes[0]).await, 2_502);
    assert!(nodes[0].session_count() <= 16);
    pool.close(&submitter).await;
    assert_eq!((version(&nodes[0]).await, nodes[0].session_count()), (2_502, 0));
}

#[tokio::test(start_paused = true)]
async fn a_pool_replaces_a_lost_session_unless_the_proposal_may_have_been_applied() {
    let network = MemoryNetwork::new();
    let (nodes, client) = group_at(&network, 9).await;
    let submitter = Submitter::of_client(&client, WITHIN);
    let pool = SessionPool::default();
    let put = || pool.propose::<KvStore>(&submitter, KvCommand::put("k", "v"));
    let lose_session = async || {
        let session = pool.open_session().unwrap();
        nodes[0].submitter(WITHIN).close(session).await.unwrap();
    };
    put().await.unwrap();
    lose_session().await;
    put().await.unwrap();
    assert_eq!(version(&nodes[0]).await, 2);

    for node in 1..=3 {
        network.cut(node, CLIENT);
    }
    let meanwhile = async {
        sleep(Duration::from_millis(100)).await;
        lose_session().await;
        sleep(Duration::from_secs(5)).await;
        network.heal();
    };
    let (written, ()) = tokio::join!(put(), meanwhile);
    assert_eq!(written.unwrap_err().outcome(), Outcome::Unknown);
    assert_eq!(version(&nodes[0]).await, 3);
}
