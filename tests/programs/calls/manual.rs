//! Typed call, as `docs/calls.md` shows it.

use std::{collections::BTreeMap, sync::Arc};

use rivven_cluster::{Call, Client, Cluster, Context, Error, StartError};
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
pub(crate) struct Price {
    pub(crate) item: String,
}

impl Call for Price {
    const NAME: &str = "shop.price";
    type Answer = Option<u64>;
}

pub(crate) fn serve(node: &Cluster) -> Result<(), StartError> {
    let prices = Arc::new(BTreeMap::from([("tea".to_owned(), 350)]));
    node.serve(async move |price: Price, _: Context| Ok(prices.get(&price.item).copied()))
}

pub(crate) async fn ask(client: &Client, item: &str) -> Result<Option<u64>, Error> {
    client.any_node().call(&Price { item: item.into() }).await
}
