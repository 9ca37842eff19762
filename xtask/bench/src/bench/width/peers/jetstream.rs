//! NATS JetStream, where a partition is a stream.

use std::{path::Path, process::Command, sync::Arc};

use anyhow::{Context as _, Result, bail};
use futures_util::future::BoxFuture;

use crate::bench::{
    peers::{
        jetstream::{Client, JetStream, version},
        tasks::OwnedTasks,
    },
    width::system::{Errand, Feed, Request, Seen, Servers, Session, Step},
};

struct Connection {
    client: Client,
    /// Further connections, one to each server, on which consumers are read.
    readers: Vec<Client>,
    tasks: OwnedTasks,
}

/// Returns the running servers, and their version.
pub(super) async fn start(program: &Path, sync: bool) -> Result<(Box<dyn Servers>, String)> {
    let (version, _) = version(program)?;
    let servers = JetStream::start(program, sync).await?;
    Ok((Box::new(servers), version))
}

impl Servers for JetStream {
    fn connect<'a>(&'a self, topic: Option<&'a str>) -> BoxFuture<'a, Result<Arc<dyn Session>>> {
        Box::pin(open(self, topic))
    }

    fn command(&self, _errand: Errand) -> BoxFuture<'_, Result<Command>> {
        Box::pin(async { bail!("the commands of JetStream are not measured") })
    }

    fn step(&mut self, _step: Step) -> BoxFuture<'_, Result<()>> {
        Box::pin(async { bail!("the starts of JetStream are not measured") })
    }
}

async fn open(servers: &JetStream, topic: Option<&str>) -> Result<Arc<dyn Session>> {
    let client = servers.client(topic).await?;
    let readers = servers.clients().await?;
    let tasks = OwnedTasks::current();
    Ok(Arc::new(Connection {
        client,
        readers,
        tasks,
    }))
}

impl Session for Connection {
    fn call(&self, request: Request) -> BoxFuture<'_, Result<()>> {
        Box::pin(self.perform(request))
    }

    fn follow(&self, feed: Feed, seen: Arc<Seen>) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let Feed::Topic(topic) = feed else {
                bail!("the keys of JetStream are not measured");
            };
            let mut deliveries = self.client.follow(&topic).await?;
            self.tasks.0.spawn(async move {
                let mut counted = 0;
                while deliveries.changed().await.is_ok() {
                    let all = deliveries.borrow_and_update().records;
                    seen.add(all - counted);
                    counted = all;
                }
            });
            Ok(())
        })
    }
}

impl Connection {
    async fn perform(&self, request: Request) -> Result<()> {
        match request {
            Request::CreateTopic {
                topic,
                partitions,
                value,
            } => self.create(topic, partitions, &value).await,
            Request::Append { topic, value } => self.client.append(&topic, &value).await,
            Request::Produce { topic, count, value } => self.client.produce(&topic, &value, count).await,
            Request::Consume { topic, count, group } => {
                self.client
                    .consume(&self.readers, &topic, count, group.as_deref())
                    .await
            }
            Request::Create { .. }
            | Request::Put { .. }
            | Request::Get { .. }
            | Request::Txn { .. }
            | Request::Fill { .. }
            | Request::List { .. }
            | Request::Delete { .. }
            | Request::Lease
            | Request::Lock { .. } => bail!("the keys of JetStream are not measured"),
        }
    }

    async fn create(&self, topic: String, partitions: u32, record: &[u8]) -> Result<()> {
        let streams: Vec<String> = if partitions == 1 {
            vec![topic]
        } else {
            (0..partitions)
                .map(|partition| format!("{topic}_{partition}"))
                .collect()
        };
        self.client.create_streams(&streams).await?;
        let last = streams.last().context("a topic has no partition")?;
        self.client.append_first(last, record).await
    }
}
