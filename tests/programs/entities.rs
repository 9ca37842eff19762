//! Entities: their stored state, their handlers' failures, and their limits.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::panic,
    reason = "written like a program of a user, which fails by panicking"
)]

mod circles;
mod manual;
mod releases;
mod repeats;

use std::{fmt::Debug, future::pending, time::Duration};

use futures_util::future::join_all;
use rivven_cluster::{
    Call, Cluster, Consistency, Context, Entity, Error, Handle, Outcome, Result, StartError,
    entities::Entities, hashring::key_partition,
};
use rivven_sim::{Host, World, run};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

const SECOND: Duration = Duration::from_secs(1);

#[derive(Debug, Default, Serialize, Deserialize)]
struct Counter {
    total: u64,
    ratio: f64,
    text: String,
    /// Calls since the entity was loaded.
    #[serde(skip)]
    calls: u64,
}

impl Entity for Counter {
    const NAME: &str = "counters";
    const SHARDS: u32 = 6;
}

/// Call whose handler adds one, does what it says, and answers with the total.
#[derive(Clone, Serialize, Deserialize)]
enum Count {
    One,
    /// Takes the one back.
    Nothing,
    /// Answers with the number of calls since the entity was loaded.
    Loaded,
    Slowly(Duration),
    Fail,
    Panic,
    Hang,
    NotANumber,
    Text(usize),
    /// Deletes the entity.
    Leave,
    /// Pauses, passes a call on to another counter, and pauses again.
    Via(Duration, String, Box<Self>),
}

impl Count {
    fn via(id: &str, call: Self) -> Self {
        Self::Via(SECOND / 10, id.to_owned(), Box::new(call))
    }
}

impl Call for Count {
    const NAME: &str = "counters.count";
    type Answer = u64;
}

impl Handle<Count> for Counter {
    async fn handle(&mut self, count: Count, cx: Context) -> Result<u64> {
        self.total += 1;
        self.calls += 1;
        match count {
            Count::One => {}
            Count::Nothing => self.total -= 1,
            Count::Loaded => return Ok(self.calls),
            Count::Slowly(pause) => sleep(pause).await,
            Count::Fail => return Err(Error::new("sold-out", "as planned").into()),
            Count::Panic => panic!("as planned"),
            Count::Hang => pending().await,
            Count::NotANumber => self.ratio = f64::NAN,
            Count::Text(bytes) => self.text = "a".repeat(bytes),
            Count::Leave => cx.entity::<Self>(cx.id()).delete().await?,
            Count::Via(pause, id, call) => {
                sleep(pause).await;
                cx.entity::<Self>(id).call(&*call).await?;
                sleep(pause).await;
            }
        }
        Ok(self.total)
    }
}

/// Call that adds its first number, and answers with a text of the second length.
#[derive(Serialize, Deserialize)]
struct Report(u64, usize);

impl Call for Report {
    const NAME: &str = "counters.report";
    type Answer = String;
}

impl Handle<Report> for Counter {
    async fn handle(&mut self, Report(added, bytes): Report, _: Context) -> Result<String> {
        self.total += added;
        Ok("a".repeat(bytes))
    }
}

/// Starts nodes that serve the counters, without the simulator's own writers, and lets the shards spread.
async fn start(world: &World, count: u64) -> Vec<Host<Cluster>> {
    world.allow_panics("as planned");
    let hosts = world.cluster(count, |node| async move {
        let cluster = Cluster::start(node.config()).await?;
        cluster.serve_entities(Entities::<Counter>::new().on::<Count>().on::<Report>())?;
        Ok::<_, StartError>(cluster)
    });
    let hosts = hosts.await;
    world.end_history();
    sleep(10 * SECOND).await;
    hosts
}

fn owner<'a>(hosts: &'a [Host<Cluster>], id: &str) -> &'a Host<Cluster> {
    let node = hosts.iter().find_map(Host::cluster).unwrap();
    let shard = key_partition(id.as_bytes(), Counter::SHARDS);
    let owner = node.partitions().leader(Counter::NAME, shard).unwrap().node;
    hosts.iter().find(|host| host.id() == owner).unwrap()
}

