//! Scenario in which Kafka clients use `rivven-log` and `rivven-group` through the program in `tests/support/kafka`.
//!
//! For each fault it reports the longest time from handing a record to a producer until both groups have consumed it.
//! With `--keep`, the file `clients.txt` has the output of all clients.

mod clients;
mod history;

use std::{collections::BTreeMap, fs::File, ops::Range, time::Duration};

use anyhow::{Context as _, Result};
use rivven_admin::internal::{ConfigureBody, CreateTopicBody, Json, PartitionBody, ops};
use rivven_cluster::{NodeId, PeerAddr};
use rivven_node::{client::ReadLevel, harness::until};
use tokio::time::sleep;

use self::{
    clients::{Clients, Observed, Programs, TOPIC, consumers},
    history::{CLIENTS, KEYS},
};
use super::context::{Context, STEP_LIMIT};

/// Program of the nodes, and the feature that it needs.
pub(super) const PROGRAM: (&str, &str) = ("kafka-front", "kafka");

const REPLICAS: u16 = 3;

/// Time for which records are sent into a fault. The fault lasts until all of them are consumed.
const FAULT_TIME: Duration = Duration::from_secs(4);

/// Key that names the node of the coordinator of groups.
const COORDINATOR: &str = "rivven/singletons/rivven.groups";

pub(super) async fn run(context: &mut Context<'_>) -> Result<()> {
    let clients = start(context).await?;
    let mut run = Run {
        context,
        clients,
        first: 0,
    };
    run.working(&[1, 2]).await?;
    run.delay(0..run.sent(), "the start").await?;
    run.begin("no fault")?;
    run.flow("delay without a fault").await?;
    run.kill_leader().await?;
    run.begin("killing a consumer of each group")?;
    run.clients.kill_consumers(1)?;
    run.flow("consumer killed").await?;
    run.kill_coordinator().await?;
    run.cut_link().await?;
    run.hang_disk().await?;
    run.add_node().await?;
    run.finish().await
}

/// Starts the nodes, creates the topic, and starts the clients.
async fn start(context: &mut Context<'_>) -> Result<Clients> {
    let programs = Programs::install(context.root)?;
    let brokers = context.harness.ids().into_iter().map(|id| configure(context, id));
    let brokers = brokers.collect::<Result<Vec<_>>>()?.join(",");
    let leader = context.formed().await?;
    let mut admin = context.harness.node(leader)?.client();
    // A node that has returned soon leads again, so that the next fault finds leaders there.
    let settings = [("min-in-sync-replicas", "2"), ("leader-return-hold-ms", "1000")];
    let settings = settings.map(|(key, value)| (key.to_owned(), Some(value.to_owned())));
    admin
        .send(ops::Configure {
            body: Json::new(&ConfigureBody {
                settings: BTreeMap::from(settings),
            }),
        })
        .await?;
    let topic = CreateTopicBody {
        name: TOPIC.into(),
        partitions: u32::try_from(KEYS.len())?,
        replication_factor: Some(REPLICAS),
        ..Default::default()
    };
    admin
        .send(ops::CreateTopic {
            body: Json::new(&topic),
        })
        .await?;
    let host = context.network()?.add_host("clients")?;
    let transcript = File::create(context.harness.dir().join("clients.txt"))?;
    let mut clients = Clients::start(programs, host, brokers, transcript)?;
    clients.start_consumers(1)?;
    clients.start_consumers(2)?;
    Ok(clients)
}

/// Gives a node the default timeouts, and a Kafka address in the simulated network, which it returns.
fn configure(context: &Context<'_>, id: NodeId) -> Result<String> {
    let ip = context.host(id)?.addresses().into_iter().find(|ip| ip.is_ipv4());
    let address: PeerAddr = format!("{}:9092", ip.context("the host has no IPv4 address")?).parse()?;
    context.harness.configure(id, |config| {
        config.endpoints.insert("kafka".into(), address.clone());
        config.raft.election_timeout_min_ms = None;
        config.raft.election_timeout_max_ms = None;
        config.gossip.protocol_period_ms = None;
        config.gossip.suspect_timeout_ms = None;
        Ok(())
    })?;
    Ok(address.to_string())
}

struct Run<'a, 'b> {
    context: &'a mut Context<'b>,
    clients: Clients,
    /// First number that was sent after the current fault began.
    first: usize,
}

