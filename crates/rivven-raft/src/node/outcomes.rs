//! [`Outcomes`]: the latency and the failures of the recent writes and reads through a node.

use std::{collections::BTreeMap, sync::Mutex, time::Duration};

use rivven_types::internal::lock;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// Length of a time slot. The statistics group requests by the time slot in which they began or ended.
const SLOT: Duration = Duration::from_millis(250);

/// Number of time slots for which a request stays in the statistics after it has ended.
const SLOTS: u32 = 12;

/// Number of time slots for which a request that lost its connection stays in the statistics. This is longer than for
/// other requests, because a lossy link breaks a connection only every few seconds.
const INTERRUPTED_SLOTS: u32 = 24;

/// A request that ends without a result counts as failed only if it has waited at least this long. Callers may choose
/// timeouts that are too short for any cluster to meet.
const MIN_WAIT: Duration = Duration::from_secs(1);

/// Writes and reads through one node in the last 3 s, under the present leader. From
/// [`RaftNode::outcomes`](crate::RaftNode::outcomes).
///
/// The statistics include the requests that the node forwards, and the requests that it receives from other nodes. Time
/// spent waiting for an election or for a client's quota does not count.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Outcomes {
    /// Statistics of proposals. All proposals in one message count as one request.
    pub writes: RequestOutcomes,
    /// Reads that ask the leader.
    pub reads: RequestOutcomes,
    /// Number of large proposals that this node holds back at present, because links or disks are busy.
    pub held_back: u64,
}

/// Statistics of the recent writes, or of the recent reads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct RequestOutcomes {
    /// Requests that were answered.
    pub answered: u64,
    /// Requests that ended without an answer after at least 1 s.
    pub failed: u64,
    /// Requests that were refused as `overloaded`.
    pub refused: u64,
    /// Mean latency of the answered requests, in microseconds.
    pub mean_us: u64,
    /// Age of the oldest request that is still waiting for the current leader, in milliseconds. The age is rounded down
    /// by up to 250 ms.
    ///
    /// A stall can outlast a change of leader. If the new leader has answered nothing yet and a request has waited for
    /// it for a second, the age also includes the requests that earlier leaders left waiting.
    pub waiting_ms: u64,
    /// Duration of the slowest request that has ended, in milliseconds. Unanswered requests are included.
    pub longest_ms: u64,
    /// Number of writes in the last 6 s that lost their connection to the leader. Such a write is counted even if it
    /// had waited only briefly.
    pub interrupted: u64,
}

/// Recorder of the requests of one kind.
#[derive(Debug)]
pub(crate) struct Recorder {
    first: Instant,
    slots: Mutex<Slots>,
}

#[derive(Debug, Default)]
struct Slots {
    /// Term in which the latest request began.
    term: u64,
    /// Number of waiting requests for each time slot. A request is counted under the time slot in which it began.
    waiting: BTreeMap<u32, u64>,
    /// Start, as a time slot, of the oldest request that was still waiting when the Raft term changed. With this value,
    /// `waiting_ms` can report a stall that began under an earlier leader.
    ///
    /// Reset to `None` when a request of the current term is answered, or when no request is waiting any more.
    inherited: Option<u32>,
    /// Statistics of the finished requests, keyed by the time slot in which they finished.
    ended: BTreeMap<u32, Ended>,
}

#[derive(Debug, Default)]
struct Ended {
    answered: u64,
    /// Total latency of the answered requests.
    latency: Duration,
    failed: u64,
    refused: u64,
    interrupted: u64,
    longest: Duration,
}

/// Way in which a request has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    Answered,
    Refused,
    Unanswered,
    /// Unanswered, because the connection was lost.
    Interrupted,
}

/// Request that waits for its result. If it is dropped without a result after at least `MIN_WAIT`, it counts as failed.
#[derive(Debug)]
pub(crate) struct Request<'a> {
    recorder: &'a Recorder,
    term: u64,
    began: Instant,
    end: End,
}

impl Default for Recorder {
    fn default() -> Self {
        Self {
            first: Instant::now(),
            slots: Mutex::default(),
        }
    }
}

