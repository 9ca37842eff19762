//! `rivven-node consume`: prints records, alone or as a member of a group.

use std::{collections::BTreeMap, time::Duration};

use clap::{Args, ValueEnum, builder::ArgPredicate};
use futures_util::{
    StreamExt as _,
    stream::{self, LocalBoxStream},
};
use rivven_admin::internal::RecordBody;
use rivven_cluster::{Client, Position, TopicId};
use rivven_consumer::{BatchConsumer, ConsumeError, ConsumerOptions, Delivery, Event, OutOfRange, StartAt};
use rivven_group::{Groups, PartitionId};
use rivven_log::{LogClient, LogError, PartitionLog, Reader, Record};
use rivven_types::codes;
use tokio::time::{Instant, MissedTickBehavior, interval};
use tracing::Level;
use tracing_subscriber::{filter::Targets, fmt, layer::SubscriberExt as _, util::SubscriberInitExt as _};

use super::{
    place::{AT_ONCE, Place},
    produce::separator,
};
use crate::{
    cli::{
        failure::Failure,
        kv::connection::{ConnectArgs, connect},
        output::{Output, printable},
        runtime::block_on,
    },
    signal::Stop,
};

/// Interval at which `consume --group --exit` checks whether other members have brought the group's offsets to the ends
/// of their partitions.
const END_INTERVAL: Duration = Duration::from_millis(200);

/// Most records that a member of a group prints at once. It hands over no partition while a slow reader takes them.
const GROUP_BATCH: usize = 64;

/// Threshold for detecting a forgotten `@` in `--until`. An offset of at least this value may be meant as a timestamp.
/// As a Unix time in seconds, the value is a date in 2001.
const LOWEST_TIME: u64 = 1_000_000_000;

#[derive(Clone, Debug, Args)]
pub(crate) struct ConsumeArgs {
    /// Topics to read.
    #[arg(required = true, value_name = "TOPIC")]
    topics: Vec<String>,
    /// Read as a member of this consumer group. The members share the partitions, and commit the offsets of the printed
    /// records.
    #[arg(short, long, value_name = "NAME")]
    group: Option<String>,
    /// Read only these partitions.
    #[arg(
        short,
        long,
        value_name = "NUMBER,…",
        value_delimiter = ',',
        conflicts_with = "group"
    )]
    partition: Vec<u32>,
    /// Where to start in each partition: earliest, latest, an offset, -N for the last N records, or a time.
    ///
    /// A time is an age such as 15m, a date such as 2026-12-24T18:00 (UTC), or @MS with milliseconds since 1970.
    ///
    /// With --group, this option applies only to partitions for which the group has no committed offset. It must then
    /// be earliest, latest or a time.
    ///
    /// Partitions that are added later are read from their beginning.
    #[arg(
        long,
        visible_alias = "offset",
        value_name = "PLACE",
        default_value = "earliest"
    )]
    #[arg(value_parser = Place::parse, allow_negative_numbers = true)]
    from: Place,
    /// Stop before this place in each partition. Takes the same values as --from. Implies --exit.
    #[arg(long, value_name = "PLACE", value_parser = Place::parse, conflicts_with = "group")]
    until: Option<Place>,
    /// What to do if the group's committed offset is no longer in the partition: fail, or continue at the partition's
    /// beginning (earliest) or end (latest).
    #[arg(
        long,
        value_enum,
        value_name = "POLICY",
        default_value = "fail",
        requires = "group"
    )]
    out_of_range: Policy,
    /// Exit after printing this number of records.
    #[arg(short = 'n', long, short_alias = 'c', value_name = "NUMBER", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// Exit after reading the records that existed when the command started. Default: wait for new records until
    /// Ctrl-C.
    #[arg(short, long, default_value_if("until", ArgPredicate::IsPresent, "true"))]
    exit: bool,
    /// Print each record as its key, this text, and its value. To print all fields, use `-o json`.
    #[arg(short = 'K', long, value_name = "TEXT", value_parser = separator)]
    key_separator: Option<String>,
    #[command(flatten)]
    connection: ConnectArgs,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Policy {
    Fail,
    Earliest,
    Latest,
}

