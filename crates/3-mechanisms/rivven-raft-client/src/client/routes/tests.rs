//! Tests of the choice of nodes and questions.

use crate::wire::WireHistory;

use super::{waits::SILENCE_TIMEOUT, *};

pub(super) const fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

fn addr(node: NodeId) -> PeerAddr {
    format!("node{node}:9093").parse().unwrap()
}

fn nodes(count: NodeId) -> BTreeMap<NodeId, PeerAddr> {
    (1..=count).map(|node| (node, addr(node))).collect()
}

pub(super) fn names(leader: Option<NodeId>, count: NodeId) -> WireMembers {
    let nodes = nodes(count);
    let cause = None;
    let history = None;
    WireMembers {
        leader,
        nodes,
        cause,
        history,
        log_time_ms: None,
    }
}

impl Routes {
    /// Questions of a client without connections.
    fn due(&mut self, now: Instant) -> Vec<Question> {
        self.questions(now, &|_| false)
    }
}

#[test]
fn a_large_cluster_is_known_whole_and_asked_in_part() {
    let mut routes = Routes::new(&[], 7);
    let now = Instant::now();
    assert_eq!(routes.learn(nodes(300), true).len(), 300);
    assert!(routes.knows(300));
    let first: Vec<_> = (1..=8).map(Question::Leader).collect();
    assert_eq!(routes.due(now), first);
    routes.answered(2, names(Some(250), 300), ms(0), now);
    assert_eq!(routes.due(now), [Question::Leader(250)]);
    // Silent members make room for others, and the follower of a silent leader is asked to relay.
    let later = routes.due(now + SILENCE_TIMEOUT);
    assert!(
        later.contains(&Question::Relay(2)) && later.contains(&Question::Leader(9)),
        "{later:?}"
    );
    routes.answered(250, names(Some(250), 260), ms(0), now + SILENCE_TIMEOUT);
    assert_eq!(routes.route(), Some(Route::to(250)));
    assert!(!routes.knows(300), "the leader knows who was removed");
}

#[test]
fn the_more_clients_a_leader_has_the_later_each_checks_it() {
    for (queue, check_delay) in [(0, 25), (256, 153), (2_000, 1_025)] {
        let mut routes = Routes::new(&[], 7);
        let now = Instant::now();
        routes.answered(1, names(Some(1), 3), ms(0), now);
        routes.expect_queue(ms(queue));
        let due = now + ms(check_delay);
        assert_eq!(routes.due(due - MIN_PAUSE), []);
        assert_eq!(routes.due(due), [Question::StillLeads(1)]);
        assert_eq!(routes.due(due + ms(check_delay) - MIN_PAUSE), []);
        let others = (0..=queue / 10)
            .flat_map(|step| routes.due(due + ms(check_delay + step * 10 + step.min(1) * 10)));
        assert!(
            others.collect::<Vec<_>>().contains(&Question::Leader(3)),
            "{queue}"
        );
    }
}

#[test]
fn a_crowd_without_a_leader_dials_a_few_members_at_a_time_and_still_tries_every_address() {
    let mut dials = [0; 120];
    let start = Instant::now();
    for lot in 0..200 {
        let mut routes = Routes::new(&[addr(9)], lot);
        routes.answered(1, names(Some(1), 3), ms(0), start);
        routes.expect_queue(ms(2_000));
        routes.failed(1, "killed".into());
        let mut asked = Vec::new();
        for (step, now) in (0..480).map(|step| (step, start + ms(250) * step)) {
            for question in routes.due(now) {
                match &question {
                    Question::Leader(node) => routes.unanswered(*node, "refused".into(), now),
                    Question::Seed { addr, .. } => routes.seed_answered(addr, &Err(CallError::Deadline), now),
                    other => panic!("{other:?}"),
                }
                dials[step as usize / 4] += 1;
                asked.push(question);
            }
        }
        let seed = Question::Seed {
            addr: addr(9),
            all: false,
        };
        let mut all = [1, 2, 3].map(Question::Leader).into_iter().chain([seed]);
        assert!(all.all(|question| asked.contains(&question)), "{asked:?}");
    }
    // Without the backoff, each of them dials twelve times a second.
    assert!(
        dials.iter().all(|count| *count <= 200) && dials[10..].iter().all(|count| *count <= 60),
        "{dials:?}"
    );
}

