//! A call applies once, through faults, and whenever its attempts arrive.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use rivven_cluster::{Client, Consistency, Entity as _, calls::Requester, offline, transport::CallCtx};
use rivven_cluster_client::{
    calls::{Addressee, CallSpec, decode_answer, encode_request},
    entity::wire::{self, CallId, Head, Reply},
};
use rivven_sim::{Fault, Faults, Volume, run};
use tokio::time::{Instant, sleep};

use super::{Count, Counter, SECOND, code, count, owner, start, total};

/// Id of a client in the simulated network.
const CLIENT: u64 = 0;

/// Header of the first attempt of a new call.
async fn new_call(client: &Client, number: u8) -> Head {
    Head {
        id: CallId([number; 16]),
        mark: client.kv().put("mark", "").await.unwrap(),
        is_repeat: false,
        is_nested: false,
    }
}

const fn repeat(head: Head) -> Head {
    Head {
        is_repeat: true,
        ..head
    }
}

/// Delivers one attempt to the counter `a`. Returns `None` if the owner finds it too old.
async fn deliver(client: &Client, head: Head, call: &Count) -> Option<u64> {
    let request = wire::join(&head, &encode_request(call).unwrap());
    let requester = Requester::from(client);
    let spec = CallSpec::of::<Count>();
    let ctx = CallCtx::timeout(60 * SECOND);
    let sent = requester.call_owner_bytes(Addressee::Entity, spec, Counter::NAME, "a", &request, ctx);
    match wire::split(&Box::pin(sent).await.unwrap()).unwrap() {
        (Reply::Answer { .. }, answer) => Some(decode_answer::<Count>(&answer).unwrap()),
        (Reply::Outdated { .. }, _) => None,
    }
}

#[test]
fn a_late_attempt_changes_nothing_after_a_delete_a_kill_or_any_time() {
    run(0, async |world| {
        let hosts = start(&world, 3).await;
        let client = world.client().await;
        let counter = client.entity::<Counter>("a").with_timeout(60 * SECOND);
        let first = new_call(&client, 1).await;
        let both = tokio::join!(
            deliver(&client, repeat(first), &Count::One),
            deliver(&client, first, &Count::One)
        );
        assert_eq!(both, (Some(1), Some(1)));

        // The repeat has changed nothing, so its overtaken first attempt must not either.
        let second = new_call(&client, 2).await;
        assert_eq!(deliver(&client, repeat(second), &Count::Nothing).await, Some(1));
        assert_eq!(deliver(&client, second, &Count::One).await, Some(1));

        counter.delete().await.unwrap();
        owner(&hosts, "a").kill().await;
        counter.call(&Count::Nothing).await.unwrap();
        assert_eq!(deliver(&client, repeat(first), &Count::One).await, Some(1));

        world.settle().await;
        sleep(150 * SECOND).await;
        let kv = client.kv();
        let receipts = kv.list(
            "rivven/entity-calls/counters/receipts/",
            1,
            Consistency::Linearizable,
        );
        assert_eq!(receipts.await.unwrap(), []);
        // Only the store still knows the horizon.
        for host in &hosts {
            host.kill().await;
        }
        world.settle().await;
        counter.call(&Count::Nothing).await.unwrap();
        assert_eq!(deliver(&client, repeat(first), &Count::One).await, None);
        assert_eq!(deliver(&client, first, &Count::One).await, None);
        assert!(counter.get().await.unwrap().is_none());
    });
}

#[test]
fn after_a_recovery_a_repeat_applies_only_if_its_first_attempt_was_lost() {
    run(0, async |world| {
        let hosts = start(&world, 3).await;
        let client = world.client().await;
        let counter = client.entity::<Counter>("a").with_timeout(120 * SECOND);
        let kept = new_call(&client, 1).await;
        assert_eq!(deliver(&client, kept, &Count::One).await, Some(1));
        sleep(SECOND).await;
        let survivor = &hosts[2];
        survivor.kill().await;
        counter.call(&Count::Nothing).await.unwrap();
        let lost = new_call(&client, 2).await;
        assert_eq!(deliver(&client, lost, &Count::One).await, Some(2));

        for host in &hosts {
            host.kill().await;
        }
        let recovered = survivor.offline(Volume::DataDir, |dir| async move { offline::recover(&dir).await });
        Box::pin(recovered).await.unwrap();
        world.end_history();
        survivor.boot().await;
        assert_eq!(counter.call(&Count::Nothing).await.unwrap(), 1);
        for (head, total) in [(kept, 1), (lost, 2), (lost, 2)] {
            assert_eq!(deliver(&client, repeat(head), &Count::One).await, Some(total));
        }
    });
}