/// Partition to read, with the name of its topic and the offset at which reading ends.
struct Source {
    topic: String,
    log: PartitionLog,
    end: u64,
}

type Sources = BTreeMap<(TopicId, u32), Source>;

/// Prints records until `--count` is reached, or the output is closed.
struct Printer<'a> {
    args: &'a ConsumeArgs,
    out: &'a mut Output,
    printed: u64,
}

pub(crate) fn run(args: &ConsumeArgs, out: &mut Output) -> Result<(), Failure> {
    print_warnings();
    block_on(async {
        let client = connect(&args.connection).await?;
        let mut stop = Stop::listen_with_deadline()?;
        let mut printer = Printer {
            args,
            out,
            printed: 0,
        };
        let consumed = async {
            let (sources, unavailable) = sources(&client, args).await?;
            refuse_time_as_offset(args.until, &sources)?;
            let read = match &args.group {
                _ if sources.is_empty() => Ok(()),
                Some(group) => Box::pin(in_group((&client, group), &sources, &mut printer, &mut stop)).await,
                None => tokio::select! {
                    biased;
                    _ = stop.requested() => Ok(()),
                    read = Box::pin(alone(&client, sources, &mut printer)) => read,
                },
            };
            read.and(unavailable.map_or(Ok(()), Err))
        };
        let consumed = consumed.await;
        client.shutdown().await;
        consumed
    })
}

/// Sends the warnings that the consumer logs to standard error. Some events are reported only as such warnings, for
/// example that the consumer has skipped records or has failed to leave its group.
fn print_warnings() {
    let filter =
        Targets::new().with_targets([("rivven_consumer", Level::WARN), (module_path!(), Level::WARN)]);
    let lines = fmt::layer()
        .with_writer(std::io::stderr)
        .with_ansi(false)
        .with_target(false)
        .log_internal_errors(false)
        .without_time();
    // Ignore the error: a program that embeds these commands may already have installed a `tracing` subscriber.
    let _ = tracing_subscriber::registry().with(filter).with(lines).try_init();
}

/// Refuses an `--until` offset that looks like a timestamp without its `@`. Such an offset lies beyond the end of every
/// partition, so every record would be printed.
fn refuse_time_as_offset(until: Option<Place>, sources: &Sources) -> Result<(), Failure> {
    let highest_end = sources.values().map(|source| source.end).max();
    match until.zip(highest_end) {
        Some((Place::Offset(offset @ LOWEST_TIME..), end)) if end < offset => {
            let cause = format!("--until {offset} is an offset, and the highest one is {end}");
            let remedy = "for a time, write a date, or @ and milliseconds since 1970";
            Err(Failure::new(codes::BAD_PARAMETER, cause).with_remedy(remedy))
        }
        Some(_) | None => Ok(()),
    }
}

async fn partitions<'a>(
    client: &LogClient,
    args: &'a ConsumeArgs,
) -> Result<Vec<(&'a String, PartitionLog)>, LogError> {
    let mut logs = Vec::new();
    for topic in &args.topics {
        if args.partition.is_empty() {
            logs.extend(
                client
                    .partitions(topic)
                    .await?
                    .into_iter()
                    .map(|log| (topic, log)),
            );
        }
        for partition in &args.partition {
            logs.push((topic, client.partition(topic, *partition).await?));
        }
    }
    Ok(logs)
}

