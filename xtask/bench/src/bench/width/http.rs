//! [`Http`]: the requests through our HTTP API. Like the clients of the peers, it decodes no values.

use std::{sync::Arc, time::Duration};

use anyhow::{Context as _, Result, bail, ensure};
use bytes::Bytes;
use futures_util::{FutureExt as _, future::BoxFuture};
use http::Method;
use rivven_node::client::{AdminClient, AnswerStream, Encoded, Operation, ops};
use rivven_transport::TaskGroup;
use serde::Deserialize;
use tokio::sync::Mutex;

use super::{
    api::LEASE_TTL,
    system::{Feed, Request, Seen, Session},
};

/// Time that a long poll, or a request for a lock, may wait. The time limit of a request is twice as long.
const WAIT_MS: u64 = 20_000;

/// Largest page of keys.
const PAGE_KEYS: usize = 1_000;

/// Number of records in each request of a producer.
const RECORDS_PER_REQUEST: usize = 500;

/// Session with one connection, so its callers take turns.
pub(super) struct Http {
    connection: Mutex<Connection>,
    tasks: TaskGroup,
}

struct Connection {
    client: AdminClient,
    /// Lease under which it takes locks.
    lease: Option<u64>,
}

/// Request as the manual writes it.
struct Raw {
    method: Method,
    target: String,
    body: Bytes,
}

/// The fields of all answers that are read. Each answer has some of them.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Answer {
    revision: u64,
    more: bool,
    succeeded: bool,
    lease: u64,
    next_offset: u64,
    end: Option<u64>,
    entries: Vec<Entry>,
}

#[derive(Deserialize)]
struct Entry {
    key: String,
}

impl Http {
    pub(super) fn new(client: AdminClient) -> Self {
        Self {
            connection: Mutex::new(Connection::new(client)),
            tasks: TaskGroup::current(),
        }
    }

    async fn follow_apart(&self, feed: Feed, seen: Arc<Seen>) -> Result<()> {
        let client = self.connection.lock().await.client.renew(Duration::ZERO);
        let mut connection = Connection::new(client);
        match feed {
            Feed::Key(key) => {
                let stream = connection.client.events(&format!("/v1/watch?key={key}")).await?;
                let mut events = Events {
                    stream,
                    unread: Vec::new(),
                };
                while events.count(b"event: snapshot\n").await? == 0 {}
                self.tasks.spawn(async move {
                    while let Ok(changes) = events.count(b"event: changes\n").await {
                        seen.add(changes);
                    }
                });
            }
            Feed::Topic(topic) => {
                let end = connection.read(&topic, 0, 0).await?.end;
                let mut offset = end.context("the partition has no end yet")?;
                self.tasks.spawn(async move {
                    while let Ok(page) = connection.read(&topic, offset, WAIT_MS).await {
                        seen.add((offset..page.next_offset).count());
                        offset = page.next_offset;
                    }
                });
            }
        }
        Ok(())
    }
}

impl Session for Http {
    fn call(&self, request: Request) -> BoxFuture<'_, Result<()>> {
        async move { self.connection.lock().await.call(request).await }.boxed()
    }

    fn follow(&self, feed: Feed, seen: Arc<Seen>) -> BoxFuture<'_, Result<()>> {
        self.follow_apart(feed, seen).boxed()
    }
}

impl Drop for Http {
    fn drop(&mut self) {
        self.tasks.abort();
    }
}

impl Connection {
    const fn new(client: AdminClient) -> Self {
        Self {
            client: client.with_timeout(Duration::from_millis(2 * WAIT_MS)),
            lease: None,
        }
    }

