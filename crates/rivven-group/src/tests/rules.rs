//! Rules of the protocol, and traps that other projects have met, as transcripts.

use std::{assert_matches, time::Duration};

use rivven_cluster::{
    TopicId,
    keys::{KvCommand, KvResponse, KvStore},
};
use tokio::time::Instant;

use crate::{
    coordinator::{Coordinator, Room},
    record::{Head, Record, active_key, member_key, quota_bytes},
    types::{MemberId, PartitionId, Subscription},
    wire::{Answer, Request, Step},
    worker::state::{Standing, WorkerState},
};

const SESSION: Duration = Duration::from_secs(8);
const SECOND: Duration = Duration::from_secs(1);

/// Coordinator whose writes succeed at once. The topic `t` has `partitions` partitions.
struct Rig {
    core: Coordinator,
    store: KvStore,
    now: Instant,
    partitions: u32,
}

/// Epoch and numbers of the partitions.
type Seen = (u32, Vec<u32>);

fn partition(number: u32) -> PartitionId {
    PartitionId::of(TopicId(1), number)
}

fn member(name: &str) -> MemberId {
    name.split_once('/')
        .map_or(MemberId::new(name), |(stable, _)| MemberId::named(stable, name))
}

fn join(replaces: Option<&str>) -> Step {
    Step::Join {
        attempt: 1,
        replaces: replaces.map(str::to_owned),
        subscription: Subscription::topics(["t"]).revoke_timeout(SECOND),
    }
}

fn renew(epoch: u32, owned: &[u32]) -> Step {
    Step::Renew {
        epoch,
        owned: Some(owned.iter().copied().map(partition).collect()),
        sources: None,
        wants_assignment: true,
    }
}

impl Rig {
    fn new(partitions: u32) -> Self {
        Self {
            core: Coordinator::new(0, SESSION),
            store: KvStore::new(),
            now: Instant::now(),
            partitions,
        }
    }

    fn pass(&mut self, time: Duration) {
        self.now += time;
        let partitions = self.partitions;
        let lookup = |_: &str| Some((TopicId(1), partitions));
        self.core.handle_topics(&lookup);
        self.core.handle_timeout(self.now);
        while let Some(ops) = self.core.poll_write(self.now, &lookup) {
            let node = 1;
            let token = 1;
            let after = self.store.revision();
            let response = self
                .store
                .execute(KvCommand::Txn(Head { node, token, after }.txn(ops)));
            assert_matches!(response, KvResponse::Txn { succeeded: true, .. });
            self.core.handle_written(self.store.revision());
        }
    }

    fn send(&mut self, request: &Request) -> Answer {
        let handled = self.core.handle_request(self.now, request);
        self.pass(Duration::ZERO);
        handled.map_or_else(|refusal| refusal, |()| self.core.answer(request, true).unwrap())
    }

    fn ask(&mut self, name: &str, step: Step) -> Answer {
        self.send(&Request::new("g", &member(name), step))
    }

    #[track_caller]
    fn sees(&mut self, name: &str, step: Step) -> Seen {
        match self.ask(name, step) {
            Answer::Assigned(seen) => (seen.epoch, seen.partitions.keys().map(|at| at.number).collect()),
            other => panic!("{other:?}"),
        }
    }

    fn record(&self, name: &str) -> Record {
        Record::decode("", &self.store.get(&member_key("g", name)).unwrap().value).unwrap()
    }

    /// Replaces the coordinator, whose token is 1, after a long stall. The new one loads the members `names`, and finds
    /// a head that was written with `token`.
    fn restart(&mut self, names: &[&str], token: u64) {
        let timers = self.core.timers(self.now, 1);
        self.now += SESSION * 10;
        self.core = Coordinator::new(self.store.revision(), SESSION);
        for name in names {
            let record = self.record(name);
            self.core.load(self.now, "g", name, Some(record));
        }
        let replaced = Head {
            node: 1,
            token,
            after: 0,
        };
        self.core.resume(self.now, &timers, replaced);
    }

    /// `a` owns two partitions and was told to give up the second for `b`. Returns `a`'s two epochs, and that of `b`.
    fn revoking() -> (Self, [u32; 3]) {
        let mut rig = Self::new(2);
        let (first, all) = rig.sees("a", join(None));
        let (b, none) = rig.sees("b", join(None));
        let (second, kept) = rig.sees("a", renew(first, &all));
        assert_eq!((all, none, kept), (vec![0, 1], vec![], vec![0]));
        (rig, [first, second, b])
    }
}

#[test]
fn a_partition_is_granted_only_after_its_owner_has_confirmed() {
    let (mut rig, [first, second, b]) = Rig::revoking();
    rig.sees("a", renew(second, &[0, 1]));
    // Sent before `a` knew of the revocation.
    rig.sees("a", renew(first, &[0]));
    assert_eq!(rig.sees("b", renew(b, &[])).1, [0; 0]);
    rig.sees("a", renew(second, &[0]));
    assert_eq!(rig.sees("b", renew(b, &[])).1, [1]);
}