/// Returns the partitions to read, and possibly a failure. With `--exit`, a partition is left out if its end offset
/// cannot be determined. The failure then names the first such partition.
async fn sources(client: &Client, args: &ConsumeArgs) -> Result<(Sources, Option<Failure>), LogError> {
    let timeout = args.connection.timeout;
    let began = Instant::now();
    let logs = partitions(&LogClient::from(client).with_timeout(timeout), args).await?;
    let end_of = async |(topic, log): &(&String, PartitionLog)| {
        if !args.exit {
            return Ok(u64::MAX);
        }
        // Once half of the timeout has passed, fail at once for a partition without a leader, instead of waiting for an
        // election. Otherwise the waits for many leaderless partitions would add up.
        if began.elapsed() > timeout / 2 {
            client.leader_of(topic, log.partition()).await?;
        }
        if let Some(until) = args.until {
            return Ok(until.offset_in(log).await?.min(log.offsets().await?.end));
        }
        match log.offsets().await {
            // Too few replicas are in sync, so the leader refuses to report the end offset. Read the partition anyway,
            // with no end offset. The command then still prints all committed records, and fails only when it tries to
            // read past them.
            Err(error) if error.code() == codes::TOO_FEW_IN_SYNC && args.group.is_none() => Ok(u64::MAX),
            offsets => offsets.map(|offsets| offsets.end),
        }
    };
    let ends: Vec<_> = stream::iter(&logs).map(end_of).buffered(AT_ONCE).collect().await;
    let missing = ends.iter().filter(|end| end.is_err()).count();
    let all = logs.len();
    let mut sources = Sources::new();
    let mut unavailable = None;
    for ((topic, log), end) in logs.into_iter().zip(ends) {
        let topic = topic.clone();
        let number = log.partition();
        match end {
            Ok(end) => drop(sources.insert((log.topic_id(), number), Source { topic, log, end })),
            Err(error) => {
                let which = format!("cannot read {missing} of {all} partitions, first {topic}/{number}: ");
                unavailable.get_or_insert(Failure::from(error).after(&which));
            }
        }
    }
    Ok((sources, unavailable))
}

/// Stream of the partitions that are added to the topics of `sources` from now on, each with its first offset.
fn added_partitions<'a>(
    client: &'a Client,
    args: &ConsumeArgs,
    sources: &Sources,
) -> LocalBoxStream<'a, Result<(Source, u64), Failure>> {
    if args.exit || !args.partition.is_empty() {
        return stream::empty().boxed_local();
    }
    let logs = LogClient::from(client).with_timeout(args.connection.timeout);
    let mut counts = BTreeMap::<String, u32>::new();
    for source in sources.values() {
        *counts.entry(source.topic.clone()).or_default() += 1;
    }
    let of_topic = |(topic, count): (String, u32)| {
        let logs = logs.clone();
        let next = move |number: u32| {
            let logs = logs.clone();
            let topic = topic.clone();
            async move {
                let opened = await_partition(client, &logs, &topic, number).await;
                let named = |error| Failure::from(error).after(&format!("cannot read {topic}/{number}: "));
                Some((opened.map_err(named), number + 1))
            }
        };
        stream::unfold(count, next).boxed_local()
    };
    stream::select_all(counts.into_iter().map(of_topic)).boxed_local()
}

/// Waits until `topic` has the partition `number`. Returns the partition and its first offset.
async fn await_partition(
    client: &Client,
    logs: &LogClient,
    topic: &str,
    number: u32,
) -> Result<(Source, u64), LogError> {
    let mut leaders = client.watch_assignments(topic).await?;
    // `changed` returns `None` only when the client shuts down.
    while leaders.current().partition_count() <= number as usize && leaders.changed().await.is_some() {}
    let log = logs.partition(topic, number).await?;
    let start = StartAt::Earliest.offset_in(&log).await?;
    let source = Source {
        topic: topic.to_owned(),
        log,
        end: u64::MAX,
    };
    Ok((source, start))
}

