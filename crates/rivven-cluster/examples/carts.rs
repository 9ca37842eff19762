//! A cart for each customer, cached by the node that owns the customer: `cargo run --example carts`.
#![allow(clippy::print_stdout, reason = "example")]
use rivven_cluster::transport::{CallCtx, Rejection, identity::Roles, methods};
use rivven_cluster::{Cluster, ClusterConfig, Consistency, Kv, StartError, Swap, shards::OwnerMethod};
use std::{collections::HashMap, error::Error, sync::Arc, time::Duration};

methods! {
    /// Adds text to the cart of a customer, and returns the cart. An empty text only reads it.
    pub(crate) Add = 0x8020, "carts.add", Client, 4096 => 2 << 20, (String, String) => String, Roles::ANY;
}

impl OwnerMethod for Add {
    fn key((customer, _): &Self::Request) -> impl AsRef<[u8]> {
        customer
    }
}

/// Up to 1,000 carts of one shard, each with the revision of its key.
type Cache = tokio::sync::Mutex<HashMap<String, (Option<u64>, Vec<u8>)>>;

async fn add(kv: Kv, cache: Arc<Cache>, (customer, item): (String, String)) -> Result<String, Rejection> {
    let key = format!("carts/{customer}");
    let mut cache = cache.lock().await;
    // The cart leaves the cache for now, so that a failed or cancelled call leaves no outdated copy.
    let mut cached = cache.remove(&key);
    if cache.len() >= 1_000 {
        cache.clear();
    }
    if cached.is_none() {
        let stored = kv.get(&key, Consistency::Linearizable).await;
        let stored = stored.map_err(|error| Rejection::new("cart-not-read", error.to_string()))?;
        cached = stored.map(|entry| (Some(entry.mod_revision), entry.value.into()));
    }
    let (mut revision, mut cart) = cached.unwrap_or_default();
    if !item.is_empty() {
        cart.extend(item.bytes());
        let swapped = kv.swap(&key, revision, Some(cart.clone().into())).await;
        revision = match swapped.map_err(Rejection::maybe_executed)? {
            Swap::Done { revision, .. } => Some(revision),
            Swap::Conflict { .. } => return Err(Rejection::new("cart-changed", "repeat the call")),
        };
    }
    Ok(String::from_utf8_lossy(&cache.entry(key).or_insert((revision, cart)).1).into_owned())
}

pub(crate) fn serve(node: &Cluster) -> Result<(), StartError> {
    let kv = node.kv();
    let carts = node.shards("carts", 32, async |_shard| Ok(Cache::default()))?;
    carts.serve(Add, move |cache, request| add(kv.clone(), cache, request))
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let node = Cluster::start(ClusterConfig::dev_cluster("target/carts", 1)?.remove(0)).await?;
    serve(&node)?;
    let request = ("ann".into(), "tea;".into());
    let ctx = CallCtx::timeout(Duration::from_secs(30));
    println!("{}", node.call_owner::<Add>("carts", &request, ctx).await?);
    Ok(())
}
