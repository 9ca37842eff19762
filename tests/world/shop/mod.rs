//! Application that uses everything: own calls, a service, a state with timers and effects, a lock, a singleton, a
//! consumer and shards. It runs in simulation, and in the processes of `cargo xtask cluster-test deploy`.

pub(crate) mod journal;
pub(crate) mod load;
mod outbox;
mod ticker;

use std::{path::Path, sync::Arc, time::Duration};

use rivven_cluster::{
    Cluster, ClusterConfig, Lock, SingletonRun, identity::Roles, lifecycle::Lifecycle, shards::OwnerMethod,
    transport::methods,
};
use rivven_consumer::{BatchConsumer, ConsumerOptions, Event};
use rivven_log::{Log, LogOptions, SegmentStore};
use rivven_state::{BoxError, prelude::*};
use tokio::time::sleep;

use self::{
    journal::{Item, Journal, Part, Step},
    outbox::Outbox,
    ticker::{CountingTicker, Ticker},
};

pub(crate) const TOPIC: &str = "orders";
const SHARDS: u32 = 8;

/// Duration of a call, an effect, and a step of any other work.
const WORK: Duration = Duration::from_millis(50);

methods! {
    Pay = 0x8100, "shop.pay", Client, 64 => 0, Item => (), Roles::ANY;
    /// Carries a key, and its item.
    Shop = 0x8101, "shop.shop", Client, 64 => 0, (String, Item) => (), Roles::ANY;
}

impl OwnerMethod for Shop {
    fn key((key, _): &Self::Request) -> impl AsRef<[u8]> {
        key
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Release {
    First,
    /// The state has a further field, command and answer.
    Second,
}

pub(crate) async fn start(
    config: ClusterConfig,
    records: &Path,
    release: Release,
    journal: Journal,
) -> Result<Cluster, BoxError> {
    let log = Log::open(SegmentStore::open(records)?, LogOptions::default())?;
    let builder = Cluster::builder(config)
        .data_plane(log)
        .service(Arc::new(Outbox::new(journal.clone())));
    let of_effects = journal.clone();
    let builder =
        match release {
            Release::First => builder.state("ticker", Ticker::default()).effects(
                "ticker",
                Ticker::pending,
                move |at, run| ticker::announce(of_effects.clone(), at, run),
            ),
            Release::Second => builder.state("ticker", CountingTicker::default()).effects(
                "ticker",
                CountingTicker::pending,
                move |at, run| {
                    let announced = ticker::announce(of_effects.clone(), at, run);
                    async { announced.await.map(ticker::NewCommand::from) }
                },
            ),
        };
    let node = builder.start().await?;
    rivven_group::serve(&node)?;
    let shared = Arc::new(journal.clone());
    node.router().serve(Pay, &shared, async |journal, item| {
        journal.work(item, WORK).await;
        Ok(())
    });
    let shards = node.shards("shop", SHARDS, move |_| {
        std::future::ready(Ok(Journal::clone(&shared)))
    })?;
    shards.serve(Shop, async |journal, (_, item)| {
        journal.work(item, WORK).await;
        Ok(())
    })?;
    let of_job = journal.clone();
    node.singleton("billing", move |run| bill(of_job.clone(), run))?;
    node.tasks()
        .spawn(take_turns(journal.clone(), node.lock("stock"), node.lifecycle()));
    node.tasks().spawn(consume(journal, node.clone()));
    Ok(node)
}

async fn bill(journal: Journal, run: SingletonRun) {
    for step in 0.. {
        tokio::select! {
            biased;
            () = run.cancelled() => return,
            () = std::future::ready(()) => journal.work(Part::Singleton.item(0, (run.token() << 24) + step), WORK).await,
        }
    }
}

async fn take_turns(journal: Journal, lock: Lock, lifecycle: Lifecycle) {
    while lifecycle.resumed().await {
        let Some(_work) = lifecycle.begin("stocktaking") else {
            continue;
        };
        let guard = tokio::select! {
            biased;
            () = lifecycle.winding_down() => continue,
            guard = lock.lock() => guard,
        };
        // The cluster may not be founded yet.
        let Ok(guard) = guard else {
            sleep(WORK).await;
            continue;
        };
        let item = Part::Lock.item(0, guard.token());
        journal.work(item, WORK).await;
        let released = guard.check().is_ok() && guard.unlock().await.is_ok();
        journal.note(
            item,
            if released {
                Step::Acknowledged
            } else {
                Step::Failed
            },
        );
    }
}

async fn consume(journal: Journal, node: Cluster) {
    let mut consumer = loop {
        match BatchConsumer::join(&node, "packers", [TOPIC], ConsumerOptions::default()).await {
            Ok(consumer) => break consumer,
            Err(_) => sleep(WORK).await,
        }
    };
    while let Ok(event) = consumer.next(16).await {
        let Event::Records(batch) = event else {
            continue;
        };
        for delivery in batch {
            let item = Part::Consumer.item(delivery.partition().number(), delivery.record.offset);
            journal.work(item, WORK / 25).await;
            delivery.ack();
        }
    }
}
