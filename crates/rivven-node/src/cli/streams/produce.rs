//! `rivven-node produce`: appends the lines of standard input.

use std::{
    collections::VecDeque,
    io::{self, BufRead, Read as _},
};

use bytes::Bytes;
use clap::Args;
use rivven_admin::RecordBody;
use rivven_log::{LogClient, MAX_RECORD_BYTES, NewRecord, Producer, Receipt};
use tokio::sync::mpsc;

use crate::cli::{
    failure::Failure,
    kv::connection::{ConnectArgs, connect_or_dev},
    output::Output,
    runtime::block_on,
};

/// Most records, and most of their bytes, that are not acknowledged yet.
const MAX_IN_FLIGHT: usize = 8_192;
const MAX_BYTES_IN_FLIGHT: usize = 32 << 20;

/// Most lines that are read ahead.
const MAX_LINES: usize = 64;

/// Longest line. JSON needs up to six bytes for one.
const MAX_LINE_BYTES: u64 = 7 * MAX_RECORD_BYTES as u64;

#[derive(Clone, Debug, Args)]
pub(crate) struct ProduceArgs {
    /// Topic to append to.
    topic: String,
    /// Partition of all records. Default: that of the key; without a key, each in turn.
    #[arg(short, long, value_name = "NUMBER")]
    partition: Option<u32>,
    /// Key of all records.
    #[arg(short, long, conflicts_with_all = ["key_separator", "json"])]
    key: Option<String>,
    /// Text that ends the key at the beginning of each line; `\t` is a tab. A line without it has no key.
    #[arg(short = 'K', long, value_name = "TEXT", conflicts_with = "json")]
    #[arg(value_parser = separator)]
    key_separator: Option<String>,
    /// Header of all records. May be repeated.
    #[arg(short = 'H', long, value_name = "NAME=VALUE", value_parser = header)]
    header: Vec<(String, String)>,
    /// Read each line as JSON with `value`, and optionally `key`, `headers`, `producer_time_ms` and `partition`, as
    /// `consume -o json` prints it.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: ConnectArgs,
}

pub(super) fn separator(text: &str) -> Result<String, &'static str> {
    Some(text.replace("\\t", "\t"))
        .filter(|text| !text.is_empty())
        .ok_or("a separator must not be empty")
}

fn header(text: &str) -> Result<(String, String), String> {
    let (name, value) = text
        .split_once('=')
        .ok_or_else(|| format!("`{text}` is not NAME=VALUE"))?;
    Ok((name.to_owned(), value.to_owned()))
}

/// With `-o json`, prints the place of each record once it is stored.
pub(crate) fn run(args: &ProduceArgs, out: &mut Output) -> Result<(), Failure> {
    block_on(async {
        let client = connect_or_dev(&args.connection).await?;
        args.connection.announce();
        let logs = LogClient::from(&client).with_timeout(args.connection.timeout);
        let produced = async { produce(&logs.producer(&args.topic).await?, args, out).await }.await;
        client.shutdown().await;
        produced
    })
}

async fn produce(producer: &Producer, args: &ProduceArgs, out: &mut Output) -> Result<(), Failure> {
    let (sender, mut lines) = mpsc::channel(MAX_LINES);
    std::thread::Builder::new().spawn(move || read_lines(io::stdin().lock(), &sender))?;
    let mut receipts = VecDeque::<(u64, usize, Receipt)>::new();
    let mut bytes = 0;
    let mut number = 0;
    let mut stored = 0_u64;
    let mut failed = None::<(u64, Failure)>;
    let mut is_open = true;
    // After a failure, the records in flight are still counted.
    while is_open && failed.is_none() || !receipts.is_empty() {
        let has_room = receipts.len() < MAX_IN_FLIGHT && bytes < MAX_BYTES_IN_FLIGHT;
        tokio::select! {
            biased;
            Some((line, size, result)) = first(&mut receipts) => {
                bytes -= size;
                match result {
                    Ok(place) if out.is_json() => {
                        stored += 1;
                        out.json_line(&serde_json::json!({ "partition": place.partition, "offset": place.offset }));
                    }
                    Ok(_) => stored += 1,
                    Err(error) => failed = failed.filter(|(first, _)| *first < line).or(Some((line, error.into()))),
                }
            }
            line = lines.recv(), if is_open && failed.is_none() && has_room => {
                (number, is_open) = (number + 1, line.is_some());
                let size = line.iter().flatten().map(Bytes::len).sum();
                match submit(producer, args, line).await {
                    Ok(Some(receipt)) => {
                        bytes += size;
                        receipts.push_back((number, size, receipt));
                    }
                    Ok(None) => {}
                    Err(failure) => failed = Some((number, failure)),
                }
            }
        }
    }
    if let Some((line, failure)) = failed {
        return Err(failure.after(&format!(
            "line {line} has failed, and {stored} records are stored: "
        )));
    }
    if out.is_terminal() && !out.is_json() {
        out.line(format_args!(
            "appended {stored} record{} to {}",
            if stored == 1 { "" } else { "s" },
            args.topic
        ));
    }
    Ok(())
}