impl Run<'_, '_> {
    async fn kill_leader(&mut self) -> Result<()> {
        let coordinator = self.coordinator().await?;
        let victim = self.leader_besides(Some(coordinator)).await?;
        self.begin(&format!("killing node {victim}, which leads partitions"))?;
        self.context.harness.node_mut(victim)?.kill()?;
        self.flow("leader killed").await?;
        self.context.harness.node_mut(victim)?.start()
    }

    /// Only a new coordinator can give partitions to the consumers that join meanwhile.
    async fn kill_coordinator(&mut self) -> Result<()> {
        self.leader_besides(None).await?;
        let victim = self.coordinator().await?;
        self.begin(&format!("killing node {victim}, which coordinates the groups"))?;
        self.context.harness.node_mut(victim)?.kill()?;
        self.clients.start_consumers(3)?;
        self.working(&[2, 3]).await?;
        self.flow("coordinator killed").await?;
        self.context.harness.node_mut(victim)?.start()
    }

    /// Cuts a leader of partitions from the controller. Clients still reach both.
    async fn cut_link(&mut self) -> Result<()> {
        let controller = self.context.harness.wait_leader(STEP_LIMIT).await?;
        let victim = self.leader_besides(Some(controller)).await?;
        let one = self.context.host(controller)?;
        let other = self.context.host(victim)?;
        let network = self.context.network()?.clone();
        self.begin(&format!("cutting the link of nodes {controller} and {victim}"))?;
        network.cut(&one, &other)?;
        network.cut(&other, &one)?;
        self.flow("link cut").await?;
        network.mend(&one, &other)?;
        network.mend(&other, &one)
    }

    async fn hang_disk(&mut self) -> Result<()> {
        let victim = self.leader_besides(None).await?;
        self.begin(&format!("hanging the disk of node {victim}"))?;
        let _hung = self.context.host(victim)?.disk.hang()?;
        self.flow("disk hung").await
    }

    /// Adds a node, and makes it lead, so that the last read of the log checks its copy.
    async fn add_node(&mut self) -> Result<()> {
        self.leader_besides(None).await?;
        let id = self.context.harness.ids().last().map_or(1, |last| last + 1);
        self.begin(&format!("adding node {id}"))?;
        self.context.harness.add(id)?;
        configure(self.context, id)?;
        self.context.harness.node_mut(id)?.start()?;
        self.context.harness.wait_ready(&[id], STEP_LIMIT).await?;
        let harness = &self.context.harness;
        until(
            "a rebalance moves replicas to the new node",
            STEP_LIMIT,
            || async move {
                let mut admin = harness.client(id).map_err(|error| error.to_string())?;
                let started = admin.send(ops::StartRebalance::default()).await.map(drop);
                let all = admin
                    .send(ops::Topic {
                        name: TOPIC.to_owned(),
                        ..Default::default()
                    })
                    .await
                    .map_err(|error| error.to_string())?;
                let has_begun = all
                    .partitions
                    .iter()
                    .any(|partition| partition.replicas.contains(&id));
                has_begun.then_some(()).ok_or_else(|| format!("{started:?}"))
            },
        )
        .await?;
        let leader_of_copy = |all: &[PartitionBody]| {
            let copies = all.iter().filter(|each| each.isr.contains(&id));
            copies.filter_map(|each| each.leader).find(|leader| *leader != id)
        };
        let victim = self.settled("the new node has replicas", leader_of_copy).await?;
        self.flow("node added").await?;
        // A rebalance need not move any of so few leaders. The next leader is the replica that leads least.
        self.begin(&format!("killing node {victim}, so that node {id} leads"))?;
        self.context.harness.node_mut(victim)?.kill()?;
        self.flow("leader killed for the new node").await?;
        let all = self
            .context
            .harness
            .client(id)?
            .send(ops::Topic {
                name: TOPIC.to_owned(),
                ..Default::default()
            })
            .await?
            .partitions;
        let led = all.iter().filter(|each| each.leader == Some(id)).count();
        self.context.floor("partitions led by the new node", led, 1)
    }

    async fn finish(mut self) -> Result<()> {
        self.clients.stop_producers().await?;
        let sent = self.sent();
        self.delay(0..sent, "the whole run").await?;
        let is_committed = |observed: &Observed| observed.history.is_committed().then_some(());
        self.clients
            .until("both groups have committed all records", is_committed)
            .await?;
        self.clients.read_log().await?;
        let observed = self.clients.observed();
        observed.history.check_log(sent)?;
        self.context.facts.count("records", CLIENTS.len() * sent);
        self.context
            .facts
            .count("consumed again", observed.history.repeats);
        Ok(())
    }

