//! Program that every node of a trial runs: records and groups, and for an exhaustion also a state.

use std::{path::Path, time::Duration};

use bytes::Bytes;
use rivven_cluster::{Cluster, ClusterConfig, StartError};
use rivven_log::{Log, LogOptions, SegmentStore};
use rivven_state::{State, WithStates as _};
use serde::{Deserialize, Serialize};

use crate::{Refusal, Running, Standing};

/// Topic of the modest client.
pub const TOPIC: &str = "orders";

/// Settings of every topic: two replicas in sync, and a retention of an hour.
pub const TOPIC_SETTINGS: [(&str, &str); 2] = [("min-in-sync-replicas", "2"), ("x-retention-ms", "3600000")];

/// Memory of a node whose resources run out: the least that the manual supports.
pub const SMALL_MEMORY: u64 = 256 << 20;

/// Name of the state.
pub(crate) const STATE: &str = "pile";

/// Size of a segment with about four records, so that every trial seals some.
const SMALL_SEGMENT_BYTES: u64 = 350;

/// State that grows with each command. A query returns its first pieces.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Pile(Vec<Bytes>);

impl State for Pile {
    type Command = Bytes;
    type Answer = ();
    type Query = usize;
    type Reply = Vec<Bytes>;

    fn apply(&mut self, piece: Bytes) {
        self.0.push(piece);
    }

    fn query(&self, count: usize) -> Vec<Bytes> {
        self.0.iter().take(count).cloned().collect()
    }
}

/// Settings of the program.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Whether a resource will run out. The node then has the state, and segments of the default size.
    pub is_for_exhaustion: bool,
    /// Interval of retention and checkpoints.
    pub upkeep_interval: Duration,
    /// Interval at which all records are read to find damage; `None` for the default.
    pub scrub_interval: Option<Duration>,
}

/// Starts a node whose records are in `store`.
pub async fn start(config: ClusterConfig, store: &Path, options: Options) -> Result<Cluster, Refusal> {
    let unusable = |error: std::io::Error| without_actions("store-unusable", error);
    let mut store = SegmentStore::open(store).map_err(unusable)?;
    let mut log_options = LogOptions::default();
    log_options.upkeep_interval = options.upkeep_interval;
    if !options.is_for_exhaustion {
        store = store.with_segment_bytes(SMALL_SEGMENT_BYTES);
        log_options.scrub_interval = options.scrub_interval.or(log_options.scrub_interval);
    }
    let builder = Cluster::builder(config).data_plane(Log::open(store, log_options).map_err(unusable)?);
    let started = match options.is_for_exhaustion {
        true => Box::pin(builder.state(STATE, Pile::default()).start()).await,
        false => Box::pin(builder.start()).await,
    };
    let cluster = started.map_err(|error: StartError| Refusal {
        code: error.code().to_owned(),
        message: error.to_string(),
        actions: error.actions(),
    })?;
    rivven_group::serve(&cluster).map_err(|error| without_actions(error.code(), &error))?;
    Ok(cluster)
}

/// State of a node that has started. One whose liveness check fails counts as ended, as it would under a supervisor.
#[must_use]
pub fn standing(cluster: &Cluster) -> Standing {
    if let Some(failed) = cluster.liveness().into_iter().find(|check| !check.ok) {
        return Standing::Ended(without_actions("node-failed", failed.detail));
    }
    Standing::Runs(Running {
        founding: cluster.status().founding_id,
        has_topic: cluster.partitions().assignments().topic(TOPIC).is_some(),
        is_ready: cluster.readiness().iter().all(|check| check.ok),
    })
}

fn without_actions(code: &str, error: impl ToString) -> Refusal {
    Refusal {
        code: code.to_owned(),
        message: error.to_string(),
        actions: Vec::new(),
    }
}