/// Waits for the oldest receipt, and removes it.
async fn first(
    receipts: &mut VecDeque<(u64, usize, Receipt)>,
) -> Option<(u64, usize, <Receipt as Future>::Output)> {
    let result = (&mut receipts.front_mut()?.2).await;
    receipts.pop_front().map(|(line, size, _)| (line, size, result))
}

/// Submits the record of a line. An empty line has none.
async fn submit(
    producer: &Producer,
    args: &ProduceArgs,
    line: Option<io::Result<Bytes>>,
) -> Result<Option<Receipt>, Failure> {
    let line = line
        .transpose()
        .map_err(|error| Failure::usage("bad-record", error))?;
    let Some(line) = line.filter(|line| !line.is_empty()) else {
        return Ok(None);
    };
    let (partition, record) = record_of(args, line).map_err(|cause| Failure::usage("bad-record", cause))?;
    let log = match args.partition.or(partition) {
        Some(partition) => producer.partition(partition).await?,
        None => producer.partition_for(&record).await?,
    };
    Ok(Some(log.submit(record).await?))
}

fn record_of(args: &ProduceArgs, mut line: Bytes) -> Result<(Option<u32>, NewRecord), String> {
    let (partition, mut record) = if args.json {
        let json = line.strip_prefix(b"\xef\xbb\xbf").unwrap_or(&line);
        let body: RecordBody = serde_json::from_slice(json).map_err(|error| {
            format!("it is no record: {error}; write {{\"key\":\"ann\",\"value\":\"pizza\"}}")
        })?;
        (body.partition, body.into_record()?)
    } else {
        let key = args.key_separator.as_ref().and_then(|separator| {
            let at = line
                .windows(separator.len())
                .position(|part| part == separator.as_bytes())?;
            Some(line.split_to(at + separator.len()).slice(..at))
        });
        let mut record = NewRecord::new(line);
        record.key = key.or_else(|| args.key.clone().map(Bytes::from));
        (None, record)
    };
    record.headers.extend(
        args.header
            .iter()
            .map(|(name, value)| (name.clone(), value.clone().into())),
    );
    Ok((partition, record))
}

/// Sends each line without its end, which is LF or CRLF, until the input ends or fails.
fn read_lines(mut input: impl BufRead, lines: &mpsc::Sender<io::Result<Bytes>>) {
    loop {
        let mut line = Vec::new();
        let line = match input.by_ref().take(MAX_LINE_BYTES).read_until(b'\n', &mut line) {
            Ok(0) => return,
            Ok(size) if size as u64 == MAX_LINE_BYTES => Err(io::Error::other(format!(
                "it is too long; a record has at most {MAX_RECORD_BYTES} bytes"
            ))),
            Ok(_) => {
                if line.pop_if(|end| *end == b'\n').is_some() {
                    line.pop_if(|end| *end == b'\r');
                }
                Ok(line.into())
            }
            Err(error) => Err(error),
        };
        let has_failed = line.is_err();
        if lines.blocking_send(line).is_err() || has_failed {
            return;
        }
    }
}