/// kafka#15212.
#[test]
fn a_partition_that_returns_during_its_revocation_is_granted_anew() {
    let (mut rig, [_, second, _]) = Rig::revoking();
    let token = rig.record("a").token(&partition(1));
    rig.ask("b", Step::Leave { keeps_share: false });
    assert_eq!(rig.sees("a", renew(second, &[0, 1])).1, [0]);
    assert_eq!(rig.sees("a", renew(second, &[0])).1, [0, 1]);
    assert!(rig.record("a").token(&partition(1)) > token);
}

#[test]
fn a_stuck_member_keeps_its_session_but_cannot_extend_it() {
    let (mut rig, [_, second, b]) = Rig::revoking();
    let mut stuck = Vec::new();
    while rig.sees("b", renew(b, &[])).1.is_empty() {
        stuck.push(rig.ask("a", renew(second, &[0, 1])) == Answer::Fenced);
        rig.pass(SECOND);
    }
    // One second and a session for the revocation, then a session from the last extension.
    assert_eq!(stuck, [vec![false; 9], vec![true; 7]].concat());
}

/// KIP-1251.
#[test]
fn a_commit_is_fenced_by_its_own_partition_only() {
    let (mut rig, [first, second, b]) = Rig::revoking();
    let may_commit = |rig: &Rig, name, epoch, number| {
        let record = rig.record(name);
        record
            .stamp_of(epoch)
            .is_some_and(|stamp| record.may_commit(name, stamp, &partition(number)))
    };
    assert!(may_commit(&rig, "a", first, 0) && may_commit(&rig, "a", first, 1));
    assert!(!may_commit(&rig, "a", second + 1, 0));
    rig.sees("a", renew(second, &[0]));
    let (granted, _) = rig.sees("b", renew(b, &[]));
    assert!(may_commit(&rig, "a", first, 0) && !may_commit(&rig, "a", second, 1));
    assert!(may_commit(&rig, "b", granted, 1) && !may_commit(&rig, "b", b, 1));
}

#[test]
fn a_lost_answer_is_repeated_unless_the_member_claims_too_much() {
    let (mut rig, [first, second, _]) = Rig::revoking();
    assert_eq!(rig.sees("a", renew(first, &[0, 1])), (second, vec![0]));
    assert_eq!(rig.ask("a", renew(first, &[0, 2])), Answer::Fenced);
    assert_eq!(rig.ask("a", renew(second + 1, &[0])), Answer::Fenced);
}

/// librdkafka#4672.
#[test]
fn a_heartbeat_in_flight_neither_prevents_nor_undoes_a_leave() {
    let (mut rig, [first, _, b]) = Rig::revoking();
    assert_eq!(rig.ask("a", Step::Leave { keeps_share: false }), Answer::Left);
    assert_eq!(rig.ask("a", renew(first, &[0, 1])), Answer::Unknown);
    assert_eq!(rig.sees("b", renew(b, &[])).1, [0, 1]);
    rig.pass(SESSION);
    assert!(rig.store.get(&active_key("g")).is_none() && rig.core.members() == 0);
}

/// KIP-345.
#[test]
fn a_successor_inherits_the_share_when_its_predecessor_cannot_act() {
    let mut rig = Rig::new(0);
    let (b, _) = rig.sees("b", join(None));
    let (old, _) = rig.sees("a/1", join(None));
    rig.partitions = 4;
    rig.pass(Duration::ZERO);
    let (old, share) = rig.sees("a/1", renew(old, &[]));
    let others = rig.sees("b", renew(b, &[]));

    assert_eq!(rig.ask("a/2", join(None)), Answer::Taken("a/1".into()));
    rig.sees("a/1", renew(old, &share));
    for _ in 0..8 {
        assert_eq!(rig.ask("a/2", join(Some("a/1"))), Answer::Taken("a/1".into()));
        assert_eq!(rig.ask("a/1", renew(old, &share)), Answer::Replaced);
        assert_eq!(rig.sees("b", renew(others.0, &others.1)), others);
        rig.pass(SECOND);
    }
    let (new, _) = rig.sees("a/2", join(Some("a/1")));
    assert_eq!(rig.sees("a/2", renew(new, &[])).1, share);
    assert_eq!(rig.sees("b", renew(others.0, &others.1)), others);
}

