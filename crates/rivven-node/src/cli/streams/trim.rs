//! `rivven-node topic trim`: deletes old records.

use clap::Args;
use futures_util::{StreamExt as _, stream};
use rivven_consumer::StartAt;
use rivven_log::{LogClient, LogError, PartitionLog};
use rivven_types::codes;

use super::place::{AT_ONCE, Place};
use crate::cli::{
    failure::Failure,
    kv::connection::{ConnectArgs, connect_with},
    output::{Output, joined, table},
    runtime::block_on,
};

#[derive(Clone, Debug, Args)]
pub(crate) struct TrimArgs {
    /// Name of the topic.
    topic: String,
    /// Delete the records before this place: an offset, a time, -N to keep the last N records, or latest to keep none.
    ///
    /// A time is an age such as 7d, a date such as 2026-12-24 (UTC), or @MS with milliseconds since 1970.
    #[arg(long, value_name = "PLACE", value_parser = Place::parse, allow_negative_numbers = true)]
    before: Place,
    /// Trim only this partition. Required if --before is an offset and the topic has several partitions.
    #[arg(short, long, value_name = "NUMBER")]
    partition: Option<u32>,
    /// Show what would be deleted, and change nothing.
    #[arg(long)]
    plan: bool,
    #[command(flatten)]
    connection: ConnectArgs,
}

#[derive(serde::Serialize)]
struct Trimmed {
    partition: u32,
    deleted: u64,
    start: u64,
}

struct Untrimmed {
    partition: u32,
    error: LogError,
}

pub(crate) fn run(args: &TrimArgs, out: &mut Output) -> Result<(), Failure> {
    let results = block_on(async {
        let server = args.connection.server();

        let config = server.config_or_host(args.connection.timeout).await?;
        let client = connect_with(config, &args.connection).await?;
        args.connection.announce();
        let trimmed = Box::pin(trim(
            &LogClient::from(&client).with_timeout(args.connection.timeout),
            args,
        ))
        .await;
        client.shutdown().await;
        trimmed
    })?;
    let mut partitions = Vec::new();
    let mut failures = Vec::new();
    for result in results {
        match result {
            Ok(trimmed) => partitions.push(trimmed),
            Err(failure) => failures.push(failure),
        }
    }
    if let Some(Untrimmed { error, .. }) = failures.first() {
        if partitions.is_empty() || args.plan {
            return Err(error.clone().into());
        }
        let numbers = joined(failures.iter().map(|failure| failure.partition), ", ");
        let step = format!("the other partitions are trimmed, so repeat the command for {numbers}");
        return Err(Failure::of(error).and_remedy(step));
    }
    if !out.json(&serde_json::json!({ "partitions": partitions, "is_plan": args.plan })) {
        let mut rows = table(["PARTITION", "DELETED", "START"]);
        for Trimmed {
            partition,
            deleted,
            start,
        } in partitions
        {
            rows.add_row([u64::from(partition), deleted, start]);
        }
        out.table(rows);
        if args.plan {
            out.line("nothing was changed");
        }
    }
    Ok(())
}

/// Trims the chosen partitions, and returns the result of each. If one partition fails, the others are still trimmed.
/// That may free the disk space that the failed partition needs.
async fn trim(client: &LogClient, args: &TrimArgs) -> Result<Vec<Result<Trimmed, Untrimmed>>, Failure> {
    let logs = match args.partition {
        Some(partition) => vec![client.partition(&args.topic, partition).await?],
        None => client.partitions(&args.topic).await?,
    };
    if logs.len() > 1 && matches!(args.before, Place::Offset(_)) {
        return Err(
            Failure::new(codes::BAD_PARAMETER, "each partition has offsets of its own")
                .with_remedy("name one with --partition"),
        );
    }
    let trim = async |log: PartitionLog| {
        let partition = log.partition();
        let trimmed = trim_partition(&log, args).await;
        trimmed.map_err(|error| Untrimmed { partition, error })
    };
    Ok(stream::iter(logs).map(trim).buffered(AT_ONCE).collect().await)
}

async fn trim_partition(log: &PartitionLog, args: &TrimArgs) -> Result<Trimmed, LogError> {
    let available = log.deletable_offsets().await?;
    let offset = match args.before {
        Place::At(StartAt::Earliest) => available.start,
        Place::At(StartAt::Latest) => available.end,
        Place::At(StartAt::TimeMs(time_ms)) => log.offset_at_time_within(available.clone(), time_ms).await?,
        Place::Last(count) => available.end.saturating_sub(count).max(available.start),
        other => other.offset_in(log).await?,
    };
    let start = match args.plan {
        true if offset > available.end => return Err(LogError::OffsetOutOfRange { offset, available }),
        true => offset.max(available.start),
        false => log.delete_before(offset).await?,
    };
    Ok(Trimmed {
        partition: log.partition(),
        deleted: start.saturating_sub(available.start),
        start,
    })
}
