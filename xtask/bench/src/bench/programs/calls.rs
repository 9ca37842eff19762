//! Rows about calls that store nothing.

use std::sync::Arc;

use anyhow::{Result, ensure};
use rivven_cluster::{Client, NodeId, transport::CallCtx};

use super::{
    cluster::{LIMIT, NODES},
    node::{Echo, Item, Order, Ping, PlainOrder, SET},
    turns::{Load, Turns},
};
use crate::bench::report::Report;

/// Node that gets all orders.
const SERVER: NodeId = 1;

/// Name of a body, the length of its text, and its number of items. Field names cost most in a list.
const BODIES: [(&str, usize, u64); 3] = [
    ("small", 16, 1),
    ("64 KiB of text", 64 << 10, 1),
    ("1,000 items", 16, 1_000),
];

/// Measures typed calls beside calls of `methods!`.
pub(super) async fn typed(report: &mut Report, client: &Client, turns: Turns) -> Result<()> {
    for (name, text_bytes, items) in BODIES {
        let order = Arc::new(order(text_bytes, items));
        let checksum = order.checksum();
        for in_flight in [1, 64] {
            let body = Arc::clone(&order);
            let typed = Load::new(client, in_flight, move |client, _| {
                typed_order(client, Arc::clone(&body), checksum)
            });
            let body = Arc::clone(&order);
            let plain = Load::new(client, in_flight, move |client, _| {
                plain_order(client, Arc::clone(&body), checksum)
            });
            let [typed, plain] = turns.rates(turns.call_time, [&typed, &plain]).await?;
            let case = format!("typed call, {name}, {in_flight} in flight");
            report.add(case, "rate", (typed, "calls/s"), &[("methods!", plain)]);
        }
    }
    Ok(())
}

/// Measures calls to the owner of a key beside calls to each node in turn.
pub(super) async fn owners(report: &mut Report, client: &Client, turns: Turns) -> Result<()> {
    for in_flight in [1, 16, 256] {
        let owned = Load::new(client, in_flight, to_owner);
        let named = Load::new(client, in_flight, to_node);
        let [owned, named] = turns.rates(turns.call_time, [&owned, &named]).await?;
        let case = format!("call to the owner, {in_flight} in flight");
        report.add(case, "rate", (owned, "calls/s"), &[("call to a node", named)]);
    }
    Ok(())
}

fn order(text_bytes: usize, items: u64) -> Order {
    let item = |number| Item {
        name: format!("item-{number:04}"),
        cents: 100 + number,
    };
    Order {
        customer: 4_711,
        note: "x".repeat(text_bytes),
        items: (0..items).map(item).collect(),
    }
}

async fn typed_order(client: Client, order: Arc<Order>, checksum: u64) -> Result<()> {
    check(client.node(SERVER).call(&*order).await?, checksum)
}

async fn plain_order(client: Client, order: Arc<Order>, checksum: u64) -> Result<()> {
    let ctx = CallCtx::timeout(LIMIT);
    check(client.call::<PlainOrder>(SERVER, &order, ctx).await?, checksum)
}

async fn to_owner(client: Client, number: u64) -> Result<()> {
    let key = number.to_string();
    check(client.owner(SET, &key).call(&Echo { number }).await?, number)
}

async fn to_node(client: Client, number: u64) -> Result<()> {
    check(
        client.node(1 + number % NODES).call(&Ping { number }).await?,
        number,
    )
}

fn check(answer: u64, expected: u64) -> Result<()> {
    ensure!(
        answer == expected,
        "a call was answered with {answer}, not {expected}"
    );
    Ok(())
}
