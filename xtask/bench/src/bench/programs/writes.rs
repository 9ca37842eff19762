//! Rows about entities and typed keys, beside plain puts.

use anyhow::{Result, ensure};
use rivven_cluster::Client;

use super::{
    cluster::{LIMIT, sum_of},
    node::{Add, Counter},
    turns::{Load, Turns},
};
use crate::bench::report::Report;

/// Number of entities or keys that a load uses in turn.
const NAMES: u64 = 10_000;

/// Number of callers of the hot entity.
const HOT_CALLERS: usize = 256;
const HOT: &str = "hot";

const ONE: Add = Add { amount: 1 };

/// Measures calls to many entities, all of which are in memory.
pub(super) async fn entities(report: &mut Report, client: &Client, turns: Turns) -> Result<()> {
    let add = async |number, amount| {
        let entity = client
            .entity::<Counter>(name("entity", number))
            .with_timeout(LIMIT);
        anyhow::Ok(entity.call(&Add { amount }).await?)
    };
    let mut calls = sum_of(0..NAMES, async |number| add(number, 1).await).await?;
    for in_flight in [64, 256] {
        let ours = Load::new(client, in_flight, call_entity);
        let puts = Load::new(client, in_flight, plain_put);
        let [rate, puts] = turns.rates(turns.write_time, [&ours, &puts]).await?;
        calls += ours.requests();
        let counted = sum_of(0..NAMES, async |number| add(number, 0).await).await?;
        ensure!(
            counted == calls,
            "the entities have counted {counted} of {calls} calls"
        );
        let case = format!("10,000 entities, {in_flight} in flight");
        report.add(case, "rate", (rate, "calls/s"), &[("puts", puts)]);
    }
    Ok(())
}

/// Measures calls to one entity. Without shared writes, it could not exceed the puts of one caller.
pub(super) async fn hot_entity(report: &mut Report, client: &Client, turns: Turns) -> Result<()> {
    let ours = Load::new(client, HOT_CALLERS, call_hot_entity);
    let puts = Load::new(client, 1, plain_put);
    let [rate, puts] = turns.rates(turns.write_time, [&ours, &puts]).await?;
    let stored = client.entity::<Counter>(HOT).get().await?;
    let counted = stored.unwrap_or_default().count;
    let calls = ours.requests();
    ensure!(
        counted == calls,
        "the entity has stored {counted} of {calls} calls"
    );
    let case = format!("one entity, {HOT_CALLERS} callers");
    report.add(case, "rate", (rate, "calls/s"), &[("lone put", puts)]);
    Ok(())
}

/// Measures `put` and `update` of typed keys. No two requests in flight have the same key.
pub(super) async fn keys(report: &mut Report, client: &Client, turns: Turns) -> Result<()> {
    let mut all_updates = 0;
    for in_flight in [1, 64] {
        let typed = Load::new(client, in_flight, typed_put);
        let updates = Load::new(client, in_flight, update);
        let plain = Load::new(client, in_flight, plain_put);
        let rates = turns.rates(turns.write_time, [&typed, &updates, &plain]).await?;
        let last_puts = typed.requests().saturating_sub(NAMES)..typed.requests();
        let is_stored = async |number| anyhow::Ok(u64::from(read(client, "typed", number).await? == number));
        let stored = sum_of(last_puts.clone(), is_stored).await?;
        ensure!(
            stored == last_puts.end - last_puts.start,
            "only {stored} of the puts {last_puts:?} are stored"
        );
        all_updates += updates.requests();
        let counted = sum_of(0..NAMES, async |number| read(client, "updated", number).await).await?;
        ensure!(
            counted == all_updates,
            "the keys have counted {counted} of {all_updates} updates"
        );

        let [typed, updates, plain] = rates;
        for (name, rate) in [("put", typed), ("update", updates)] {
            let case = format!("typed {name}, {in_flight} in flight");
            report.add(case, "rate", (rate, "1/s"), &[("puts", plain)]);
        }
    }
    Ok(())
}

fn name(prefix: &str, number: u64) -> String {
    format!("{prefix}/{}", number % NAMES)
}

/// Writes the JSON of a [`Counter`].
async fn plain_put(client: Client, number: u64) -> Result<()> {
    let value = format!(r#"{{"count":{number}}}"#);
    client.kv().put(name("plain", number), value).await?;
    Ok(())
}

async fn call_entity(client: Client, number: u64) -> Result<()> {
    client
        .entity::<Counter>(name("entity", number))
        .call(&ONE)
        .await?;
    Ok(())
}

async fn call_hot_entity(client: Client, _: u64) -> Result<()> {
    client.entity::<Counter>(HOT).call(&ONE).await?;
    Ok(())
}

async fn typed_put(client: Client, number: u64) -> Result<()> {
    let key = client.key::<Counter>(name("typed", number));
    key.put(&Counter { count: number }).await?;
    Ok(())
}

async fn update(client: Client, number: u64) -> Result<()> {
    let key = client.key::<Counter>(name("updated", number));
    key.update(|counter| counter.count += 1).await?;
    Ok(())
}

async fn read(client: &Client, prefix: &str, number: u64) -> Result<u64> {
    let key = client.key::<Counter>(name(prefix, number)).with_timeout(LIMIT);
    Ok(key.get().await?.unwrap_or_default().count)
}
