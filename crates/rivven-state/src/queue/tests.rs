//! Tests of the queue.

use super::*;

fn commands(first: u64, count: usize, len: usize) -> Work {
    let commands = vec![vec![0; len].into(); count];
    Work::Commands {
        first,
        version: 1,
        commands,
        kind: Kind::Plain,
        stamp: Stamp::default(),
    }
}

fn next(queue: &Queue, applied: u64, most: usize) -> String {
    match queue.next(1, applied, most) {
        Next::Apply(run) => format!("{:?}", Vec::from_iter(run.iter().map(Command::index))),
        Next::Compare(id) => format!("compare {id}"),
        Next::Sync(_) => "sync".into(),
        Next::Gap { is_in_log } => format!("gap {is_in_log}"),
        Next::Wait => "wait".into(),
    }
}

#[test]
fn a_replica_resumes_at_its_index_and_notices_a_gap() {
    let queue = Arc::new(Queue::new(Admission::default(), 1));
    let feed = queue.feed(1);
    for work in [
        commands(1, 2, 1),
        Work::Compare(7),
        commands(3, 2, 1),
        commands(100, 1, 1),
        Work::Compare(9),
    ] {
        feed.push(work);
    }
    assert_eq!(queue.waiting(3), 2);
    for (applied, most, expected) in [
        (0, 9, "[1, 2]"),
        (0, 1, "[1]"),
        (3, 9, "[4, 100]"),
        (1, 9, "gap true"),
        (100, 9, "compare 9"),
        (100, 9, "wait"),
    ] {
        assert_eq!(next(&queue, applied, most), expected);
    }
    feed.jump_to(200, 0);
    assert_eq!(next(&queue, 100, 9), "gap false");
}

#[tokio::test(start_paused = true)]
async fn the_time_of_the_log_goes_on_while_the_clocks_are_behind_it() {
    let queue = Arc::new(Queue::new(Admission::default(), 1));
    let feed = queue.feed(1);
    feed.jump_to(1, 1_000_000);
    for _ in 0..16_000 {
        tokio::time::advance(Duration::from_millis(1)).await;
        feed.jump_to(1, queue.earliest_time_ms());
    }
    assert_eq!(queue.earliest_time_ms(), 1_015_000);
}

#[test]
fn the_queues_of_all_states_share_a_quarter_of_the_memory_budget() {
    let admission = Admission::default();
    let feed = Arc::new(Queue::new(admission.clone(), 8)).feed(1);
    feed.push(commands(1, 1, 2 << 20));
    assert!(feed.has_room().now_or_never().is_some());
    admission.set_memory_limit(64 << 20);
    assert!(feed.has_room().now_or_never().is_none());
}

#[tokio::test]
async fn a_full_queue_holds_the_log_back_and_the_log_keeps_what_the_replica_needs() {
    let queue = Arc::new(Queue::new(Admission::default(), 1));
    let feed = queue.feed(1);
    feed.push(commands(1, 1, MAX_BYTES));
    let mut room = feed.has_room();
    assert!((&mut room).now_or_never().is_none() && !feed.secure().await);
    for may_forget in [false, true] {
        queue.set_mode(Mode::Discarding { may_forget });
        assert_eq!(feed.secure().await, may_forget);
    }
    room.await;
    queue.feed(1);
    feed.push(commands(2, 1, 1));
    assert_eq!((queue.end(), feed.secure().await), (0, false));
}
