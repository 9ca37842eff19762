//! [`Rig`]: the systems of one part of the table, which start when a cell first needs them.

use std::{collections::BTreeMap, path::Path, process::Command, sync::Arc, time::Duration};

use anyhow::{Context as _, Result, anyhow, bail};
use rivven_cluster::Carrier;
use tokio::time::sleep;

use super::{
    api::{Api, Origin},
    http::Http,
    job::for_each,
    load::Records,
    nodes::Nodes,
    peers::Peers,
    row::{Fixture, System},
    shared::{FILLERS, Sessions},
    sizes::Values,
    system::{Errand, Request, Servers, Session, Step},
};

/// Number of clients that connect at a time.
const CONNECTING: usize = 16;

/// Time in which shards spread over nodes that are ready.
const SPREAD_TIME: Duration = Duration::from_secs(2);

pub(super) struct Rig<'a> {
    /// Path of `rivven-node`.
    binary: &'a Path,
    peers: Option<&'a Peers>,
    pub(super) seed: u64,
    /// With the cause for those that have failed to start, which are not tried again.
    systems: BTreeMap<System, Result<Running, String>>,
    written: Vec<(System, Fixture)>,
}

/// Processes of a system, killed on drop.
pub(super) enum Running {
    Ours(Box<Nodes>),
    Peer(Box<dyn Servers>),
}

impl<'a> Rig<'a> {
    pub(super) const fn new(binary: &'a Path, peers: Option<&'a Peers>, seed: u64) -> Self {
        Self {
            binary,
            peers,
            seed,
            systems: BTreeMap::new(),
            written: Vec::new(),
        }
    }

    pub(super) async fn system(&mut self, system: System) -> Result<&mut Running> {
        if !self.systems.contains_key(&system) {
            let started = Box::pin(self.start(system)).await;
            let started = started.map_err(|error| format!("{error:#}"));
            self.systems.insert(system, started);
        }
        let started = self.systems.get_mut(&system).context("no such system")?;
        started.as_mut().map_err(|cause| anyhow!("no start: {cause}"))
    }

    /// Writes `fixture`, unless `system` has it.
    pub(super) async fn provide(&mut self, system: System, fixture: &Fixture) -> Result<()> {
        if !self.written.contains(&(system, fixture.clone())) {
            let seed = self.seed;
            let written = Box::pin(self.system(system).await?.write(fixture, seed)).await;
            written.with_context(|| format!("cannot write {fixture:?}"))?;
            self.note(system, fixture.clone());
        }
        Ok(())
    }

    /// Notes that `system` has `fixture`.
    pub(super) fn note(&mut self, system: System, fixture: Fixture) {
        self.written.push((system, fixture));
    }

    async fn start(&self, system: System) -> Result<Running> {
        Ok(match system {
            System::Ours(kind) => Running::Ours(Box::new(Nodes::start(kind, self.binary).await?)),
            System::Peer(peer) => Running::Peer(self.peers.context("there are no peers")?.start(peer).await?),
        })
    }
}

impl Running {
    pub(super) fn nodes(&self) -> Result<&Nodes> {
        match self {
            Self::Ours(nodes) => Ok(nodes),
            Self::Peer(_) => bail!("a peer has none of our nodes"),
        }
    }

    /// Connects `count` clients in Rust to our nodes.
    pub(super) async fn apis(&self, carrier: Carrier, count: usize) -> Result<Vec<Api>> {
        let nodes = self.nodes()?;
        let connect = async |_| Ok(Api::new(Origin::Client(Box::new(nodes.client(carrier).await?))));
        for_each(count, CONNECTING, connect).await
    }

    /// Opens `count` connections to the leader, or to that of `topic`. To our nodes, they are of HTTP.
    pub(super) async fn sessions(&self, topic: Option<&str>, count: usize) -> Result<Sessions> {
        let sessions = match self {
            Self::Ours(nodes) => {
                let client = nodes.https(topic).await?;
                let session = |_| Arc::new(Http::new(client.renew(Duration::ZERO))) as Arc<dyn Session>;
                (0..count).map(session).collect()
            }
            Self::Peer(servers) => for_each(count, CONNECTING, |_| servers.connect(topic)).await?,
        };
        Ok(Sessions::new(sessions))
    }

    pub(super) async fn errand(&self, errand: Errand) -> Result<Command> {
        match self {
            Self::Ours(nodes) => nodes.errand(errand).await,
            Self::Peer(servers) => servers.command(errand).await,
        }
    }

    pub(super) async fn step(&mut self, step: Step) -> Result<()> {
        match self {
            Self::Ours(nodes) => Box::pin(nodes.step(step)).await,
            Self::Peer(servers) => servers.step(step).await,
        }
    }

    async fn write(&self, fixture: &Fixture, seed: u64) -> Result<()> {
        match fixture {
            Fixture::Keys(keys) => {
                let sessions = self.sessions(None, FILLERS).await?;
                sessions.create(keys, &Values::new(seed, keys.bytes)).await
            }
            Fixture::Filled(keys) => {
                let sessions = self.sessions(None, FILLERS).await?;
                sessions.fill(keys, &Values::new(seed, keys.bytes)).await
            }
            Fixture::Topic(topic) => {
                let request = Request::CreateTopic {
                    topic: topic.clone(),
                    partitions: 1,
                    value: Values::new(seed, 1).get(0),
                };
                self.sessions(None, 1).await?.call(0, request).await
            }
            Fixture::Backlog(Records { topic, count, bytes }) => {
                let request = Request::Produce {
                    topic: topic.clone(),
                    count: *count,
                    value: Values::new(seed, *bytes).get(0),
                };
                match self {
                    // As in the row that produces them, because the size of their batches matters to readers.
                    Self::Ours(nodes) => {
                        let client = nodes.client(Carrier::Tcp).await?;
                        Api::new(Origin::Client(Box::new(client))).call(request).await
                    }
                    Self::Peer(_) => self.sessions(Some(topic), 1).await?.call(0, request).await,
                }
            }
            Fixture::Shards => {
                sleep(SPREAD_TIME).await;
                Ok(())
            }
        }
    }
}
