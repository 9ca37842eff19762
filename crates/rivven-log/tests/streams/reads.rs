//! Reads of the store that readers cause.

use std::{sync::atomic::Ordering::SeqCst, time::Duration};

use futures_util::FutureExt as _;
use rivven_cluster::Position;
use rivven_log::Reader;
use tokio::{task::yield_now, time::sleep};

use crate::nodes::{LogNodes, append, record, until};

async fn one_node() -> LogNodes {
    LogNodes::start_with(1, |options| options.upkeep_interval = Duration::from_hours(1)).await
}

fn reads(rig: &LogNodes) -> u64 {
    rig.stores[&1].disk.reads.load(SeqCst)
}

/// A reader's call may reach the leader only after the commit, so the test repeats until none has.
#[tokio::test(flavor = "multi_thread")]
async fn readers_that_wait_get_new_records_without_a_read_of_the_store() {
    let rig = one_node().await;
    let log = rig.create(&[]).await;
    let mut tail = log.follow(0);
    let mut reader = Reader::default();
    reader.insert(&log, Position::EMPTY);
    for offset in 0..100 {
        let before = reads(&rig);
        let write = async {
            sleep(Duration::from_millis(10 * offset)).await;
            log.append(record(offset)).await.unwrap();
        };
        let (followed, (_, fetched), ()) = tokio::join!(tail.next(), reader.next(), write);
        assert!(followed.unwrap().value == record(offset));
        assert!(fetched.unwrap().records[0].value == record(offset));
        if reads(&rig) == before {
            return;
        }
    }
    panic!("each record was read from the store");
}

#[tokio::test(flavor = "multi_thread")]
async fn readers_that_are_behind_read_ahead_and_lose_nothing() {
    let rig = one_node().await;
    let log = rig.create(&[]).await;
    append(&log, 0..200).await;

    let before = reads(&rig);
    let mut tail = log.follow(0);
    for offset in 0..200 {
        assert!(tail.next().await.unwrap().value == record(offset));
        if offset == 1 {
            until("the tail reads ahead", || {
                (reads(&rig) >= before + 2).then_some(())
            })
            .await;
        }
    }

    let before = reads(&rig);
    let mut reader = Reader::default();
    reader.insert(&log, Position::EMPTY);
    let mut offsets = Vec::new();
    let mut results = 0;
    while offsets.len() < 200 {
        // Most of these calls are dropped before they end.
        let Some((_, fetched)) = reader.next().now_or_never() else {
            yield_now().await;
            continue;
        };
        offsets.extend(fetched.unwrap().records.iter().map(|record| record.offset));
        results += 1;
        if results == 2 {
            until("the reader reads ahead", || {
                (reads(&rig) >= before + 3).then_some(())
            })
            .await;
        }
    }
    assert_eq!(offsets, Vec::from_iter(0..200));
}
