//! Node of the census: records, groups, states and metrics, and a leak on request.

use std::{
    fs::{self, File},
    future::pending,
    hint::black_box,
    path::{Path, PathBuf},
    thread,
    time::Duration,
};

use anyhow::Result;
use rivven_admin::MetricsRecorder;
use rivven_cluster::{Cluster, ClusterConfig};
use rivven_log::{Log, LogOptions, SegmentStore};
use rivven_state::prelude::*;
use serde::{Deserialize, Serialize};
use tokio::{runtime::Handle, time::sleep};

use super::names::{COMPACT_FILE, LASTING, LEAK_FILE, STATE_FILE, TASKS_METRIC, TRANSIENT};
pub(crate) use crate::cluster_test::embedding_node::NodeArgs;
use crate::{
    cluster_test::embedding_node,
    growth::{figure::Figure, measure::RECORDS},
};

/// Figures that the planted leak raises.
pub(super) const LEAKED: [Figure; 9] = [
    Figure::Memory,
    Figure::Threads,
    Figure::Tasks,
    Figure::Descriptors,
    Figure::Files,
    Figure::OtherBytes,
    Figure::Keys,
    Figure::BackupBytes,
    Figure::StaleSeries,
];

/// Number of leaked threads, tasks, open files, keys and series: three for each client of the shortest census.
const LEAKS: usize = 60;
const LEAKED_MEMORY: usize = 512 << 10;
const LEAKED_BYTES: usize = 512;

const UPKEEP_INTERVAL: Duration = Duration::from_secs(1);
const WATCH_INTERVAL: Duration = Duration::from_millis(200);

/// State whose size does not depend on its commands.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Sum(u64);

impl State for Sum {
    type Command = u64;
    type Answer = ();
    type Query = ();
    type Reply = u64;

    fn apply(&mut self, amount: u64) {
        self.0 = self.0.wrapping_add(amount);
    }

    fn query(&self, (): ()) -> u64 {
        self.0
    }
}

/// Runs the node until SIGTERM.
pub(crate) fn main(args: &NodeArgs) -> Result<()> {
    embedding_node::main_with(args, Some(MetricsRecorder::install()?), start)
}

async fn start(config: ClusterConfig, dir: &Path) -> Result<Cluster> {
    let mut options = LogOptions::default();
    options.upkeep_interval = UPKEEP_INTERVAL;
    let log = Log::open(SegmentStore::open(dir.join(RECORDS))?, options)?;
    let mut builder = Cluster::builder(config)
        .data_plane(log)
        .state(LASTING, Sum::default());
    if let Ok(name) = fs::read_to_string(dir.with_file_name(STATE_FILE)) {
        builder = builder.state(&name, Sum::default());
    }
    let cluster = Box::pin(builder.start()).await?;
    rivven_group::serve(&cluster)?;
    cluster.tasks().spawn(watch(cluster.clone(), dir.to_owned()));
    Ok(cluster)
}

/// Reports the number of tasks, and does what the census requests.
async fn watch(cluster: Cluster, dir: PathBuf) {
    let leak_file = dir.with_file_name(LEAK_FILE);
    let compact_file = dir.with_file_name(COMPACT_FILE);
    loop {
        let has_leaked = leak_file.exists() && leak(&cluster, &dir).await.is_ok();
        metrics::gauge!(TASKS_METRIC).set(Handle::current().metrics().num_alive_tasks() as f64);
        if has_leaked {
            let _ = fs::remove_file(&leak_file);
        }
        if compact_file.exists() && compact(&cluster).await.is_ok() {
            let _ = fs::remove_file(&compact_file);
        }
        sleep(WATCH_INTERVAL).await;
    }
}

async fn compact(cluster: &Cluster) -> Result<u64> {
    let kv = cluster.kv();
    // Deleting a missing key returns the latest revision.
    Ok(kv.compact(kv.delete(LASTING).await?).await?)
}

async fn leak(cluster: &Cluster, dir: &Path) -> Result<()> {
    for number in 0..LEAKS {
        let name = format!("{TRANSIENT}leak-{number}");
        cluster.kv().put(&name, vec![1; LEAKED_BYTES]).await?;
        fs::write(dir.join(&name), [1; LEAKED_BYTES])?;
        let held = (File::open(dir.join(&name))?, vec![1_u8; LEAKED_MEMORY]);
        thread::Builder::new().name("leak".into()).spawn(move || {
            loop {
                black_box(&held);
                thread::park();
            }
        })?;
        cluster.tasks().spawn(pending::<()>());
        metrics::counter!("census_leaks_total", "client" => name).increment(1);
    }
    Ok(())
}
