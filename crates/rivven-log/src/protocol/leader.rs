//! [`Leader`]: decides what each follower is sent, when records are committed, and who is in sync.

use std::{collections::BTreeMap, time::Duration};

use rivven_cluster::{LeaderEpoch, NodeId, Position, duties::Start, topics::PartitionEpoch};
use tokio::time::Instant;

use super::{
    epochs::Epochs,
    is_planted,
    piece::{Answer, Content, Piece},
    progress::{Link, Next, Progress, Sent, Standing},
    storage::Storage,
};

/// Leadership of one partition in one epoch. Call [`Self::advance`] after every other input.
#[derive(Debug)]
#[cfg_attr(test, derive(Clone, PartialEq, Hash))]
pub(crate) struct Leader {
    me: Start,
    epoch: LeaderEpoch,
    /// End of the log when this leader was elected. An earlier leader may have committed any record below this offset.
    epoch_start: u64,
    epochs: Epochs,
    synced: u64,
    watermark: Watermark,
    view: Option<View>,
    followers: BTreeMap<Start, Progress>,
    /// Whether an in-sync replica is not among the followers, because its process has ended.
    misses_replica: bool,
    lag_limit: Duration,
}

/// State of the partition in the cluster's partition map.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(test, derive(Hash))]
pub(crate) struct View {
    pub(crate) version: PartitionEpoch,
    /// Other replicas that run and have not failed.
    pub(crate) followers: Vec<Start>,
}

/// Offset below which all records are committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(test, derive(Hash))]
pub(crate) struct Watermark {
    pub(crate) offset: u64,
    /// Whether `offset` has reached the watermark of every earlier leader. Until then, committed records may lie above
    /// it.
    pub(crate) is_current: bool,
}

/// Order to send a piece to a follower. The driver still has to read the batches of the piece.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Order {
    epoch: LeaderEpoch,
    pub(crate) serial: u64,
    watermark: u64,
    /// Position that the piece continues; `None` for [`Storage::beginning`].
    pub(crate) after: Option<Position>,
    /// Version of the partition that the follower must know before it answers; `None` for an in-sync follower. A
    /// follower with an older version could still delete its replica because of an earlier move.
    pub(crate) version: Option<PartitionEpoch>,
}

impl Order {
    pub(crate) const fn with(self, content: Content) -> Piece {
        Piece {
            epoch: self.epoch,
            serial: self.serial,
            watermark: self.watermark,
            content,
        }
    }
}

impl Leader {
    /// Begins to lead the replica in `storage`, which must be fully synced.
    pub(crate) fn new(me: Start, epoch: LeaderEpoch, storage: &Storage, lag_limit: Duration) -> Self {
        debug_assert!(
            storage.is_in(epoch),
            "the storage must refuse earlier leaders before this one begins"
        );
        let end = storage.epochs().end();
        Self {
            me,
            epoch,
            epoch_start: end,
            epochs: storage.epochs().clone(),
            synced: end,
            watermark: Watermark {
                offset: storage.summary().watermark,
                is_current: false,
            },
            view: None,
            followers: BTreeMap::new(),
            misses_replica: false,
            lag_limit,
        }
    }

    pub(crate) fn handle_view(&mut self, view: View) {
        if self.view.as_ref() == Some(&view) {
            return;
        }
        self.followers.retain(|start, _| view.followers.contains(start));
        for start in &view.followers {
            let follower = self.followers.entry(*start).or_insert_with(Progress::new);
            if follower.standing != Standing::InSync {
                // Between two views, the replica may have been removed and added again.
                (follower.matched, follower.next) = (None, Next::PROBE_END);
                follower.streamed.clear();
                if matches!(follower.link, Link::Sent(_)) {
                    follower.link = Link::Idle;
                }
            }
        }
        self.view = Some(view);
    }

    pub(crate) fn handle_written(&mut self, end: u64) {
        self.epochs.extend(self.epoch, end);
    }

    /// Updates the leader after [`Storage::adopt`] or [`Storage::restore`] has extended the log.
    pub(crate) fn handle_adopted(&mut self, storage: &Storage) {
        if storage.epochs().end() > self.epochs.end() {
            self.epochs = storage.epochs().clone();
            (self.epoch_start, self.synced) = (self.epochs.end(), self.epochs.end());
        }
    }

    pub(crate) const fn handle_synced(&mut self, end: u64) {
        self.synced = end;
    }

    pub(crate) fn handle_trimmed(&mut self, start: u64) {
        self.epochs.trim(start);
    }

