//! Resources that run out. Keys and locks must go on, `status` must name the cause, and its advice must end it.

use std::{collections::BTreeMap, time::Duration};

use anyhow::{Context as _, Result, bail, ensure};
use rivven_cluster::{
    NodeId,
    disk::{self, Ballast},
    monitoring::ProblemKind,
};
use tokio::time::sleep;

use super::Trial;
use crate::{
    Caller, Site, Volume,
    greedy::{BULK_TOPIC, Greedy, SERVED},
    mistake::{Exhaustion, Nodes},
    program::SMALL_MEMORY,
};

/// Free space above the reserve of the Raft log that other files leave to the services, so that these fill it soon.
const ROOM_FOR_SERVICES: u64 = 24 << 20;

/// Number of rounds in which the greedy client must have exhausted a resource.
const MAX_ROUNDS: usize = 100;

/// Time for which a resource stays exhausted, and for which the pauses before that are measured.
const HOLD_TIME: Duration = Duration::from_secs(5);

/// Time in which nodes whose logs could not be written release their ballasts, start again, and elect a leader.
const BALLAST_TIME: Duration = Duration::from_secs(5);

/// Figures of an exhaustion.
#[derive(Clone, Debug)]
pub struct Exhausted {
    /// Numbers of the answers to the greedy client, by their code.
    pub answers: BTreeMap<String, usize>,
    /// Longest pause of keys and locks before the exhaustion.
    pub idle_pause: Duration,
    /// Longest pause from its beginning until the cluster was healthy again.
    pub pause: Duration,
    /// Most memory that a node has used, in bytes, if the site can tell.
    pub peak_memory: Option<u64>,
}

impl<S: Site> Trial<S> {
    pub(super) async fn exhaust(&mut self, exhaustion: Exhaustion) -> Result<()> {
        let nodes = self.operator.site.nodes();
        self.operator.site.create_topic(1, BULK_TOPIC, 1).await?;
        let greedy = Greedy::new(self.operator.site.connect(Caller::Greedy, &nodes).await?);
        self.operator.mend().await?;
        self.operator.load.take_longest_pause();
        sleep(HOLD_TIME).await;
        let idle_pause = self.operator.load.take_longest_pause();

        let named_as = Box::pin(self.take_all(exhaustion, &greedy)).await?;
        sleep(HOLD_TIME).await;
        if !named_as.is_empty() {
            self.operator.await_finding(named_as).await?;
        }
        greedy.shutdown().await;
        let mut peak_memory = None;
        for node in nodes {
            peak_memory = peak_memory.max(self.operator.site.peak_memory(node)?);
        }
        let mut pause = self.operator.load.take_longest_pause();
        self.operator.mend().await?;
        // More memory may take a restart.
        if exhaustion != Exhaustion::MemoryByKeys {
            pause = pause.max(self.operator.load.take_longest_pause());
        }
        let exhausted = self.exhausted.insert(Exhausted {
            answers: greedy.answers(),
            idle_pause,
            pause,
            peak_memory,
        });
        self.operator.site.note(&format!("{exhausted:?}"));
        judge(exhaustion, exhausted, S::SCALE.added_pause)
    }

    /// Exhausts the resource. Returns the problems of which `status` must name one.
    async fn take_all(&mut self, exhaustion: Exhaustion, greedy: &Greedy) -> Result<&'static [ProblemKind]> {
        use ProblemKind::{DiskNearlyFull, MemoryNearlyFull, OpenFilesExhausted, StoreNearlyFull};

