//! Calls, shards and entities that the embedding node serves.

use anyhow::Result;
use rivven_cluster::{
    BoxError, Call, Cluster, Context, Entity, Handle, entities::Entities, identity::Roles, transport::methods,
};
use serde::{Deserialize, Serialize};

/// Name and size of the set of shards that answers [`Echo`].
pub(super) const SET: &str = "bench";
const SHARDS: u32 = 30;

methods! {
    /// [`Order`] without field names.
    pub(super) PlainOrder = 0x8000, "bench.plain-order", Client, 1 << 20 => 16, Order => u64, Roles::ANY;
}

/// Body of a call, whose answer is its [`Order::checksum`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Order {
    pub(super) customer: u64,
    pub(super) note: String,
    pub(super) items: Vec<Item>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Item {
    pub(super) name: String,
    pub(super) cents: u64,
}

impl Order {
    pub(super) fn checksum(&self) -> u64 {
        let items = self.items.iter().map(|item| item.cents + item.name.len() as u64);
        self.customer + self.note.len() as u64 + items.sum::<u64>()
    }
}

impl Call for Order {
    const NAME: &str = "bench.order";
    type Answer = u64;
}

/// Call that answers with its number, on any node.
#[derive(Serialize, Deserialize)]
pub(super) struct Ping {
    pub(super) number: u64,
}

impl Call for Ping {
    const NAME: &str = "bench.ping";
    type Answer = u64;
}

/// The same on the owner of a key.
#[derive(Serialize, Deserialize)]
pub(super) struct Echo {
    pub(super) number: u64,
}

impl Call for Echo {
    const NAME: &str = "bench.echo";
    type Answer = u64;
}

/// Entity, and value of a typed key.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Counter {
    pub(crate) count: u64,
}

impl Entity for Counter {
    const NAME: &str = "counters";
}

/// Call that answers with the new count.
#[derive(Serialize, Deserialize)]
pub(crate) struct Add {
    pub(crate) amount: u64,
}

impl Call for Add {
    const NAME: &str = "bench.add";
    type Answer = u64;
}

impl Handle<Add> for Counter {
    async fn handle(&mut self, add: Add, _: Context) -> Result<u64, BoxError> {
        self.count += add.amount;
        Ok(self.count)
    }
}

pub(super) fn serve(cluster: &Cluster) -> Result<()> {
    cluster
        .router()
        .register::<PlainOrder, _, _>(async |_, order| Ok(order.checksum()));
    cluster.serve(async |order: Order, _: Context| Ok(order.checksum()))?;
    cluster.serve(async |ping: Ping, _: Context| Ok(ping.number))?;
    let shards = cluster.shards(SET, SHARDS, async |_| Ok(()))?;
    shards.on(async |_, echo: Echo, _: Context| Ok(echo.number))?;
    cluster.serve_entities(Entities::<Counter>::new().on::<Add>())?;
    Ok(())
}