impl Recorder {
    /// Records the start of a request in `term`. If `term` is new, discards the statistics of the earlier term.
    pub(crate) fn begin(&self, term: u64) -> Request<'_> {
        let began = Instant::now();
        let mut slots = lock(&self.slots);
        if term > slots.term {
            *slots = Slots {
                term,
                inherited: slots.inherited.or(slots.waiting.keys().next().copied()),
                ..Slots::default()
            };
        }
        *slots.waiting.entry(self.slot(began)).or_default() += 1;
        Request {
            recorder: self,
            term: slots.term,
            began,
            end: End::Unanswered,
        }
    }

    /// Returns the statistics of the recent requests that began in `term`.
    pub(crate) fn outcomes(&self, term: u64) -> RequestOutcomes {
        let now = self.slot(Instant::now());
        let slots = lock(&self.slots);
        let mut outcomes = RequestOutcomes::default();
        let mut total = Duration::ZERO;
        let ms = |time: Duration| time.as_millis().try_into().unwrap_or(u64::MAX);
        if slots.term != term {
            return outcomes;
        }
        for (_, ended) in slots.ended.range(now.saturating_sub(SLOTS - 1)..) {
            outcomes.answered += ended.answered;
            outcomes.failed += ended.failed;
            outcomes.refused += ended.refused;
            outcomes.longest_ms = outcomes.longest_ms.max(ms(ended.longest));
            total += ended.latency;
        }
        let longer = slots.ended.range(now.saturating_sub(INTERRUPTED_SLOTS - 1)..);
        outcomes.interrupted = longer.map(|(_, ended)| ended.interrupted).sum();
        let mean_us = total.as_micros().checked_div(outcomes.answered.into());
        outcomes.mean_us = mean_us.and_then(|mean| mean.try_into().ok()).unwrap_or(0);
        let age = |began: &u32| SLOT * now.saturating_sub(began + 1);
        let waited = match slots.waiting.keys().next().map_or(Duration::ZERO, age) {
            waited if waited >= MIN_WAIT => slots.inherited.as_ref().map_or(waited, age),
            waited => waited,
        };
        outcomes.waiting_ms = ms(waited);
        outcomes
    }

    fn slot(&self, at: Instant) -> u32 {
        // A `u32` of time slots lasts for 34 years.
        u32::try_from((at - self.first).as_millis() / SLOT.as_millis()).unwrap_or(u32::MAX - 1)
    }
}

impl Request<'_> {
    /// Ends the request.
    pub(crate) fn end(mut self, end: End) {
        self.end = end;
    }
}

impl Drop for Request<'_> {
    fn drop(&mut self) {
        let recorder = self.recorder;
        let now = Instant::now();
        let began = recorder.slot(self.began);
        let slot = recorder.slot(now);
        let mut slots = lock(&recorder.slots);
        if slots.term != self.term {
            return;
        }
        match slots.waiting.get_mut(&began) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(slots.waiting.remove(&began)),
        }
        if self.end == End::Answered || slots.waiting.is_empty() {
            slots.inherited = None;
        }
        let ended = slots.ended.entry(slot).or_default();
        let took = now - self.began;
        ended.longest = ended.longest.max(took);
        match self.end {
            End::Answered => (ended.answered, ended.latency) = (ended.answered + 1, ended.latency + took),
            End::Refused => ended.refused += 1,
            End::Unanswered | End::Interrupted => ended.failed += u64::from(took >= MIN_WAIT),
        }
        ended.interrupted += u64::from(self.end == End::Interrupted);
        if slots.ended.len() > INTERRUPTED_SLOTS as usize {
            slots.ended.pop_first();
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    fn numbers(recorder: &Recorder, term: u64) -> [u64; 4] {
        let found = recorder.outcomes(term);
        [found.answered, found.failed, found.mean_us, found.waiting_ms]
    }

    #[tokio::test(start_paused = true)]
    async fn requests_count_while_they_wait_and_for_three_seconds_after_their_end() {
        let recorder = Recorder::default();
        let [quick, timed_out, slow, abandoned, refused] = [1; 5].map(|term| recorder.begin(term));
        advance(Duration::from_millis(100)).await;
        quick.end(End::Answered);
        timed_out.end(End::Unanswered);
        advance(Duration::from_millis(1_400)).await;
        assert_eq!(numbers(&recorder, 1), [1, 0, 100_000, 1_250]);
        slow.end(End::Answered);
        drop(abandoned);
        refused.end(End::Refused);
        assert_eq!(recorder.outcomes(1).refused, 1);
        assert_eq!(recorder.outcomes(1).longest_ms, 1_500);
        assert_eq!(numbers(&recorder, 1), [2, 1, 800_000, 0]);
        advance(Duration::from_secs(3)).await;
        assert_eq!(recorder.outcomes(1), RequestOutcomes::default());
    }

    #[tokio::test(start_paused = true)]
    async fn an_interrupted_request_counts_without_a_wait_and_for_six_seconds() {
        let recorder = Recorder::default();
        recorder.begin(1).end(End::Interrupted);
        for _ in 0..INTERRUPTED_SLOTS {
            recorder.begin(1).end(End::Answered);
            assert_eq!(recorder.outcomes(1).interrupted, 1);
            advance(SLOT).await;
        }
        assert_eq!(recorder.outcomes(1).interrupted, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn requests_to_an_earlier_leader_say_nothing() {
        let recorder = Recorder::default();
        let earlier = recorder.begin(1);
        advance(Duration::from_secs(2)).await;
        assert_eq!(numbers(&recorder, 2), [0; 4]);
        recorder.begin(2).end(End::Answered);
        earlier.end(End::Unanswered);
        assert_eq!(numbers(&recorder, 2), [1, 0, 0, 0]);
    }

    #[tokio::test(start_paused = true)]
    async fn an_election_does_not_hide_a_wait_that_goes_on_under_the_next_leader() {
        let recorder = Recorder::default();
        let earlier = recorder.begin(1);
        advance(Duration::from_secs(2)).await;
        let _later = recorder.begin(2);
        drop(earlier);
        advance(Duration::from_secs(1)).await;
        assert_eq!(recorder.outcomes(2).waiting_ms, 750);
        advance(SLOT).await;
        assert_eq!(recorder.outcomes(2).waiting_ms, 3_000);
        recorder.begin(2).end(End::Answered);
        assert_eq!(recorder.outcomes(2).waiting_ms, 1_000);
    }
}
