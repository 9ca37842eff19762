//! Measurements of the Raft log, with sequential batches and with concurrent appenders.

use std::{future::Future, io, path::Path, sync::Arc, time::Duration};

use anyhow::Result;
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use rivven_raft_store::{
    CodecError, CommandCodec, LogOptions, PlainCodec, RedbLogStore,
    openraft::{
        self, Entry, EntryPayload,
        entry::RaftEntry,
        storage::{IOFlushed, RaftLogStorage},
        type_config::{
            TypeConfigExt,
            alias::{EntryOf, LeaderIdOf, LogIdOf},
        },
        vote::RaftLeaderId,
    },
};
use tokio::time::Instant;

use super::{
    round::{Meter, Round},
    sizes::{CACHE_BYTES, COMMAND_BYTES, PRELOAD},
};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Command(Arc<[u8]>);

impl std::fmt::Display for Command {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

impl CommandCodec for Command {
    fn encode(&self, out: &mut Vec<u8>) -> Result<(), CodecError> {
        out.extend_from_slice(&self.0);
        Ok(())
    }

    fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        Ok(Self(bytes.into()))
    }
}

openraft::declare_raft_types!(
    pub(super) Types:
        D = Command,
        R = (),
);

pub(super) type Store = RedbLogStore<Types, PlainCodec>;

pub(super) fn options() -> LogOptions {
    LogOptions {
        cache_bytes: CACHE_BYTES,
        ..LogOptions::default()
    }
}

/// Creates entries with the indexes in `range`.
pub(super) fn entries(range: std::ops::Range<u64>) -> Vec<EntryOf<Types>> {
    let command = Command(vec![7; COMMAND_BYTES].into());
    let entry = |index| {
        let id = LogIdOf::<Types>::new(LeaderIdOf::<Types>::new(1, 1), index);
        Entry::new(id, EntryPayload::Normal(command.clone()))
    };
    range.map(entry).collect()
}

/// Appends entries. The returned future resolves when they are durable.
async fn submit(
    store: &mut Store,
    entries: Vec<EntryOf<Types>>,
) -> io::Result<impl Future<Output = io::Result<()>> + use<>> {
    let (done, durable) = Types::oneshot();
    store.append(entries, IOFlushed::signal(done)).await?;
    Ok(async { durable.await.map_err(io::Error::other)? })
}

/// Appends entries, and waits until they are durable.
pub(super) async fn append(store: &mut Store, entries: Vec<EntryOf<Types>>) -> io::Result<()> {
    submit(store, entries).await?.await
}

/// Creates a log with [`PRELOAD`] entries. The first half lets the journal grow to its full size. The second half is
/// too large for the journal, which is therefore emptied.
async fn preloaded(path: &Path) -> Result<Store> {
    let mut store = Store::open(path, options())?;
    for start in (0..PRELOAD / 2).step_by(1000) {
        append(&mut store, entries(start..start + 1000)).await?;
    }
    append(&mut store, entries(PRELOAD / 2..PRELOAD)).await?;
    Ok(store)
}

/// Closes the log, which moves the rest of its journal to redb, so that the resources of all entries are complete.
fn close(store: Store, meter: &Meter, round: &mut Round) {
    drop(store);
    meter.finish(round);
}

/// Single writer, which waits until each batch is durable before it appends the next.
pub(super) async fn in_batches(path: &Path, batch: u64, commits: u64) -> Result<Round> {
    let mut store = preloaded(path).await?;
    let mut round = Round::default();
    let meter = Meter::start();
    for number in 0..commits {
        let start = PRELOAD + number * batch;
        let entries = entries(start..start + batch);
        let begin = Instant::now();
        append(&mut store, entries).await?;
        round.latencies.push(begin.elapsed());
    }
    round.elapsed = round.latencies.iter().sum();
    round.entries = commits * batch;
    close(store, &meter, &mut round);
    Ok(round)
}

/// `appenders` concurrent writers with one entry in flight each.
pub(super) async fn with_appenders(path: &Path, appenders: u64, turns: u64) -> Result<Round> {
    let mut store = preloaded(path).await?;
    let mut round = Round::default();
    let meter = Meter::start();
    let total = appenders * turns;
    // Created before the measurement, as for the references.
    let mut entries = entries(PRELOAD..PRELOAD + total).into_iter();
    let mut waiting = FuturesUnordered::new();
    let begin = Instant::now();
    for number in 0..total {
        if number >= appenders {
            let latency: io::Result<Duration> = waiting.next().await.unwrap_or(Ok(Duration::ZERO));
            round.latencies.push(latency?);
        }
        let start = Instant::now();
        let durable = submit(&mut store, entries.by_ref().take(1).collect()).await?;
        waiting.push(async move { durable.await.map(|()| start.elapsed()) });
    }
    while let Some(latency) = waiting.next().await {
        round.latencies.push(latency?);
    }
    round.elapsed = begin.elapsed();
    round.entries = total;
    close(store, &meter, &mut round);
    Ok(round)
}
