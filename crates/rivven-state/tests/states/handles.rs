//! Handles of states: large answers, a node without the state, types that decode to another value, and the threads of
//! queries.

use std::{
    collections::VecDeque,
    sync::{
        RwLock,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    thread,
    time::Duration,
};

use cluster_rig::Rig;
use futures_util::future::{join_all, try_join_all};
use rivven_cluster::{Cluster, duties::MetadataOnly};
use rivven_state::{Messages, Replicated, prelude::*};
use serde::{Deserialize, Serialize};
use tokio::{task::yield_now, time::Instant};

use crate::{LIMIT, code};

#[derive(Default, Serialize, Deserialize)]
struct Jobs(VecDeque<String>);

impl State for Jobs {
    /// Adds a job, or takes one.
    type Command = Option<String>;
    type Answer = Option<String>;
    type Query = ();
    type Reply = usize;

    fn apply(&mut self, job: Option<String>) -> Option<String> {
        let Some(job) = job else { return self.0.pop_front() };
        self.0.push_back(job);
        None
    }

    fn query(&self, (): ()) -> usize {
        self.0.len()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn answers_that_exceed_one_reply_all_arrive() {
    let rig = Rig::new(1);
    let config = rig.config(1);
    let builder = Cluster::builder(config).state("jobs", Jobs::default());
    let node = builder.data_plane(MetadataOnly).start().await.unwrap();
    node.wait_ready(LIMIT).await.unwrap();
    let jobs = node.state::<Jobs>("jobs").unwrap().with_timeout(LIMIT);
    let job = |number: usize| format!("{number:02}").repeat(300 << 10);
    for number in 0..40 {
        jobs.propose(Some(job(number))).await.unwrap();
    }
    // The answers take 24 MiB, which is more than a replica keeps.
    let taken = try_join_all((0..40).map(|_| jobs.propose(None))).await.unwrap();
    for (number, receipt) in taken.into_iter().enumerate() {
        assert!(receipt.answer == Some(job(number)), "job {number}");
    }
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_the_state_passes_requests_on() {
    let rig = Rig::new(3);
    let builder = |config| Cluster::builder(config).state("old", Jobs::default());
    let mut nodes = rig.start_all_with(|config| builder(config).start()).await;
    // A client talks to the leader.
    let leader = nodes[0].status().controller.unwrap();
    for node in &mut nodes {
        if node.node_id() != leader {
            node.shutdown().await;
            *node = builder(rig.config(node.node_id()))
                .state("new", Jobs::default())
                .start()
                .await
                .unwrap();
            node.wait_ready(LIMIT).await.unwrap();
        }
    }
    let upgraded = nodes.iter().find(|node| node.node_id() != leader).unwrap();
    let jobs = upgraded.state::<Jobs>("new").unwrap().with_timeout(LIMIT);
    jobs.propose(Some("first".into())).await.unwrap();

    let client = rig.client().await;
    client
        .kv()
        .with_timeout(LIMIT)
        .put("finds", "the leader")
        .await
        .unwrap();
    let jobs = client.state::<Jobs>("new").unwrap().with_timeout(LIMIT);
    assert_eq!(jobs.query(Linearizable, ()).await, Ok(1));
    assert_eq!(jobs.propose(None).await.unwrap().answer.as_deref(), Some("first"));
    assert_eq!(
        code(client.state::<Jobs>("none").unwrap().propose(None).await),
        "state-unknown"
    );
    join_all(nodes.iter().map(Cluster::shutdown)).await;
}

/// Serde decodes `Deposit` as `Withdraw`.
#[derive(Serialize, Deserialize)]
enum Shifted {
    #[serde(skip)]
    #[expect(dead_code, reason = "it only shifts the others")]
    Unset,
    Deposit(u64),
    Withdraw(u64),
}

struct ShiftedMessages;

impl Messages for ShiftedMessages {
    type Command = Shifted;
    type Answer = ();
    type Query = Shifted;
    type Reply = ();
}

#[derive(Serialize, Deserialize)]
struct History(Vec<Shifted>);

impl State for History {
    type Command = u64;
    type Answer = ();
    type Query = ();
    type Reply = ();

    fn apply(&mut self, cents: u64) {
        self.0.push(Shifted::Deposit(cents));
    }

    fn query(&self, (): ()) {}
}

#[tokio::test(flavor = "multi_thread")]
async fn a_type_that_decodes_to_another_value_is_refused() {
    let rig = Rig::new(1);
    let config = rig.config(1);
    let builder = Cluster::builder(config.clone()).state("history", History(Vec::new()));
    let error = builder.start().await.unwrap_err();
    assert_eq!(error.code(), "state-invalid");
    assert!(error.to_string().contains("`#[serde(skip)]`"), "{error}");

    let node = Cluster::builder(config)
        .state("jobs", Jobs::default())
        .start()
        .await
        .unwrap();
    let handle = node.state::<ShiftedMessages>("jobs").unwrap();
    let error = handle.propose(Shifted::Deposit(30)).await.unwrap_err();
    assert!(error.to_string().contains("decodes to another value"), "{error}");
    assert_eq!(
        code(handle.query(Local, Shifted::Deposit(30)).await),
        "state-encoding"
    );
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sudden_burst_of_large_answers_after_small_ones_arrives() {
    let rig = Rig::new(1);
    let config = rig.config(1);
    let node = Cluster::builder(config)
        .state("jobs", Jobs::default())
        .start()
        .await
        .unwrap();
    let jobs = node.state::<Jobs>("jobs").unwrap().with_timeout(LIMIT);
    // These raise the size of the batches to its limit.
    try_join_all((0..2_000).map(|_| jobs.propose(None)))
        .await
        .unwrap();
    let job = "x".repeat(64 << 10);
    try_join_all((0..400).map(|_| jobs.propose(Some(job.clone()))))
        .await
        .unwrap();
    let taken = try_join_all((0..400).map(|_| jobs.propose(None))).await.unwrap();
    assert!(taken.iter().all(|receipt| receipt.answer.as_ref() == Some(&job)));
    node.shutdown().await;
}

/// Would send -3 where the state reads 5.
struct Signed;

impl Messages for Signed {
    type Command = i64;
    type Answer = ();
    type Query = ();
    type Reply = u64;
}

/// Holds slow queries until the test releases them.
static SLOW: RwLock<()> = RwLock::new(());

#[derive(Clone, Default, Serialize, Deserialize)]
struct Viewed(u64);

impl State for Viewed {
    type Command = u64;
    type Answer = ();
    /// Whether it is slow.
    type Query = bool;
    type Reply = u64;

    fn apply(&mut self, number: u64) {
        self.0 += number;
    }

    fn query(&self, is_slow: bool) -> u64 {
        drop(is_slow.then(|| SLOW.read()));
        self.0
    }

    fn query_view(&self) -> Option<Self> {
        Some(self.clone())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_queries_of_a_view_delay_nothing_and_a_handle_of_another_type_is_refused() {
    let rig = Rig::new(1);
    let config = rig.config(1);
    let node = Cluster::builder(config)
        .state("sum", Viewed(0))
        .start()
        .await
        .unwrap();
    let sum = node.state::<Viewed>("sum").unwrap().with_timeout(LIMIT);
    sum.propose(1).await.unwrap();
    let error = node
        .state::<Signed>("sum")
        .unwrap()
        .propose(-3)
        .await
        .unwrap_err();
    assert!(error.to_string().contains("another type of `Command`"), "{error}");

    let held = SLOW.write().unwrap();
    let others = async {
        for total in 2..20 {
            sum.propose(1).await.unwrap();
            assert_eq!(sum.query(Linearizable, false).await, Ok(total));
        }
        drop(held);
    };
    let (slow, ()) = tokio::join!(try_join_all((0..8).map(|_| sum.query(Local, true))), others);
    assert!(slow.unwrap().iter().any(|total| *total < 19));
    node.shutdown().await;
}

/// Keeps the `apply` of [`Threads`] from returning.
static HOLDS_APPLY: AtomicBool = AtomicBool::new(false);
static IS_APPLYING: AtomicBool = AtomicBool::new(false);

/// State whose queries return the thread on which they run.
#[derive(Serialize, Deserialize)]
struct Threads<const MAY_BLOCK: bool>(u8);

#[derive(Clone, Copy, Serialize, Deserialize)]
enum Ask {
    Quick,
    Slow,
    Panics,
}

impl<const MAY_BLOCK: bool> State for Threads<MAY_BLOCK> {
    type Command = ();
    type Answer = ();
    /// The number is the first byte, and so acts like the variant of an enum.
    type Query = (u8, Ask);
    type Reply = String;

    const QUERIES_MAY_BLOCK: bool = MAY_BLOCK;

    fn apply(&mut self, (): ()) {
        IS_APPLYING.store(true, SeqCst);
        while HOLDS_APPLY.load(SeqCst) {
            thread::yield_now();
        }
    }

    fn query(&self, (_, ask): (u8, Ask)) -> String {
        let began = Instant::now();
        while matches!(ask, Ask::Slow) && began.elapsed() < Duration::from_micros(200) {}
        assert!(!matches!(ask, Ask::Panics), "bad query");
        this_thread()
    }
}

fn this_thread() -> String {
    format!("{:?}", thread::current().id())
}

/// Whether one of `count` queries runs on the thread of the caller.
async fn runs_here<const MAY_BLOCK: bool>(
    state: &Replicated<Threads<MAY_BLOCK>>,
    query: (u8, Ask),
    count: usize,
) -> bool {
    for _ in 0..count {
        if state.query(Local, query).await.unwrap() == this_thread() {
            return true;
        }
    }
    false
}

/// Returns a kind of queries that has become quick. On a busy machine, some kinds may seem slow.
async fn quick_kind(state: &Replicated<Threads<false>>) -> u8 {
    for kind in 1..=u8::MAX {
        if runs_here(state, (kind, Ask::Quick), 200).await {
            return kind;
        }
    }
    panic!("no query runs in the task that asks")
}

/// One thread runs the node and the test, so a query that waited on it for the `apply` would stop both.
#[tokio::test]
async fn only_quick_queries_of_the_own_program_run_in_the_task_that_asks() {
    let rig = Rig::new(1);
    let builder = Cluster::builder(rig.config(1)).state("plain", Threads::<false>(0));
    let builder = builder.state("blocking", Threads::<true>(0));
    let node = builder.start().await.unwrap();
    node.wait_ready(LIMIT).await.unwrap();
    let plain = node.state::<Threads<false>>("plain").unwrap().with_timeout(LIMIT);
    assert!(!runs_here(&plain, (0, Ask::Quick), 64).await);
    let kind = quick_kind(&plain).await;

    let client = rig.client().await;
    let of_client = client.state::<Threads<false>>("plain").unwrap();
    assert!(!runs_here(&of_client.with_timeout(LIMIT), (kind, Ask::Quick), 3).await);
    let blocking = node.state::<Threads<true>>("blocking").unwrap();
    assert!(!runs_here(&blocking.with_timeout(LIMIT), (kind, Ask::Quick), 200).await);

    plain.query(Local, (kind, Ask::Slow)).await.unwrap();
    assert!(!runs_here(&plain, (kind, Ask::Slow), 100).await);

    let kind = quick_kind(&plain).await;
    assert_eq!(
        code(plain.query(Local, (kind, Ask::Panics)).await),
        "query-failed"
    );

    let kind = quick_kind(&plain).await;
    HOLDS_APPLY.store(true, SeqCst);
    let during_apply = async {
        while !IS_APPLYING.load(SeqCst) {
            yield_now().await;
        }
        let hasty = plain.with_timeout(Duration::from_millis(50));
        let replied = hasty.query(Local, (kind, Ask::Quick)).await;
        HOLDS_APPLY.store(false, SeqCst);
        replied
    };
    let (applied, replied) = tokio::join!(plain.propose(()), during_apply);
    applied.unwrap();
    assert_eq!(code(replied), "state-unavailable");

    node.shutdown().await;
    assert_eq!(code(plain.query(Local, (kind, Ask::Quick)).await), "not-running");
}
