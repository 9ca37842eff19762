//! A process with one replica: the drivers of `crate::node`, in steps.

use std::{io, time::Duration};

use rivven_cluster::{LeaderEpoch, duties::Start};
use tokio::time::Instant;

use super::{
    Message,
    controller::{MIN_IN_SYNC, Map},
    disk::Disk,
};
use crate::protocol::{Accepted, Answer, Content, Leader, Piece, Proposal, Storage, View};

const LAG_LIMIT: Duration = Duration::from_millis(300);
const CALL_TIMEOUT: Duration = Duration::from_millis(500);

/// Time for which a leader acts after it has last seen the map. A successor waits as long.
const LEASE: Duration = Duration::from_millis(200);

pub(super) struct Process {
    pub(super) me: Start,
    storage: Storage,
    /// Map as this process knows it.
    map: Map,
    /// Time at which `map` was current.
    map_seen: Instant,
    pub(super) leading: Option<Leading>,
    serial: u64,
}

pub(super) struct Leading {
    pub(super) core: Leader,
    pub(super) epoch: LeaderEpoch,
    acts_from: Instant,
    /// Followers in the report that the controller has not answered.
    reported: Option<Vec<Start>>,
    /// End of the log, if it is not synced.
    unsynced: Option<u64>,
    /// Calls without an answer, with their timeouts.
    calls: Vec<((Start, u64), Instant)>,
    /// Accepted proposals with their offsets.
    waiting: Vec<(Proposal, u64)>,
}

impl Process {
    pub(super) fn start(me: Start, disk: &Disk, map: &Map, now: Instant) -> io::Result<Self> {
        Ok(Self {
            me,
            storage: Storage::open(Box::new(disk.clone()))?,
            map: map.clone(),
            map_seen: now,
            leading: None,
            serial: 0,
        })
    }

    /// Learns the current map, and carries out its duty.
    pub(super) fn learn(&mut self, map: &Map, now: Instant) -> io::Result<()> {
        self.map = map.clone();
        self.map_seen = now;
        self.step_down_before(map.epoch)?;
        if self.storage.enter(map.epoch) && map.leader == Some(self.me) && self.leading.is_none() {
            self.leading = Some(Leading {
                core: Leader::new(self.me, map.epoch, &self.storage, LAG_LIMIT),
                epoch: map.epoch,
                acts_from: now + LEASE,
                reported: None,
                unsynced: None,
                calls: Vec::new(),
                waiting: Vec::new(),
            });
        }
        if let Some(leading) = &mut self.leading {
            let followers = map
                .running
                .iter()
                .copied()
                .filter(|start| start.node != self.me.node);
            leading.core.handle_view(View {
                version: map.version,
                followers: followers.collect(),
            });
        }
        Ok(())
    }

    /// Handles the result of its report, which it sees together with `map`.
    pub(super) fn reported(&mut self, epoch: LeaderEpoch, map: &Map, now: Instant) -> io::Result<()> {
        if let Some(leading) = self.leading.as_mut().filter(|leading| leading.epoch == epoch) {
            leading.reported = None;
        }
        self.learn(map, now)
    }

    pub(super) fn propose(&mut self, proposal: Proposal, now: Instant) -> io::Result<Option<Accepted>> {
        let may_commit = self.may_commit(now);
        let Some(leading) = self.leading.as_mut().filter(|_| may_commit) else {
            return Ok(None);
        };
        let (results, batches) = self.storage.accept(std::slice::from_ref(&proposal), 0)?;
        if let Some(batch) = batches.last() {
            leading.core.handle_written(batch.end());
            leading.unsynced = Some(batch.end());
        }
        if let Accepted::At(offset) = results[0] {
            leading.waiting.push((proposal, offset));
        }
        Ok(Some(results[0]))
    }

