//! Histories of operations on a pair of keys. The nemesis writes them and the checker reads them, both with this file.

use serde::{Deserialize, Serialize};

/// Value of a key, or balance of an account. Every write has a value of its own; 0 stands for a key that does not exist.
pub(crate) type Value = u64;

/// Operation on a pair of keys, with its answer.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Operation {
    /// Write of key 0 or 1.
    Put { key: usize, value: Value },
    /// Linearizable read of key 0 or 1.
    Get { key: usize, found: Value },
    /// Transaction that writes `value` to both keys if key 0 is `expected`, and else reads both.
    Txn {
        expected: Value,
        value: Value,
        answer: TxnAnswer,
    },
    /// Transfer of `cents` to key `to`, from outside or else from the other key if that has them.
    Pay {
        to: usize,
        is_minted: bool,
        cents: Value,
        /// `None` if unknown.
        paid: Option<bool>,
    },
    /// Call that adds to a tally. Key 0 stands for its number of calls, and key 1 for the sum of their amounts.
    Add {
        /// No two calls have the same amount, so a doubled call cannot pass for another one of unknown outcome.
        amount: Value,
        /// Both keys after the call; `None` if unknown.
        total: Option<[Value; 2]>,
    },
    /// Linearizable read of both keys of a tally.
    Total([Value; 2]),
    /// Step in the life of one job of a queue. A history has either these or operations on keys.
    Job(JobStep),
}

/// Step in the life of a job. Times are in milliseconds since the start of the run.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum JobStep {
    Put,
    /// A worker has got the job for this time, counted from 1.
    Take {
        tries: u64,
        answered_ms: u64,
        /// No other worker may get it before this time.
        hidden_until_ms: u64,
    },
    /// The queue has accepted the result of that worker.
    Finish {
        tries: u64,
    },
    /// The effect for dead letters has run, which it may do several times.
    Report,
    /// The queue is empty.
    End,
}

/// Answer to [`Operation::Txn`].
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum TxnAnswer {
    Written,
    Found([Value; 2]),
    Unknown,
}

/// Operation with its times, in microseconds since the start of the run.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) called_us: i64,
    /// `None` if the outcome is unknown: the operation may take effect at any later time, or never.
    pub(crate) answered_us: Option<i64>,
    pub(crate) operation: Operation,
}