fn key_of(id: &str) -> String {
    format!("rivven/entities/counters/{id}")
}

async fn count(node: &Cluster, id: &str, call: Count) -> Result<u64, Error> {
    node.entity::<Counter>(id).call(&call).await
}

async fn total(node: &Cluster, id: &str) -> Option<u64> {
    let counter = node.entity::<Counter>(id).get().await.unwrap();
    counter.map(|counter| counter.total)
}

async fn stored(node: &Cluster, id: &str) -> (String, u64) {
    let entry = node.kv().get(&key_of(id), Consistency::Linearizable).await;
    let entry = entry.unwrap().unwrap();
    (String::from_utf8(entry.value.to_vec()).unwrap(), entry.version)
}

#[track_caller]
fn code<T: Debug>(result: Result<T, Error>) -> String {
    result.unwrap_err().code().to_owned()
}

#[test]
fn the_program_of_the_manual_keeps_an_account() {
    run(0, async |world| {
        let _hosts = world
            .cluster(1, |node| rivven_node::start(node.config(), manual::setup))
            .await;
        let client = world.client().await;
        assert_eq!(manual::pay_ann(&client).await.unwrap(), 30);
        assert_eq!(manual::pay_ann(&client).await.unwrap(), 60);
        let ann = client.entity::<manual::Account>("ann");
        assert_eq!(ann.get().await.unwrap().unwrap().cents, 60);
    });
}

#[test]
fn an_entity_exists_from_its_first_change_until_it_is_deleted() {
    run(0, async |world| {
        let node = start(&world, 1).await[0].cluster().unwrap();
        let counter = world.client().await.entity::<Counter>("a/b \"c\"");
        let mut watch = counter.watch();
        let mut watched = async || watch.next().await.unwrap().map(|counter| counter.total);
        assert_eq!(counter.call(&Count::Nothing).await.unwrap(), 0);
        assert_eq!(watched().await, None);

        for deletes_itself in [false, true] {
            assert_eq!(counter.call(&Count::One).await.unwrap(), 1);
            assert_eq!(watched().await, Some(1));
            assert_eq!(
                stored(&node, counter.id()).await.0,
                r#"{"total":1,"ratio":0.0,"text":""}"#
            );
            match deletes_itself {
                true => assert_eq!(counter.call(&Count::Leave).await.unwrap(), 2),
                false => counter.delete().await.unwrap(),
            }
            assert_eq!(watched().await, None);
        }
        let again = node.serve_entities(Entities::<Counter>::new());
        assert!(matches!(again, Err(StartError::InvalidService { .. })));
        assert_eq!(code(count(&node, "", Count::One).await), "empty-key");
        assert_eq!(
            code(count(&node, &"a".repeat(4_096), Count::One).await),
            "key-too-long"
        );
    });
}

