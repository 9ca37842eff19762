//! `rivven-node produce`: appends the lines of standard input, or whole files.

mod input;
mod resume;

use std::{collections::VecDeque, io, path::PathBuf};

use bytes::Bytes;
use clap::Args;
use rivven_admin::RecordBody;
use rivven_cluster::Outcome;
use rivven_log::{Appended, LogClient, LogError, NewRecord, Producer, Receipt};
use tokio::sync::mpsc;

use self::{
    input::{Lines, read_file},
    resume::{Point, Resume},
};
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

#[derive(Clone, Debug, Args)]
pub(crate) struct ProduceArgs {
    /// Topic to append to.
    topic: String,
    /// Append each of these files as one record, unchanged. Default: each line of standard input.
    #[arg(long, value_name = "FILE", num_args = 1.., conflicts_with_all = ["key_separator", "json", "delimiter", "raw"])]
    files: Vec<PathBuf>,
    /// Text that ends a record instead of a line end. It knows `\n`, `\r`, `\t` and `\0`.
    #[arg(short = 'D', long, value_name = "TEXT", value_parser = delimiter, allow_hyphen_values = true)]
    delimiter: Option<String>,
    /// Keep a byte-order mark, and do not convert UTF-16.
    #[arg(long)]
    raw: bool,
    /// Skip the records that a failed run has stored. Its error has the token. Give the same input from its beginning.
    #[arg(long, value_name = "TOKEN")]
    resume: Option<Resume>,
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

fn delimiter(text: &str) -> Result<String, &'static str> {
    let escapes = [("\\n", "\n"), ("\\r", "\r"), ("\\0", "\0")];
    let unescaped = escapes.iter().fold(separator(text)?, |text, (escape, meant)| {
        text.replace(escape, meant)
    });
    // An unknown escape would never match, and make one record of the whole input.
    match unescaped.contains('\\') {
        true => {
            Err("it knows only \\n, \\r, \\t and \\0; let the shell write other characters, as in $'\\x1e'")
        }
        false => Ok(unescaped),
    }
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
    let input = args.clone();
    std::thread::Builder::new().spawn(move || {
        if let Err(error) = read_input(&input, &sender) {
            let _ = sender.blocking_send(Err(error));
        }
    })?;
    let mut run = Run {
        resume: args.resume.clone().unwrap_or_default(),
        point: Point::first(&args.topic),
        ..Run::default()
    };
    let mut is_open = true;
    // After a failure, the records in flight are still counted.
    while is_open && run.failed.is_none() || !run.in_flight.is_empty() {
        let has_room = run.in_flight.len() < MAX_IN_FLIGHT && run.bytes_in_flight < MAX_BYTES_IN_FLIGHT;
        let takes_lines = is_open && run.failed.is_none() && has_room;
        tokio::select! {
            biased;
            Some((sent, result)) = first(&mut run.in_flight) => {
                if let (Ok(place), true) = (&result, out.is_json()) {
                    out.json_line(&serde_json::json!({ "partition": place.partition, "offset": place.offset }));
                }
                run.handle_receipt(&sent, result);
            }
            line = lines.recv(), if takes_lines => match line {
                Some(line) => run.handle_line(producer, args, line).await?,
                None => is_open = false,
            },
        }
    }
    let stored = run.finish(args)?;
    if out.is_terminal() && !out.is_json() {
        let plural = if stored == 1 { "" } else { "s" };
        out.line(format_args!("appended {stored} record{plural} to {}", args.topic));
    }
    Ok(())
}

/// Progress of the command.
#[derive(Default)]
struct Run {
    /// Number of the last line, empty ones included.
    line: u64,
    /// Point after the last record that was read.
    point: Point,
    in_flight: VecDeque<Sent>,
    bytes_in_flight: usize,
    resume: Resume,
    stored: u64,
    /// Number of records whose outcome is unknown.
    unknown: u64,
    /// Failure of the earliest line.
    failed: Option<Failed>,
}

struct Sent {
    line: u64,
    before: Point,
    bytes: usize,
    receipt: Receipt,
}

struct Failed {
    line: u64,
    before: Point,
    failure: Failure,
}

