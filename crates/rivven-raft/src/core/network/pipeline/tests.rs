//! Tests of the order and the time in which requests are sent and results are returned.

use std::sync::Mutex;

use Answer::{At, Conflict, Cut};
use bytes::Bytes;
use futures_util::future::join;
use openraft::{EntryPayload, Instant as _, errors::Unreachable};
use rivven_raft_client::command::LogCommand;
use tokio::time::sleep;

use super::*;
use crate::{
    runtime::clock::NodeInstant,
    types::{LogEntry, log_id, vote},
    wire::{MAX_APPEND_BYTES, WireAppend},
};

/// Request with entries after `prev`.
fn request(prev: u64, entries: usize, commit: u64) -> Append {
    let entry = |index| LogEntry {
        log_id: log_id(1, index),
        payload: EntryPayload::Blank,
    };
    AppendEntriesRequest {
        vote: vote(1, 1, true),
        prev_log_id: Some(log_id(1, prev)),
        entries: (prev + 1..).map(entry).take(entries).collect(),
        leader_commit: Some(log_id(1, commit)),
    }
}

/// Arrival time of a request in milliseconds, the request, and the time or kind of its answer.
type Step = (u64, Append, Answer);

#[derive(Clone, Copy, Debug)]
enum Answer {
    At(u64),
    Conflict,
    Cut,
}

/// Name of a result.
fn kind(result: &Appended) -> &'static str {
    match result {
        Ok(Ok(_)) => "success",
        Ok(Err(_)) => "conflict",
        Err(_) => "error",
    }
}

