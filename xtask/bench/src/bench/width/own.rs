//! Jobs of the work that no peer has: states, shards, typed calls, entities, typed keys and mirrors.

use std::{sync::Arc, time::Duration};

use anyhow::{Result, ensure};
use rivven_cluster::{NodeId, calls::Requester, transport::CallCtx};
use rivven_state::{
    Freshness::{Linearizable, Local},
    State,
};
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;

use super::{
    api::Api,
    job::{Job, for_each, time_until},
    load::{Keys, Load, OwnWork},
    services::{Add, Counter, Echo, Item, Order, Ping, PlainOrder, SET},
    sizes::Values,
};

/// Name of the state [`Lengths`].
pub(super) const STATE: &str = "lengths";

const NODES: u64 = 3;

/// Time limit of a call of `methods!`, which is the default of a typed call.
const CALL_LIMIT: Duration = Duration::from_secs(10);

/// Number of requests in flight while a job is prepared or checked.
const BULK_IN_FLIGHT: usize = 128;

/// State that adds up the lengths of its commands, and replies with a text of the length that is asked for.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Lengths(u64);

impl State for Lengths {
    type Command = String;
    type Answer = u64;
    type Query = usize;
    type Reply = String;

    fn apply(&mut self, command: String) -> u64 {
        self.0 += command.len() as u64;
        self.0
    }

    fn query(&self, bytes: usize) -> String {
        "v".repeat(bytes)
    }
}

/// Prepares `load`, whose work is `work`. All its callers share `api`.
pub(super) async fn job(load: &Load, work: OwnWork, api: &Api) -> Result<Job> {
    let callers = load.callers;
    let requester = api.requester.clone();
    let names = |count| Keys {
        prefix: format!("{}/", load.name),
        count,
        bytes: 0,
    };
    Ok(match work {
        OwnWork::StateCommand { bytes } => {
            let state = api.state::<Lengths>(STATE)?;
            let values = Values::new(load.seed, bytes);
            Job::new(callers, move |_, number| {
                let proposed = state.propose(values.text(number));
                async move { Ok(proposed.await.map(drop)?) }
            })
        }
        OwnWork::StateQuery { bytes, is_local } => {
            let state = api.state::<Lengths>(STATE)?;
            Job::new(callers, move |_, _| {
                let reply = state.query(if is_local { Local } else { Linearizable }, bytes);
                async move { check(reply.await?.len() as u64, bytes as u64) }
            })
        }
        OwnWork::ShardCall => Job::new(callers, move |_, number| {
            let number = number as u64;
            let owner = requester.owner(SET, number.to_string());
            async move { check(owner.call(&Echo { number }).await?, number) }
        }),
        OwnWork::NodeCall => Job::new(callers, move |_, number| {
            let number = number as u64;
            let node = requester.node(1 + number % NODES);
            async move { check(node.call(&Ping { number }).await?, number) }
        }),
        OwnWork::Order {
            text_bytes,
            items,
            is_typed,
        } => {
            let note = Values::new(load.seed, text_bytes).text(0);
            orders(callers, requester, order(note, items), is_typed)
        }
        OwnWork::EntityCall { entities } => entity_calls(callers, requester, names(entities)).await?,
        OwnWork::TypedPut { keys } => typed_puts(callers, requester, names(keys)),
        OwnWork::TypedUpdate { keys } => typed_updates(callers, requester, names(keys)),
        OwnWork::Mirror { keys } => mirror(requester, names(keys)).await?,
    })
}

fn order(note: String, items: u64) -> Order {
    let item = |number| Item {
        name: format!("item-{number:04}"),
        cents: 100 + number,
    };
    Order {
        customer: 4_711,
        note,
        items: (0..items).map(item).collect(),
    }
}

