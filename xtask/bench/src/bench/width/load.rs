//! [`Load`]: what the callers of one cell of the table do, as data that can be sent to an embedding node.

use serde::{Deserialize, Serialize};

/// Most connections that callers share. More than one favours ZooKeeper, which reads one request of each at a time.
const SHARED_CONNECTIONS: usize = 16;

/// Callers that each wait for their last operation.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Load {
    pub(super) work: Work,
    pub(super) callers: usize,
    pub(super) connections: usize,
    /// Start of the names of all that only this load uses.
    pub(super) name: String,
    pub(super) seed: u64,
}

/// Operation of a caller.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Work {
    Put(Keys),
    Get {
        keys: Keys,
        is_local: bool,
    },
    Txn {
        keys: Keys,
        puts: usize,
    },
    List(Keys),
    /// Writes `count` new keys by transactions. They are deleted again, which is not timed.
    Fill {
        count: usize,
        bytes: usize,
    },
    /// The same, of which only the deletion is timed.
    Delete {
        count: usize,
        bytes: usize,
    },
    /// Writes a key, and ends when the last watcher has the change.
    Watch {
        watchers: usize,
        bytes: usize,
    },
    Lock,
    Lease,
    Append {
        topic: String,
        bytes: usize,
    },
    /// Appends to the topic with the load's name, and ends when its reader has the record.
    Tail {
        bytes: usize,
    },
    Produce(Records),
    Consume {
        topic: String,
        count: usize,
        is_in_group: bool,
    },
    CreateTopic {
        partitions: u32,
    },
    Own(OwnWork),
}

/// Operation that no peer has, and that needs an embedding program.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum OwnWork {
    StateCommand {
        bytes: usize,
    },
    StateQuery {
        bytes: usize,
        is_local: bool,
    },
    /// Call to the owner of a key.
    ShardCall,
    /// The same call to each node in turn.
    NodeCall,
    /// Call with a text and a list of structs, with field names if it `is_typed`.
    Order {
        text_bytes: usize,
        items: u64,
        is_typed: bool,
    },
    EntityCall {
        entities: usize,
    },
    TypedPut {
        keys: usize,
    },
    TypedUpdate {
        keys: usize,
    },
    /// Writes a key, and ends when a mirror has the change.
    Mirror {
        keys: usize,
    },
}

/// Numbered keys with values of one length.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Keys {
    pub(super) prefix: String,
    pub(super) count: usize,
    pub(super) bytes: usize,
}

/// Records of one length in a topic with one partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Records {
    pub(super) topic: String,
    pub(super) count: usize,
    pub(super) bytes: usize,
}

impl Load {
    /// Load that has neither name nor seed yet.
    pub(super) fn new(work: Work, callers: usize) -> Self {
        Self {
            work,
            callers,
            connections: callers.min(SHARED_CONNECTIONS),
            name: String::new(),
            seed: 0,
        }
    }

    pub(super) const fn over(mut self, connections: usize) -> Self {
        self.connections = connections;
        self
    }

    /// Topic to whose leader the callers connect.
    pub(super) fn topic(&self) -> Option<&str> {
        match &self.work {
            Work::Append { topic, .. }
            | Work::Consume { topic, .. }
            | Work::Produce(Records { topic, .. }) => Some(topic.as_str()),
            Work::Tail { .. } => Some(self.name.as_str()),
            _ => None,
        }
    }
}

impl Keys {
    /// Key of the operation `number`.
    pub(super) fn key(&self, number: usize) -> String {
        format!("{}{:06}", self.prefix, number % self.count)
    }

    /// Further key that transactions have as their condition.
    pub(super) fn guard(&self) -> String {
        format!("{}guard", self.prefix)
    }
}
