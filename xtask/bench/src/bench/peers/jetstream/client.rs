//! Client of JetStream: one connection, with one subscription for answers and one for records.
//!
//! Answers are taken in the order of the requests. That holds for the appends to one stream. Other requests that are
//! in flight together only need all their answers to be good.

use std::{
    collections::VecDeque,
    net::Ipv4Addr,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use anyhow::{Context as _, Result, bail, ensure};
use bytes::{Buf as _, Bytes, BytesMut};
use serde_json::{Value, json};
use tokio::{
    io::AsyncReadExt as _,
    net::TcpStream,
    sync::watch,
    time::{Instant, sleep},
};

use crate::bench::{
    peers::{
        tasks::OwnedTasks,
        tls::{self, PeerTls},
    },
    tcp,
};

/// Number of records that a producer keeps unacknowledged.
const RECORDS_IN_FLIGHT: usize = 4_096;

/// Number of records that a consumer asks for at a time. Two such requests are open.
const BATCH: usize = 5_000;

/// Number of streams that are created at a time.
const CREATED_TOGETHER: usize = 50;

/// Pause before a request is repeated whose subject the server did not know yet, and the limit of all repetitions.
const RETRY_PAUSE: Duration = Duration::from_millis(1);
const RETRY_LIMIT: Duration = Duration::from_secs(10);

/// Number of consumers that [`Client::follow`] creates at most, until one runs on the leader of the stream.
const MAX_PLACEMENTS: u32 = 30;

/// Id of the subscription for answers.
const ANSWERS: &str = "1";

/// Number of the next connection or reader of this process.
static NEXT_ID: AtomicU64 = AtomicU64::new(0);

/// Connection, closed on drop.
pub(in crate::bench) struct Client {
    connection: tcp::Client,
    /// Subject of the answers.
    answers: String,
    /// Subject of the records.
    records: String,
    deliveries: watch::Receiver<Deliveries>,
    /// Makes the names of subjects and consumers unique.
    id: u64,
    _tasks: OwnedTasks,
}

/// Messages of the subscription for records, so far.
#[derive(Clone, Default)]
pub(in crate::bench) struct Deliveries {
    pub(in crate::bench) records: usize,
    /// Number of requests for records that have failed.
    refusals: usize,
    /// Subject that acknowledges the last record.
    last_ack: String,
}

impl Client {
    pub(super) async fn open(port: u16, peer_tls: &PeerTls) -> Result<Self> {
        let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await?;
        let id = NEXT_ID.fetch_add(1, Ordering::Relaxed);
        // The server greets with one line, and the handshake follows.
        while stream.read_u8().await? != b'\n' {}
        let stream = tls::secure(stream, Some(peer_tls)).await?;
        let tasks = OwnedTasks::current();
        let (published, deliveries) = watch::channel(Deliveries::default());
        let mut current = Deliveries::default();
        let connection = tcp::Client::with_decoder(stream, &tasks.0, move |read, connection| {
            let before = current.records + current.refusals;
            let answer = next_answer(read, &mut current, || connection.send(&[b"PONG\r\n".as_slice()]));
            if current.records + current.refusals > before {
                published.send_replace(current.clone());
            }
            answer
        });
        let answers = format!("answers.{id}");
        let records = format!("records.{id}");
        // With these options, a request to an unknown subject is refused, and not dropped.
        let options = json!({"verbose": false, "headers": true, "no_responders": true});
        let greeting = format!("CONNECT {options}\r\nSUB {answers} {ANSWERS}\r\nSUB {records} 2\r\n");
        connection.send(&[greeting.as_bytes()]);
        Ok(Self {
            connection,
            answers,
            records,
            deliveries,
            id,
            _tasks: tasks,
        })
    }

    /// Creates streams in files on three servers. The subject of each is its name.
    pub(in crate::bench) async fn create_streams(&self, names: &[String]) -> Result<()> {
        for together in names.chunks(CREATED_TOGETHER) {
            let mut answers = Vec::new();
            for name in together {
                let config = json!({"name": name, "subjects": [name], "storage": "file", "num_replicas": 3});
                answers.push(self.request(
                    &format!("$JS.API.STREAM.CREATE.{name}"),
                    config.to_string().as_bytes(),
                ));
            }
            for answer in answers {
                answer.await?;
            }
        }
        Ok(())
    }

    pub(super) async fn stream_info(&self, stream: &str) -> Result<Value> {
        self.manage(&format!("STREAM.INFO.{stream}"), "").await
    }

    pub(in crate::bench) async fn append(&self, stream: &str, record: &[u8]) -> Result<()> {
        self.request(stream, record).await.map(drop)
    }

    /// Appends to a new stream, whose subject may not have reached this server yet.
    pub(in crate::bench) async fn append_first(&self, stream: &str, record: &[u8]) -> Result<()> {
        let began = Instant::now();
        loop {
            let appended = self.append(stream, record).await;
            if appended.is_ok() || began.elapsed() > RETRY_LIMIT {
                return appended;
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Appends a record `count` times, with many in flight.
    pub(in crate::bench) async fn produce(&self, stream: &str, record: &[u8], count: usize) -> Result<()> {
        let mut in_flight = VecDeque::with_capacity(RECORDS_IN_FLIGHT);
        for _ in 0..count {
            in_flight.push_back(self.request(stream, record));
            if in_flight.len() == RECORDS_IN_FLIGHT
                && let Some(oldest) = in_flight.pop_front()
            {
                oldest.await?;
            }
        }
        for answer in in_flight {
            answer.await?;
        }
        Ok(())
    }

    /// Reads the first `count` records, while nothing else reads on the connections to the `servers`.
    ///
    /// A reader is a consumer in the memory of one server. A `group` is a durable consumer with three replicas.
    /// JetStream places a consumer at random, and reading at its server saves a hop.
    pub(in crate::bench) async fn consume(
        &self,
        servers: &[Self],
        stream: &str,
        count: usize,
        group: Option<&str>,
    ) -> Result<()> {
        let name = match group {
            Some(group) => group.to_owned(),
            None => format!("reader-{}", NEXT_ID.fetch_add(1, Ordering::Relaxed)),
        };
        let config = match group {
            Some(_) => json!({"durable_name": name, "ack_policy": "all", "max_ack_pending": 4 * BATCH}),
            None => json!({"name": name, "ack_policy": "none", "mem_storage": true, "num_replicas": 1}),
        };
        let consumer = self.create_consumer(stream, &name, config).await?;
        let server = servers
            .get(leader_of(&consumer)?)
            .context("the leader is unknown")?;
        server.pull(stream, &name, count, group.is_some()).await
    }

    /// Takes `count` records from the consumer `name`. A group acknowledges all records so far after each batch, and does
    /// not wait for the confirmation.
    async fn pull(&self, stream: &str, name: &str, count: usize, is_group: bool) -> Result<()> {
        let mut deliveries = self.deliveries.clone();
        let mut last = deliveries.borrow_and_update().clone();
        let first = last.records;
        let next = format!("$JS.API.CONSUMER.MSG.NEXT.{stream}.{name}");
        let began = Instant::now();
        let mut asked = 0;
        let mut received = 0;
        let mut acknowledged = 0;
        while received < count {
            // Until a record has arrived, one request is open, so that a refusal names it.
            while asked < count && (asked == 0 || (received > 0 && asked <= received + BATCH)) {
                let batch = BATCH.min(count - asked);
                self.publish(&next, &self.records, batch.to_string().as_bytes());
                asked += batch;
            }
            deliveries.changed().await?;
            let refusals = last.refusals;
            last = deliveries.borrow_and_update().clone();
            received = last.records - first;
            if last.refusals > refusals {
                ensure!(
                    received == 0 && began.elapsed() < RETRY_LIMIT,
                    "JetStream refuses to deliver"
                );
                asked = 0;
                sleep(RETRY_PAUSE).await;
            }
            if is_group && received >= count.min(acknowledged + BATCH) {
                self.publish(&last.last_ack, "", &[]);
                acknowledged = received;
            }
        }
        Ok(())
    }

    /// Has every later record of `stream` pushed to this connection, and counted.
    pub(in crate::bench) async fn follow(&self, stream: &str) -> Result<watch::Receiver<Deliveries>> {
        let info = self.stream_info(stream).await?;
        // JetStream places a consumer at random. On the leader of the stream it saves a hop.
        for placement in 0..MAX_PLACEMENTS {
            let name = format!("follower-{}-{placement}", self.id);
            let config = json!({
                "name": name, "deliver_subject": self.records, "deliver_policy": "new",
                "ack_policy": "none", "mem_storage": true, "num_replicas": 1,
            });
            let consumer = self.create_consumer(stream, &name, config).await?;
            if consumer.pointer("/cluster/leader") == info.pointer("/cluster/leader") {
                return Ok(self.deliveries.clone());
            }
            self.manage(&format!("CONSUMER.DELETE.{stream}.{name}"), "")
                .await?;
        }
        bail!("JetStream places no consumer on the leader of {stream}")
    }

    async fn create_consumer(&self, stream: &str, name: &str, config: Value) -> Result<Value> {
        let body = json!({"stream_name": stream, "config": config}).to_string();
        self.manage(&format!("CONSUMER.CREATE.{stream}.{name}"), &body)
            .await
    }

    async fn manage(&self, operation: &str, body: &str) -> Result<Value> {
        let answer = self
            .request(&format!("$JS.API.{operation}"), body.as_bytes())
            .await?;
        Ok(serde_json::from_slice(&answer)?)
    }

    /// Sends a request at once. The future returns its answer, unless that is an error.
    fn request(&self, subject: &str, body: &[u8]) -> impl Future<Output = Result<Bytes>> + use<> {
        let head = head(subject, &self.answers, body);
        let answer = self.connection.request(&[head.as_bytes(), body, b"\r\n"]);
        async move {
            let answer = answer.await?;
            let text = str::from_utf8(&answer)?;
            ensure!(
                text.starts_with('{') && !text.contains("\"error\""),
                "JetStream refuses: {text}"
            );
            Ok(answer)
        }
    }

    fn publish(&self, subject: &str, reply_to: &str, body: &[u8]) {
        self.connection
            .send(&[head(subject, reply_to, body).as_bytes(), body, b"\r\n"]);
    }
}

/// Index of the server that leads the stream or consumer which `info` describes.
pub(super) fn leader_of(info: &Value) -> Result<usize> {
    let leader = info.pointer("/cluster/leader").and_then(Value::as_str);
    Ok(leader.context("there is no leader")?.parse()?)
}

fn head(subject: &str, reply_to: &str, body: &[u8]) -> String {
    format!("PUB {subject} {reply_to} {}\r\n", body.len())
}

/// Takes complete messages from `read` up to the next answer, and counts the others in `deliveries`. An error of the
/// server counts as an answer, so that a caller reports it.
fn next_answer(read: &mut BytesMut, deliveries: &mut Deliveries, pong: impl Fn()) -> Result<Option<Bytes>> {
    while let Some(line) = read.split_inclusive(|byte| *byte == b'\n').next() {
        if !line.ends_with(b"\n") {
            break;
        }
        let line_bytes = line.len();
        let mut words = str::from_utf8(line)?.split_ascii_whitespace();
        match words.next() {
            Some("PING") => pong(),
            Some("INFO") => {}
            // The verb, the subject, the subscription, perhaps a subject for the reply, and the size.
            Some(verb @ ("MSG" | "HMSG")) => {
                let size: usize = words.next_back().context("a message has no size")?.parse()?;
                let body_bytes = size + "\r\n".len();
                if read.len() < line_bytes + body_bytes {
                    break;
                }
                if words.nth(1) == Some(ANSWERS) {
                    read.advance(line_bytes);
                    return Ok(Some(read.split_to(body_bytes).freeze()));
                }
                // Only a status has headers.
                if verb == "HMSG" {
                    deliveries.refusals += 1;
                } else {
                    deliveries.records += 1;
                    words
                        .next()
                        .unwrap_or_default()
                        .clone_into(&mut deliveries.last_ack);
                }
                read.advance(body_bytes);
            }
            _ => return Ok(Some(read.split_to(line_bytes).freeze())),
        }
        read.advance(line_bytes);
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn messages_are_sorted_however_the_bytes_arrive() {
        let input = "PING\r\nMSG s 2 ack.1 2\r\nx\n\r\nHMSG records 2 3 3\r\n503\r\nMSG answers 1 2\r\n{}\r\n-ERR 'slow'\r\n";
        for chunk_bytes in 1..=input.len() {
            let mut read = BytesMut::new();
            let mut deliveries = Deliveries::default();
            let mut answers = Vec::new();
            let pongs = Cell::new(0);
            for chunk in input.as_bytes().chunks(chunk_bytes) {
                read.extend_from_slice(chunk);
                while let Some(answer) =
                    next_answer(&mut read, &mut deliveries, || pongs.set(pongs.get() + 1)).unwrap()
                {
                    answers.push(answer);
                }
            }
            assert_eq!(answers, ["{}\r\n", "-ERR 'slow'\r\n"]);
            assert_eq!([deliveries.records, deliveries.refusals, pongs.get()], [1, 1, 1]);
            assert_eq!(deliveries.last_ack, "ack.1");
        }
    }
}
