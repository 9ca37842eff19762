//! References of the log: redb with an efficient use of its API, and a plain file.

use std::{fs::File, io::Write as _, path::Path};

use anyhow::Result;
use redb::{Database, TableDefinition};
use tokio::time::Instant;

use super::{
    round::{Meter, Round},
    sizes::{CACHE_BYTES, COMMAND_BYTES, PRELOAD},
};

const LOG: TableDefinition<'static, u64, &[u8]> = TableDefinition::new("log");

/// Direct use of redb: one transaction per batch, with sorted keys inserted through a cursor.
pub(super) fn bare_redb(path: &Path, batch: u64, commits: u64) -> Result<Round> {
    let db = Database::builder().set_cache_size(CACHE_BYTES).create(path)?;
    commit(&db, 0..PRELOAD)?;
    let mut round = Round::default();
    let meter = Meter::start();
    for number in 0..commits {
        let start = PRELOAD + number * batch;
        let begin = Instant::now();
        commit(&db, start..start + batch)?;
        round.latencies.push(begin.elapsed());
    }
    round.elapsed = round.latencies.iter().sum();
    round.entries = commits * batch;
    drop(db);
    meter.finish(&mut round);
    Ok(round)
}

fn commit(db: &Database, range: std::ops::Range<u64>) -> Result<()> {
    let value = [7; COMMAND_BYTES];
    let txn = db.begin_write()?;
    {
        let mut table = txn.open_table(LOG)?;
        let mut end = table.upper_bound_mut(std::ops::Bound::<u64>::Unbounded)?;
        for index in range {
            end.insert_before(index, value.as_slice())?;
        }
        end.close()?;
    }
    txn.commit()?;
    Ok(())
}

/// Minimum work of a durable log: append the bytes to a file and sync it.
pub(super) fn plain_file(path: &Path, batch: u64, commits: u64) -> Result<Round> {
    let mut file = File::create_new(path)?;
    let bytes = vec![7; COMMAND_BYTES * usize::try_from(batch)?];
    let mut round = Round::default();
    let meter = Meter::start();
    for _ in 0..commits {
        let begin = Instant::now();
        file.write_all(&bytes)?;
        file.sync_data()?;
        round.latencies.push(begin.elapsed());
    }
    round.elapsed = round.latencies.iter().sum();
    round.entries = commits * batch;
    meter.finish(&mut round);
    Ok(round)
}
