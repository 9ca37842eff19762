//! etcd and `etcdctl`. Field numbers are those of etcd's `rpc.proto`, `kv.proto` and `v3lock.proto`.

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    process::Command,
    sync::Arc,
    time::Duration,
};

use anyhow::{Context as _, Result, bail, ensure};
use futures_util::future::BoxFuture;
use tempfile::TempDir;
use tokio::{
    sync::{Mutex, OnceCell},
    time::{Instant, sleep},
};

use crate::bench::{
    peers::{
        etcd::{self, Client, Fields, Message, Stream},
        reference::Reference,
        tasks::OwnedTasks,
    },
    width::system::{Errand, Feed, Request, Seen, Servers, Session, Step},
};

const FOUNDERS: usize = 3;

/// Time for which a leader is remembered. Asking costs etcd milliseconds.
const LEADER_MEMORY: Duration = Duration::from_secs(1);

/// Interval of the checks whether a started member is ready.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Time limit of a member's start or stop.
const STEP_LIMIT: Duration = Duration::from_mins(1);

/// Time to live of a lease, which outlasts the benchmark.
const LEASE_TTL: Duration = Duration::from_hours(1);

struct Members {
    reference: Reference,
    program: PathBuf,
    etcdctl: Option<PathBuf>,
    /// Last known leader, and when it was found.
    leader: Mutex<Option<(SocketAddr, Instant)>>,
    dir: TempDir,
}

struct Connection {
    client: Client,
    /// Lease of the locks, which the first one grants.
    lease: OnceCell<u64>,
    tasks: OwnedTasks,
}

/// Returns the running members, and their version.
pub(super) async fn start(program: &Path, etcdctl: Option<PathBuf>) -> Result<(Box<dyn Servers>, String)> {
    let dir = tempfile::tempdir()?;
    let members = Members {
        reference: etcd::start(dir.path(), program, true)?,
        program: program.to_owned(),
        etcdctl,
        leader: Mutex::default(),
        dir,
    };
    let version = members.reference.version().await?;
    Ok((Box::new(members), version))
}

impl Servers for Members {
    fn connect<'a>(&'a self, _topic: Option<&'a str>) -> BoxFuture<'a, Result<Arc<dyn Session>>> {
        Box::pin(self.open())
    }

    fn command(&self, errand: Errand) -> BoxFuture<'_, Result<Command>> {
        Box::pin(self.etcdctl(errand))
    }

    fn step(&mut self, step: Step) -> BoxFuture<'_, Result<()>> {
        match step {
            Step::StopFollower => Box::pin(self.stop_follower()),
            Step::KillAll => Box::pin(self.kill_all()),
            Step::Wipe => Box::pin(self.wipe()),
            Step::Start => Box::pin(self.start_all()),
            Step::Join => Box::pin(self.join()),
        }
    }
}

impl Members {
    async fn stop_follower(&mut self) -> Result<()> {
        let leader = self.reference.leader().await?;
        let index = usize::from(self.reference.members.first() == Some(&leader));
        let follower = self
            .reference
            .processes
            .get_mut(index)
            .context("there is no follower")?;
        follower.terminate(STEP_LIMIT).await
    }

    async fn kill_all(&mut self) -> Result<()> {
        *self.leader.get_mut() = None;
        for process in &mut self.reference.processes {
            if !process.has_ended()? {
                process.kill()?;
            }
        }
        for process in &mut self.reference.processes {
            process.wait().await?;
        }
        Ok(())
    }

    async fn wipe(&mut self) -> Result<()> {
        self.kill_all().await?;
        for id in 1..=self.reference.members.len() {
            let data = etcd::data_dir(self.dir.path(), id);
            if data.exists() {
                std::fs::remove_dir_all(data)?;
            }
        }
        self.reference.members.truncate(FOUNDERS);
        self.reference.processes.truncate(FOUNDERS);
        Ok(())
    }

    /// Starts the members that do not run, and waits until they are ready.
    async fn start_all(&mut self) -> Result<()> {
        let mut started = Vec::new();
        for (index, process) in self.reference.processes.iter_mut().enumerate() {
            if process.has_ended()? {
                process.start_again().await?;
                started.push(index);
            }
        }
        for index in started {
            self.wait_ready(index).await?;
        }
        Ok(())
    }

    async fn join(&mut self) -> Result<()> {
        // A member passes the request on to the leader, which is faster than finding the leader.
        let first = *self.reference.members.first().context("there is no member")?;
        etcd::join(&mut self.reference, self.dir.path(), &self.program, first).await?;
        self.wait_ready(FOUNDERS).await
    }