#[test]
fn a_stored_member_that_cannot_be_decoded_is_deleted() {
    let mut rig = Rig::new(1);
    rig.store.execute(KvCommand::put(member_key("g", "a"), "garbage"));
    rig.core.load(rig.now, "g", "a", None);
    rig.store.execute(KvCommand::put(crate::record::HEAD, ""));
    assert_eq!(rig.sees("b", join(None)).1, [0]);
    assert!(rig.store.get(&member_key("g", "a")).is_none());
}

#[test]
fn a_member_changes_its_subscription_without_a_new_session() {
    let mut rig = Rig::new(1);
    let (epoch, _) = rig.sees("a", join(None));
    let change = Step::Renew {
        epoch,
        owned: None,
        sources: Some(Subscription::shards(3).sources),
        wants_assignment: true,
    };
    assert_eq!(rig.sees("a", change).1, [0, 1, 2]);
    let record = rig.record("a");
    assert!(record.revoking.contains_key(&partition(0)) && record.topics.is_empty());
}

#[test]
fn heartbeats_write_nothing() {
    let mut rig = Rig::new(2);
    let (epoch, all) = rig.sees("a", join(None));
    let revision = rig.store.revision();
    for _ in 0..20 {
        rig.pass(SECOND);
        rig.sees("a", renew(epoch, &all));
    }
    assert_eq!(rig.store.revision(), revision);
}

#[test]
fn a_waiting_heartbeat_is_answered_early_only_with_news() {
    let mut rig = Rig::new(1);
    let (epoch, _) = rig.sees("a", join(None));
    let step = Step::Renew {
        epoch,
        owned: None,
        sources: None,
        wants_assignment: false,
    };
    let mut heartbeat = Request::new("g", &member("a"), step);
    heartbeat.wait = SECOND;
    assert_eq!(rig.send(&heartbeat), Answer::Unchanged);
    assert_eq!(rig.core.answer(&heartbeat, false), None);

    rig.partitions = 2;
    rig.pass(Duration::ZERO);
    let answer = rig.core.answer(&heartbeat, false);
    assert_matches!(answer, Some(Answer::Assigned(seen)) if seen.partitions.len() == 2);
}

#[test]
fn a_restarted_coordinator_continues_a_session() {
    // At least a quarter of a session remains. After another coordinator, the whole session remains.
    for (seconds_before, token, seconds_left) in [(3, 1, 5), (7, 1, 2), (3, 2, 8)] {
        let mut rig = Rig::new(1);
        rig.sees("a", join(None));
        rig.pass(Duration::from_secs(seconds_before));
        rig.restart(&["a"], token);
        for _ in 0..seconds_left {
            assert_eq!(rig.core.members(), 1);
            rig.pass(SECOND);
        }
        assert_eq!(rig.core.members(), 0);
    }
}

#[test]
fn a_restarted_coordinator_continues_the_deadline_of_a_revocation() {
    // A revocation has 9 seconds. At least a quarter of a session remains, and after another coordinator all 9 seconds.
    for (seconds_before, token, seconds_left) in [(3, 1, 6), (8, 1, 2), (3, 2, 9)] {
        let (mut rig, [_, second, b]) = Rig::revoking();
        let stay_stuck = |rig: &mut Rig, seconds: u32| {
            for _ in 0..seconds {
                rig.sees("a", renew(second, &[0, 1]));
                rig.sees("b", renew(b, &[]));
                rig.pass(SECOND);
            }
        };
        stay_stuck(&mut rig, seconds_before);
        rig.restart(&["a", "b"], token);
        stay_stuck(&mut rig, seconds_left);
        assert_eq!(rig.ask("a", renew(second, &[0, 1])), Answer::Fenced);
    }
}

#[test]
fn a_hanging_write_costs_no_worker_its_session() {
    let mut rig = Rig::new(1);
    let mut heartbeat = Request::new("g", &member("a"), renew(rig.sees("a", join(None)).0, &[0]));
    heartbeat.wait = SECOND;
    rig.send(&heartbeat);
    let grown = |_: &str| Some((TopicId(1), 2));
    rig.core.handle_topics(&grown);
    rig.core.poll_write(rig.now, &grown).unwrap();
    assert_eq!(rig.core.handle_request(rig.now, &heartbeat), Ok(()));
    assert_eq!(rig.core.answer(&heartbeat, true), Some(Answer::Unchanged));
}

#[test]
fn a_worker_that_confirms_all_the_time_still_extends_its_session() {
    let mut rig = Rig::new(40);
    let mut worker = WorkerState::new(rig.now, "g", member("a"), Subscription::topics(["t"]));
    let answer = rig.send(&worker.poll_request(rig.now).unwrap());
    worker.handle_answer(rig.now, answer);
    let claims: Vec<_> = std::iter::from_fn(|| worker.poll_claim(rig.now)).collect();
    worker.stop(rig.now, None);
    // Confirmations follow each other sooner than a heartbeat that waits is answered.
    let mut in_flight = None;
    for (partition, token, _) in claims {
        assert_eq!(worker.standing(rig.now, partition, token), Standing::Revoked);
        worker.handle_drop(rig.now, partition, token);
        if worker.due(rig.now).is_some() {
            in_flight = worker.poll_request(rig.now);
        }
        rig.pass(SECOND / 2);
        if let Some(request) = in_flight.take_if(|request| request.wait < SECOND / 2) {
            worker.handle_answer(rig.now, rig.send(&request));
        }
    }
}

