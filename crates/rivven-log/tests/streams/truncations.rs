//! Readers whose records an unclean election has removed.

use rivven_log::{LogError, Tail};

use crate::nodes::{LogNodes, append, check, record, until};

async fn read_up_to(tail: &mut Tail, end: u64) {
    while tail.offset() < end {
        let read = tail.next().await.unwrap();
        assert!(read.value == record(read.offset));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reader_learns_of_a_truncation_also_after_the_log_has_grown_again() {
    let mut rig = LogNodes::plain(3).await;
    let (log, [behind, best]) = rig.create_on_two(0..10).await;
    let mut early = log.follow(0);
    let mut late = log.follow(0);
    read_up_to(&mut early, 10).await;
    read_up_to(&mut late, 10).await;

    // A new leader that has all records is no truncation.
    rig.stop(behind).await;
    append(&log, 10..20).await;
    read_up_to(&mut late, 20).await;
    assert!(late.position().epoch > early.position().epoch);

    rig.kill(best).await;
    rig.elect_on_return(behind).await;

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

#[tokio::test(flavor = "multi_thread")]
async fn records_that_return_before_the_next_append_keep_their_offsets() {
    let mut rig = LogNodes::plain(3).await;
    let (log, [behind, best]) = rig.create_on_two(0..10).await;
    rig.stop(behind).await;
    append(&log, 10..20).await;
    rig.stop(best).await;
    rig.elect_on_return(behind).await;
    assert_eq!(log.offsets().await.unwrap(), 0..10);
    rig.boot(best).await;
    until("it is in sync", || rig.in_sync().contains(&best).then_some(())).await;
    append(&log, 20..30).await;
    check(&log, 0..30).await;
}