    /// Handles the answer to the piece `serial`. A piece without an answer counts as refused.
    pub(crate) fn handle_answer(&mut self, now: Instant, (from, serial): (Start, u64), answer: Answer) {
        let Some(follower) = self.followers.get_mut(&from) else {
            return;
        };
        let Some((Sent { end, watermark, .. }, is_streamed)) = follower.take(serial) else {
            return;
        };
        match answer {
            Answer::Matched(offset) if offset <= self.epochs.end() => {
                if is_streamed {
                    // Answers may overtake one another.
                    follower.matched = follower.matched.max(Some(offset));
                    follower.told = follower.told.max(watermark.min(offset));
                } else {
                    (follower.matched, follower.told) = (Some(offset), watermark.min(offset));
                    follower.answered(Next::Batches(offset));
                }
                (follower.is_stale, follower.is_full) = (false, false);
                follower.probed = None;
                if follower.standing == Standing::Late && offset >= end {
                    follower.standing = Standing::Joining;
                }
            }
            Answer::Mismatch(theirs) => {
                follower.streamed.clear();
                follower.matched = follower
                    .matched
                    .filter(|matched| theirs.is_some_and(|theirs| theirs.offset >= *matched));
                let shared = theirs.and_then(|theirs| self.epochs.last_shared(theirs));
                follower.probed = shared.map(|shared| shared.offset);
                follower.answered(match shared {
                    Some(ours) if Some(ours) == theirs && ours.offset < self.epochs.end() => {
                        Next::Batches(ours.offset)
                    }
                    Some(ours) => Next::Probe(ours.offset),
                    None => Next::Restart,
                });
            }
            Answer::Matched(_) | Answer::Refused | Answer::Full => {
                follower.streamed.clear();
                follower.is_full = answer == Answer::Full;
                follower.failed(now, self.lag_limit);
            }
        }
    }

    /// Schedules a probe for each idle follower that does not know the latest watermark. Followers need the watermark
    /// for retention, and in case they become the leader.
    pub(crate) fn announce_watermark(&mut self) {
        let end = self.epochs.end();
        let watermark = self.watermark.offset;
        for follower in self.followers.values_mut() {
            if follower.told < watermark
                && follower.next == Next::Batches(end)
                && follower.streamed.is_empty()
            {
                follower.next = Next::PROBE_END;
            }
        }
    }

    /// Changes the lag limit. It applies to each follower from the start of its next lag period.
    pub(crate) const fn set_lag_limit(&mut self, lag_limit: Duration) {
        self.lag_limit = lag_limit;
    }

    /// Updates the timers and the standing of each follower, and raises the watermark.
    ///
    /// `in_sync` lists the replicas that are or may be in sync. Records that all of them have synced are committed if
    /// `may_commit` is set. The caller sets it if there are enough such replicas and this process still leads.
    pub(crate) fn advance(&mut self, now: Instant, in_sync: &[Start], may_commit: bool) {
        for (start, follower) in &mut self.followers {
            if in_sync.contains(start) {
                follower.standing = Standing::InSync;
            } else if follower.standing == Standing::InSync {
                follower.evict(now, self.lag_limit);
            }
            follower.advance(now, self.epochs.end(), self.lag_limit);
            debug_assert_eq!(
                follower.standing == Standing::InSync,
                in_sync.contains(start),
                "only the in-sync set decides whether a follower is in sync, never a timer"
            );
        }
        let is_absent = |start: &Start| *start != self.me && !self.followers.contains_key(start);
        self.misses_replica = in_sync.iter().any(is_absent);
        if let Some(offset) = self.replicated().filter(|_| may_commit) {
            self.watermark.offset = self.watermark.offset.max(offset);
            self.watermark.is_current |= offset >= self.epoch_start;
        }
    }

    /// Returns a follower that needs a piece. The driver queues it, and later calls [`Self::order`].
    pub(crate) fn poll_due(&mut self) -> Option<Start> {
        let end = self.epochs.end();
        let mut followers = self.followers.iter_mut();
        let (start, follower) = followers.find(|(_, of)| of.is_due(end))?;
        follower.link = Link::Queued;
        Some(*start)
    }

    /// Orders the next piece for a queued follower. Also returns whether the piece has batches. `serial` must rise with
    /// each call.
    pub(crate) fn order(&mut self, to: Start, serial: u64) -> Option<(Order, bool)> {
        let follower = self.followers.get_mut(&to).filter(|of| of.link == Link::Queued)?;
        debug_assert!(
            follower.streamed.iter().all(|sent| sent.serial < serial),
            "serials must rise, or the follower refuses the piece"
        );
        let end = self.epochs.end();
        let watermark = self.watermark.offset;
        follower.link = Link::Sent(Sent {
            serial,
            end,
            watermark,
        });
        let (after, has_batches) = match follower.next {
            Next::Probe(offset) => (self.epochs.position_at(offset.min(end)), false),
            Next::Batches(offset) => (self.epochs.position_at(offset), true),
            Next::Restart => (None, false),
        };
        let is_in_sync = follower.standing == Standing::InSync;
        let order = Order {
            epoch: self.epoch,
            serial,
            watermark,
            after,
            version: self
                .view
                .as_ref()
                .filter(|_| !is_in_sync)
                .map(|view| view.version),
        };
        Some((order, has_batches))
    }

