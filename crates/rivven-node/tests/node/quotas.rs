//! One client does its worst within its quota, and others keep their space and their time.

use std::{collections::BTreeMap, fs, time::Duration};

use rivven_admin::internal::{ConfigureBody, Json, ops};
use rivven_cluster::{Client, ClusterConfig, WriteError};
use rivven_node::harness::Harness;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};

use crate::support::{cluster, connect, program, said, until};

/// Quotas of the test: small, so that it takes a moment to use them up.
const QUOTAS: [(&str, u64); 5] = [
    ("client-sessions", 50),
    ("client-leases", 50),
    ("client-keys", 60),
    ("client-bytes", 16 << 20),
    ("client-requests-per-second", 300),
];

/// Size of the greedy client's values.
const VALUE: usize = 32 << 10;

/// Requests that the greedy client has in flight.
const WRITERS: usize = 64;

/// Writes of another client in each measurement.
const WRITES: usize = 200;

/// Repeats `add` until it is refused, and returns the code of the refusal. Other failures are those of a busy machine,
/// such as the loss of a leader.
async fn fill<T>(mut add: impl AsyncFnMut(usize) -> Result<T, WriteError>) -> String {
    for count in 0..1_000 {
        if let Err(WriteError::Refused(refusal)) = add(count).await {
            return refusal.code;
        }
    }
    panic!("nothing was refused");
}

/// Median and 99th percentile of the time that a write takes.
async fn latency(client: &Client) -> [Duration; 2] {
    let kv = client.kv();
    let mut times = Vec::with_capacity(WRITES);
    for write in 0..WRITES {
        let started = Instant::now();
        until("a write", async || Ok(kv.put("other", write.to_string()).await?)).await;
        times.push(started.elapsed());
        sleep(Duration::from_millis(5)).await;
    }
    times.sort();
    [50, 99].map(|percent| times[WRITES * percent / 100])
}

/// Memory of each node in MiB; empty on systems without `/proc`.
fn memory(harness: &Harness) -> Vec<u64> {
    let resident = |id| {
        let pid = harness.node(id).unwrap().pid()?;
        let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
        let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
        line.trim().strip_suffix(" kB")?.parse::<u64>().ok()
    };
    let nodes = harness.ids().into_iter();
    nodes.filter_map(|id| Some(resident(id)? >> 10)).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_at_its_quota_costs_others_neither_space_nor_time() {
    let mut harness = cluster(3).await;
    let settings = QUOTAS.map(|(name, quota)| (name.to_owned(), Some(quota.to_string())));
    let mut admin = harness.client(1).unwrap();
    // The feature level that quotas need is finalised soon after the start.
    let configure = async || {
        Ok(admin
            .send(ops::Configure {
                body: Json::new(&ConfigureBody {
                    settings: BTreeMap::from(settings.clone()),
                }),
            })
            .await?)
    };
    until("quotas apply", configure).await;
    let greedy = connect(&harness, "greedy").await;
    let other = connect(&harness, "other").await;

    let alone = latency(&other).await;
    let memory_before = memory(&harness);

    let kv = greedy.kv();
    let minute = Duration::from_secs(60);
    assert_eq!(
        fill(async |_| kv.open_session(minute).await).await,
        "session-quota"
    );
    // The command would open a session of its own.
    let config = ClusterConfig::from_yaml_file(&harness.node(1).unwrap().spec().config).unwrap();
    let mut delete = program([
        "kv",
        "delete",
        "other",
        "--server",
        &config.bind_address.to_string(),
    ]);
    delete
        .arg("--tls-dir")
        .arg(harness.dir().join("tls/client-greedy"));
    let delete = async || {
        let (text, exit) = said(delete.output()?);
        anyhow::ensure!(exit == Some(0), text);
        Ok(())
    };
    until("a key is deleted", delete).await;
    assert_eq!(fill(async |_| kv.grant_lease(minute).await).await, "lease-quota");
    let put = async |key| kv.put(format!("greedy/{key}"), "v").await;
    assert_eq!(fill(put).await, "key-quota");

    // It goes on as fast as it can: replaces its values by long ones, and asks for more.
    let mut writers = JoinSet::new();
    for writer in 0..WRITERS {
        let kv = greedy.kv();
        writers.spawn(async move {
            loop {
                let _ = kv.put(format!("greedy/{}", writer % 60), vec![7; VALUE]).await;
                let _ = kv.open_session(minute).await;
            }
        });
    }
    let beside = latency(&other).await;
    let memory_beside = memory(&harness);
    println!("writes of another client, median and 99th percentile: {alone:?} alone, {beside:?} beside it");
    println!("memory of the nodes in MiB: {memory_before:?} before, {memory_beside:?} beside it");
    assert!(beside[0] < Duration::from_secs(1), "{alone:?}, then {beside:?}");
    for (before, beside) in memory_before.iter().zip(&memory_beside) {
        assert!(
            *beside < before + 500,
            "{memory_before:?}, then {memory_beside:?}"
        );
    }

    let kv = other.kv();
    until("another client opens a session", async || {
        Ok(kv.open_session(minute).await?)
    })
    .await;
    until("another client gets a lease", async || {
        Ok(kv.grant_lease(minute).await?)
    })
    .await;
    until("another client adds a key", async || {
        Ok(kv.put("other", "v").await?)
    })
    .await;

    writers.shutdown().await;

    let quotas = admin.send(ops::Quotas::default()).await.unwrap();
    let used = quotas.clients["client/greedy"];
    assert_eq!((used.sessions, used.leases, used.keys), (50, 50, 60));
    assert!(quotas.in_force, "{quotas:?}");
    assert_eq!((quotas.clients["client/other"].keys, quotas.total.keys), (1, 61));
    for client in [greedy, other] {
        client.shutdown().await;
    }
    harness.stop_all().await.unwrap();
}
