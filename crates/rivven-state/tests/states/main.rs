//! States on real sockets, threads and files. `tests/own_state` has the faults, in simulated time.

#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::panic,
    reason = "helpers of tests fail by panicking"
)]

#[expect(dead_code, reason = "its `main`")]
#[path = "../../examples/bank.rs"]
mod bank;
mod check;
mod clients;
mod handles;
#[expect(dead_code, reason = "its `main`")]
#[path = "../../examples/jobs.rs"]
mod jobs;
#[expect(dead_code, reason = "its `main`")]
#[path = "../../examples/ledger.rs"]
mod ledger;
#[cfg(target_os = "linux")]
#[expect(dead_code, reason = "its images of file systems")]
#[path = "../../../rivven-node/tests/node/full_disk/volume.rs"]
mod volume;

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use cluster_rig::Rig;
use futures_util::future::{join_all, try_join_all};
use http_body_util::BodyExt as _;
use rivven_admin::HealthService;
use rivven_cluster::{
    Client, ClientConfig, Cluster, ClusterConfig, Outcome, StartError,
    identity::{self, KeyGrant, KeyGrants, Label, SanTemplate},
    lifecycle::BackupOptions,
    offline::{self, RestoreMode, Signer},
};
use rivven_state::{Messages, Replicated, StateError, prelude::*};
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use self::ledger::{Ledger, Transfer};

const LIMIT: Duration = Duration::from_secs(60);

/// Applies a command only while the test does not hold this lock.
static GATE: Mutex<()> = Mutex::new(());

#[derive(Default, Serialize, Deserialize)]
struct Gated(u64);

impl State for Gated {
    type Command = ();
    type Answer = u64;
    type Query = ();
    type Reply = u64;

    fn apply(&mut self, (): ()) -> u64 {
        drop(GATE.lock());
        self.0 += 1;
        self.0
    }

    fn query(&self, (): ()) -> u64 {
        self.0
    }
}

async fn start(config: ClusterConfig) -> Result<Cluster, StartError> {
    let builder = Cluster::builder(config).state("gated", Gated::default());
    builder.disk_state("ledger", Ledger::open).start().await
}

fn ledger(access: &impl rivven_state::StateAccess) -> Replicated<Ledger> {
    access.state("ledger").unwrap().with_timeout(LIMIT)
}

fn salary(memo_bytes: usize) -> Transfer {
    Transfer {
        from: "mint".into(),
        to: "ann".into(),
        cents: 1,
        memo: "x".repeat(memo_bytes),
    }
}