async fn alone(client: &Client, mut sources: Sources, printer: &mut Printer<'_>) -> Result<(), Failure> {
    let mut added = added_partitions(client, printer.args, &sources).fuse();
    let from = printer.args.from;
    let mut reader = Reader::default();
    let start = async |source: &Source| from.offset_in(&source.log).await;
    let starts: Vec<_> = stream::iter(sources.values())
        .map(start)
        .buffered(AT_ONCE)
        .collect()
        .await;
    // Decide what a start offset beyond the end offset means. With `--until`, the range is simply empty, so skip the
    // partition. Without `--until`, the user has given a wrong start offset. Read the partition anyway, so that the
    // read reports this error.
    let has_until = printer.args.until.is_some();
    let is_empty = |start, end| start == end || (start > end && has_until);
    let mut failure = None;
    for (key, start) in Vec::from_iter(sources.keys().copied()).into_iter().zip(starts) {
        match (start, sources.get(&key)) {
            (Ok(start), Some(source)) if !is_empty(start, source.end) => {
                reader.insert(&source.log, Position::new(Position::EMPTY.epoch, start));
            }
            (Ok(_), _) => drop(sources.remove(&key)),
            (Err(error), _) => failure = failure.or(give_up(&mut sources, key, error)),
        }
    }
    // With `--exit`, read the other partitions to their ends before reporting a failure. Without `--exit`, reading
    // never ends, so stop at the first failure. Otherwise the failure would never be reported.
    while !sources.is_empty() && (printer.args.exit || failure.is_none()) {
        let read = tokio::select! {
            biased;
            Some(partition) = added.next() => {
                let (source, start) = partition?;
                reader.insert(&source.log, Position::new(Position::EMPTY.epoch, start));
                sources.insert((source.log.topic_id(), source.log.partition()), source);
                continue;
            }
            read = reader.next() => read,
        };
        let (key, records) = match read {
            (key, Ok(fetched)) => (key, fetched.records),
            // Frozen consumers with the same certificate hold its share of the node's memory until their connections end.
            (_, Err(error)) if error.code() == codes::OVERLOADED && !printer.args.exit => {
                tracing::warn!(%error, "a consumer tries again");
                continue;
            }
            (key, Err(error)) => {
                failure = failure.or(give_up(&mut sources, key, error));
                continue;
            }
        };
        let Some(Source { topic, end, .. }) = sources.get(&key) else {
            continue;
        };
        let wanted = records.iter().filter(|record| record.offset < *end);
        if !printer.print(wanted.map(|record| (topic.as_str(), key.1, record))) {
            break;
        }
        if records.last().is_some_and(|last| last.offset + 1 >= *end) {
            reader.remove(key);
            sources.remove(&key);
        }
    }
    failure.map_or(Ok(()), Err)
}

/// Removes the unreadable partition `key` from `sources`. Returns a failure that names the partition.
fn give_up(sources: &mut Sources, key: (TopicId, u32), error: LogError) -> Option<Failure> {
    let topic = sources.remove(&key)?.topic;
    Some(Failure::from(error).after(&format!("cannot read {topic}/{}: ", key.1)))
}

async fn in_group(
    (client, group): (&Client, &str),
    sources: &Sources,
    printer: &mut Printer<'_>,
    stop: &mut Stop,
) -> Result<(), Failure> {
    let args = printer.args;
    let mut consumer = BatchConsumer::join(client, group, &args.topics, options(args)?).await?;
    let group = Groups::from(client).group(group).map_err(ConsumeError::from)?;
    let mut checks = interval(END_INTERVAL);
    checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    // Ends of the partitions in which the group's offset is before the end.
    let mut ends: BTreeMap<_, _> = sources.iter().map(|(key, source)| (*key, source.end)).collect();
    let consumed = loop {
        tokio::select! {
            biased;
            _ = stop.requested() => break Ok(()),
            _ = checks.tick(), if args.exit => {
                // Ignore a failed commit, for example for a partition that this member no longer owns. Only the group's
                // stored offsets decide whether the group has reached the end.
                let _ = consumer.commit().await;
                let offsets = group.offsets().await.map_err(ConsumeError::from)?;
                let offset = |(topic, number)| offsets.get(&PartitionId::of(topic, number)).map(|offset| offset.position);
                let unfinished = sources.iter().filter(|(key, source)| offset(**key) < Some(source.end));
                ends = unfinished.map(|(key, source)| (*key, source.end)).collect();
                if ends.is_empty() {
                    break Ok(());
                }
                // No record will show the end of an empty partition.
                ends.retain(|_, end| *end > 0);
            }
            event = consumer.next(printer.left().min(GROUP_BATCH)) => match event {
                Ok(Event::Records(batch)) => {
                    let wants_more = printer.print(batch.iter().map(located));
                    if printer.out.is_lost() {
                        // Nobody may have received the last records. Leave without committing them.
                        return Ok(consumer.leave().await?);
                    }
                    for delivery in batch {
                        if ends_last_partition(&mut ends, &delivery) {
                            checks.reset_immediately();
                        }
                        delivery.ack();
                    }
                    if !wants_more {
                        break Ok(());
                    }
                }
                Ok(_) => {}
                Err(error) => break Err(error),
            },
        }
    };
    let committed = consumer.commit().await;
    Ok(consumed.and(committed).and(consumer.leave().await)?)
}

