//! Tests of the connections that a client of a crowd keeps.

use std::{assert_matches, collections::BTreeSet};

use super::{
    super::{
        tests::{ms, names},
        upkeep::{DIAL_TIME, SPREAD_QUEUES},
    },
    *,
};

const QUEUE: Duration = Duration::from_secs(2);

/// Client of a crowd, and the nodes that it is connected to.
struct Client {
    routes: Routes,
    connected: BTreeSet<NodeId>,
    now: Instant,
}

impl Client {
    /// Client that is connected only to the leader, node 1 of three.
    fn new(lot: u64) -> Self {
        let now = Instant::now();
        let mut routes = Routes::new(&[], lot);
        routes.answered(1, names(Some(1), 3), ms(0), now);
        routes.expect_queue(QUEUE);
        let connected = BTreeSet::from([1]);
        Self {
            routes,
            connected,
            now,
        }
    }

    /// Client that is connected to the leader 1 and to the spare 2.
    fn with_spare(lot: u64) -> Self {
        let mut client = Self::new(lot);
        client.connected.insert(2);
        client.routes.answered(2, names(Some(1), 3), ms(0), client.now);
        client
    }

    fn questions(&mut self) -> Vec<Question> {
        self.routes
            .questions(self.now, &|node| self.connected.contains(&node))
    }

    /// Runs the upkeep for `time`, while the `reachable` nodes follow `leader`. Returns the time and node of each dial, and
    /// the times until which the client has asked its node to stay.
    fn idle(
        &mut self,
        time: Duration,
        leader: NodeId,
        reachable: &[NodeId],
    ) -> (Vec<(Duration, NodeId)>, Vec<Duration>) {
        let began = self.now;
        let mut dials = Vec::new();
        let mut stays = Vec::new();
        while self.now < began + time {
            let now = self.now;
            let questions = self.routes.upkeep(now, &|node| self.connected.contains(&node));
            if questions.is_empty() {
                self.now = self.routes.next_upkeep(now);
                assert!(self.now > now, "the client would spin");
            }
            for question in questions {
                match question {
                    Question::Stay { time, .. } => stays.push(now - began + time),
                    Question::Relay(node) => self.routes.relay_answered(node, Ok(leader), now),
                    Question::Leader(node) => {
                        dials.extend((!self.connected.contains(&node)).then_some((now - began, node)));
                        if reachable.contains(&node) {
                            self.connected.insert(node);
                            self.routes.answered(node, names(Some(leader), 3), ms(0), now);
                        } else {
                            self.routes.unanswered(node, "refused".into(), now);
                        }
                    }
                    other => panic!("{other:?}"),
                }
            }
        }
        (dials, stays)
    }
}

#[test]
fn a_crowd_dials_its_spares_evenly_and_asks_the_leader_to_stay_until_then() {
    let mut per_second = [0; 6];
    let mut per_node = [0; 4];
    for lot in 0..600 {
        let (dials, stays) = Client::new(lot).idle(ms(60_000), 1, &[1, 2, 3]);
        let [(dialled, spare)] = dials[..] else {
            panic!("{dials:?}")
        };
        per_second[usize::try_from(dialled.as_secs()).unwrap()] += 1;
        per_node[usize::try_from(spare).unwrap()] += 1;
        let is_held = stays == [dialled + DIAL_TIME];
        assert!(
            is_held || (stays.is_empty() && dialled < REVIEW_INTERVAL),
            "{stays:?}"
        );
    }
    assert!(
        per_second.iter().all(|count| (60..140).contains(count)),
        "{per_second:?}"
    );
    assert!(per_node[2].min(per_node[3]) > 240, "{per_node:?}");
}

#[test]
fn a_client_outside_a_crowd_keeps_no_spare() {
    let mut client = Client::new(7);
    client.routes.expect_queue(ms(0));
    assert_eq!(client.idle(ms(60_000), 1, &[1, 2, 3]), (vec![], vec![]));
}

#[test]
fn a_client_that_loses_its_leader_goes_through_the_spare_and_moves_to_the_next_leader_later() {
    for lot in 0..20 {
        let mut client = Client::with_spare(lot);
        client.connected.remove(&1);
        client.routes.connection_lost(1);
        assert_eq!(client.questions(), [Question::Relay(2)]);
        for _ in 0..9 {
            client.now += ms(100);
            assert_eq!(client.questions(), [], "one question covers the election");
        }
        client.routes.relay_answered(2, Ok(3), client.now);
        assert_eq!(client.routes.route(), Some(Route { node: 2, leader: 3 }));
        let (dials, _) = client.idle(ms(60_000), 3, &[2, 3]);
        assert_matches!(dials[..], [(_, 3)]);
        assert_eq!(client.routes.route(), Some(Route::to(3)));
    }
}