#[test]
fn a_name_whose_first_node_is_of_no_use_is_asked_at_all_its_addresses() {
    let mut routes = Routes::new(&[addr(1)], 7);
    let now = Instant::now();
    let seed = |all| Question::Seed { addr: addr(1), all };
    assert_eq!(routes.due(now), [seed(false)]);
    routes.seed_answered(&addr(1), &Ok(vec![1]), now);
    assert_eq!(routes.due(now), [Question::Leader(1)]);
    routes.answered(1, names(None, 0), ms(0), now);
    assert!(routes.due(now + SILENCE_TIMEOUT).contains(&seed(true)));
    assert_eq!(
        routes.pick(Need::Member, now + SILENCE_TIMEOUT),
        None,
        "it has no state"
    );
}

#[test]
fn a_member_without_a_leader_serves_stale_reads_and_no_watch() {
    let mut routes = Routes::new(&[], 7);
    let now = Instant::now();
    routes.learn(nodes(3), true);
    routes.due(now);
    routes.answered(1, names(None, 3), ms(0), now);
    let picked = |routes: &Routes, at| {
        [Need::Leader, Need::Changes, Need::Member].map(|need| routes.pick(need, at).map(|route| route.node))
    };
    assert_eq!(picked(&routes, now), [None; 3], "the leader may still answer");
    assert_eq!(
        picked(&routes, now + SILENCE_TIMEOUT),
        [None; 3],
        "so may a follower"
    );
    assert_eq!(picked(&routes, now + 2 * SILENCE_TIMEOUT), [None, None, Some(1)]);
    routes.answered(3, names(Some(2), 3), ms(0), now);
    assert_eq!(picked(&routes, now + SILENCE_TIMEOUT), [None, Some(3), Some(3)]);
    let causes = "node 1 knows no leader, node 2 does not answer, node 3 follows node 2";
    assert_eq!(routes.explain(), causes);
}

#[test]
fn a_client_follows_a_recovery_and_never_goes_back() {
    let mut routes = Routes::new(&[], 7);
    let now = Instant::now();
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
    routes.due(now);
    routes.answered(1, leads(1, 0), ms(0), now);
    assert_eq!(routes.pick(Need::Member, now + 2 * SILENCE_TIMEOUT), None);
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
        "an answer without a history is not refused"
    );
}

#[test]
fn a_client_in_a_crowd_asks_over_its_connections_at_once_and_dials_the_named_leader_after_its_backoff() {
    let mut routes = Routes::new(&[], 7);
    let now = Instant::now();
    routes.answered(1, names(Some(1), 3), ms(0), now);
    routes.expect_queue(ms(8_000));
    routes.failed(1, "it does not lead".into());
    let now = now + MAX_PAUSE;
    let only_one = |node| node == 1;
    assert_eq!(routes.questions(now, &only_one), [Question::Relay(1)]);
    routes.relay_answered(1, Err("it does not reach the leader".into()), now);
    let now = now + MIN_PAUSE;
    assert_eq!(routes.questions(now, &only_one), [Question::Leader(1)]);
    routes.answered(1, names(Some(3), 3), ms(0), now);
    assert_eq!(routes.questions(now, &only_one), []);
    let mut later = (1..=8).flat_map(|second| routes.questions(now + ms(1_000) * second, &only_one));
    assert_eq!(
        later.find(|question| !matches!(question, Question::Leader(1) | Question::Relay(1))),
        Some(Question::Leader(3))
    );
}

#[test]
fn a_client_of_a_crowd_makes_one_handshake_at_a_time() {
    // Clients begin with different members.
    for (lot, member) in [(6, 2), (7, 3)] {
        let mut routes = Routes::new(&[addr(9)], lot);
        let now = Instant::now();
        routes.answered(1, names(Some(1), 3), ms(0), now);
        routes.expect_queue(ms(500));
        routes.failed(1, "killed".into());
        let asked = (0..20).flat_map(|step| routes.questions(now + ms(250) * step, &|_| false));
        assert_eq!(Vec::from_iter(asked), [Question::Leader(member)]);
        // The handshake has completed, and the answer of the busy member may name the leader.
        let is_connected = |node| node == member;
        let asked = (20..40).flat_map(|step| routes.questions(now + ms(250) * step, &is_connected));
        assert_eq!(Vec::from_iter(asked), []);
    }
}

