//! [`Servers`] and [`Session`]: the traits through which the benchmark starts each system, and sends it [`Request`]s.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::SeqCst},
};

use anyhow::Result;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::sync::Notify;

/// System that ours is compared with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Peer {
    Etcd,
    ZooKeeper,
    /// JetStream with a sync before each acknowledgement.
    JetStream,
    /// JetStream with its defaults. It is shown, but is no reference.
    JetStreamUnsynced,
}

/// Operation that ends when its last answer has arrived and has been checked. Values are ASCII letters and digits.
#[derive(Clone, Debug)]
pub(super) enum Request {
    /// Writes a key that may not exist yet. Only prepares a row.
    Create { key: String, value: Bytes },
    /// Writes a key that exists.
    Put { key: String, value: Bytes },
    /// Reads a value of `bytes` bytes, without a quorum if the read `is_local`.
    Get {
        key: String,
        bytes: usize,
        is_local: bool,
    },
    /// Writes the `keys` in one transaction, on the condition that `guard` exists. It is none of them.
    Txn {
        guard: String,
        keys: Vec<String>,
        value: Bytes,
    },
    /// Writes new keys in one transaction without a condition.
    Fill { keys: Vec<String>, value: Bytes },
    /// Reads the `count` keys that `prefix` has, with their values, linearizably.
    List { prefix: String, count: usize },
    /// Deletes all keys of `prefix`.
    Delete { prefix: String },
    /// Grants a lease, and revokes it.
    Lease,
    /// Waits for a lock, and releases it. Each contender has a session of its own.
    Lock { name: String },
    /// Creates a topic with three replicas, and appends `value` to its last partition.
    CreateTopic {
        topic: String,
        partitions: u32,
        value: Bytes,
    },
    /// Appends one record to a topic with one partition.
    Append { topic: String, value: Bytes },
    /// Appends `count` records, with many in flight.
    Produce {
        topic: String,
        count: usize,
        value: Bytes,
    },
    /// Reads the first `count` records, as the only member of a new `group` if there is one.
    Consume {
        topic: String,
        count: usize,
        group: Option<String>,
    },
}

/// Source of deliveries.
#[derive(Clone, Debug)]
pub(super) enum Feed {
    /// Changes of a key that exists.
    Key(String),
    /// New records of a topic with one partition.
    Topic(String),
}

/// One connection, which several callers may use at once. Dropping it ends its tasks.
pub(super) trait Session: Send + Sync {
    /// Fails if the system has no such request.
    fn call(&self, request: Request) -> BoxFuture<'_, Result<()>>;

    /// Returns once every later change or record will be counted in `seen`. The session gets no other request.
    fn follow(&self, feed: Feed, seen: Arc<Seen>) -> BoxFuture<'_, Result<()>>;
}

/// Run of a system's command-line program.
#[derive(Clone, Debug)]
pub(super) enum Errand {
    Put {
        key: String,
        value: String,
    },
    Get {
        key: String,
    },
    /// Runs `true` under a lock.
    Lock {
        name: String,
    },
    Status,
    /// Prints keys and values for a person.
    List {
        prefix: String,
        count: usize,
    },
    /// Prints keys and values as JSON.
    Export {
        prefix: String,
    },
    /// Saves a snapshot to a new file.
    Snapshot {
        file: std::path::PathBuf,
    },
}

/// Change of the processes, which ends when all that should run report that they are ready.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Sends SIGTERM to a follower, and waits for its end.
    StopFollower,
    /// Sends SIGKILL to all members, and waits for their end.
    KillAll,
    /// The same, and removes their data. After it, [`Self::Start`] founds a cluster of three.
    Wipe,
    /// Starts those of the three members that do not run.
    Start,
    /// Adds a fourth member, and starts it. [`Self::Wipe`] follows.
    Join,
}

/// Three running members with mutual TLS, killed on drop.
pub(super) trait Servers: Send + Sync {
    /// Opens a connection to the leader, or to that of `topic`, which exists.
    fn connect<'a>(&'a self, topic: Option<&'a str>) -> BoxFuture<'a, Result<Arc<dyn Session>>>;

    /// Program and arguments of an errand. The caller sets the standard streams.
    fn command(&self, errand: Errand) -> BoxFuture<'_, Result<std::process::Command>>;

    fn step(&mut self, step: Step) -> BoxFuture<'_, Result<()>>;
}

/// Counts deliveries, and wakes one waiter when they reach its goal.
#[derive(Debug, Default)]
pub(super) struct Seen {
    count: AtomicUsize,
    goal: AtomicUsize,
    reached: Notify,
}

impl Peer {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Etcd => "etcd",
            Self::ZooKeeper => "ZooKeeper",
            Self::JetStream => "JetStream",
            Self::JetStreamUnsynced => "JetStream, no sync",
        }
    }
}

impl Seen {
    pub(super) fn add(&self, deliveries: usize) {
        if self.count.fetch_add(deliveries, SeqCst) + deliveries >= self.goal.load(SeqCst) {
            self.reached.notify_one();
        }
    }

    pub(super) fn count(&self) -> usize {
        self.count.load(SeqCst)
    }

    /// Waits until there have been `goal` deliveries in all.
    pub(super) async fn reach(&self, goal: usize) {
        self.goal.store(goal, SeqCst);
        while self.count() < goal {
            self.reached.notified().await;
        }
    }
}