fn orders(callers: usize, requester: Requester, order: Order, is_typed: bool) -> Job {
    // A node calls another one.
    let server: NodeId = if requester.node_id() == Some(1) { 2 } else { 1 };
    let checksum = order.checksum();
    let order = Arc::new(order);
    if is_typed {
        return Job::new(callers, move |_, _| {
            let node = requester.node(server);
            let order = Arc::clone(&order);
            async move { check(node.call(&*order).await?, checksum) }
        });
    }
    Job::new(callers, move |_, _| {
        let requester = requester.clone();
        let order = Arc::clone(&order);
        let ctx = CallCtx::timeout(CALL_LIMIT);
        async move { check(requester.call::<PlainOrder>(server, &order, ctx).await?, checksum) }
    })
}

/// Calls to entities that are in memory.
async fn entity_calls(callers: usize, requester: Requester, ids: Keys) -> Result<Job> {
    let count = ids.count;
    let add = move |number, amount| {
        let entity = requester.entity::<Counter>(ids.key(number));
        async move { anyhow::Ok(entity.call(&Add { amount }).await?) }
    };
    for_each(count, BULK_IN_FLIGHT, |number| add(number, 1)).await?;
    let read = add.clone();
    let job = Job::new(callers, move |_, number| {
        let added = add(number, 1);
        async move { added.await.map(drop) }
    });
    Ok(job.with_audit(move |calls| async move {
        let counts = for_each(count, BULK_IN_FLIGHT, move |number| read(number, 0)).await?;
        check(counts.iter().sum(), (count + calls) as u64)
    }))
}

fn typed_puts(callers: usize, requester: Requester, keys: Keys) -> Job {
    let reader = requester.clone();
    let written = keys.clone();
    let job = Job::new(callers, move |_, number| {
        put(requester.clone(), keys.key(number), number)
    });
    job.with_audit(move |puts| async move {
        let is_stored = |age: usize| {
            let number = puts - 1 - age;
            let stored = read(reader.clone(), written.key(number));
            async move { check(stored.await?, number as u64) }
        };
        for_each(puts.min(written.count), BULK_IN_FLIGHT, is_stored)
            .await
            .map(drop)
    })
}

/// No two updates in flight have the same key.
fn typed_updates(callers: usize, requester: Requester, keys: Keys) -> Job {
    let reader = requester.clone();
    let updated = keys.clone();
    let job = Job::new(callers, move |_, number| {
        let key = requester.key::<Counter>(keys.key(number));
        async move { Ok(key.update(|counter| counter.count += 1).await.map(drop)?) }
    });
    job.with_audit(move |updates| async move {
        let count = |number| read(reader.clone(), updated.key(number));
        let counts = for_each(updated.count, BULK_IN_FLIGHT, count).await?;
        check(counts.iter().sum(), updates as u64)
    })
}

async fn mirror(requester: Requester, keys: Keys) -> Result<Job> {
    let create = |number| put(requester.clone(), keys.key(number), 0);
    for_each(keys.count, BULK_IN_FLIGHT, create).await?;
    let mirror = requester.mirror::<Counter>(keys.prefix.clone()).await?;
    check(mirror.current().len() as u64, keys.count as u64)?;
    let mirror = Arc::new(Mutex::new(mirror));
    Ok(Job::self_timed(move |number| {
        let key = keys.key(number);
        let count = number + 1;
        let written = Box::pin(put(requester.clone(), key.clone(), count));
        let mirror = Arc::clone(&mirror);
        let arrival = async move {
            let mut mirror = mirror.lock().await;
            loop {
                let view = mirror.next().await?;
                if view
                    .get(&key)?
                    .is_some_and(|counter| counter.count == count as u64)
                {
                    return Ok(());
                }
            }
        };
        time_until(written, Box::pin(arrival))
    }))
}

async fn put(requester: Requester, key: String, count: usize) -> Result<()> {
    let count = count as u64;
    requester.key::<Counter>(key).put(&Counter { count }).await?;
    Ok(())
}

async fn read(requester: Requester, key: String) -> Result<u64> {
    let counter = requester.key::<Counter>(key).get().await?;
    Ok(counter.unwrap_or_default().count)
}

fn check(found: u64, expected: u64) -> Result<()> {
    ensure!(found == expected, "the result is {found}, not {expected}");
    Ok(())
}
