//! Times for which a client waits. They grow with the number of the leader's clients, and shrink with the client's leases.

use std::time::Duration;

use rivven_transport_rpc::internal::PauseLimit;
use tokio::time::Instant;

use super::{MIN_PAUSE, Routes, leader_check::Due};

/// Time that the leader gets to answer before another node is used, in addition to four round trips.
pub(super) const SILENCE_TIMEOUT: Duration = Duration::from_millis(200);

/// Longest queue by which a client delays its check of the leader. Clients rarely all call at once.
const MAX_AWAITED_QUEUE: Duration = Duration::from_secs(2);

/// Time for which a client expects a crowd that no node announces any more.
const CROWD_MEMORY: Duration = Duration::from_secs(30);

/// [`Routes::sole_dial_time`] for the smallest crowd.
const MIN_SOLE_DIAL_TIME: Duration = Duration::from_secs(3);

impl Routes {
    /// Time by which the other clients may delay an answer before a spare is asked about the leader, or before a replaced
    /// leader's answer is given up.
    pub(crate) fn short_delay(&self) -> Duration {
        self.queue.min(MAX_AWAITED_QUEUE) / 16
    }

    /// Shortest pause between two questions to a member.
    pub(crate) fn min_pause(&self) -> Duration {
        MIN_PAUSE.max(self.pause_limit.pause(self.queue.min(MAX_AWAITED_QUEUE) / 8))
    }

    /// Time by which the handshakes of the other clients may delay a new connection.
    pub(crate) fn handshake_delay(&self) -> Duration {
        PauseLimit::handshake_delay(self.queue)
    }

    /// Time by which the other clients may delay the answer to a question on an open connection.
    pub(crate) fn answer_delay(&self) -> Duration {
        4 * self.queue.min(MAX_AWAITED_QUEUE)
    }

    /// Time after which a request that has just been sent is late. A leader that is already silent gets no new time.
    pub(crate) fn late_after(&self) -> Duration {
        match self.leader_check.is_silent() {
            true => Duration::ZERO,
            false => self.time_for_answer(self.short_delay()),
        }
    }

    /// Time at which a late request looks for due [questions](Self::questions) again.
    pub(crate) fn next_check(&self, now: Instant) -> Instant {
        match self
            .route
            .map(|_| self.leader_check.due(self.answer_timeout(), now))
        {
            Some(Due::Nothing { until }) if self.queue.is_zero() => until,
            // The spare is asked meanwhile.
            Some(Due::Nothing { until }) => until.min(now + self.min_pause() / 2),
            Some(Due::AskOthers { pause }) => now + self.pause_limit.pause(pause).max(self.min_pause()) / 2,
            Some(Due::AskLeader) | None => now + self.min_pause(),
        }
    }

    pub(crate) fn round_trip(&self) -> Duration {
        self.round_trip.unwrap_or_default()
    }

    /// Sets the time that the leader may need if all its clients call at once. The client checks it later and asks less
    /// often, so that the questions of all clients together have about the same rate however many there are.
    pub(crate) const fn expect_queue(&mut self, queue: Duration) {
        self.queue = queue;
    }

    /// Records the queue that the node in use announces. A relay or a new leader has only a part of the crowd at first, so
    /// a shorter queue counts only after [`CROWD_MEMORY`].
    pub(crate) fn note_queue(&mut self, queue: Duration, now: Instant) {
        if queue >= self.queue || self.queue_noted.is_none_or(|noted| now >= noted + CROWD_MEMORY) {
            self.expect_queue(queue);
            self.queue_noted = Some(now);
        }
    }

    /// Time that the leader gets for an answer: that of its recent answers, its queue, and the network delay. It gets this
    /// time twice before others are asked.
    pub(super) fn answer_timeout(&self) -> Duration {
        self.time_for_answer(self.queue.min(MAX_AWAITED_QUEUE) / 2)
    }

    pub(super) fn time_for_answer(&self, queued: Duration) -> Duration {
        self.pause_limit.pause(self.leader_check.pause() + queued) + 2 * self.round_trip()
    }

    /// Time for which a client in a crowd dials no other member, while its handshake with one member is unfinished.
    ///
    /// Over TCP, a suspended member looks like a busy one, because its host still accepts connections. After this time
    /// the client therefore dials a further member. The first handshake keeps its place in the member's queue.
    pub(super) fn sole_dial_time(&self) -> Duration {
        self.pause_limit
            .handshake_wait(MIN_SOLE_DIAL_TIME + 4 * self.queue)
    }

    pub(super) fn silence_timeout(&self) -> Duration {
        self.pause_limit.pause(SILENCE_TIMEOUT) + 4 * self.round_trip()
    }
}