#[test]
fn a_client_of_a_crowd_turns_from_a_member_that_never_finishes_its_handshake() {
    for lot in 0..20 {
        let mut routes = Routes::new(&[], lot);
        let now = Instant::now();
        routes.answered(1, names(Some(1), 3), ms(0), now);
        routes.expect_queue(ms(2_000));
        routes.failed(1, "killed".into());
        let mut seconds = (0..60).filter(|second| {
            let asked = routes.questions(now + ms(1_000) * *second, &|_| false);
            asked.contains(&Question::Leader(2)) || asked.contains(&Question::Leader(3))
        });
        let first = seconds.next().unwrap();
        assert_eq!(seconds.next(), Some(first + 11), "lot {lot}");
    }
}

/// Client that uses node 1 of three as the leader, which has announced a queue of 16 s.
fn in_a_large_crowd(lot: u64, now: Instant) -> Routes {
    let mut routes = Routes::new(&[], lot);
    routes.answered(1, names(Some(1), 3), ms(0), now);
    routes.expect_queue(ms(16_000));
    routes
}

/// Time and content of the first questions from `start` on.
fn first_questions(
    routes: &mut Routes,
    start: Instant,
    is_connected: &dyn Fn(NodeId) -> bool,
) -> (Instant, Vec<Question>) {
    let times = (1..10_000).map(|step| start + MIN_PAUSE * step);
    let mut rounds = times.map(|now| (now, routes.questions(now, is_connected)));
    rounds.find(|(_, questions)| !questions.is_empty()).unwrap()
}

#[test]
fn a_restarted_node_that_is_named_as_the_leader_is_dialled_at_once_but_only_once() {
    // Node 2 has failed in an earlier restart. Node 1 is the leader that the client has just lost.
    for restarted in [2, 1] {
        let start = Instant::now();
        let mut routes = in_a_large_crowd(7, start);
        routes.unanswered(2, "restarts".into(), start);
        routes.failed(1, "restarts".into());
        let (now, questions) = first_questions(&mut routes, start + ms(60_000), &|_| false);
        assert_eq!(questions, [Question::Leader(3)]);
        routes.answered(3, names(Some(restarted), 3), ms(0), now);
        let only_three = |node| node == 3;
        assert_eq!(routes.questions(now, &only_three), [Question::Relay(3)]);
        routes.relay_answered(3, Err("it does not reach the leader".into()), now);
        let now = now + MIN_PAUSE;
        let dial = Question::Leader(restarted);
        assert!(
            routes.questions(now, &only_three).contains(&dial),
            "node {restarted}"
        );
        // A follower may name a dead leader, which must not be dialled without a backoff again.
        routes.unanswered(restarted, "refused".into(), now);
        assert!(!routes.questions(now + MAX_PAUSE, &only_three).contains(&dial));
    }
}

#[test]
fn the_holder_of_a_lease_leaves_a_silent_leader_within_three_tenths_of_it() {
    let mut dial_times = std::collections::BTreeSet::new();
    for lot in 0..50 {
        let start = Instant::now();
        let mut routes = in_a_large_crowd(lot, start);
        routes.pause_limit.note_lease(ms(5_000));
        routes.served(1, ms(1_000), start);
        assert_eq!(routes.late_after(), ms(500));
        let only_one = |node| node == 1;
        let (checked, questions) = first_questions(&mut routes, start, &only_one);
        assert_eq!(questions, [Question::StillLeads(1)]);
        assert_eq!(
            routes.late_after(),
            ms(0),
            "a repeated renewal does not begin the wait again"
        );
        let (left, questions) = first_questions(&mut routes, checked, &only_one);
        assert_eq!(routes.route(), None);
        let dials =
            |questions: &[Question]| questions.iter().any(|question| *question != Question::Leader(1));
        let dialled = match dials(&questions) {
            true => left,
            false => first_questions(&mut routes, left, &only_one).0,
        };
        assert!(dialled - start <= ms(1_500) + MIN_PAUSE, "lot {lot}");
        dial_times.insert(dialled - start);
    }
    assert!(
        dial_times.len() > 20,
        "the dials are still spread: {dial_times:?}"
    );
}

#[test]
fn the_holder_of_a_lease_leaves_a_member_that_hangs_during_or_after_its_handshake() {
    for finishes_handshake in [false, true] {
        let start = Instant::now();
        let mut routes = in_a_large_crowd(6, start);
        routes.pause_limit.note_lease(ms(10_000));
        routes.failed(1, "killed".into());
        let (first, questions) = first_questions(&mut routes, start, &|_| false);
        assert_eq!(questions, [Question::Leader(2)]);
        let (second, questions) =
            first_questions(&mut routes, first, &|node| finishes_handshake && node == 2);
        assert_eq!(questions, [Question::Leader(3)]);
        assert_eq!(second - first, ms(2_500));
    }
}
