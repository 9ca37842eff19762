//! Tests of the choice of nodes and questions.

use rivven_raft_proto::wire::WireHistory;

use super::*;

const fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

fn addr(node: NodeId) -> PeerAddr {
    format!("node{node}:9093").parse().unwrap()
}

fn nodes(count: NodeId) -> BTreeMap<NodeId, PeerAddr> {
    (1..=count).map(|node| (node, addr(node))).collect()
}

fn names(leader: Option<NodeId>, count: NodeId) -> WireMembers {
    let (nodes, cause, history) = (nodes(count), None, None);
    WireMembers {
        leader,
        nodes,
        cause,
        history,
    }
}

#[test]
fn a_large_cluster_is_known_whole_and_asked_in_part() {
    let (mut routes, now) = (Routes::new(&[]), Instant::now());
    assert_eq!(routes.learn(nodes(300), true).len(), 300);
    assert!(routes.knows(300));
    let first: Vec<_> = (1..=8).map(Question::Leader).collect();
    assert_eq!(routes.questions(now), first);
    routes.answered(2, names(Some(250), 300), ms(0), now);
    assert_eq!(routes.questions(now), [Question::Leader(250)]);
    // Silent members make room for others, and the follower of a silent leader is asked to relay.
    let later = routes.questions(now + PATIENCE);
    assert!(
        later.contains(&Question::Relay(2)) && later.contains(&Question::Leader(9)),
        "{later:?}"
    );
    routes.answered(250, names(Some(250), 260), ms(0), now + PATIENCE);
    assert_eq!(routes.route(), Some(Route::to(250)));
    assert!(!routes.knows(300), "the leader knows who was removed");
}

#[test]
fn the_more_clients_a_leader_has_the_later_each_doubts_it() {
    for (queue, patience) in [(0, 25), (256, 153), (2_000, 1_025)] {
        let (mut routes, now) = (Routes::new(&[]), Instant::now());
        routes.answered(1, names(Some(1), 3), ms(0), now);
        routes.expect_queue(ms(queue));
        let due = now + ms(patience);
        assert_eq!(routes.questions(due - MIN_PAUSE), []);
        assert_eq!(routes.questions(due), [Question::StillLeads(1)]);
        assert_eq!(routes.questions(due + ms(patience) - MIN_PAUSE), []);
        assert_eq!(routes.questions(due + ms(patience)), [2, 3].map(Question::Leader));
    }
}

#[test]
fn a_name_whose_first_node_is_of_no_use_is_asked_at_all_its_addresses() {
    let (mut routes, now) = (Routes::new(&[addr(1)]), Instant::now());
    let seed = |all| Question::Seed { addr: addr(1), all };
    assert_eq!(routes.questions(now), [seed(false)]);
    routes.seed_answered(&addr(1), &Ok(vec![1]), now);
    assert_eq!(routes.questions(now), [Question::Leader(1)]);
    routes.answered(1, names(None, 0), ms(0), now);
    assert!(routes.questions(now + PATIENCE).contains(&seed(true)));
    assert_eq!(routes.pick(Need::Member, now + PATIENCE), None, "it has no state");
}

#[test]
fn a_member_without_a_leader_serves_stale_reads_and_no_watch() {
    let (mut routes, now) = (Routes::new(&[]), Instant::now());
    routes.learn(nodes(3), true);
    routes.questions(now);
    routes.answered(1, names(None, 3), ms(0), now);
    let picked = |routes: &Routes, at| {
        [Need::Leader, Need::Changes, Need::Member].map(|need| routes.pick(need, at).map(|route| route.node))
    };
    assert_eq!(picked(&routes, now), [None; 3], "the leader may still answer");
    assert_eq!(picked(&routes, now + PATIENCE), [None; 3], "so may a follower");
    assert_eq!(picked(&routes, now + 2 * PATIENCE), [None, None, Some(1)]);
    routes.answered(3, names(Some(2), 3), ms(0), now);
    assert_eq!(picked(&routes, now + PATIENCE), [None, Some(3), Some(3)]);
    let causes = "node 1 knows no leader, node 2 does not answer, node 3 follows node 2";
    assert_eq!(routes.explain(), causes);
}

#[test]
fn a_client_follows_a_recovery_and_never_goes_back() {
    let (mut routes, now) = (Routes::new(&[]), Instant::now());
    let leads = |node, refoundings| WireMembers {
        history: Some(WireHistory {
            refoundings,
            is_abandoned: false,
        }),
        ..names(Some(node), 3)
    };
    routes.answered(1, leads(1, 0), ms(0), now);
    assert_eq!(routes.route(), Some(Route::to(1)));
    routes.answered(2, leads(3, 1), ms(0), now);
    assert_eq!(routes.route(), None, "a recovered follower suffices to leave");
    routes.answered(3, leads(3, 1), ms(0), now);
    routes.answered(1, leads(1, 0), ms(0), now);
    assert_eq!((routes.route(), routes.abandonment()), (Some(Route::to(3)), None));
    for node in [2, 3] {
        routes.unanswered(node, "stopped".into(), now);
    }
    routes.questions(now);
    routes.answered(1, leads(1, 0), ms(0), now);
    assert_eq!(routes.pick(Need::Member, now + 2 * PATIENCE), None);
    assert!(
        routes
            .abandonment()
            .unwrap()
            .message
            .contains("restart this program")
    );
    routes.answered(2, names(Some(2), 3), ms(0), now);
    assert_eq!(
        routes.route(),
        Some(Route::to(2)),
        "earlier releases name no history"
    );
}