/// Reaches the limit "time in which an entity recognises a repeat".
#[test]
fn a_call_whose_answer_is_lost_is_repeated_while_its_receipt_lasts() {
    run(0, async |world| {
        let hosts = start(&world, 1).await;
        let node = hosts[0].cluster().unwrap();
        let counter = world
            .client()
            .await
            .entity::<Counter>("a")
            .with_timeout(200 * SECOND);
        counter.call(&Count::One).await.unwrap();
        let call_through_cut = async |seconds: u32| {
            let cut = async {
                sleep(SECOND / 2).await;
                world.network().partition(&[CLIENT], &[1]);
                sleep(seconds * SECOND).await;
                world.network().heal();
            };
            tokio::join!(counter.call(&Count::Slowly(SECOND)), cut).0
        };
        assert_eq!(call_through_cut(40).await.unwrap(), 2);
        assert_eq!(code(call_through_cut(80).await), "receipt-expired");
        assert_eq!(total(&node, "a").await, Some(3));
    });
}

#[test]
fn the_first_call_of_a_client_outlasts_an_owner_that_never_answers() {
    run(0, async |world| {
        let hosts = start(&world, 3).await;
        let node = hosts[0].cluster().unwrap();
        count(&node, "a", Count::One).await.unwrap();
        // The shard now has a horizon.
        sleep(70 * SECOND).await;
        let counter = world
            .client()
            .await
            .entity::<Counter>("a")
            .with_timeout(60 * SECOND);
        let former = owner(&hosts, "a");
        former.pause();
        assert_eq!(counter.call(&Count::One).await.unwrap(), 2);
        former.resume();
    });
}

#[test]
fn an_owner_that_was_suspended_in_a_handler_stores_nothing() {
    run(0, async |world| {
        let hosts = start(&world, 3).await;
        let counter = world
            .client()
            .await
            .entity::<Counter>("a")
            .with_timeout(60 * SECOND);
        let former = owner(&hosts, "a");
        let suspend = async {
            sleep(SECOND / 2).await;
            former.pause();
        };
        let (answer, ()) = tokio::join!(counter.call(&Count::Slowly(SECOND)), suspend);
        assert_eq!(answer.unwrap(), 1);

        // The key is absent again, as the former owner has seen it. Only the fence refuses its write.
        counter.delete().await.unwrap();
        former.resume();
        sleep(20 * SECOND).await;
        assert!(counter.get().await.unwrap().is_none());
        assert_eq!(
            count(&former.cluster().unwrap(), "a", Count::One).await.unwrap(),
            1
        );
    });
}

/// Calls a counter twice at a time. Returns the answer of each call, if it has one.
async fn call_often(client: &Client, id: &str, until: Instant) -> Vec<Option<u64>> {
    let counter = client.entity::<Counter>(id).with_timeout(120 * SECOND);
    let call = Count::Slowly(SECOND / 10);
    let mut answers = Vec::new();
    while Instant::now() < until {
        let (first, second) = tokio::join!(counter.call(&call), counter.call(&call));
        answers.extend([first.ok(), second.ok()]);
    }
    answers
}

#[test]
fn no_call_is_lost_or_doubled_under_faults() {
    const IDS: [&str; 4] = ["a", "b", "c", "d"];
    run(0..3, async |world| {
        let _hosts = start(&world, 3).await;
        let client = world.client().await;
        let kinds = [
            Fault::PowerCut,
            Fault::Pause,
            Fault::Cut,
            Fault::OneWayCut,
            Fault::Drain,
        ];
        let faults = world.faults(Faults::only(kinds).at_least(5)).during(30 * SECOND);
        let until = Instant::now() + 40 * SECOND;
        let calls = join_all(IDS.map(|id| call_often(&client, id, until)));
        let (answers, ()) = tokio::join!(calls, Box::pin(faults));

        for (id, answers) in IDS.into_iter().zip(answers) {
            let total = client.entity::<Counter>(id).get().await.unwrap().unwrap().total;
            let totals = Vec::from_iter(answers.iter().flatten());
            let distinct = BTreeSet::from_iter(&totals);
            assert!(
                totals.len() >= 10 && distinct.len() == totals.len(),
                "{id}: {answers:?}"
            );
            assert!(totals.iter().all(|answer| **answer <= total), "{id}: {answers:?}");
            assert!(total <= answers.len() as u64, "{id}: {total} of {answers:?}");
        }
    });
}
