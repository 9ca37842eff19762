//! Readers whose records an unclean election has removed.

use rivven_cluster::{NodeId, TopicSpec};
use rivven_log::{LogClient, LogError, Tail};

use crate::rig::{PATIENCE, Rig, append, record, until};

async fn read_up_to(tail: &mut Tail, end: u64) {
    while tail.offset() < end {
        let read = tail.next().await.unwrap();
        assert!(read.value == record(read.offset));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reader_learns_of_a_truncation_also_after_the_log_has_grown_again() {
    let mut rig = Rig::plain(3).await;
    let spec = TopicSpec::new(1)
        .replication_factor(2)
        .setting("min-in-sync-replicas", "1");
    rig.any().partitions().create_topic("log", spec).await.unwrap();
    let log = LogClient::from(&rig.client).with_timeout(PATIENCE);
    let log = log.partition("log", 0).await.unwrap();
    append(&log, 0..10).await;
    let both = || <[NodeId; 2]>::try_from(rig.in_sync()).ok();
    let [behind, best] = until("two replicas are in sync", both).await;
    let (mut early, mut late) = (log.follow(0), log.follow(0));
    read_up_to(&mut early, 10).await;
    read_up_to(&mut late, 10).await;

    // A new leader that has all records is no truncation.
    rig.stop(behind).await;
    append(&log, 10..20).await;
    read_up_to(&mut late, 20).await;
    assert!(late.position().epoch > early.position().epoch);

    rig.kill(best).await;
    rig.boot(behind).await;
    let cluster = &rig.nodes[&behind].cluster;
    cluster.wait_ready(PATIENCE).await.unwrap();
    until("no replica leads", || rig.in_sync().is_empty().then_some(())).await;
    let partitions = cluster.partitions();
    partitions.elect_unclean("log", 0, behind, "gone").await.unwrap();

    // The log ends before the reader, and then beyond it.
    for new in [5, 30] {
        log.append_all((0..new).map(|_| "new")).await.unwrap();
        for error in [late.next().await, log.resume(late.position()).next().await].map(Result::unwrap_err) {
            let LogError::Truncated {
                offset, resume_at, ..
            } = error
            else {
                panic!("{error}");
            };
            assert_eq!((offset, resume_at), (20, early.position()));
        }
    }
    let first = early.next().await.unwrap();
    assert_eq!((first.offset, first.value), (10, "new".into()));
}