/// Times in milliseconds.
#[derive(Debug)]
struct Trace {
    /// Commit index of each request, and the time at which the core records it as sent.
    recorded: Vec<(u64, u64)>,
    /// Commit index of each request that was sent, and the time.
    sent: Vec<(u64, u64)>,
    /// Index of each entry that was sent.
    entries: Vec<u64>,
    /// Time and kind of each result.
    results: Vec<(u64, &'static str)>,
}

async fn run(steps: Vec<Step>) -> Trace {
    run_for(steps, &Demand::default()).await
}

async fn run_for(steps: Vec<Step>, demand: &Demand) -> Trace {
    let begin = Instant::now();
    let now = move || u64::try_from(begin.elapsed().as_millis()).unwrap();
    let commit = |request: &Append| request.leader_commit.map_or(0, |id| id.index);
    let answers: Vec<_> = steps
        .iter()
        .map(|(_, request, answer)| (commit(request), *answer))
        .collect();
    let (word, mut sent) = tokio::sync::mpsc::unbounded_channel();
    let entries = &Mutex::new(Vec::new());
    let send = move |request: Append| {
        let indexes = request.entries.iter().map(|entry| entry.log_id.index);
        entries.lock().unwrap().extend(indexes);
        let number = commit(&request);
        word.send((number, now())).unwrap();
        let answer = answers.iter().find(|(other, _)| *other == number).unwrap().1;
        let prev = request.prev_log_id.unwrap();
        let last = request
            .entries
            .last()
            .map(|entry| entry.log_id)
            .or(request.prev_log_id);
        async move {
            match answer {
                At(answer) => {
                    sleep_until(begin + Duration::from_millis(answer)).await;
                    Ok(Ok(last))
                }
                Conflict => Ok(Err(StreamAppendError::Conflict(prev))),
                Cut => Err(RPCError::Unreachable(Unreachable::from_string("cut"))),
            }
        }
        .boxed()
    };
    let recorded = Mutex::new(Vec::new());
    let requests = stream::iter(steps).then(|(at, request, _)| {
        let recorded = &recorded;
        async move {
            sleep_until(begin + Duration::from_millis(at)).await;
            let now = NodeInstant::now().to_tokio() - begin;
            let now = u64::try_from(now.as_millis()).unwrap();
            recorded.lock().unwrap().push((commit(&request), now));
            request
        }
    });
    // The stream stays open, like that of the core.
    let requests =
        requests.chain(stream::once(sleep(Duration::from_secs(1))).filter_map(|()| async { None }));
    let results = AppendPipeline::new(Box::pin(requests), send, Follower::default, demand)
        .results()
        .map(|result| (now(), kind(&result)))
        .collect();
    let sent = async {
        let mut all = Vec::new();
        while let Some(one) = sent.recv().await {
            all.push(one);
        }
        all
    };
    let (sent, results) = join(sent, results).await;
    let recorded = recorded.into_inner().unwrap();
    let entries = entries.lock().unwrap().clone();
    Trace {
        recorded,
        sent,
        entries,
        results,
    }
}

/// Demand of a follower on which somebody waits for commits.
fn waiting() -> Demand {
    Demand {
        awaits_commits: true.into(),
        ..Demand::default()
    }
}

/// Steps after which the follower is lazy and its answer took 1 ms, followed by `more`. It got entry 11 at 0 ms.
fn of_lazy_follower(more: impl IntoIterator<Item = Step>) -> Vec<Step> {
    let first = [(0, request(10, 1, 10), At(1)), (0, request(11, 0, 11), At(9))];
    first.into_iter().chain(more).collect()
}

/// Steps of a lazy follower beside one caller: the entries 12 to 16 arrive from 1 ms on, each with the previous commit.
fn beside_one_caller() -> Vec<Step> {
    of_lazy_follower((11..16).map(|prev| (prev - 10, request(prev, 1, prev), At(9))))
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_the_quorum_did_not_need_gets_several_rounds_in_one_request() {
    let trace = run(beside_one_caller()).await;
    assert_eq!(trace.sent, [(10, 0), (15, 5)]);
    assert_eq!(trace.entries, [11, 12, 13, 14, 15, 16]);
}

#[tokio::test(start_paused = true)]
async fn a_lazy_follower_stands_in_for_a_slow_quorum_and_is_then_not_lazy() {
    let mut steps = of_lazy_follower([(1, request(11, 1, 11), At(4)), (5, request(12, 1, 12), At(6))]);
    // Requests with the same commit index get the answer of the first.
    steps[1].2 = At(4);
    assert_eq!(run(steps).await.sent, [(10, 0), (11, 3), (12, 5)]);
}

#[tokio::test(start_paused = true)]
async fn a_lazy_follower_gets_entries_at_once_if_they_are_large_or_somebody_waits_for_them() {
    let mut large = request(11, 1, 11);
    let body = Bytes::from(vec![0; 4 << 10]);
    large.entries[0].payload = EntryPayload::Normal(LogCommand { namespace: 1, body });
    assert_eq!(
        run(of_lazy_follower([(1, large, At(9))])).await.sent,
        [(10, 0), (11, 1)]
    );

    let trace = run_for(beside_one_caller(), &waiting()).await;
    assert_eq!(trace.sent[2..], [(11, 1), (12, 2), (13, 3), (14, 4), (15, 5)]);

    let demand = Demand::default();
    let steps = of_lazy_follower([(1, request(11, 1, 11), At(9)), (2, request(12, 0, 12), At(9))]);
    let read = async {
        sleep(Duration::from_millis(3)).await;
        demand.release.notify_one();
    };
    let (trace, ()) = join(run_for(steps, &demand), read).await;
    assert_eq!(trace.sent, [(10, 0), (12, 3)]);
}

#[tokio::test(start_paused = true)]
async fn word_of_a_commit_waits_for_entries_but_not_for_long() {
    let trace = run(vec![
        (0, request(3, 0, 1), At(1)),
        (5, request(3, 0, 2), At(6)),
        (6, request(3, 1, 3), At(7)),
        (8, request(4, 0, 4), At(9)),
        (9, request(4, 0, 5), At(11)),
        (19, request(4, 0, 6), At(22)),
    ])
    .await;
    // The first notice is sent at once. Notice 2 is merged into the entries of 3. Notice 5 replaces 4 and is sent
    // when no entries follow, as is 6.
    assert_eq!(trace.sent, [(1, 0), (3, 6), (5, 10), (6, 21)]);
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_waits_gets_the_notice_once_it_has_stored_the_entries() {
    let steps = vec![
        (0, request(1, 1, 1), At(1)),
        (2, request(2, 0, 2), At(3)),
        (10, request(2, 1, 3), At(12)),
        (11, request(3, 0, 4), At(13)),
    ];
    let trace = run_for(steps, &waiting()).await;
    assert_eq!(trace.sent, [(1, 0), (2, 2), (3, 10), (4, 12)]);
}

#[tokio::test(start_paused = true)]
async fn notices_are_taken_at_once_and_answers_are_returned_as_they_arrive() {
    let trace = run(vec![
        (0, request(1, 1, 1), At(20)),
        (5, request(2, 0, 2), At(40)),
        (9, request(2, 0, 3), At(40)),
        (30, request(2, 0, 4), At(40)),
        (31, request(2, 2, 5), At(50)),
        (35, request(4, 0, 6), At(60)),
        (70, request(4, 0, 7), At(72)),
    ])
    .await;
    let recorded = [(1, 0), (2, 5), (3, 9), (4, 30), (5, 31), (6, 35), (7, 70)];
    assert_eq!(trace.recorded, recorded, "{trace:?}");
    // Answers are returned as they arrive.
    let results = [20, 40, 40, 50, 60, 72].map(|at| (at, "success"));
    assert_eq!(trace.results, results, "{trace:?}");
    // An answer counts even if the notice after it is lost.
    let trace = run(vec![(0, request(1, 1, 1), At(20)), (5, request(2, 0, 2), Cut)]).await;
    assert_eq!(trace.results, [(20, "success"), (20, "error")], "{trace:?}");
}

#[tokio::test(start_paused = true)]
async fn a_request_that_overtook_the_one_before_it_is_no_conflict() {
    let trace = run(vec![
        (0, request(1, 1, 1), At(20)),
        (1, request(2, 1, 2), Conflict),
        (2, request(3, 1, 3), At(20)),
    ])
    .await;
    assert_eq!(trace.results, [(20, "success"), (20, "error")]);
    let trace = run(vec![
        (0, request(1, 1, 1), Conflict),
        (0, request(2, 1, 2), Conflict),
    ])
    .await;
    assert_eq!(trace.results, [(0, "conflict")]);
}

#[tokio::test(start_paused = true)]
async fn no_more_than_the_depth_is_on_its_way() {
    let many = (0..20).map(|number| (0, request(number, 1, number), At(10 * (number + 1))));
    let trace = run(many.collect()).await;
    let depth = DEPTH as u64;
    for (at, (number, sent)) in (0..).zip(trace.sent) {
        assert_eq!(number, at);
        assert_eq!(sent, 10 * (at + 1_u64).saturating_sub(depth), "request {at}");
    }
    assert_eq!(trace.results.len(), 20);
}

#[tokio::test(start_paused = true)]
async fn only_a_pipeline_without_progress_times_out() {
    let answers = [900, 1_800, 2_700, 9_000];
    let steps = (0..)
        .zip(answers)
        .map(|(number, at)| (0, request(number, 1, number), At(at)));
    let trace = run(steps.collect()).await;
    let results = [
        (900, "success"),
        (1_800, "success"),
        (2_700, "success"),
        (3_700, "error"),
    ];
    assert_eq!(trace.results, results);
}

#[tokio::test(start_paused = true)]
async fn entries_that_the_follower_has_are_not_sent() {
    // The request has the entries 11 to 110, of 10 kB each.
    for (follower_has, expected) in [
        (9, None),
        (10, Some(100)),
        (11, Some(99)),
        (70, Some(40)),
        (200, Some(0)),
    ] {
        let mut request = request(10, 100, 0);
        for entry in &mut request.entries {
            let body = Bytes::from(vec![0; 10_000]);
            entry.payload = EntryPayload::Normal(LogCommand { namespace: 1, body });
        }
        let follower = |asked: Append| async move {
            assert!(asked.entries.is_empty());
            let prev = asked.prev_log_id.unwrap();
            let has = (prev.index <= follower_has).then_some(Some(prev));
            Ok(has.ok_or(StreamAppendError::Conflict(prev)))
        };
        let left = trim(request, follower).await.ok().map(|left| {
            assert_eq!(left.prev_log_id.unwrap().index, follower_has.min(110));
            left.entries.len()
        });
        assert_eq!(left, expected, "{follower_has}");
    }
}

#[test]
fn a_request_too_large_for_a_frame_becomes_several_that_follow_one_another() {
    let entry = |index| LogEntry {
        log_id: log_id(1, index),
        payload: EntryPayload::Normal(LogCommand {
            namespace: 1,
            body: Bytes::from(vec![0; 1 << 20]),
        }),
    };
    let check = |count: u64, expected: &[usize]| {
        let request = AppendEntriesRequest {
            vote: vote(1, 1, true),
            prev_log_id: Some(log_id(1, 4)),
            entries: (5..5 + count).map(entry).collect(),
            leader_commit: None,
        };
        let mut pieces = vec![request];
        while let Some(rest) = split(pieces.last_mut().unwrap(), MAX_APPEND_BYTES) {
            pieces.push(rest);
        }
        let lens: Vec<_> = pieces.iter().map(|piece| piece.entries.len()).collect();
        assert_eq!(lens, expected);
        let mut next = 5;
        for piece in pieces {
            assert_eq!(piece.prev_log_id, Some(log_id(1, next - 1)));
            for entry in piece.entries {
                assert_eq!(entry.log_id.index, next);
                next += 1;
            }
        }
    };
    check(0, &[0]);
    check(7, &[7]);
    check(16, &[7, 7, 2]);
}

#[test]
fn a_request_never_exceeds_its_frame() {
    let entry = |index, len| LogEntry {
        log_id: log_id(1, index),
        payload: EntryPayload::Normal(LogCommand {
            namespace: 1,
            body: Bytes::from(vec![0; len]),
        }),
    };
    let check = |len: usize, count: u64, expected| {
        let entries: Vec<_> = (0..count).map(|index| entry(index, len)).collect();
        let fits = fitting(&entries, MAX_APPEND_BYTES);
        assert_eq!(fits, expected, "{count} of {len} bytes");
        let request = AppendEntriesRequest {
            vote: vote(u64::MAX, u64::MAX, true),
            prev_log_id: Some(log_id(u64::MAX, u64::MAX)),
            entries: entries.into_iter().take(fits).collect(),
            leader_commit: Some(log_id(u64::MAX, u64::MAX)),
        };
        let bytes = postcard::to_vec(&WireAppend::from(request)).unwrap();
        assert!(bytes.len() <= MAX_APPEND_BYTES, "{}", bytes.len());
    };
    check(1 << 20, 300, 7);
    check(crate::MAX_COMMAND_BYTES, 3, 1);
    check(100, 300, 300);
    check(0, 1, 1);
}
