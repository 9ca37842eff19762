//! Measures for how long one transaction holds up the state machine, by its number of operations.
//!
//! `cargo run --release --package rivven-kv --example transaction_time`

#![allow(clippy::print_stdout, reason = "the table is the result")]

use std::{
    fs, thread,
    time::{Duration, Instant},
};

use rivven_kv::{
    KeyRange, KvCommand, KvCompare, KvOp, KvResponse, KvStore, KvTxn, Lifetime, MAX_DELETED_KEYS,
};

const KEYS: usize = 1_000_000;
const ROUNDS: usize = 21;

fn main() {
    let mut store = KvStore::new();
    for number in 0..KEYS {
        store.execute(KvCommand::put(key(number), vec![7; 256]));
    }
    println!("{KEYS} keys; median of {ROUNDS} rounds in ms");
    for operations in [128, 1_024, 2_048, 4_096, 8_192] {
        let time = median(&store, |round| costliest(operations, round));
        println!("{:8.1}  {operations} conditions and puts", millis(time));
    }
    let time = median(&store, |round| {
        let range = KeyRange::starting_at(key(round * MAX_DELETED_KEYS));
        KvTxn::new().then(KvOp::DeleteRange { range })
    });
    println!("{:8.1}  one delete of {MAX_DELETED_KEYS} keys", millis(time));
}

fn key(number: usize) -> String {
    format!("key/{number:012}")
}

/// Transaction that compares and puts keys all over the store. Each put also grants a lease.
fn costliest(operations: usize, round: usize) -> KvTxn {
    let mut txn = KvTxn::new();
    for number in (round * operations..).take(operations) {
        let scattered = number.wrapping_mul(7_919) % KEYS;
        let compared = (scattered + KEYS / 2) % KEYS;
        txn = txn.when(KvCompare::absent(key(compared) + "/absent"));
        txn = txn.then(KvOp::Put {
            key: key(scattered),
            value: vec![8; 256].into(),
            lifetime: Lifetime::Ttl(60_000),
        });
    }
    txn
}

/// Each round changes a clone, so that it must copy the nodes of the tree, as it does while a snapshot is written.
#[expect(clippy::disallowed_methods, reason = "a measurement in real time")]
fn median(store: &KvStore, txn_of_round: impl Fn(usize) -> KvTxn) -> Duration {
    let origin = Instant::now();
    let clock = || cpu_time().unwrap_or_else(|| origin.elapsed());
    let mut times = Vec::new();
    for round in 0..ROUNDS {
        let command = KvCommand::Txn(txn_of_round(round));
        let mut clone = store.clone();
        let start = clock();
        let response = clone.execute(command);
        times.push(clock() - start);
        assert!(matches!(response, KvResponse::Txn { succeeded: true, .. }));
    }
    times.sort();
    times.get(ROUNDS / 2).copied().unwrap_or_default()
}

/// CPU time of this thread, which excludes the time that other programs take from it. Linux only.
fn cpu_time() -> Option<Duration> {
    // The kernel updates the figure when it schedules the thread.
    thread::yield_now();
    let figures = fs::read_to_string("/proc/thread-self/schedstat").ok()?;
    let nanos = figures.split(' ').next()?.parse().ok()?;
    (nanos > 0).then(|| Duration::from_nanos(nanos))
}

fn millis(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}