    /// Pipelines replication to an in-sync follower: the next piece may begin at `end`, before the piece that was just
    /// ordered is answered. `end` is the end of the ordered piece.
    pub(crate) fn stream(&mut self, to: Start, end: u64) {
        if let Some(follower) = self.followers.get_mut(&to)
            && let (Link::Sent(sent), Standing::InSync) = (follower.link, follower.standing)
        {
            follower.streamed.push_back(sent);
            (follower.link, follower.next) = (Link::Idle, Next::Batches(end));
        }
    }

    /// First offset that can be read, if the records below `deleted` are gone.
    pub(crate) fn start_after(&self, deleted: Position) -> u64 {
        self.epochs.start_after(deleted)
    }

    /// Position after the record before `offset`, or `None` outside the log.
    pub(crate) fn position_at(&self, offset: u64) -> Option<Position> {
        self.epochs.position_at(offset)
    }

    /// Followers to report as in sync, or `None` if the recorded set is correct. If `are_too_few` is set, an evicted
    /// follower that has caught up is admitted before its hold time ends.
    ///
    /// The caller must pass the reported set to [`Self::advance`] before any other input. Otherwise the watermark could
    /// rise above the end of a newly admitted follower.
    pub(crate) fn wanted_in_sync(&self, are_too_few: bool) -> Option<Vec<Start>> {
        // A new member must have every record that this leader or an earlier leader may have committed.
        let needed = self.watermark.offset.max(self.epoch_start);
        let is_wanted = |follower: &Progress| match follower.standing {
            Standing::InSync => !follower.is_lagging(),
            _ if is_planted("early-admission") && !matches!(follower.standing, Standing::Held { .. }) => true,
            _ if follower.is_stale => false,
            Standing::Held { .. } => are_too_few && follower.has(self.epochs.end()),
            Standing::Late | Standing::Joining => follower.has(needed),
        };
        let changes = |follower: &Progress| is_wanted(follower) != (follower.standing == Standing::InSync);
        let is_blocked = self.misses_replica && !self.is_settled();
        (is_blocked || self.followers.values().any(changes)).then(|| {
            let wanted = self.followers.iter().filter(|(_, follower)| is_wanted(follower));
            wanted.map(|(start, _)| *start).collect()
        })
    }

    /// Next time at which [`Self::advance`] must be called. An idle partition has none.
    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        self.followers.values().filter_map(Progress::timeout).min()
    }

    pub(crate) const fn watermark(&self) -> Watermark {
        self.watermark
    }

    /// Position at the watermark.
    pub(crate) fn committed(&self) -> Position {
        self.epochs
            .position_at(self.watermark.offset)
            .unwrap_or(Position::EMPTY)
    }

    /// Whether all records are committed.
    pub(crate) const fn is_settled(&self) -> bool {
        self.watermark.is_current && self.watermark.offset == self.epochs.end()
    }

    pub(crate) const fn view(&self) -> Option<&View> {
        self.view.as_ref()
    }

    /// Whether the watermark waits for a follower.
    pub(crate) fn awaits(&self, follower: Start) -> bool {
        self.followers.get(&follower).is_some_and(Progress::is_awaited)
    }

    /// A follower that is behind for lack of space.
    pub(crate) fn full_follower(&self) -> Option<NodeId> {
        let mut followers = self.followers.iter();
        followers.find_map(|(start, follower)| follower.is_full.then_some(start.node))
    }

    /// Number of records that the slowest follower lacks. A follower that has not answered yet counts as lacking all
    /// records.
    pub(crate) fn lag(&self) -> u64 {
        let start = self.epochs.start();
        // A follower with a full disk confirms no batch, so only a probe shows which records it has.
        let probed = |follower: &Progress| follower.probed.map_or(start, |offset| offset.max(start));
        let reached = |follower: &Progress| follower.matched.unwrap_or_else(|| probed(follower));
        let slowest = self.followers.values().map(reached).min();
        slowest.map_or(0, |offset| self.epochs.end() - offset)
    }

    /// Offset up to which this replica and all awaited followers have synced the log.
    fn replicated(&self) -> Option<u64> {
        if is_planted("early-acknowledgement") {
            return Some(self.synced);
        }
        let mut awaited = self.followers.values().filter(|follower| follower.is_awaited());
        let lowest = awaited.try_fold(self.synced, |lowest, follower| {
            Some(lowest.min(follower.matched?))
        });
        lowest.filter(|_| !self.misses_replica)
    }
}

#[cfg(test)]
impl Leader {
    /// Sets the timers for the model checker: the follower `late` has exceeded the lag limit, and no other timer runs.
    pub(super) fn set_timers(&mut self, now: Instant, late: Option<Start>) {
        for (start, follower) in &mut self.followers {
            follower.set_timers(now, (late == Some(*start)).then(|| self.epochs.end()));
        }
    }
}
