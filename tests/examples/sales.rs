//! Sums a topic of sales into a replicated state, each sale exactly once, with one command for each batch.
//!
//! A group delivers a record at least once. So the state keeps the position of each partition beside the sums, changes
//! both in one command, and ignores a sale that it has seen. A consumer begins at the position in the state. The offsets
//! of the group then only show the lag.
//!
//! `cargo run --example sales`
#![allow(clippy::print_stdout, reason = "an example shows what happens")]

use std::{collections::BTreeMap, convert::Infallible, time::Duration};

use rivven_cluster::{Client, ClientConfig, Cluster, ClusterConfig, Position, TopicId, TopicSpec};
use rivven_consumer::{BatchConsumer, ConsumerOptions, Delivery, Event, Partition};
use rivven_log::{Log, LogClient, LogOptions, NewRecord, SegmentStore};
use rivven_state::{BoxError, prelude::*};
use serde::{Deserialize, Serialize};

/// Together these two keep a command far below its limit.
const MAX_BATCH: usize = 500;
const MAX_SHOP_BYTES: usize = 100;

/// Partition. A topic that is created again has another id, and begins at offset 0.
type Source = (TopicId, u32);

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Sales {
    totals: BTreeMap<String, Total>,
    /// Position after the last record that is counted.
    positions: BTreeMap<Source, Position>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Total {
    pub(crate) sales: u64,
    pub(crate) cents: u64,
}

/// Record in a command.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Entry {
    source: Source,
    after: Position,
    /// `None` for a malformed record, which only moves the position.
    sale: Option<Sale>,
}

#[derive(Clone, Serialize, Deserialize)]
struct Sale {
    shop: String,
    cents: u64,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Query {
    Total { shop: String },
    Position(Source),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Reply {
    Total(Total),
    Position(Option<Position>),
}

impl State for Sales {
    type Command = Vec<Entry>;
    type Answer = ();
    type Query = Query;
    type Reply = Reply;

    fn apply(&mut self, batch: Vec<Entry>) {
        for Entry { source, after, sale } in batch {
            let position = self.positions.entry(source).or_insert(Position::EMPTY);
            // The command of a consumer that has lost its partition may arrive after those of the next owner.
            if after.offset <= position.offset {
                continue;
            }
            *position = after;
            if let Some(Sale { shop, cents }) = sale {
                let total = self.totals.entry(shop).or_default();
                total.sales += 1;
                total.cents = total.cents.saturating_add(cents);
            }
        }
    }

    fn query(&self, query: Query) -> Reply {
        match query {
            Query::Total { shop } => Reply::Total(self.totals.get(&shop).copied().unwrap_or_default()),
            Query::Position(source) => Reply::Position(self.positions.get(&source).copied()),
        }
    }
}

/// Starts a node with records, groups and the state.
pub(crate) async fn start(config: ClusterConfig) -> Result<Cluster, BoxError> {
    let dir = config.data_dir.as_ref().ok_or("set `cluster.data_dir`")?;
    let log = Log::open(SegmentStore::open(dir.join("records"))?, LogOptions::default())?;
    let builder = Cluster::builder(config)
        .data_plane(log)
        .state("sales", Sales::default());
    let node = builder.start().await?;
    rivven_group::serve(&node)?;
    Ok(node)
}

/// Consumes until it is dropped. Any number of processes may run this, and end at any moment.
pub(crate) async fn work(client: &Client, group: &str, topic: &str) -> Infallible {
    loop {
        // It does not matter whether a failed command was applied: the next start asks the state.
        let Err(error) = Box::pin(consume(client, group, topic)).await;
        println!("a consumer starts again: {error}");
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

async fn consume(client: &Client, group: &str, topic: &str) -> Result<Infallible, BoxError> {
    let sales = client.state::<Sales>("sales")?;
    let mut consumer = BatchConsumer::join(client, group, [topic], ConsumerOptions::default()).await?;
    loop {
        match consumer.next(MAX_BATCH).await? {
            Event::Assigned(partition) => {
                match sales
                    .query(Linearizable, Query::Position(source_of(&partition)))
                    .await?
                {
                    Reply::Position(Some(position)) => consumer.seek(&partition, position),
                    _ => consumer.seek(&partition, partition.log().offsets().await?.start),
                };
            }
            // A batch is applied before the next is proposed, so the state never skips a record.
            Event::Records(batch) => {
                sales.propose(batch.iter().map(entry_of).collect()).await?;
                batch.into_iter().for_each(Delivery::ack);
            }
            _ => {}
        }
    }
}

fn source_of(partition: &Partition) -> Source {
    (partition.log().topic_id(), partition.number())
}

fn entry_of(delivery: &Delivery) -> Entry {
    let record = &delivery.record;
    let source = source_of(delivery.partition());
    let sale = record.key.as_ref().and_then(|key| parse(key, &record.value));
    if sale.is_none() {
        println!("record {} of {source:?} is no sale", record.offset);
    }
    Entry {
        source,
        after: record.position_after(),
        sale,
    }
}

fn parse(key: &[u8], value: &[u8]) -> Option<Sale> {
    let shop = str::from_utf8(key)
        .ok()
        .filter(|shop| shop.len() <= MAX_SHOP_BYTES)?;
    let cents = str::from_utf8(value).ok()?.parse().ok()?;
    Some(Sale {
        shop: shop.to_owned(),
        cents,
    })
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let dir = tempfile::tempdir()?;
    let node = start(ClusterConfig::dev_cluster(dir.path(), 1)?.remove(0)).await?;
    node.wait_ready(Duration::from_secs(30)).await?;
    node.partitions()
        .ensure_topic("sales", TopicSpec::new(3).replication_factor(1))
        .await?;

    let client = Client::connect(ClientConfig::dev(dir.path())?).await?;
    let producer = LogClient::from(&client).producer("sales").await?;
    let sales = client.state::<Sales>("sales")?;
    let mut north = sales.watch(Query::Total { shop: "north".into() });
    for sold in [20, 40, 60] {
        for _ in 0..20 {
            producer.send(NewRecord::new("250").key("north")).await?;
        }
        // The consumer is dropped as in a crash, without a commit to its group.
        let has_all = |reply: &Reply| matches!(reply, Reply::Total(total) if total.sales >= sold);
        let counted = tokio::select! {
            counted = north.until(has_all) => counted?.answer,
            never = work(&client, "totals", "sales") => match never {},
        };
        assert_eq!(
            counted,
            Reply::Total(Total {
                sales: sold,
                cents: sold * 250
            })
        );
        println!("{sold} sales are counted once each, and their consumer has crashed");
    }
    client.shutdown().await;
    node.shutdown().await;
    Ok(())
}
