//! [`Load`]: a client of the first release that keeps every part of the application busy. It repeats no call itself.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use rivven_cluster::{Client, hashring::key_partition, transport::CallCtx};
use rivven_log::{LogClient, NewRecord};
use rivven_state::{BoxError, prelude::*};
use tokio::{task::JoinSet, time::sleep};

use super::{
    Pay, SHARDS, Shop, TOPIC, WORK,
    journal::{Item, Journal, Part, Step},
    outbox::Mail,
    ticker::{Command, Ticker},
};

/// Time limit of a call.
const LIMIT: Duration = Duration::from_secs(20);

pub(crate) struct Load {
    journal: Journal,
    is_stopped: Arc<AtomicBool>,
    callers: JoinSet<()>,
}

fn ctx() -> CallCtx {
    CallCtx::timeout(LIMIT)
}

impl Load {
    /// The topic must exist.
    pub(crate) async fn start(client: &Client, journal: Journal) -> Result<Self, BoxError> {
        let mut load = Self {
            journal: journal.clone(),
            is_stopped: Arc::default(),
            callers: JoinSet::new(),
        };
        load.repeat(Part::Calls, 0, client.clone(), async |client, item| {
            client
                .call_any::<Pay>(&item, ctx())
                .await
                .map(|()| item)
                .map_err(BoxError::from)
        });
        load.repeat(Part::Service, 0, client.clone(), async |client, item| {
            sleep(WORK / 2).await;
            client.call_any::<Mail>(&vec![item], ctx()).await?;
            Ok(item)
        });
        let ticker = client.state::<Ticker>("ticker")?.with_timeout(LIMIT);
        load.repeat(
            Part::Commands,
            0,
            (ticker, journal),
            async |(ticker, journal), item| {
                ticker.propose(Command::Order).await?;
                journal.work(item, WORK).await;
                Ok(item)
            },
        );
        let producer = LogClient::from(client).producer(TOPIC).await?;
        let partitions = producer.partition_count().await?;
        for partition in 0..partitions {
            let record = NewRecord::new("order").key(key_in(partition, partitions));
            load.repeat(
                Part::Consumer,
                partition,
                (producer.clone(), record),
                async |(producer, record), item| {
                    sleep(WORK / 2).await;
                    let number = producer.send(record).await?.offset;
                    Ok(Item { number, ..item })
                },
            );
        }
        for shard in 0..SHARDS {
            load.repeat(
                Part::Shards,
                shard,
                (client.clone(), key_in(shard, SHARDS)),
                async |(client, key), item| {
                    client.call_owner::<Shop>("shop", &(key, item), ctx()).await?;
                    Ok(item)
                },
            );
        }
        Ok(load)
    }

    /// Makes one call after the other. `call` returns the item that was acknowledged.
    fn repeat<S, F>(&mut self, part: Part, lane: u32, with: S, call: impl Fn(S, Item) -> F + Send + 'static)
    where
        S: Clone + Send + 'static,
        F: Future<Output = Result<Item, BoxError>> + Send,
    {
        let journal = self.journal.clone();
        let is_stopped = Arc::clone(&self.is_stopped);
        self.callers.spawn(async move {
            for number in (0..).take_while(|_| !is_stopped.load(Ordering::Relaxed)) {
                let item = part.item(lane, number);
                match call(with.clone(), item).await {
                    Ok(item) => journal.note(item, Step::Acknowledged),
                    Err(error) => {
                        journal.note_failure(item, &*error);
                        sleep(WORK).await;
                    }
                }
            }
        });
    }

    /// Stops the calls, lets the application catch up, and checks that its state was upgraded.
    pub(crate) async fn finish(self, client: &Client) -> Result<(), BoxError> {
        self.is_stopped.store(true, Ordering::Relaxed);
        self.callers.join_all().await;
        sleep(20 * WORK).await;
        match client.state::<Ticker>("ticker")?.query(Linearizable, ()).await? {
            2 => Ok(()),
            version => Err(format!("the state has version {version}").into()),
        }
    }
}

/// Key that belongs to the shard or partition `number` of `count`.
fn key_in(number: u32, count: u32) -> String {
    let mut keys = (0..u32::MAX).map(|key| key.to_string());
    keys.find(|key| key_partition(key.as_bytes(), count) == number)
        .unwrap_or_default()
}