    fn begin(&mut self, fault: &str) -> Result<()> {
        self.first = self.sent();
        self.clients.note(&format!("== {fault}"))
    }

    /// Checks that records flow in every partition while the fault lasts, and reports their longest delay.
    async fn flow(&mut self, fault: &'static str) -> Result<()> {
        sleep(FAULT_TIME).await;
        let numbers = self.first..self.sent();
        anyhow::ensure!(!numbers.is_empty(), "{fault}: the producers take no records");
        let delay = self.delay(numbers, fault).await?;
        self.context.facts.time(fault, delay);
        Ok(())
    }

    /// Waits until both groups have these records of both producers, and returns the longest delay of one.
    async fn delay(&self, numbers: Range<usize>, when: &str) -> Result<Duration> {
        let longest = |observed: &Observed| {
            let mut longest = Duration::ZERO;
            // The last records are the likeliest to be missing.
            for number in numbers.clone().rev() {
                for (group, producer) in CLIENTS
                    .into_iter()
                    .flat_map(|group| CLIENTS.map(|of| (group, of)))
                {
                    let arrival = observed.history.arrival(group, producer, number)?;
                    longest = longest.max(arrival - *observed.sent.get(number)?);
                }
            }
            Some(longest)
        };
        self.clients
            .until(&format!("{when}: all records are consumed"), longest)
            .await
    }

    /// Number of records that each producer has been given.
    fn sent(&self) -> usize {
        self.clients.observed().sent.len()
    }

    /// Waits until the consumers with these numbers work, in both groups.
    async fn working(&self, numbers: &[u32]) -> Result<()> {
        let names: Vec<_> = numbers.iter().copied().flat_map(consumers).collect();
        let work = |observed: &Observed| {
            names
                .iter()
                .all(|name| observed.history.is_working(name))
                .then_some(())
        };
        self.clients.until(&format!("{names:?} consume"), work).await
    }

    async fn coordinator(&self) -> Result<NodeId> {
        let harness = &self.context.harness;
        let mut admin = harness.node(harness.wait_leader(STEP_LIMIT).await?)?.client();
        let found = admin.get(COORDINATOR, ReadLevel::Linearizable).await?;
        let record: serde_json::Value = serde_json::from_slice(&found.context("no coordinator")?.value)?;
        let node = record
            .pointer("/holder/start/node")
            .and_then(serde_json::Value::as_u64);
        node.with_context(|| format!("{record} names no coordinator"))
    }

    /// Waits until the last fault has left no trace, and returns a node that leads partitions and is not `spared`.
    async fn leader_besides(&self, spared: Option<NodeId>) -> Result<NodeId> {
        let harness = &self.context.harness;
        harness.wait_ready(&harness.ids(), STEP_LIMIT).await?;
        let leader = |all: &[PartitionBody]| {
            all.iter()
                .filter_map(|each| each.leader)
                .find(|node| Some(*node) != spared)
        };
        self.settled("another node leads", leader).await
    }

    /// Waits until every partition has a leader and all replicas in sync, and `find` returns a value.
    async fn settled<T>(&self, what: &str, find: impl Fn(&[PartitionBody]) -> Option<T>) -> Result<T> {
        let harness = &self.context.harness;
        let find = &find;
        let asked = harness.wait_leader(STEP_LIMIT).await?;
        until(
            &format!("all replicas are in sync, and {what}"),
            STEP_LIMIT,
            || async move {
                sleep(Duration::from_millis(100)).await;
                let mut admin = harness.client(asked).map_err(|error| error.to_string())?;
                let all = admin
                    .send(ops::Topic {
                        name: TOPIC.to_owned(),
                        ..Default::default()
                    })
                    .await
                    .map_err(|error| error.to_string())?
                    .partitions;
                let is_whole = |each: &PartitionBody| {
                    each.leader.is_some()
                        && [each.replicas.len(), each.isr.len()] == [usize::from(REPLICAS); 2]
                };
                let found = find(&all).filter(|_| all.iter().all(is_whole));
                found.ok_or_else(|| format!("{all:?}"))
            },
        )
        .await
    }
}
