//! Producers and a consumer group during all faults, and the comparison of what they were told with the log.

use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use futures_util::future::{join, join_all};
use rivven_admin::internal::{Json, ops};
use rivven_cluster::{Client, Outcome};
use rivven_consumer::{ConsumeError, Consumer, ConsumerOptions};
use rivven_group::GroupError;
use rivven_log::{LogClient, NewRecord, PartitionLog, Record};
use tokio::time::{Instant, sleep, timeout_at};

use super::tcp_clients::TcpClients;
use crate::cluster_test::context::{Context, STEP_LIMIT, TOPIC};

/// Pause of a producer between two rounds, each of which has [`AT_ONCE`] records in flight.
const PAUSE: Duration = Duration::from_millis(200);
const AT_ONCE: usize = 3;

/// Time limit of an append.
const LIMIT: Duration = Duration::from_secs(3);

/// Number of the first record of a producer over TCP. The other producer of its partition begins at 0.
const FIRST_TCP_NUMBER: u64 = 1_000_000_000;

/// Key of all records.
pub(super) const KEY: &str = "key";

/// Name of the consumer group.
pub(super) const GROUP: &str = "nemesis";

/// Partition and offset.
type Place = (u32, u64);

/// Outcomes of the appends of one producer to its partition, by the number of the record.
#[derive(Debug, Default)]
struct Told {
    acknowledged: BTreeMap<u64, u64>,
    unknown: BTreeSet<u64>,
}

/// The two members of the consumer group, and the records that either of them has got.
struct Group<'a> {
    over_quic: Consumer,
    over_tcp: Consumer,
    consumed_over_tcp: &'a AtomicU64,
    /// Number of the record at each place.
    consumed: BTreeMap<Place, u64>,
}

