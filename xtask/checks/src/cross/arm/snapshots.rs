//! Cluster of two architectures, whose nodes send each other snapshots and open each other's data directories.

use std::{collections::BTreeMap, fs, path::Path, time::Duration};

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use rivven_admin::internal::ops;
use rivven_cluster::NodeId;
use rivven_node::{
    client::{AdminClient, ReadLevel},
    harness::{Harness, HarnessOptions},
};
use rivven_types::internal::SplitMix64;
use tokio::time::{Instant, sleep};

/// Time limit of a step. Unoptimised code is slow in an emulator.
const LIMIT: Duration = Duration::from_mins(3);

/// Pause between attempts. Faster polling would use up an emulated node.
const PAUSE: Duration = Duration::from_millis(500);

const SENDER: NodeId = 1;
/// Native node that leads while the receiver falls behind, so that only one node is emulated.
const WRITER: NodeId = 2;
const RECEIVER: NodeId = 3;

/// Size of a value, and the number of keys.
const VALUE_BYTES: usize = 256 << 10;
const KEYS: u64 = 8;

/// Maximum number of writes until two snapshots exist. One is due after 8 MiB.
const MAX_WRITES: u64 = 256;

/// Lets an Arm node send a snapshot to an x86-64 node, and the reverse.
pub(super) async fn exchange(arm: &Path, native: &Path) -> Result<()> {
    let mut options = HarnessOptions::new(native);
    options.election_timeout_ms = (3_000, 6_000);
    (options.protocol_period_ms, options.suspect_timeout_ms) = (2_000, 20_000);
    let mut cluster = Mixed {
        harness: Harness::prepare(options)?,
        values: BTreeMap::new(),
        random: SplitMix64(1),
    };
    for (direction, sender, receiver) in [("Arm to x86-64", arm, native), ("x86-64 to Arm", native, arm)] {
        let began = Instant::now();
        let sent = cluster.send(sender, receiver).await;
        let index = sent.inspect_err(|_| eprint!("{}", cluster.harness.log_tails()))?;
        let seconds = began.elapsed().as_secs();
        println!("{direction}: the snapshot at index {index} arrived, with all values ({seconds} s)");
    }
    Ok(())
}

struct Mixed {
    harness: Harness,
    /// Acknowledged values.
    values: BTreeMap<String, Bytes>,
    random: SplitMix64,
}

impl Mixed {
    /// Lets a node with one program catch up from a node with another. Returns the index of the snapshot.
    async fn send(&mut self, sender: &Path, receiver: &Path) -> Result<u64> {
        self.harness.node_mut(SENDER)?.set_binary(sender);
        self.harness.node_mut(RECEIVER)?.set_binary(receiver);
        self.harness.start_all()?;
        for id in self.harness.ids() {
            self.verify(id).await?;
        }
        with_retries(async || {
            Ok(self
                .client(WRITER)?
                .send(ops::TransferLeader { to: Some(WRITER) })
                .await?)
        })
        .await?;
        self.harness.node_mut(RECEIVER)?.kill()?;
        let sent = self.write_until_purged().await?;
        self.harness.node_mut(WRITER)?.kill()?;
        self.harness.node_mut(RECEIVER)?.start()?;
        self.verify(RECEIVER).await?;
        let received = self.snapshots(RECEIVER)?.into_iter().find(|index| *index >= sent);
        self.harness.kill_all()?;
        received
            .with_context(|| format!("node {RECEIVER} has caught up without the snapshot at index {sent}"))
    }

    /// Writes until the log of the sender lacks entries that the receiver needs: it is purged up to the older of two
    /// snapshots. Returns the index of the newer one.
    async fn write_until_purged(&mut self) -> Result<u64> {
        let mut first = None;
        for write in 0..MAX_WRITES {
            let key = format!("key-{}", write % KEYS);
            let words = std::iter::repeat_with(|| self.random.below(u64::MAX).to_le_bytes());
            let value: Bytes = words.flatten().take(VALUE_BYTES).collect();
            with_retries(async || Ok(self.client(WRITER)?.put(&key, value.clone()).await?)).await?;
            self.values.insert(key, value);
            let missed = *first.get_or_insert(self.client(WRITER)?.send(ops::Status).await?.commit_index);
            let mut newer = self.snapshots(SENDER)?;
            newer.retain(|index| *index > missed);
            if let [one, other, ..] = newer[..] {
                return Ok(one.max(other));
            }
        }
        anyhow::bail!("{MAX_WRITES} writes have not caused two snapshots")
    }

    /// Waits until a node is ready, and has the acknowledged values in its own state.
    async fn verify(&self, id: NodeId) -> Result<()> {
        with_retries(async || self.harness.wait_ready(&[id], Duration::ZERO).await).await?;
        for (key, value) in &self.values {
            with_retries(async || {
                let found = self.client(id)?.get(key, ReadLevel::Stale).await?;
                ensure!(
                    found.is_some_and(|found| found.value == value),
                    "node {id} has another value of {key}"
                );
                Ok(())
            })
            .await?;
        }
        Ok(())
    }

    fn client(&self, id: NodeId) -> Result<AdminClient> {
        Ok(self.harness.client(id)?.with_timeout(LIMIT))
    }

    /// Indexes of the snapshots of a node, with which their names begin.
    fn snapshots(&self, id: NodeId) -> Result<Vec<u64>> {
        let files = fs::read_dir(self.harness.node(id)?.spec().data_dir.join("snapshots"))?;
        let index = |name: String| name.strip_suffix(".snapshot")?.split('-').next()?.parse().ok();
        Ok(files
            .flatten()
            .filter_map(|file| index(file.file_name().into_string().ok()?))
            .collect())
    }
}

/// Repeats `attempt` until it succeeds, or the time is up.
async fn with_retries<T>(attempt: impl AsyncFn() -> Result<T>) -> Result<T> {
    let deadline = Instant::now() + LIMIT;
    loop {
        match attempt().await {
            Err(_) if Instant::now() < deadline => sleep(PAUSE).await,
            outcome => return outcome,
        }
    }
}