fn code<T>(result: Result<T, StateError>) -> String {
    let error = result.err().unwrap();
    assert_eq!(error.outcome(), Outcome::NotDone, "{error}");
    error.code().to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_ledger_is_streamed_to_an_empty_replica_and_into_a_backup() {
    let rig = Rig::new(3);
    let mut nodes = rig.start_all_with(start).await;
    let first = ledger(&nodes[0]);
    try_join_all((0..60).map(|_| first.propose(salary(60_000))))
        .await
        .unwrap();
    nodes.pop().unwrap().shutdown().await;
    std::fs::remove_dir_all(rig.data_dir(3).join("states")).unwrap();
    nodes.push(start(rig.config(3)).await.unwrap());
    nodes[2].wait_ready(LIMIT).await.unwrap();
    assert_eq!(ledger(&nodes[2]).query(Local, "ann".into()).await, Ok(60));

    let mut backup = nodes[2]
        .backup(BackupOptions::within(LIMIT).stale())
        .await
        .unwrap();
    let mut bytes = Vec::new();
    while let Some(chunk) = backup.next().await.unwrap() {
        bytes.extend(chunk);
    }
    join_all(nodes.iter().map(Cluster::shutdown)).await;
    assert_eq!(code(first.propose(salary(0)).await), "not-running");
    let file = rig.path().join("backup");
    std::fs::write(&file, bytes).unwrap();
    assert!(offline::verify_backup(&file, Signer::Any).unwrap().states["ledger"] > 60 * 60_000);
    let new = Rig::new(1);
    offline::restore(new.config(1), &file, RestoreMode::NewCluster(Signer::Any))
        .await
        .unwrap();
    let restored = start(new.config(1)).await.unwrap();
    assert!(ledger(&restored).propose(salary(0)).await.unwrap().index > 60);
    assert_eq!(ledger(&restored).query(Linearizable, "ann".into()).await, Ok(61));
    restored.shutdown().await;
}

/// One thread runs all three nodes, so a method on the runtime would stop them all.
#[tokio::test]
async fn an_apply_that_hangs_stops_only_its_state_and_is_named() {
    let rig = Rig::new(3);
    let nodes = rig.start_all_with(start).await;
    let held = Arc::new(std::sync::Barrier::new(2));
    let release = Arc::new(std::sync::Barrier::new(2));
    let barriers = (Arc::clone(&held), Arc::clone(&release));
    nodes[0].tasks().blocking(move || {
        let _gate = GATE.lock();
        barriers.0.wait();
        barriers.1.wait();
    });
    held.wait();
    let gated = nodes[1].state::<Gated>("gated").unwrap().with_timeout(LIMIT);
    let observe = async {
        while !nodes[0]
            .status()
            .problems
            .iter()
            .any(|problem| problem.message.contains("the program's `apply`"))
        {
            nodes[0]
                .kv()
                .with_timeout(LIMIT)
                .put("the rest", "works")
                .await
                .unwrap();
            ledger(&nodes[0]).propose(salary(0)).await.unwrap();
            sleep(Duration::from_millis(200)).await;
        }
        let request = hyper::Request::get("/metrics")
            .header("host", "localhost")
            .body(())
            .unwrap();
        let health = HealthService::new(nodes[0].clone());
        // On a busy machine, the ledger can be behind for a moment.
        let metrics = loop {
            let metrics = health.handle(&request).collect().await.unwrap().to_bytes();
            let metrics = String::from_utf8(metrics.into()).unwrap();
            if metrics.contains("rivven_own_state_serving{state=\"ledger\"} 1\n") {
                break metrics;
            }
            sleep(Duration::from_millis(200)).await;
        };
        release.wait();
        metrics
    };
    let (receipt, metrics) = tokio::join!(gated.propose(()), timeout(LIMIT, observe));
    assert_eq!(receipt.unwrap().answer, 1);
    let metrics = metrics.unwrap();
    for line in [
        "serving{state=\"gated\"} 0",
        "waiting_commands{state=\"gated\"} 1",
    ] {
        assert!(
            metrics.contains(&format!("rivven_own_state_{line}\n")),
            "{metrics}"
        );
    }
    join_all(nodes.iter().map(Cluster::shutdown)).await;
}

/// Types of another program.
struct Other;

impl Messages for Other {
    type Command = u8;
    type Answer = ();
    type Query = (String, u8);
    type Reply = ();
}

#[tokio::test(flavor = "multi_thread")]
async fn wrong_names_types_sizes_and_rights_are_refused() {
    let rig = Rig::new(1);
    let config = rig.config(1);
    for names in [["../bank", "a"], ["Bank", "a"], ["", "a"], ["a", "a"]] {
        let builder = Cluster::builder(config.clone())
            .state(names[0], Gated(0))
            .state(names[1], Gated(0));
        assert_eq!(builder.start().await.unwrap_err().code(), "state-invalid");
    }
    let node = rig.start_all_with(start).await.remove(0);
    assert_eq!(code(node.state::<Ledger>("other")), "state-unknown");
    assert_eq!(
        code(ledger(&node).propose(salary(1 << 20)).await),
        "state-message-too-large"
    );
    let other = node.state::<Other>("ledger").unwrap();
    assert_eq!(code(other.propose(7).await), "state-encoding");
    assert_eq!(code(other.query(Local, ("ann".into(), 7)).await), "query-failed");

    let grant = KeyGrant {
        prefix: "rivven/states/ledger/".into(),
        may_write: false,
    };
    let certs = rig.path().join("certs");
    let guest = Label::new("guest").unwrap();
    identity::issue_client(
        &certs,
        guest,
        &SanTemplate::default(),
        KeyGrants::new(vec![grant]).unwrap(),
    )
    .unwrap();
    let mut config = ClientConfig::dev(rig.path()).unwrap();
    let client = Client::connect(config.clone()).await.unwrap();
    let receipt = ledger(&client).propose(salary(0)).await.unwrap();
    assert_eq!(
        code(client.state::<Ledger>("other").unwrap().propose(salary(0)).await),
        "state-unknown"
    );
    config.tls_dir = certs.join("client-guest");
    let guest = Client::connect(config).await.unwrap();
    assert_eq!(
        ledger(&guest).query(AtLeast(receipt.index), "ann".into()).await,
        Ok(1)
    );
    assert_eq!(code(ledger(&guest).propose(salary(0)).await), "state-not-granted");
    assert_eq!(
        code(guest.state::<Gated>("gated").unwrap().query(Local, ()).await),
        "state-not-granted"
    );
    node.shutdown().await;
}

#[test]
fn the_encoding_of_the_ledger_is_pinned() {
    rivven_state::pin_messages::<Ledger>("tests/states/ledger-encoding").unwrap();
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn commands_leave_the_reserve_of_the_disk_to_keys_and_go_on_once_there_is_room() {
    let rig = Rig::new(1);
    let Some(volume) = volume::Volume::mount(rig.path(), 48) else {
        return println!("skipped: this system allows no mount of a small file system");
    };
    let mut config = rig.config(1);
    config.data_dir = Some(volume.path.join("data"));
    let builder = Cluster::builder(config).disk_state("ledger", Ledger::open);
    let node = builder.start().await.unwrap();
    node.wait_ready(LIMIT).await.unwrap();
    let ledger = ledger(&node);
    ledger.propose(salary(0)).await.unwrap();

    // Another file leaves 10 MiB, and the reserve is about 15.
    volume.fill();
    let other = std::fs::File::options()
        .write(true)
        .open(volume.path.join("other"))
        .unwrap();
    other
        .set_len(other.metadata().unwrap().len().saturating_sub(10 << 20))
        .unwrap();
    let until_result = async |is_ok: bool| loop {
        let result = ledger.propose(salary(0)).await;
        if result.is_ok() == is_ok {
            break result;
        }
        sleep(Duration::from_millis(20)).await;
    };
    assert_eq!(
        code(timeout(LIMIT, until_result(false)).await.unwrap()),
        "state-disk-full"
    );
    node.kv().put("greeting", "hello").await.unwrap();
    ledger.query(Linearizable, "ann".into()).await.unwrap();

    other.set_len(0).unwrap();
    assert!(volume.free_mib() > 16, "{}", volume.free_mib());
    timeout(LIMIT, until_result(true)).await.unwrap().unwrap();
    node.shutdown().await;
}