    pub(super) fn copy(&mut self, piece: Piece) -> io::Result<Answer> {
        self.step_down_before(piece.epoch)?;
        // The driver lets such a piece wait, and refuses it if the earlier one does not come.
        if self.storage.is_early(&piece) {
            return Ok(Answer::Refused);
        }
        let answer = self.storage.copy(piece)?;
        self.storage.sync()?;
        Ok(answer)
    }

    pub(super) fn answered(&mut self, call: (Start, u64), answer: Answer, now: Instant) {
        if let Some(leading) = &mut self.leading {
            leading.calls.retain(|(other, _)| *other != call);
            leading.core.handle_answer(now, call, answer);
        }
    }

    pub(super) fn sync(&mut self) -> io::Result<()> {
        if let Some(leading) = &mut self.leading
            && let Some(end) = leading.unsynced.take()
        {
            self.storage.sync()?;
            leading.core.handle_synced(end);
        }
        Ok(())
    }

    pub(super) fn tidy(&mut self, keep_batches: u64) -> io::Result<()> {
        self.sync()?;
        let Some(leading) = &mut self.leading else {
            return self.storage.tidy(keep_batches, 0);
        };
        leading.core.announce_watermark();
        self.storage.committed(leading.core.watermark().offset);
        self.storage.tidy(keep_batches, 0)?;
        leading.core.handle_trimmed(self.storage.summary().start);
        Ok(())
    }

    /// Advances the leadership, and returns its messages.
    pub(super) fn step(&mut self, now: Instant) -> io::Result<Vec<Message>> {
        let may_commit = self.may_commit(now);
        let me = self.me;
        let mut out = Vec::new();
        let Some(leading) = &mut self.leading else {
            return Ok(out);
        };
        for (call, _) in leading.calls.extract_if(.., |(_, timeout)| *timeout <= now) {
            leading.core.handle_answer(now, call, Answer::Refused);
        }
        let recorded = &self.map.in_sync;
        let epoch = leading.epoch;
        let in_sync = [recorded, leading.reported.as_deref().unwrap_or_default()].concat();
        leading.core.advance(now, &in_sync, may_commit);
        if leading.reported.is_none() {
            leading.reported = leading.core.wanted_in_sync(recorded.len() < MIN_IN_SYNC);
            out.extend(
                leading
                    .reported
                    .clone()
                    .map(|followers| Message::Report(me, epoch, followers)),
            );
        }
        while let Some(to) = leading.core.poll_due() {
            self.serial += 1;
            let (order, has_batches) = leading.core.order(to, self.serial).unwrap();
            let content = match order.after {
                None => self.storage.beginning(),
                Some(after) => {
                    let mut batches = self.storage.read(after.offset, 512)?;
                    batches.retain(|_| has_batches);
                    if let Some(last) = batches.last() {
                        leading.core.stream(to, last.end());
                    }
                    Content::Batches { after, batches }
                }
            };
            leading.calls.push(((to, self.serial), now + CALL_TIMEOUT));
            out.push(Message::Piece(me, to, order.with(content)));
        }
        let watermark = leading.core.watermark().offset;
        let is_committed =
            |(proposal, offset): &mut (Proposal, u64)| *offset + u64::from(proposal.count) <= watermark;
        let committed = leading.waiting.extract_if(.., is_committed);
        out.extend(committed.map(|(proposal, offset)| Message::Acknowledged(proposal.sequence, offset)));
        Ok(out)
    }

    fn may_commit(&self, now: Instant) -> bool {
        let has_waited = self
            .leading
            .as_ref()
            .is_some_and(|leading| now >= leading.acts_from);
        has_waited && now < self.map_seen + LEASE && self.map.in_sync.len() >= MIN_IN_SYNC
    }

    fn step_down_before(&mut self, epoch: LeaderEpoch) -> io::Result<()> {
        if self.leading.as_ref().is_some_and(|leading| leading.epoch < epoch) {
            self.sync()?;
            self.leading = None;
        }
        Ok(())
    }
}
