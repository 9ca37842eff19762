//! Handles of states: large answers, a node without the state, and types that decode to another value.

use std::{collections::VecDeque, sync::RwLock};

use cluster_rig::Rig;
use futures_util::future::{join_all, try_join_all};
use rivven_cluster::{Cluster, duties::MetadataOnly};
use rivven_state::{Messages, prelude::*};
use serde::{Deserialize, Serialize};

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
