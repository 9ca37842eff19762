//! History of a run: requests of the clients with their answers, as input for the checkers.

mod answers;
mod lasting;

use std::collections::BTreeMap;

use bytes::Bytes;
use rivven_raft::{Consistency, keys::KvResponse};

use self::answers::{brief, interpret};
pub use self::lasting::{Fate, Lasting};
use super::{
    Trace,
    clients::{leaves, read_in},
    linear::{Content, Key, Operation, Sight},
    oracle::{Oracle, Version},
};

/// Change that a client requests. Every change writes a unique value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Request {
    /// Sets a key.
    Put {
        /// Key to set.
        key: Key,
        /// New value.
        value: u64,
    },
    /// Deletes a key.
    Delete {
        /// Key to delete.
        key: Key,
    },
    /// Sets or deletes a key if it still has the version that the client saw.
    Cas {
        /// Key to change.
        key: Key,
        /// Version that the client saw: value and revision.
        expected: Version,
        /// New content.
        content: Content,
    },
    /// Sets two keys if the first one still has the version that the client saw; otherwise reads both.
    Txn {
        /// Keys to change or read.
        keys: [Key; 2],
        /// Version of the first key that the client saw.
        expected: Version,
        /// New value of both keys.
        value: u64,
    },
    /// Sets a key that no other request uses. Its version shows how often the request was applied.
    Once {
        /// New value, which also determines the name of the key.
        value: u64,
    },
}

/// Change in progress.
#[derive(Debug)]
pub struct Change {
    client: u64,
    invoked: u64,
    /// Requested change.
    pub request: Request,
}

/// Content of a key that an answer implies, as far as it is known during the run.
#[derive(Clone, Copy, Debug)]
enum Seen {
    Exactly(Content),
    /// Content that this revision wrote, which differs from the expected content.
    Revision(u64, Content),
}

#[derive(Debug)]
struct RecordedOperation {
    invoked: u64,
    returned: Option<u64>,
    sees: Vec<(Key, Seen)>,
    writes: Vec<(Key, Content)>,
}

/// Requests and answers of one run.
#[derive(Debug)]
pub struct History {
    trace: Trace,
    moment: u64,
    values: u64,
    recorded: Vec<RecordedOperation>,
    oracle: Oracle,
    once: BTreeMap<u64, Fate>,
    /// Number of answered requests.
    pub answered: u64,
    /// Number of changes with unknown outcome.
    pub unknown: u64,
    /// Number of answered lease reads.
    pub lease_reads: u64,
}

impl History {
    /// Creates an empty history of the run that `trace` records.
    #[must_use]
    pub fn new(trace: Trace) -> Self {
        Self {
            trace,
            moment: 0,
            values: 0,
            recorded: Vec::new(),
            oracle: Oracle::default(),
            once: BTreeMap::new(),
            answered: 0,
            unknown: 0,
            lease_reads: 0,
        }
    }

    /// Next logical time. Each call returns another one.
    pub const fn moment(&mut self) -> u64 {
        self.moment += 1;
        self.moment
    }

    /// Unique value for a write.
    pub const fn next_value(&mut self) -> u64 {
        self.values += 1;
        self.values
    }

    /// Records a read that must be linearizable, with or without a lease.
    pub fn read(&mut self, client: u64, invoked: u64, (key, how): (Key, Consistency), seen: Version) {
        let returned = self.moment();
        self.answered += 1;
        self.lease_reads += u64::from(how == Consistency::Lease);
        self.trace
            .event(format_args!("client {client} reads key {key}, {how:?}: {seen:?}"));
        let wrong = self.oracle.read(invoked, key, seen);
        self.report(wrong);
        self.recorded.push(RecordedOperation {
            invoked,
            returned: Some(returned),
            sees: vec![(key, Seen::Exactly(seen.map(|(value, _)| value)))],
            writes: Vec::new(),
        });
    }

    /// Records the start of a change.
    pub fn invoke(&mut self, client: u64, request: Request) -> Change {
        let invoked = self.moment();
        self.trace
            .event(format_args!("client {client} asks for {request:?}"));
        Change {
            client,
            invoked,
            request,
        }
    }

    /// Records that a change had no effect.
    pub fn forget(&mut self, change: Change) {
        self.trace.event(format_args!(
            "client {} is told that it is not done",
            change.client
        ));
        if let Request::Once { value } = change.request {
            self.once.insert(value, Fate::NotDone);
        }
    }