    async fn call(&mut self, request: Request) -> Result<()> {
        match request {
            Request::Create { key, value } | Request::Put { key, value } => {
                self.send(Method::PUT, format!("/v1/kv/{key}"), value).await?;
            }
            Request::Get { key, bytes, is_local } => {
                let query = if is_local { "?consistency=stale" } else { "" };
                let value = self.send(Method::GET, format!("/v1/kv/{key}{query}"), "").await?;
                ensure!(
                    value.len() == bytes,
                    "{key} has {} bytes, not {bytes}",
                    value.len()
                );
            }
            Request::Txn { guard, keys, value } => {
                let condition = format!(r#"{{"key":"{guard}","exists":true}}"#);
                self.txn(&condition, &keys, &value).await?;
            }
            Request::Fill { keys, value } => self.txn("", &keys, &value).await?,
            Request::List { prefix, count } => self.list(&prefix, count).await?,
            Request::Delete { prefix } => {
                let target = format!("/v1/kv?prefix={prefix}");
                while self.ask(Method::DELETE, target.clone(), "").await?.more {}
            }
            Request::Lease => {
                let lease = self.grant().await?;
                self.send(Method::DELETE, format!("/v1/leases/{lease}"), "")
                    .await?;
            }
            Request::Lock { name } => self.lock(&name).await?,
            Request::CreateTopic {
                topic,
                partitions,
                value,
            } => {
                let settings = r#""replication_factor":3,"settings":{"min-in-sync-replicas":"2"}"#;
                let body = format!(r#"{{"name":"{topic}","partitions":{partitions},{settings}}}"#);
                self.send(Method::POST, "/v1/topics".to_owned(), body).await?;
                self.append(&topic, records(1, partitions - 1, &value)?).await?;
            }
            Request::Append { topic, value } => self.append(&topic, records(1, 0, &value)?).await?,
            Request::Produce { topic, count, value } => {
                for first in (0..count).step_by(RECORDS_PER_REQUEST) {
                    let body = records(RECORDS_PER_REQUEST.min(count - first), 0, &value)?;
                    self.append(&topic, body).await?;
                }
            }
            Request::Consume { group: Some(_), .. } => bail!("no row joins a group over HTTP"),
            Request::Consume { topic, count, .. } => {
                let mut offset = 0;
                while offset < count as u64 {
                    let next = self.read(&topic, offset, 0).await?.next_offset;
                    ensure!(next > offset, "the topic ends at {offset} of {count} records");
                    offset = next;
                }
            }
        }
        Ok(())
    }

    async fn txn(&mut self, condition: &str, keys: &[String], value: &[u8]) -> Result<()> {
        let value = str::from_utf8(value)?;
        let mut puts = Vec::new();
        for key in keys {
            puts.push(format!(r#"{{"put":{{"key":"{key}","value":"{value}"}}}}"#));
        }
        let body = format!(r#"{{"compare":[{condition}],"then":[{}]}}"#, puts.join(","));
        let answer = self.ask(Method::POST, "/v1/txn".to_owned(), body).await?;
        ensure!(answer.succeeded, "a condition has not held");
        Ok(())
    }

    async fn list(&mut self, prefix: &str, count: usize) -> Result<()> {
        let mut listed = 0;
        let mut place = String::new();
        while listed < count {
            let limit = PAGE_KEYS.min(count - listed);
            let target = format!("/v1/kv?prefix={prefix}&limit={limit}{place}");
            let page = self.ask(Method::GET, target, "").await?;
            let Some(last) = page.entries.last() else {
                bail!("{listed} of {count} keys are listed");
            };
            place = format!("&revision={}&start_after={}", page.revision, last.key);
            listed += page.entries.len();
        }
        Ok(())
    }

    async fn grant(&mut self) -> Result<u64> {
        let target = format!("/v1/leases?ttl_ms={}", LEASE_TTL.as_millis());
        Ok(self.ask(Method::POST, target, "").await?.lease)
    }

    async fn lock(&mut self, name: &str) -> Result<()> {
        let lease = match self.lease {
            Some(lease) => lease,
            None => self.grant().await?,
        };
        self.lease = Some(lease);
        let target = format!("/v1/locks/{name}?lease={lease}");
        self.send(Method::POST, format!("{target}&wait_ms={WAIT_MS}"), "")
            .await?;
        self.send(Method::DELETE, target, "").await.map(drop)
    }

    async fn append(&mut self, topic: &str, body: String) -> Result<()> {
        let target = format!("/v1/records/{topic}");
        self.send(Method::POST, target, body).await.map(drop)
    }

    async fn read(&mut self, topic: &str, offset: u64, wait_ms: u64) -> Result<Answer> {
        let target = format!("/v1/records/{topic}?partition=0&offset={offset}&wait_ms={wait_ms}");
        self.ask(Method::GET, target, "").await
    }

    async fn ask(&mut self, method: Method, target: String, body: impl Into<Bytes>) -> Result<Answer> {
        Ok(serde_json::from_slice(&self.send(method, target, body).await?)?)
    }

    async fn send(&mut self, method: Method, target: String, body: impl Into<Bytes>) -> Result<Bytes> {
        let body = body.into();
        Ok(Box::pin(self.client.send_raw(Raw { method, target, body })).await?)
    }
}

impl Operation for Raw {
    type Answer = <ops::Readyz as Operation>::Answer;

    fn encode(&self) -> Encoded<Self::Answer> {
        // Only an operation of the API can create the type.
        let mut encoded = ops::Readyz.encode();
        encoded.method = self.method.clone();
        encoded.target.clone_from(&self.target);
        encoded.body = self.body.clone();
        encoded
    }
}

/// Server-sent events.
struct Events {
    stream: AnswerStream,
    /// Start of a line whose end has not arrived.
    unread: Vec<u8>,
}

impl Events {
    /// Waits for more bytes, and returns how many of the lines that they complete are `wanted`.
    async fn count(&mut self, wanted: &[u8]) -> Result<usize> {
        let bytes = self.stream.next().await?.context("a watch has ended")?;
        self.unread.extend_from_slice(&bytes);
        let complete = self.unread.iter().rposition(|byte| *byte == b'\n');
        let lines = self.unread.split_inclusive(|byte| *byte == b'\n');
        let count = lines.filter(|line| *line == wanted).count();
        self.unread.drain(..complete.map_or(0, |last| last + 1));
        Ok(count)
    }
}

/// Body of an append.
fn records(count: usize, partition: u32, value: &[u8]) -> Result<String> {
    let record = format!(
        r#"{{"partition":{partition},"value":"{}"}}"#,
        str::from_utf8(value)?
    );
    Ok(format!(
        r#"{{"records":[{}]}}"#,
        vec![record.as_str(); count].join(",")
    ))
}