impl Run {
    /// Submits the record of a line, unless the line is empty or an earlier run has stored it.
    async fn handle_line(
        &mut self,
        producer: &Producer,
        args: &ProduceArgs,
        text: io::Result<Bytes>,
    ) -> Result<(), Failure> {
        self.line += 1;
        let line = self.line;
        let before = self.point;
        let text = match text {
            Ok(text) => text,
            Err(error) => {
                let failure = Failure::usage("bad-record", error);
                self.failed = Some(Failed {
                    line,
                    before,
                    failure,
                });
                return Ok(());
            }
        };
        let content = if args.json { text.trim_ascii() } else { &text };
        if content.is_empty() && args.files.is_empty() {
            return Ok(());
        }
        self.point = before.after(&text);
        if self.resume.contradicts(self.point) {
            return Err(other_input());
        }
        if !self.resume.is_stored(before.records) {
            let bytes = text.len();
            match submit(producer, args, text).await {
                Ok(receipt) => {
                    self.bytes_in_flight += bytes;
                    self.in_flight.push_back(Sent {
                        line,
                        before,
                        bytes,
                        receipt,
                    });
                }
                Err(failure) => {
                    self.failed = Some(Failed {
                        line,
                        before,
                        failure,
                    })
                }
            }
        }
        Ok(())
    }

    /// Counts a result. They arrive in the order of the lines.
    fn handle_receipt(&mut self, sent: &Sent, result: Result<Appended, LogError>) {
        self.bytes_in_flight -= sent.bytes;
        let follows_failure = self.failed.as_ref().is_some_and(|failed| failed.line < sent.line);
        match result {
            Ok(_) => {
                self.stored += 1;
                self.resume
                    .later
                    .extend(follows_failure.then_some(sent.before.records));
            }
            Err(error) => {
                self.unknown += u64::from(error.outcome() == Outcome::Unknown);
                if !follows_failure {
                    self.failed = Some(Failed {
                        line: sent.line,
                        before: sent.before,
                        failure: error.into(),
                    });
                }
            }
        }
    }

    /// Number of the stored records, or the failure with the way to resume.
    fn finish(mut self, args: &ProduceArgs) -> Result<u64, Failure> {
        let Some(Failed {
            line,
            before,
            failure,
        }) = self.failed
        else {
            let is_complete = self.point.records >= self.resume.gap.records;
            return is_complete.then_some(self.stored).ok_or_else(other_input);
        };
        self.resume.advance(before);
        let place = match (
            usize::try_from(line - 1)
                .ok()
                .and_then(|index| args.files.get(index)),
            &args.delimiter,
        ) {
            (Some(file), _) => format!("file {}", file.display()),
            (None, Some(_)) => format!("record {line}"),
            (None, None) => format!("line {line}"),
        };
        let mut text = format!("{place} has failed, and {} records are stored", self.stored);
        if !self.resume.later.is_empty() {
            text += &format!(", {} later lines too", self.resume.later.len());
        }
        if self.unknown > 0 {
            text += &format!(
                ". {} more may be stored, and would become duplicates",
                self.unknown
            );
        }
        if self.resume != Resume::default() {
            text += &format!(
                " (to go on, give the same input again with `--resume {}`)",
                self.resume
            );
        }
        Err(failure.after(&format!("{text}: ")))
    }
}

fn other_input() -> Failure {
    let message = "the token of --resume is of another input or topic, so nothing was stored; give the same input from its beginning";
    Failure::usage("bad-parameter", message)
}

/// Waits for the oldest receipt, and removes it.
async fn first(in_flight: &mut VecDeque<Sent>) -> Option<(Sent, Result<Appended, LogError>)> {
    let result = (&mut in_flight.front_mut()?.receipt).await;
    in_flight.pop_front().map(|sent| (sent, result))
}

async fn submit(producer: &Producer, args: &ProduceArgs, line: Bytes) -> Result<Receipt, Failure> {
    let (partition, record) = record_of(args, line).map_err(|cause| Failure::usage("bad-record", cause))?;
    let log = match args.partition.or(partition) {
        Some(partition) => producer.partition(partition).await?,
        None => producer.partition_for(&record).await?,
    };
    Ok(log.submit(record).await?)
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

/// Sends the text of each record, until the input ends or fails, or the command does.
fn read_input(args: &ProduceArgs, sender: &mpsc::Sender<io::Result<Bytes>>) -> io::Result<()> {
    let texts: Box<dyn Iterator<Item = _>> = match args.files.is_empty() {
        true => Box::new(Lines::new(
            io::stdin().lock(),
            args.delimiter.as_deref(),
            args.raw,
        )?),
        false => Box::new(args.files.iter().map(|path| read_file(path))),
    };
    for text in texts {
        if sender.blocking_send(Ok(text?)).is_err() {
            break;
        }
    }
    Ok(())
}