        match exhaustion {
            Exhaustion::DiskByRecords => {
                self.leave_little_room()?;
                self.until_refused(greedy, "replica-disk-full", |greedy| greedy.append(8))
                    .await?;
                // The reserve has room for more keys than the records have got.
                self.overwrite_key(greedy, 10).await?;
                Ok(&[StoreNearlyFull])
            }
            Exhaustion::DiskByState => {
                self.leave_little_room()?;
                self.operator.can_free_space.extend(self.operator.site.nodes());
                self.until_refused(greedy, "state-disk-full", |greedy| greedy.propose(2 << 20))
                    .await?;
                self.overwrite_key(greedy, 10).await?;
                Ok(&[StoreNearlyFull])
            }
            Exhaustion::DiskByProgram(nodes) => {
                self.fill_disks(nodes, greedy).await?;
                Ok(&[DiskNearlyFull])
            }
            Exhaustion::Descriptors(nodes) => {
                for node in self.victims(nodes) {
                    self.operator.site.exhaust_descriptors(node, true)?;
                }
                // That makes a snapshot due, and the appends need new files.
                self.overwrite_key(greedy, 10).await?;
                self.call(greedy.clone().append(8)).await?;
                Ok(&[OpenFilesExhausted])
            }
            Exhaustion::MemoryByKeys => {
                self.fill_memory(greedy).await?;
                Ok(&[MemoryNearlyFull])
            }
            Exhaustion::MemoryByStalledReaders => {
                self.stall_readers(greedy).await?;
                Ok(&[])
            }
            Exhaustion::GreedyRecords => {
                self.call(greedy.clone().append(64)).await?;
                self.call(greedy.clone().read()).await?;
                Ok(&[])
            }
            Exhaustion::GreedyGroups => {
                self.call(greedy.clone().work()).await?;
                Ok(&[])
            }
            Exhaustion::GreedyState => {
                self.call(greedy.clone().propose(8 << 20)).await?;
                self.call(greedy.clone().query()).await?;
                Ok(&[])
            }
        }
    }

    /// Lets other files take all but the reserve of the Raft log, the margin of the store, and [`ROOM_FOR_SERVICES`].
    fn leave_little_room(&mut self) -> Result<()> {
        let site = &mut self.operator.site;
        for node in site.nodes() {
            let size = disk::space(&site.dir(node, Volume::Data)?)?.size;
            site.fill_disk(node, size / 2 + size / 16 + ROOM_FOR_SERVICES)?;
        }
        Ok(())
    }

    /// Fills disks to their last byte, and writes keys until each of their nodes has needed its ballast.
    async fn fill_disks(&mut self, nodes: Nodes, greedy: &Greedy) -> Result<()> {
        let mut ballasts = Vec::new();
        for node in self.victims(nodes) {
            let ballast = Ballast::of(&self.operator.site.dir(node, Volume::Data)?);
            ensure!(ballast.held() > 0, "node {node} has no ballast");
            ballasts.push((ballast.held(), ballast));
            self.operator.site.fill_disk(node, 0)?;
            self.operator.can_free_space.insert(node);
        }
        for _ in 0..MAX_ROUNDS {
            self.call(greedy.clone().put(vec!["greedy/large".to_owned()]))
                .await?;
            if ballasts.iter().all(|(held, ballast)| ballast.held() < *held) {
                return Ok(());
            }
            sleep(S::SCALE.reading_time / 4).await;
        }
        bail!("a node with a full disk has not released its ballast")
    }

    /// Adds keys until `status` warns.
    async fn fill_memory(&mut self, greedy: &Greedy) -> Result<()> {
        for round in 0..MAX_ROUNDS {
            let keys = (0..8).map(|number| format!("greedy/{round}/{number}"));
            self.call(greedy.clone().put(keys.collect())).await?;
            if self
                .operator
                .has_finding(&[ProblemKind::MemoryNearlyFull])
                .await?
            {
                return Ok(());
            }
        }
        bail!("`status` does not warn of full memory")
    }

    async fn stall_readers(&mut self, greedy: &Greedy) -> Result<()> {
        self.call(greedy.clone().append(1)).await?;
        self.call(greedy.clone().propose(1 << 20)).await?;
        let runtime = self.operator.site.runtime(Caller::Greedy);
        let reads = runtime.spawn(Box::pin(greedy.clone().read()));
        let queries = runtime.spawn(Box::pin(greedy.clone().query()));
        // The client runs only for moments, so its connections stay open.
        for _ in 0..4 {
            sleep(HOLD_TIME / 10).await;
            self.operator.site.stall_greedy_client(HOLD_TIME / 2)?;
            sleep(HOLD_TIME / 2).await;
        }
        reads.await??;
        queries.await?
    }

    /// Makes the Raft log grow by this many MiB, while the keys stay small.
    async fn overwrite_key(&mut self, greedy: &Greedy, mib: usize) -> Result<()> {
        for _ in 0..mib {
            self.call(greedy.clone().put(vec!["greedy/large".to_owned(); 4]))
                .await?;
        }
        Ok(())
    }

    async fn until_refused<F>(
        &mut self,
        greedy: &Greedy,
        code: &str,
        calls: impl Fn(Greedy) -> F,
    ) -> Result<()>
    where
        F: Future<Output = Result<()>> + Send + 'static,
    {
        for _ in 0..MAX_ROUNDS {
            self.call(calls(greedy.clone())).await?;
            if greedy.answers().contains_key(code) {
                return Ok(());
            }
            // A node measures its free space ten times a second.
            sleep(Duration::from_millis(100)).await;
        }
        bail!("no call was refused with `{code}`: {:?}", greedy.answers())
    }

    /// Runs calls of the greedy client on its own runtime.
    async fn call(&self, calls: impl Future<Output = Result<()>> + Send + 'static) -> Result<()> {
        let task = self.operator.site.runtime(Caller::Greedy).spawn(Box::pin(calls));
        task.await?.context("the greedy client")
    }

    fn victims(&mut self, nodes: Nodes) -> Vec<NodeId> {
        let mut victims = self.operator.shuffled_nodes();
        victims.truncate(nodes.among(victims.len()));
        victims
    }
}

fn judge(exhaustion: Exhaustion, found: &Exhausted, added_pause: Duration) -> Result<()> {
    let mut limit = found.idle_pause + added_pause;
    if matches!(exhaustion, Exhaustion::DiskByProgram(_)) {
        limit += BALLAST_TIME;
    }
    ensure!(
        found.pause <= limit,
        "paused: keys or locks have waited for more than {limit:?}: {found:?}"
    );
    ensure!(
        found.peak_memory <= Some(SMALL_MEMORY),
        "memory: a node has exceeded its limit: {found:?}"
    );
    ensure!(
        found.answers.contains_key(SERVED),
        "the greedy client was never served: {found:?}"
    );
    Ok(())
}