pub(in crate::cluster_test) fn enable(context: &mut Context<'_>) -> Result<()> {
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
    let mut change = rivven_admin::internal::ChangeTopicBody {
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
        .send(ops::ChangeTopic {
            name: TOPIC.to_owned(),
            body: Json::new(&change),
        })
        .await?;
    Ok(())
}

/// Produces and consumes until `stopped`, and counts the acknowledged records of each partition. Then checks the log,
/// and returns its number of records.
///
/// Every partition has a producer over QUIC. The first ones also have a producer over TCP, one for each of its counts.
pub(super) async fn run(
    client: &Client,
    tcp: &TcpClients<'_>,
    stopped: &AtomicBool,
    counts: &[AtomicU64],
) -> Result<usize> {
    let logs = open_logs(client).await?;
    let tcp_logs = open_logs(&tcp.main).await?;
    let mut group = Box::pin(Group::join(client, tcp)).await?;
    let producers = join(
        produce_all(&logs, counts, 0, stopped),
        produce_all(&tcp_logs, &tcp.counts.partition_writes, FIRST_TCP_NUMBER, stopped),
    );
    let (told, told_over_tcp) = tokio::select! {
        biased;
        told = producers => told,
        Err(error) = group.consume_forever() => return Err(error),
    };
    let mut stored = BTreeMap::new();
    for (index, log) in LogClient::from(client)
        .partitions(TOPIC)
        .await?
        .iter()
        .enumerate()
    {
        let offsets = log.offsets().await?;
        let mut tail = log.follow(offsets.start);
        let mut numbers = Vec::new();
        while tail.offset() < offsets.end {
            numbers.push(number_of(&tail.next().await?)?);
        }
        let producers = Vec::from_iter(told.get(index).into_iter().chain(told_over_tcp.get(index)));
        check_log(&producers, offsets.start, &numbers)
            .with_context(|| format!("partition {}", log.partition()))?;
        stored.extend(
            (offsets.start..)
                .map(|offset| (log.partition(), offset))
                .zip(numbers),
        );
    }
    group.catch_up(&stored).await?;
    let differs = stored
        .iter()
        .find(|(place, number)| group.consumed.get(place) != Some(number));
    ensure!(
        differs.is_none(),
        "the group has got another record than {differs:?}"
    );
    Box::pin(group.close()).await?;
    Ok(stored.len())
}

async fn open_logs(client: &Client) -> Result<Vec<PartitionLog>> {
    let logs = LogClient::from(client).with_timeout(LIMIT);
    Ok(logs.partitions(TOPIC).await?)
}

/// Runs a producer for each log that has a count. The numbers of their records begin at `first`.
async fn produce_all(
    logs: &[PartitionLog],
    counts: &[AtomicU64],
    first: u64,
    stopped: &AtomicBool,
) -> Vec<Told> {
    let counted = logs.iter().zip(counts);
    join_all(counted.map(|(log, count)| produce(log, count, first, stopped))).await
}

async fn produce(log: &PartitionLog, count: &AtomicU64, first: u64, stopped: &AtomicBool) -> Told {
    let mut told = Told::default();
    let mut numbers = first..;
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

impl<'a> Group<'a> {
    async fn join(client: &Client, tcp: &TcpClients<'a>) -> Result<Self> {
        // The member over TCP joins first, so that it has partitions before the faults begin.
        let over_tcp = Consumer::join(&tcp.main, GROUP, [TOPIC], ConsumerOptions::default()).await?;
        let over_quic = Consumer::join(client, GROUP, [TOPIC], ConsumerOptions::default()).await?;
        Ok(Self {
            over_quic,
            over_tcp,
            consumed_over_tcp: &tcp.counts.consumed,
            consumed: BTreeMap::new(),
        })
    }

    async fn consume_forever(&mut self) -> Result<Infallible> {
        loop {
            self.consume_one().await?;
        }
    }

    /// Consumes until the group has got a record at each place of `stored`.
    async fn catch_up(&mut self, stored: &BTreeMap<Place, u64>) -> Result<()> {
        // The heartbeats of the members share this thread. A scan of a long log after each record would hold them up
        // until the sessions end.
        let places = stored.keys().copied();
        let mut missing: BTreeSet<_> = places
            .filter(|place| !self.consumed.contains_key(place))
            .collect();
        let deadline = Instant::now() + STEP_LIMIT;
        while let Some(&(partition, offset)) = missing.first() {
            let consumed = timeout_at(deadline, self.consume_one()).await;
            let place = consumed.with_context(|| {
                let count = missing.len();
                format!(
                    "the group has not got {count} records, such as offset {offset} of partition {partition}"
                )
            })??;
            missing.remove(&place);
        }
        Ok(())
    }

    /// Notes the number of the next record, and returns its place. A record may come again, but no other at its place.
    async fn consume_one(&mut self) -> Result<Place> {
        let message = tokio::select! {
            message = Box::pin(self.over_quic.next()) => message?,
            message = Box::pin(self.over_tcp.next()) => {
                let message = message.context("the member over TCP")?;
                self.consumed_over_tcp.fetch_add(1, Relaxed);
                message
            }
        };
        let place = (message.partition, message.record.offset);
        let number = number_of(&message.record)?;
        let earlier = self.consumed.insert(place, number);
        ensure!(
            earlier.is_none_or(|earlier| earlier == number),
            "{place:?} had {earlier:?}, and now {number}"
        );
        Ok(place)
    }

    async fn close(mut self) -> Result<()> {
        self.over_quic.commit().await?;
        self.over_quic.close().await?;
        let committed = self.over_tcp.commit().await;
        match committed.and(self.over_tcp.leave().await) {
            // The session of this member may have ended while its connection was half-open.
            Err(ConsumeError::Group(GroupError::Fenced)) => Ok(()),
            closed => closed.context("the member over TCP"),
        }
    }
}

pub(super) fn number_of(record: &Record) -> Result<u64> {
    let number = std::str::from_utf8(&record.value)?.parse()?;
    ensure!(
        record.producer_time_ms == Some(number) && record.key.is_some(),
        "{record:?} has changed"
    );
    Ok(number)
}

/// Compares the numbers in the log of a partition with what its producers were told. The log begins at the offset `start`.
fn check_log(producers: &[&Told], start: u64, stored: &[u64]) -> Result<()> {
    for told in producers {
        told.check_acknowledged(start, stored)?;
    }
    let mut seen = BTreeSet::new();
    for number in stored {
        ensure!(seen.insert(number), "record {number} is stored twice");
        let may_be = producers.iter().any(|told| told.may_be_stored(*number));
        ensure!(may_be, "record {number} was refused, and is stored");
    }
    Ok(())
}

impl Told {
    fn may_be_stored(&self, number: u64) -> bool {
        self.acknowledged.contains_key(&number) || self.unknown.contains(&number)
    }

    /// Checks that the acknowledged records are at their offsets, in their order.
    fn check_acknowledged(&self, start: u64, stored: &[u64]) -> Result<()> {
        for (number, offset) in &self.acknowledged {
            let index = offset.checked_sub(start).map(usize::try_from).transpose()?;
            let found = index.and_then(|index| stored.get(index));
            ensure!(
                found == Some(number),
                "record {number} was acknowledged at {offset}, which has {found:?}"
            );
        }
        ensure!(
            self.acknowledged.values().is_sorted(),
            "acknowledged records are out of order"
        );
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
            check_log(&[&told([(0, 0), (1, 1)])], 0, stored).unwrap();
        }
        for stored in [&[0][..], &[0, 1, 1], &[0, 1, 3]] {
            assert!(
                check_log(&[&told([(0, 0), (1, 1)])], 0, stored).is_err(),
                "{stored:?}"
            );
        }
        assert!(check_log(&[&told([(0, 1), (1, 0)])], 0, &[1, 0]).is_err());
    }

    #[test]
    fn a_log_may_begin_late_but_not_after_an_acknowledged_record() {
        let told = Told {
            acknowledged: [(0, 7), (1, 8)].into(),
            unknown: BTreeSet::new(),
        };
        check_log(&[&told], 7, &[0, 1]).unwrap();
        assert!(check_log(&[&told], 8, &[1]).is_err());
    }

    #[test]
    fn the_records_of_two_producers_may_alternate_and_both_are_checked() {
        let told = |acknowledged: [(u64, u64); 2]| Told {
            acknowledged: acknowledged.into(),
            unknown: BTreeSet::new(),
        };
        let first = told([(0, 0), (1, 2)]);
        let second = told([(10, 1), (11, 3)]);
        check_log(&[&first, &second], 0, &[0, 10, 1, 11]).unwrap();
        for stored in [&[0, 10, 1][..], &[0, 10, 1, 11, 11], &[0, 10, 1, 11, 12]] {
            assert!(check_log(&[&first, &second], 0, stored).is_err(), "{stored:?}");
        }
    }
}