/// Topic, partition and record.
type Located<'a> = (&'a str, u32, &'a Record);

fn located(delivery: &Delivery) -> Located<'_> {
    let partition = delivery.partition();
    (partition.topic(), partition.number(), &delivery.record)
}

/// Removes a partition from `ends` at its last record. Returns `true` if it was the last partition.
fn ends_last_partition(ends: &mut BTreeMap<(TopicId, u32), u64>, delivery: &Delivery) -> bool {
    let partition = delivery.partition();
    let key = (partition.log().topic_id(), partition.number());
    let is_last = ends
        .get(&key)
        .is_some_and(|end| delivery.record.offset + 1 >= *end);
    is_last && ends.remove(&key).is_some() && ends.is_empty()
}

fn options(args: &ConsumeArgs) -> Result<ConsumerOptions, Failure> {
    let mut options = ConsumerOptions::default();
    let start: Option<StartAt> = if let Place::At(start) = args.from {
        Some(start)
    } else {
        None
    };
    options.start = start.ok_or_else(|| {
        let cause = "a group begins at earliest, latest or a time";
        Failure::new(codes::BAD_PARAMETER, cause)
            .with_remedy("set its offsets with `rivven-node group reset`")
    })?;
    options.out_of_range = match args.out_of_range {
        Policy::Fail => OutOfRange::Fail,
        Policy::Earliest => OutOfRange::Earliest,
        Policy::Latest => OutOfRange::Latest,
    };
    Ok(options)
}

impl Printer<'_> {
    /// Number of records that may still be printed.
    fn left(&self) -> usize {
        let left = self.args.count.map(|count| count.saturating_sub(self.printed));
        left.and_then(|left| left.try_into().ok()).unwrap_or(usize::MAX)
    }

    /// Prints records. Returns whether more records should be printed.
    fn print<'a>(&mut self, records: impl Iterator<Item = Located<'a>>) -> bool {
        let records = records.take(self.left());
        let separator = self.args.key_separator.as_deref();
        self.out.together(|out| {
            for record in records {
                print_record(out, separator, record);
                self.printed += 1;
            }
        });
        !self.out.is_lost() && self.left() > 0
    }
}

/// Prints the key too if there is a `separator`.
fn print_record(out: &mut Output, separator: Option<&str>, (topic, partition, record): Located<'_>) {
    if out.is_json() {
        let mut body = RecordBody::new(partition, record);
        body.topic = Some(topic.to_owned());
        return out.json_line(&body);
    }
    let key = separator.and(record.key.as_deref()).unwrap_or_default();
    let separator = separator.unwrap_or_default();
    let value = &record.value[..];
    match out.is_terminal() {
        // Escape control characters, so that a record cannot control the terminal.
        true => {
            let [key, value] = [key, value].map(|bytes| printable(&String::from_utf8_lossy(bytes)));
            out.line(format_args!("{key}{separator}{value}"));
        }
        false => out.raw(&[key, separator.as_bytes(), value, b"\n"]),
    }
}
