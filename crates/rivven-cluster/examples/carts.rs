//! A cart for each customer, cached by the node that owns the customer: `cargo run --example carts`.
#![allow(clippy::print_stdout, reason = "example")]
use rivven_cluster::{Call, Cluster, Context, Result, StartError};
use serde::{Deserialize, Serialize};
use std::{collections::HashMap, sync::Arc};
use tokio::sync::Mutex;

/// Adds text to the cart of a customer, and returns the cart. An empty text only reads it.
#[derive(Serialize, Deserialize)]
pub(crate) struct Add {
    pub(crate) item: String,
}

impl Call for Add {
    const NAME: &str = "carts.add";
    type Answer = String;
}

/// Cached carts of one shard. Each has its own lock, so that a slow write delays one customer only.
type Carts = Mutex<HashMap<String, Arc<Mutex<Option<String>>>>>;

async fn add(carts: Arc<Carts>, add: Add, cx: Context) -> Result<String> {
    let cart = {
        let mut carts = carts.lock().await;
        if carts.len() >= 1_000 {
            carts.retain(|_, cart| Arc::strong_count(cart) > 1);
        }
        Arc::clone(carts.entry(cx.id().to_owned()).or_default())
    };
    let mut cached = cart.lock().await;
    let append = |items: &mut String| {
        items.push_str(&add.item);
        items.clone()
    };
    // The cart leaves the cache for now, so that a failed write leaves no outdated copy.
    let items = match cached.take() {
        Some(items) if add.item.is_empty() => items,
        // A key stands in for your database.
        _ => cx.key(format!("carts/{}", cx.id())).update(append).await?,
    };
    Ok(cached.insert(items).clone())
}

pub(crate) fn serve(node: &Cluster) -> Result<(), StartError> {
    let carts = node.shards("carts", 32, async |_shard| Ok(Carts::default()))?;
    carts.on(add)
}

#[tokio::main]
async fn main() -> Result<()> {
    let [node] = Cluster::dev().await?;
    serve(&node)?;
    let tea = Add { item: "tea;".into() };
    println!("{}", node.owner("carts", "ann").call(&tea).await?);
    Ok(())
}
