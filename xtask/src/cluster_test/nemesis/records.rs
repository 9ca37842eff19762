//! Producers and a consumer group during all faults, and the comparison of what they were told with the log.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use futures_util::future::join_all;
use rivven_cluster::{Client, Outcome, Position};
use rivven_consumer::{Consumer, ConsumerOptions};
use rivven_log::{LogClient, NewRecord, PartitionLog, Record};
use tokio::time::{sleep, timeout};

use crate::cluster_test::context::{Context, STEP_LIMIT, TOPIC};

/// Pause of a producer between two rounds, each of which has [`AT_ONCE`] records in flight.
const PAUSE: Duration = Duration::from_millis(200);
const AT_ONCE: usize = 3;

/// Time limit of an append.
const LIMIT: Duration = Duration::from_secs(3);

/// Key of all records.
pub(super) const KEY: &str = "key";

/// Partition and offset.
type Place = (u32, u64);

/// Outcomes of the appends to one partition, by the number of the record.
#[derive(Debug, Default)]
struct Told {
    acknowledged: BTreeMap<u64, u64>,
    unknown: BTreeSet<u64>,
}

pub(super) fn enable(context: &mut Context<'_>) -> Result<()> {
    context.harness.ids().into_iter().try_for_each(|node| {
        context.harness.configure(node, |config| {
            config.records.enabled = Some(true);
            Ok(())
        })
    })
}

/// Gives every node a replica, and requires a majority of them, so that any minority may fail.
pub(in crate::cluster_test) async fn require_majority(context: &Context<'_>) -> Result<()> {
    let nodes = context.harness.ids().len();
    let mut change = rivven_admin::ChangeTopicBody {
        replication_factor: Some(nodes.try_into()?),
        ..Default::default()
    };
    change
        .settings
        .insert("min-in-sync-replicas".into(), Some((nodes / 2 + 1).to_string()));
    context
        .harness
        .node(1)?
        .client()
        .change_topic(TOPIC, &change)
        .await?;
    Ok(())
}

/// Produces and consumes until `stopped`, and counts the acknowledged records of each partition. Then checks the log,
/// and returns its number of records.
pub(super) async fn run(client: &Client, stopped: &AtomicBool, counts: &[AtomicU64]) -> Result<usize> {
    let logs = LogClient::from(client)
        .with_timeout(LIMIT)
        .partitions(TOPIC)
        .await?;
    let producers = join_all(
        logs.iter()
            .zip(counts)
            .map(|(log, count)| produce(log, stopped, count)),
    );
    let mut consumed = BTreeMap::new();
    let mut consumer = Consumer::join(client, "nemesis", [TOPIC], ConsumerOptions::default()).await?;
    let told = tokio::select! {
        biased;
        told = producers => told,
        failed = consume(&mut consumer, &mut consumed, |_| false) => return failed.map(|()| 0),
    };
    let mut stored = BTreeMap::new();
    for (log, told) in LogClient::from(client).partitions(TOPIC).await?.iter().zip(&told) {
        let end = log.offsets().await?.end;
        let mut tail = log.resume(Position::EMPTY);
        let mut numbers = Vec::new();
        while tail.offset() < end {
            numbers.push(number_of(&tail.next().await?)?);
        }
        told.check(&numbers)
            .with_context(|| format!("partition {}", log.partition()))?;
        stored.extend((0..).map(|offset| (log.partition(), offset)).zip(numbers));
    }
    let rest = consume(&mut consumer, &mut consumed, |consumed| {
        stored.keys().all(|place| consumed.contains_key(place))
    });
    timeout(STEP_LIMIT, rest)
        .await
        .context("the group has not got all records")??;
    let differs = stored
        .iter()
        .find(|(place, number)| consumed.get(place) != Some(number));
    ensure!(
        differs.is_none(),
        "the group has got another record than {differs:?}"
    );
    consumer.close().await?;
    Ok(stored.len())
}

async fn produce(log: &PartitionLog, stopped: &AtomicBool, count: &AtomicU64) -> Told {
    let mut told = Told::default();
    let mut numbers = 0_u64..;
    while !stopped.load(Relaxed) {
        let mut receipts = Vec::new();
        for number in numbers.by_ref().take(AT_ONCE) {
            let record = NewRecord::new(number.to_string())
                .key(KEY)
                .producer_time_ms(number);
            receipts.extend(log.submit(record).await.map(|receipt| (number, receipt)));
            tokio::task::yield_now().await;
        }
        for (number, receipt) in receipts {
            match receipt.await {
                Ok(place) => {
                    told.acknowledged.insert(number, place.offset);
                    count.fetch_add(1, Relaxed);
                }
                Err(error) => told
                    .unknown
                    .extend((error.outcome() == Outcome::Unknown).then_some(number)),
            }
        }
        sleep(PAUSE).await;
    }
    told
}

/// Notes the number at each place until `is_done`. A record may come again, but no other at its place.
async fn consume(
    consumer: &mut Consumer,
    consumed: &mut BTreeMap<Place, u64>,
    is_done: impl Fn(&BTreeMap<Place, u64>) -> bool,
) -> Result<()> {
    while !is_done(consumed) {
        let message = consumer.next().await?;
        let place = (message.partition, message.record.offset);
        let number = number_of(&message.record)?;
        let earlier = consumed.insert(place, number);
        ensure!(
            earlier.is_none_or(|earlier| earlier == number),
            "{place:?} had {earlier:?}, and now {number}"
        );
    }
    Ok(())
}

pub(super) fn number_of(record: &Record) -> Result<u64> {
    let number = std::str::from_utf8(&record.value)?.parse()?;
    ensure!(
        record.producer_time_ms == Some(number) && record.key.is_some(),
        "{record:?} has changed"
    );
    Ok(number)
}

impl Told {
    /// Compares with the numbers in the log.
    fn check(&self, stored: &[u64]) -> Result<()> {
        for (number, offset) in &self.acknowledged {
            let found = stored.get(usize::try_from(*offset)?);
            ensure!(
                found == Some(number),
                "record {number} was acknowledged at {offset}, which has {found:?}"
            );
        }
        ensure!(
            self.acknowledged.values().is_sorted(),
            "acknowledged records are out of order"
        );
        let mut seen = BTreeSet::new();
        for number in stored {
            ensure!(seen.insert(number), "record {number} is stored twice");
            let may_be = self.acknowledged.contains_key(number) || self.unknown.contains(number);
            ensure!(may_be, "record {number} was refused, and is stored");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_doubled_refused_and_reordered_records_are_found() {
        let told = |acknowledged: [(u64, u64); 2]| Told {
            acknowledged: acknowledged.into(),
            unknown: [2].into(),
        };
        for stored in [&[0, 1][..], &[0, 1, 2]] {
            told([(0, 0), (1, 1)]).check(stored).unwrap();
        }
        for stored in [&[0][..], &[0, 1, 1], &[0, 1, 3]] {
            assert!(told([(0, 0), (1, 1)]).check(stored).is_err(), "{stored:?}");
        }
        assert!(told([(0, 1), (1, 0)]).check(&[1, 0]).is_err());
    }
}
