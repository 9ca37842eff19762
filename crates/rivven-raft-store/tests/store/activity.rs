//! Tests of the times by which a node tells a slow disk from one that hangs.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use rivven_disk::SimulatedFiles;
use rivven_raft_store::LogOptions;
use tokio::time::Instant;

use crate::support::{Store, append, entries, inline};

/// Call to the disk: its start, the age of its batch, and the time since the last answer.
type Call = (Instant, Duration, Duration);

#[tokio::test]
async fn each_call_of_a_batch_is_timed_by_itself() {
    let disk = SimulatedFiles::mount(1);
    let options = LogOptions {
        tail_bytes: 512 << 10,
        ..inline()
    };
    let mut store = Store::open(disk.path().join("log.redb"), options).unwrap();
    append(&mut store, entries(1, 0..1)).await.unwrap();
    let activity = store.monitor().activity();
    let calls = Arc::new(Mutex::new(Vec::<Call>::new()));
    let seen = Arc::clone(&calls);
    disk.guard_writes(move |_| {
        let times = activity.writing_for().zip(activity.unanswered_for());
        let call = times.map(|(writing, unanswered)| (Instant::now(), writing, unanswered));
        seen.lock().unwrap().extend(call);
        Ok(())
    });
    // The journal grows, is moved to redb, and is too small for the last batch.
    for indexes in [1..800, 800..1_600, 1_600..5_000] {
        append(&mut store, entries(1, indexes)).await.unwrap();
        let calls = std::mem::take(&mut *calls.lock().unwrap());
        assert!(calls.len() > 4, "{}", calls.len());
        for ((before, first_age, _), (now, age, unanswered)) in calls.iter().zip(&calls[1..]) {
            assert!(*unanswered <= *now - *before && age >= first_age);
        }
    }
}
