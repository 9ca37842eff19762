//! Scenario `shards`: the example `carts` under the nemesis.
//!
//! An owner answers reads from its cache, and the workers also put each read to a node that they choose themselves. If two
//! owners acted at once, a read would therefore miss an item, and the history would not be linearizable.

#[expect(dead_code, reason = "its `main`")]
#[path = "../../../../../crates/rivven-cluster/examples/carts.rs"]
pub(crate) mod example;

use std::time::Duration;

use rivven_cluster::{Client, NodeId, Outcome};

use self::example::Add;
use super::history::Operation;

/// File name that makes this program a node with carts.
pub(super) const PROGRAM: &str = "carts";

/// Time limit of a call to the owner.
const LIMIT: Duration = Duration::from_secs(3);

/// Time limit of a call to a chosen node, which may be cut off.
const PROBE_LIMIT: Duration = Duration::from_millis(300);

/// Adds one item to the cart `pair`. Returns the operation and whether its outcome is known, or `None` if it certainly
/// had no effect.
///
/// `time_factor` multiplies the time limit.
pub(super) async fn add(client: &Client, pair: u64, time_factor: u32) -> Option<(Operation, bool)> {
    let owner = client
        .owner("carts", pair.to_string())
        .with_timeout(LIMIT * time_factor);
    let added = owner.call(&Add { item: "x".into() }).await;
    if added
        .as_ref()
        .is_err_and(|error| error.outcome() == Outcome::NotDone)
    {
        return None;
    }
    let operation = Operation::Pay {
        to: 0,
        is_minted: true,
        cents: 1,
        paid: added.is_ok().then_some(true),
    };
    Some((operation, added.is_ok()))
}

/// Counts the items in the cart `pair`, at `node` or else at the owner.
pub(super) async fn count(client: &Client, pair: u64, node: Option<NodeId>) -> anyhow::Result<Operation> {
    let owner = client.owner("carts", pair.to_string());
    let read = Add { item: String::new() };
    let cart = match node {
        Some(node) => {
            owner
                .with_timeout(PROBE_LIMIT)
                .call_as_if_owner(node, &read)
                .await?
        }
        None => owner.with_timeout(LIMIT).call(&read).await?,
    };
    let found = cart.len() as u64;
    Ok(Operation::Get { key: 0, found })
}