#[test]
fn an_idle_client_moves_too() {
    let mut client = Client::with_spare(7);
    client.connected.remove(&1);
    let (dials, _) = client.idle(ms(10_000), 2, &[2, 3]);
    assert_matches!(dials[..], [(_, 3)]);
    assert_eq!(client.routes.route(), Some(Route::to(2)));
}

#[test]
fn a_spare_that_hangs_delays_the_dials_only_for_an_election() {
    let mut client = Client::with_spare(7);
    client.connected.remove(&1);
    client.routes.connection_lost(1);
    let began = client.now;
    while !client.questions().contains(&Question::Leader(3)) {
        client.now += ms(10);
        assert!(client.now < began + ELECTION_TIME + 3 * QUEUE);
    }
}

#[test]
fn the_spare_is_asked_about_a_silent_leader_long_before_the_leader_itself() {
    let mut client = Client::with_spare(7);
    assert_eq!(client.routes.late_after(), ms(150));
    client.now += ms(250);
    assert_eq!(client.questions(), [Question::Relay(2)]);
    client.routes.relay_answered(2, Ok(1), client.now);
    assert_eq!(client.routes.route(), Some(Route::to(1)), "it was only busy");
    client.now += ms(100);
    assert_eq!(client.questions(), []);
    client.now += ms(150);
    assert_eq!(client.questions(), [Question::Relay(2)]);
    client.routes.relay_answered(2, Ok(3), client.now);
    assert_eq!(client.routes.route(), Some(Route { node: 2, leader: 3 }));
}

#[test]
fn a_holder_of_a_lease_leaves_a_silent_leader_although_its_connection_lasts() {
    for (has_lease, queue) in [(true, QUEUE), (true, ms(0)), (false, QUEUE)] {
        let mut client = Client::with_spare(7);
        client.routes.expect_queue(queue);
        if has_lease {
            client.routes.pause_limit.note_lease(ms(10_000));
        }
        let began = client.now;
        while client.now < began + ms(2_900) {
            client.now += ms(10);
            for question in client.questions() {
                match question {
                    Question::Relay(2) => client.routes.relay_answered(2, Ok(1), client.now),
                    Question::Leader(2) => {
                        drop(client.routes.answered(2, names(Some(1), 3), ms(0), client.now))
                    }
                    _ => {}
                }
            }
        }
        let node = if has_lease { 2 } else { 1 };
        assert_eq!(
            client.routes.route(),
            Some(Route { node, leader: 1 }),
            "{queue:?}"
        );
    }
}

#[test]
fn a_client_that_reaches_one_node_soon_stops_holding_it_and_dials_rarely() {
    let (dials, stays) = Client::new(7).idle(ms(3_600_000), 1, &[1]);
    assert!((50..70).contains(&dials.len()), "{}", dials.len());
    assert!(dials.iter().any(|(_, node)| *node == 2) && dials.iter().any(|(_, node)| *node == 3));
    assert!(stays.last() < Some(&ms(25_000)), "{stays:?}");
}

#[test]
fn a_member_of_an_earlier_history_is_no_spare() {
    let mut client = Client::with_spare(7);
    let mut recovered = names(Some(3), 3);
    recovered.history = Some(crate::wire::WireHistory {
        refoundings: 1,
        is_abandoned: false,
    });
    client.routes.answered(3, recovered, ms(0), client.now);
    client.routes.connection_lost(3);
    let relays = |question: &Question| matches!(question, Question::Relay(_));
    assert!(!client.questions().iter().any(relays));
}

#[test]
fn a_client_that_has_needed_a_handshake_lets_the_others_have_theirs_before_it_makes_a_second() {
    for lot in 0..20 {
        let mut client = Client::new(lot);
        client.connected.clear();
        client.routes.connection_lost(1);
        let dialled = loop {
            client.now += ms(10);
            if let [Question::Leader(node)] = client.questions()[..] {
                break node;
            }
        };
        let leader = 5 - dialled;
        client.connected.insert(dialled);
        client
            .routes
            .answered(dialled, names(Some(leader), 3), ms(0), client.now);
        assert_eq!(client.questions(), [Question::Relay(dialled)]);
        client.routes.relay_answered(dialled, Ok(leader), client.now);
        let (dials, _) = client.idle(ms(60_000), leader, &[2, 3]);
        let [(after, node)] = dials[..] else {
            panic!("{dials:?}")
        };
        assert!(node == leader && after >= SPREAD_QUEUES * QUEUE, "{dials:?}");
    }
}

#[test]
fn a_crowd_is_remembered_while_it_moves_to_a_new_leader() {
    let mut client = Client::new(7);
    for (seconds, announced, expected) in [(0, 2_048, 2_048), (29, 64, 2_048), (30, 64, 64), (31, 128, 128)] {
        client
            .routes
            .note_queue(ms(announced), client.now + ms(seconds * 1_000));
        assert_eq!(client.routes.queue, ms(expected));
    }
}