#[test]
fn a_worker_leaves_without_waiting_for_a_timer() {
    let mut rig = Rig::new(2);
    let now = rig.now;
    let mut worker = WorkerState::new(now, "g", member("a"), Subscription::topics(["t"]));
    let answer = rig.send(&worker.poll_request(now).unwrap());
    worker.handle_answer(now, answer);
    let claims: Vec<_> = std::iter::from_fn(|| worker.poll_claim(now)).collect();
    worker.poll_request(now).unwrap();
    worker.stop(now, None);
    assert_eq!(worker.due(now), None, "the coordinator has nothing to learn yet");

    let mut last = None;
    for (partition, token, _) in claims {
        worker.handle_drop(now, partition, token);
        assert_eq!(worker.due(now), Some(now));
        last = worker.poll_request(now);
    }
    let leave = last.unwrap();
    assert_matches!(leave.step, Step::Leave { .. });
    worker.handle_answer(now, rig.send(&leave));
    assert_eq!(worker.due(now), Some(now));
    assert!(worker.poll_request(now).is_none());
}

#[test]
fn a_successor_names_its_predecessor_at_once_and_then_pauses() {
    let now = Instant::now();
    let mut worker = WorkerState::new(now, "g", member("a"), Subscription::topics(["t"]));
    let is_due_at_once = [(); 2].map(|()| {
        worker.poll_request(now).unwrap();
        worker.handle_answer(now, Answer::Taken("other".into()));
        worker.due(now) == Some(now)
    });
    assert_eq!(is_due_at_once, [true, false]);
}

#[test]
fn the_largest_group_is_stored_in_valid_transactions_and_admits_no_more() {
    let mut rig = Rig::new(100_000);
    for name in 0..20_000 {
        let request = Request::new("g", &member(&name.to_string()), join(None));
        rig.core.handle_request(rig.now, &request).unwrap();
    }
    assert_matches!(rig.ask("more", join(None)), Answer::Full(text) if text.contains("20000 members"));
    assert_eq!(rig.record("19999").assigned.len(), 5);
    // Three of the 128 operations of a transaction are for the head, `active` and `idle`.
    assert_eq!(rig.store.revision(), 20_000_u64.div_ceil(125));
    // A member that repeats its join needs no further place.
    rig.sees("0", join(None));
}

#[test]
fn a_member_may_take_the_last_byte_of_a_quota_but_no_more() {
    let rig = Rig::new(1);
    let mut request = Request::new("g", &member("a"), join(None));
    request.client = Some("ann".into());
    let needed = quota_bytes(request.sources().unwrap());
    let check = |client, total| rig.core.check_room(&request, Room { client, total });
    assert_eq!(check(needed, needed), Ok(()));
    assert_matches!(check(needed - 1, needed), Err(Answer::Full(text)) if text.contains("`client-bytes`"));
    assert_matches!(check(needed, needed - 1), Err(Answer::Full(text)) if text.contains("`total-bytes`"));
}

#[test]
fn an_evicted_member_keeps_its_partition_until_it_leaves_or_its_session_ends() {
    for leaves in [true, false] {
        let mut rig = Rig::new(1);
        let (a, _) = rig.sees("a/1", join(None));
        rig.ask("a/0", Step::Evict);
        assert_eq!(
            rig.sees("a/1", renew(a, &[0])).1,
            [0],
            "another process was meant"
        );
        rig.ask("a/1", Step::Evict);
        rig.pass(SESSION - SECOND);
        assert_eq!(rig.ask("a/1", renew(a, &[0])), Answer::Evicted);
        assert_eq!(rig.ask("a/1", join(None)), Answer::Evicted);
        let (b, share) = rig.sees("b", join(None));
        assert!(share.is_empty());
        match leaves {
            true => drop(rig.ask("a/1", Step::Leave { keeps_share: true })),
            false => rig.pass(SECOND),
        }
        assert_eq!(rig.sees("b", renew(b, &[])).1, [0]);
    }
}

#[test]
fn an_eviction_frees_a_share_that_waits_for_a_successor() {
    let mut rig = Rig::new(1);
    rig.sees("a/1", join(None));
    rig.ask("a/1", Step::Leave { keeps_share: true });
    rig.ask("a", Step::Evict);
    assert_eq!(rig.sees("b", join(None)).1, [0]);
}