    /// Records that the outcome of a change is unknown.
    pub fn lose(&mut self, change: Change) {
        self.unknown += 1;
        self.trace.event(format_args!(
            "client {} does not know what became of it",
            change.client
        ));
        let sees = match change.request {
            Request::Cas { key, expected, .. }
            | Request::Txn {
                keys: [key, _],
                expected,
                ..
            } => {
                vec![(key, Seen::Exactly(expected.map(|(value, _)| value)))]
            }
            Request::Once { value } => {
                self.once.insert(value, Fate::Unknown);
                return;
            }
            Request::Put { .. } | Request::Delete { .. } => Vec::new(),
        };
        self.recorded.push(RecordedOperation {
            invoked: change.invoked,
            returned: None,
            sees,
            writes: leaves(&change.request),
        });
    }

    /// Records the answer to a change.
    pub fn finish(&mut self, change: Change, response: KvResponse) {
        let returned = self.moment();
        self.answered += 1;
        let Change {
            client,
            invoked,
            request,
        } = change;
        self.trace
            .event(format_args!("client {client} is told {}", brief(&response)));
        let (revision, sees, done) = match interpret(&request, &response) {
            Ok(understood) => understood,
            Err(wrong) => return self.report([wrong]),
        };
        if let Request::Once { value } = request {
            self.once.insert(value, Fate::Acknowledged);
        }
        let writes = if done { leaves(&request) } else { Vec::new() };
        // Deleting a missing key creates no revision.
        let changed = done && !matches!(response, KvResponse::Deleted { previous: None, .. });
        if let Some(revision) = revision.filter(|_| changed) {
            let wrong = self.oracle.changed(invoked, returned, revision, &writes);
            self.report(wrong);
        }
        if let (
            Request::Txn { keys, .. },
            KvResponse::Txn {
                results,
                succeeded: false,
                ..
            },
        ) = (request, &response)
        {
            for (key, result) in keys.into_iter().zip(results) {
                let wrong = self.oracle.read(invoked, key, read_in(result));
                self.report(wrong);
            }
        }
        self.recorded.push(RecordedOperation {
            invoked,
            returned: Some(returned),
            sees,
            writes,
        });
    }

    fn report(&self, wrong: impl IntoIterator<Item = String>) {
        wrong.into_iter().for_each(|wrong| self.trace.violation(wrong));
    }

    /// Operations for the linearizability checker.
    #[must_use]
    pub fn operations(&self) -> Vec<Operation> {
        let recorded = self
            .recorded
            .iter()
            .filter(|recorded| !recorded.sees.is_empty() || !recorded.writes.is_empty());
        let sight = |(key, seen): &(Key, Seen)| {
            let sight = match *seen {
                Seen::Exactly(content) => Sight::Is(content),
                Seen::Revision(revision, but) => match self.oracle.content_of(revision, *key) {
                    Some(content) => Sight::Is(content),
                    None => Sight::Not(but),
                },
            };
            (*key, sight)
        };
        recorded
            .map(|recorded| Operation {
                invoked: recorded.invoked,
                returned: recorded.returned,
                sees: recorded.sees.iter().map(sight).collect(),
                writes: recorded.writes.clone(),
            })
            .collect()
    }

    /// Contents that the store must have at the end of the run.
    #[must_use]
    pub fn lasting(&self) -> Lasting {
        Lasting {
            changes: self.oracle.changes().collect(),
            once: self.once.clone(),
        }
    }
}

/// Name of a shared key.
#[must_use]
pub fn text_of(key: Key) -> String {
    format!("k/{key}")
}

/// Name of a key that is written once.
#[must_use]
pub fn once_of(value: u64) -> String {
    format!("once/{value}")
}

/// Encodes a value, followed by `len` bytes of padding.
#[must_use]
pub fn bytes_of(value: u64, len: u64) -> Bytes {
    let mut bytes = value.to_le_bytes().to_vec();
    bytes.resize(8 + usize::try_from(len).unwrap_or_default(), b'.');
    bytes.into()
}

/// Decodes a value. Returns 0, which no client writes, for invalid bytes.
#[must_use]
pub fn value_of(bytes: &[u8]) -> u64 {
    bytes.first_chunk().map_or(0, |value| u64::from_le_bytes(*value))
}
