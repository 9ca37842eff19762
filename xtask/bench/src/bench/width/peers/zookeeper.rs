//! ZooKeeper, which has neither linearizable reads, ranges nor leases apart from its sessions.

use std::{path::Path, pin::pin, process::Command, sync::Arc, time::Duration};

use anyhow::{Result, bail, ensure};
use futures_util::future::BoxFuture;
use tempfile::TempDir;
use tokio::time::timeout;

use crate::bench::{
    peers::{
        reference::Reference,
        tasks::OwnedTasks,
        zookeeper::{self, Client},
    },
    width::system::{Errand, Feed, Request, Seen, Servers, Session, Step},
};

/// Memory limit of a member, which keeps its last 500 writes in memory.
const HEAP_MB: u32 = 3_000;

/// Time without an answer after which a session [prompts](Client::prompt) its member.
const STALL: Duration = Duration::from_millis(100);

struct Members {
    reference: Reference,
    _dir: TempDir,
}

struct Connection {
    client: Client,
    tasks: OwnedTasks,
}

/// Returns the running members, and their version.
pub(super) async fn start(jars: &Path) -> Result<(Box<dyn Servers>, String)> {
    let dir = tempfile::tempdir()?;
    let reference = zookeeper::start(dir.path(), jars, true, HEAP_MB)?;
    let version = reference.version().await?;
    Ok((Box::new(Members { reference, _dir: dir }), version))
}

impl Servers for Members {
    fn connect<'a>(&'a self, _topic: Option<&'a str>) -> BoxFuture<'a, Result<Arc<dyn Session>>> {
        Box::pin(self.open())
    }

    fn command(&self, _errand: Errand) -> BoxFuture<'_, Result<Command>> {
        Box::pin(async { bail!("the commands of ZooKeeper are not measured") })
    }

    fn step(&mut self, _step: Step) -> BoxFuture<'_, Result<()>> {
        Box::pin(async { bail!("the starts of ZooKeeper are not measured") })
    }
}

impl Members {
    async fn open(&self) -> Result<Arc<dyn Session>> {
        let tasks = OwnedTasks::current();
        let leader = self.reference.leader().await?;
        let stream = self.reference.connect(leader).await?;
        let client = Client::with(stream, &tasks.0).await?;
        Ok(Arc::new(Connection { client, tasks }))
    }
}

impl Session for Connection {
    fn call(&self, request: Request) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let mut performed = pin!(self.perform(request));
            loop {
                match timeout(STALL, performed.as_mut()).await {
                    Ok(result) => return result,
                    Err(_) => self.client.prompt(),
                }
            }
        })
    }

    fn follow(&self, feed: Feed, seen: Arc<Seen>) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let Feed::Key(key) = feed else {
                bail!("ZooKeeper has no topics");
            };
            self.client.watch(&key).await?;
            let mut events = self.client.events();
            self.tasks.0.spawn(async move {
                let mut counted = 0;
                while events.changed().await.is_ok() {
                    let all = *events.borrow_and_update();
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
            Request::Create { key, value } => self.client.create(&key, &value).await,
            Request::Put { key, value } => self.client.put(&key, &value).await,
            Request::Get {
                key,
                bytes,
                is_local: true,
            } => {
                let found = self.client.get(&key).await?;
                ensure!(found == bytes, "ZooKeeper returns {found} of {bytes} bytes");
                Ok(())
            }
            Request::Txn { guard, keys, value } => self.client.put_all(&guard, &keys, &value).await,
            Request::Lock { name } => {
                let held = self.client.lock(&name).await?;
                self.client.delete(&held).await
            }
            Request::Get { is_local: false, .. }
            | Request::Fill { .. }
            | Request::List { .. }
            | Request::Delete { .. }
            | Request::Lease
            | Request::CreateTopic { .. }
            | Request::Append { .. }
            | Request::Produce { .. }
            | Request::Consume { .. } => bail!("ZooKeeper has no such request"),
        }
    }
}