#[test]
fn an_entity_follows_the_edits_of_its_key_and_keeps_what_it_cannot_read() {
    run(0, async |world| {
        let node = start(&world, 1).await[0].cluster().unwrap();
        let edit = async |json: &'static str| node.kv().put(key_of("a"), json).await.unwrap();
        count(&node, "a", Count::One).await.unwrap();

        // Another release has fewer fields, and one more.
        edit(r#"{"total":10,"later":[1]}"#).await;
        assert_eq!(total(&node, "a").await, Some(10));
        assert_eq!(count(&node, "a", Count::Nothing).await.unwrap(), 10);
        count(&node, "a", Count::One).await.unwrap();
        let json: serde_json::Value = serde_json::from_str(&stored(&node, "a").await.0).unwrap();
        assert_eq!(
            json,
            serde_json::json!({"total": 11, "ratio": 0.0, "text": "", "later": [1]})
        );

        // The conflict of one entity does not touch another in the same write.
        count(&node, "b", Count::Loaded).await.unwrap();
        edit(r#"{"total":20}"#).await;
        let (a, b) = tokio::join!(count(&node, "a", Count::One), count(&node, "b", Count::Loaded));
        assert_eq!((a.unwrap(), b.unwrap()), (21, 2));

        edit(r#"{"total":"many"}"#).await;
        assert_eq!(code(count(&node, "a", Count::One).await), "value-not-decodable");
        assert_eq!(stored(&node, "a").await.0, r#"{"total":"many"}"#);
        node.kv().delete(key_of("a")).await.unwrap();
        assert_eq!(count(&node, "a", Count::One).await.unwrap(), 1);

        edit("no json").await;
        node.entity::<Counter>("a").delete().await.unwrap();
        assert_eq!(total(&node, "a").await, None);
    });
}

/// Reaches the limit "answer of a call that changes its entity".
#[test]
fn a_failed_call_changes_nothing_and_spares_the_calls_beside_it() {
    run(0, async |world| {
        let node = start(&world, 1).await[0].cluster().unwrap();
        let failures = [
            (Count::Fail, "sold-out"),
            (Count::Panic, "handler-failed"),
            (Count::NotANumber, "value-not-encodable"),
            (Count::Text(1 << 20), "value-too-large"),
        ];
        for (done, (failing, expected)) in (0..).step_by(2).zip(failures) {
            let call = |call| count(&node, "a", call);
            let (before, failed, after) = tokio::join!(call(Count::One), call(failing), call(Count::One));
            assert_eq!(code(failed), expected);
            assert_eq!(before.unwrap() + after.unwrap(), 2 * done + 3);
        }

        let counter = node.entity::<Counter>("a");
        assert_eq!(
            code(counter.call(&Report(1, 512 << 10)).await),
            "response-too-large"
        );
        counter.call(&Report(0, 512 << 10)).await.unwrap();
        let large = Report(1, 500 << 10);
        for answer in join_all((0..3).map(|_| counter.call(&large))).await {
            assert_eq!(answer.unwrap().len(), large.1);
        }
        assert_eq!(total(&node, "a").await, Some(11));
    });
}

#[test]
fn a_handler_outlasts_its_caller_but_not_for_ever() {
    run(0, async |world| {
        let node = start(&world, 1).await[0].cluster().unwrap();
        let counter = node.entity::<Counter>("a");
        let hasty = counter.clone().with_timeout(SECOND);
        let error = hasty.call(&Count::Slowly(3 * SECOND)).await.unwrap_err();
        assert_eq!(error.outcome(), Outcome::Unknown);
        assert_eq!(counter.call(&Count::One).await.unwrap(), 2);

        hasty.call(&Count::Hang).await.unwrap_err();
        assert_eq!(count(&node, "b", Count::One).await.unwrap(), 1);
        // This call gives up in the queue, and never runs.
        hasty.call(&Count::One).await.unwrap_err();
        assert_eq!(counter.call(&Count::One).await.unwrap(), 3);
    });
}

#[test]
fn calls_share_their_writes() {
    run(0, async |world| {
        let hosts = start(&world, 3).await;
        let node = hosts[0].cluster().unwrap();
        let answers = join_all((0..200).map(|_| count(&node, "hot", Count::One))).await;
        let mut totals = Vec::from_iter(answers.into_iter().map(Result::unwrap));
        totals.sort_unstable();
        assert_eq!(totals, Vec::from_iter(1..=200));
        let (_, writes) = stored(&node, "hot").await;
        assert!(writes <= 20, "{writes}");

        let ids = Vec::from_iter((0..200).map(|number| number.to_string()));
        let before = node.kv().put("mark", "").await.unwrap();
        for answer in join_all(ids.iter().map(|id| count(&node, id, Count::One))).await {
            assert_eq!(answer.unwrap(), 1);
        }
        let writes = node.kv().put("mark", "").await.unwrap() - before;
        assert!(writes <= 50, "{writes}");
    });
}

#[test]
fn an_idle_entity_leaves_only_its_key() {
    run(0, async |world| {
        let node = start(&world, 1).await[0].cluster().unwrap();
        let receipts = async || {
            let kv = node.kv();
            let listed = kv.list(
                "rivven/entity-calls/counters/receipts/",
                10,
                Consistency::Linearizable,
            );
            listed.await.unwrap().len()
        };
        assert_eq!(count(&node, "a", Count::Loaded).await.unwrap(), 1);
        sleep(Counter::IDLE / 2).await;
        assert_eq!(count(&node, "a", Count::Loaded).await.unwrap(), 2);
        assert_eq!(receipts().await, 2);

        sleep(70 * SECOND).await;
        assert_eq!(receipts().await, 0);
        assert_eq!(count(&node, "a", Count::Loaded).await.unwrap(), 1);
        assert_eq!(total(&node, "a").await, Some(3));
    });
}

#[test]
fn entities_grow_only_within_the_limits_of_the_cluster() {
    run(0, async |world| {
        let node = start(&world, 1).await[0].cluster().unwrap();
        let limit = async |setting: &str, value: Option<&str>| {
            let settings = [(setting.to_owned(), value.map(str::to_owned))];
            node.partitions().configure(settings.into()).await.unwrap();
            sleep(2 * SECOND).await;
        };
        count(&node, "a", Count::Text(100)).await.unwrap();
        limit("total-keys", Some("1")).await;
        assert_eq!(code(count(&node, "b", Count::One).await), "too-many-keys");
        count(&node, "a", Count::Text(200)).await.unwrap();
        limit("total-keys", None).await;

        limit("total-bytes", Some("1048576")).await;
        count(&node, "b", Count::Text(600_000)).await.unwrap();
        assert_eq!(code(count(&node, "a", Count::Text(600_000)).await), "state-full");
        assert_eq!(count(&node, "a", Count::Text(1)).await.unwrap(), 3);
        node.entity::<Counter>("b").delete().await.unwrap();
        count(&node, "a", Count::Text(600_000)).await.unwrap();
    });
}

#[test]
fn entities_grow_only_within_the_memory_of_the_voters() {
    run(0, async |world| {
        let host = start(&world, 1).await.remove(0);
        host.set_memory(32 << 20);
        host.stop().await;
        world.settle().await;
        sleep(15 * SECOND).await;
        let node = host.cluster().unwrap();
        let mut stored = 0;
        let refused = loop {
            match count(&node, &stored.to_string(), Count::Text(500_000)).await {
                Ok(_) if stored < 32 => stored += 1,
                last => break last,
            }
        };
        assert_eq!(code(refused), "memory-full");
        node.entity::<Counter>("0").delete().await.unwrap();
        count(&node, "0", Count::One).await.unwrap();
    });
}

#[test]
fn neither_a_watcher_nor_a_queue_holds_up_a_move() {
    run(0, async |world| {
        let hosts = start(&world, 3).await;
        let counter = world
            .client()
            .await
            .entity::<Counter>("a")
            .with_timeout(60 * SECOND);
        let mut watch = counter.watch();
        assert!(watch.next().await.unwrap().is_none());
        let slow = Count::Slowly(SECOND);
        let calls = join_all((0..20).map(|_| counter.call(&slow)));
        let drain = async {
            sleep(SECOND / 2).await;
            let began = Instant::now();
            let owner = owner(&hosts, "a");
            let drained = owner.cluster().unwrap().drain(owner.id(), 60 * SECOND).await;
            assert!(drained.unwrap().is_safe_to_stop());
            began.elapsed()
        };
        let (answers, drain_time) = tokio::join!(calls, drain);
        assert!(drain_time < 10 * SECOND, "{drain_time:?}");
        assert_eq!(answers.into_iter().map(Result::unwrap).sum::<u64>(), 210);
        while watch.next().await.unwrap().map(|counter| counter.total) != Some(20) {}
    });
}
