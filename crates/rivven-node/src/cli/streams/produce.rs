//! `rivven-node produce`: appends the lines of standard input, or whole files.

mod args;
mod input;
mod progress;
mod resume;
mod rounds;

use std::collections::VecDeque;

use bytes::Bytes;
use rivven_cluster::Outcome;
use rivven_log::{Appended, LogClient, LogError, Producer, Receipt};
use rivven_types::codes;

pub(crate) use self::args::{ProduceArgs, separator};
use self::resume::{Point, Resume};
use crate::cli::{
    failure::Failure,
    kv::connection::connect,
    output::{Output, counted},
    runtime::block_on,
};

/// Limits on the number and the total size of the records that are sent but not yet acknowledged.
const MAX_IN_FLIGHT: usize = 8_192;
const MAX_BYTES_IN_FLIGHT: usize = 32 << 20;

/// Runs `produce`. With `-o json`, prints the partition and offset of each record once it is stored.
pub(crate) fn run(args: &ProduceArgs, out: &mut Output) -> Result<(), Failure> {
    args.check_files()?;
    let stored = block_on(async {
        let client = connect(&args.connection).await?;
        args.connection.announce();
        let logs = LogClient::from(&client).with_timeout(args.connection.timeout);
        let produced = async {
            let producer = logs.producer(&args.topic).await?;
            match &args.progress {
                Some(path) => Box::pin(rounds::produce(&producer, args, path, out)).await,
                None => produce(&producer, args, out).await,
            }
        };
        let produced = produced.await;
        client.shutdown().await;
        produced
    })?;
    if out.is_terminal() && !out.is_json() {
        out.line(format_args!(
            "appended {} to {}",
            counted(stored, "record"),
            args.topic
        ));
    }
    Ok(())
}

/// Appends the records of the input, with many of them in flight at a time. Returns the number of records that were
/// stored.
async fn produce(producer: &Producer, args: &ProduceArgs, out: &mut Output) -> Result<u64, Failure> {
    let mut lines = args.texts()?;
    let mut run = Run {
        resume: args.resume.clone().unwrap_or_default(),
        point: Point::first(&args.topic),
        ..Run::default()
    };
    let mut is_open = true;
    // After a failure, keep waiting for the records in flight, so that their results are counted.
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
    run.finish(args)
}

/// State of a running `produce` command: how far it has read the input, and what has become of the records.
#[derive(Default)]
struct Run {
    /// Number of the last line that was read, counting empty lines.
    line: u64,
    /// Position in the input after the last record that was read.
    point: Point,
    in_flight: VecDeque<Sent>,
    bytes_in_flight: usize,
    resume: Resume,
    stored: u64,
    /// Number of records whose outcome is unknown.
    unknown: u64,
    /// Failure of the earliest input line that has failed.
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
        text: Result<Bytes, Failure>,
    ) -> Result<(), Failure> {
        self.line += 1;
        let line = self.line;
        let before = self.point;
        let text = match text {
            Ok(text) => text,
            Err(failure) => {
                self.failed = Some(Failed {
                    line,
                    before,
                    failure,
                });
                return Ok(());
            }
        };
        if args.is_blank(&text) {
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

    /// Counts the result of one append. Results arrive in the order of the input lines.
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

    /// Returns the number of stored records. If a line has failed, returns an error that tells the user how to resume.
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
        let place = args.place_of(line);
        let verb = if self.stored == 1 { "is" } else { "are" };
        let mut text = format!(
            "{place} has failed, and {} {verb} stored",
            counted(self.stored, "record")
        );
        if !self.resume.later.is_empty() {
            text += ", also from later lines";
        }
        if self.unknown > 0 {
            text += &format!(
                ". {} more may be stored, and would become duplicates, which an import with --progress avoids",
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
    let cause = "the token of --resume is of another input or topic, so nothing was stored";
    let remedy = "give the same input from its beginning";
    Failure::new(codes::BAD_PARAMETER, cause).with_remedy(remedy)
}

/// Waits for the result of the oldest record in `in_flight`, and then removes that record from the queue.
async fn first(in_flight: &mut VecDeque<Sent>) -> Option<(Sent, Result<Appended, LogError>)> {
    let result = (&mut in_flight.front_mut()?.receipt).await;
    in_flight.pop_front().map(|sent| (sent, result))
}

async fn submit(producer: &Producer, args: &ProduceArgs, line: Bytes) -> Result<Receipt, Failure> {
    let (partition, record) = args.record_of(line)?;
    let log = match partition {
        Some(partition) => producer.partition(partition).await?,
        None => producer.partition_for(&record).await?,
    };
    Ok(log.submit(record).await?)
}