    async fn wait_ready(&mut self, index: usize) -> Result<()> {
        let member = *self
            .reference
            .members
            .get(index)
            .context("there is no such member")?;
        let began = Instant::now();
        while let Err(cause) = self.reference.etcd_health(member).await {
            ensure!(
                began.elapsed() < STEP_LIMIT,
                "a member of etcd is not ready: {cause}"
            );
            let process = self
                .reference
                .processes
                .get_mut(index)
                .context("there is no such member")?;
            // A new member ends if it asks another one that has not yet learnt of it.
            if process.has_ended()? {
                process.start_again().await?;
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    async fn leader(&self) -> Result<SocketAddr> {
        let mut known = self.leader.lock().await;
        if let Some((leader, since)) = *known
            && since.elapsed() < LEADER_MEMORY
        {
            return Ok(leader);
        }
        let leader = self.reference.leader().await?;
        *known = Some((leader, Instant::now()));
        Ok(leader)
    }

    async fn open(&self) -> Result<Arc<dyn Session>> {
        let tasks = OwnedTasks::current();
        let leader = self.leader().await?;
        let stream = self.reference.connect(leader).await?;
        let client = Client::with(stream, &tasks.0).await?;
        let lease = OnceCell::new();
        Ok(Arc::new(Connection { client, lease, tasks }))
    }

    /// Only the status concerns all members. Other commands are told the leader alone.
    async fn etcdctl(&self, errand: Errand) -> Result<Command> {
        let members = if matches!(errand, Errand::Status) {
            self.reference.members.clone()
        } else {
            vec![self.leader().await?]
        };
        let endpoints: Vec<_> = members
            .iter()
            .map(|member| etcd::url(member.port(), true))
            .collect();
        let tls = self.reference.tls.as_ref().context("etcd runs without TLS")?;
        let mut command = Command::new(self.etcdctl.as_ref().context("etcdctl is not installed")?);
        command.args(["--endpoints", &endpoints.join(","), "--command-timeout", "60s"]);
        command.args([
            "--cacert",
            &tls.authority,
            "--cert",
            &tls.identity,
            "--key",
            &tls.identity,
        ]);
        match errand {
            Errand::Put { key, value } => command.args(["put", &key, &value]),
            Errand::Get { key } => command.args(["get", &key]),
            Errand::Lock { name } => command.args(["lock", &name, "true"]),
            Errand::Status => command.args(["endpoint", "status"]),
            Errand::List { prefix, count } => {
                command.args(["get", &prefix, "--prefix", "--limit", &count.to_string()])
            }
            Errand::Export { prefix } => command.args(["get", &prefix, "--prefix", "--write-out=json"]),
            Errand::Snapshot { file } => command.args(["snapshot", "save"]).arg(file),
        };
        Ok(command)
    }
}

impl Session for Connection {
    fn call(&self, request: Request) -> BoxFuture<'_, Result<()>> {
        Box::pin(self.perform(request))
    }

    fn follow(&self, feed: Feed, seen: Arc<Seen>) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let Feed::Key(key) = feed else {
                bail!("etcd has no topics");
            };
            let watch = Message::watch(&key, 0);
            let mut stream = self
                .client
                .clone()
                .stream("etcdserverpb.Watch/Watch", watch)
                .await?;
            stream.answered().await?;
            self.tasks.0.spawn(count_events(stream, seen));
            Ok(())
        })
    }
}

impl Connection {
    async fn perform(&self, request: Request) -> Result<()> {
        match request {
            Request::Create { key, value } | Request::Put { key, value } => {
                self.client.clone().put(&key, &value).await
            }
            Request::Get { key, bytes, is_local } => self.get(&key, bytes, is_local).await,
            Request::Txn { guard, keys, value } => {
                // The version of the key, in field 4, is greater than 0.
                let exists = Message::default().number(1, 1).bytes(3, guard).number(4, 0);
                self.put_all(Message::default().message(1, exists), &keys, &value)
                    .await
            }
            Request::Fill { keys, value } => self.put_all(Message::default(), &keys, &value).await,
            Request::List { prefix, count } => {
                let listed = self.ask("etcdserverpb.KV/Range", range_of(&prefix)).await?;
                let found = listed.all_bytes(2).count();
                ensure!(found == count, "etcd lists {found} of {count} keys");
                Ok(())
            }
            Request::Delete { prefix } => self
                .ask("etcdserverpb.KV/DeleteRange", range_of(&prefix))
                .await
                .map(drop),
            Request::Lease => {
                let lease = self.client.clone().grant(LEASE_TTL).await?;
                let revoke = Message::default().number(1, lease);
                self.ask("etcdserverpb.Lease/LeaseRevoke", revoke).await.map(drop)
            }
            Request::Lock { name } => self.lock_and_unlock(&name).await,
            Request::CreateTopic { .. }
            | Request::Append { .. }
            | Request::Produce { .. }
            | Request::Consume { .. } => {
                bail!("etcd has no topics")
            }
        }
    }

    async fn get(&self, key: &str, bytes: usize, is_local: bool) -> Result<()> {
        let range = Message::default().bytes(1, key).number(7, is_local.into());
        let answer = self.ask("etcdserverpb.KV/Range", range).await?;
        let found = Fields::parse(answer.bytes(2))?.bytes(5).len();
        ensure!(found == bytes, "etcd returns {found} of {bytes} bytes");
        Ok(())
    }

    async fn put_all(&self, mut txn: Message, keys: &[String], value: &[u8]) -> Result<()> {
        for key in keys {
            txn = txn.then_put(key, value);
        }
        let answer = self.ask("etcdserverpb.KV/Txn", txn).await?;
        ensure!(
            answer.number(2) == 1,
            "the condition of a transaction of etcd does not hold"
        );
        Ok(())
    }

    async fn lock_and_unlock(&self, name: &str) -> Result<()> {
        let lease = *self
            .lease
            .get_or_try_init(|| self.client.clone().grant(LEASE_TTL))
            .await?;
        let held = self.ask("v3lockpb.Lock/Lock", Message::lock(name, lease)).await?;
        let unlock = Message::default().bytes(1, held.bytes(2));
        self.ask("v3lockpb.Lock/Unlock", unlock).await.map(drop)
    }

    async fn ask(&self, method: &str, request: Message) -> Result<Fields> {
        self.client.clone().ask(method, request).await
    }
}

/// Request for the keys of `prefix`. No key has the byte that ends the range.
fn range_of(prefix: &str) -> Message {
    let end = [prefix.as_bytes(), &[u8::MAX]].concat();
    Message::default().bytes(1, prefix).bytes(2, end)
}

async fn count_events(mut watch: Stream, seen: Arc<Seen>) -> Result<()> {
    loop {
        let answer = watch.next().await?;
        seen.add(answer.all_bytes(11).count());
    }
}
