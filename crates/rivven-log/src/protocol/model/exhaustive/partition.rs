//! [`Partition`]: one state of the model checker's search. Also defines the actions that lead to the next state, and
//! the rules that every state must satisfy.

use std::{collections::BTreeMap, future::ready};

use bytes::BytesMut;
use futures_util::FutureExt as _;
use rivven_cluster::{LeaderEpoch, Position, duties::Start};
use tokio::time::Instant;

use super::replica::Replica;
use crate::{
    Batch, Sequence,
    batch::put_record,
    protocol::{
        Accepted, Answer, Piece, Proposal,
        model::{controller::Map, disk::Contents, index, start},
        truncation,
    },
};

const REPLICAS: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Hash)]
pub(super) enum Rule {
    /// Every replica that may be elected has every committed record, durably and at its offset.
    CommittedRecordsStay,
    NoRecordTwice,
    /// A producer is always told the offset at which its batch is stored, even if it has sent the batch more than once.
    OffsetsAreTrue,
    /// After an unclean election, a reader is told to rewind if and only if the last record that it read is gone.
    ReadersLearnOfLosses,
    PatchesChangeNothing,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Action {
    Append {
        node: usize,
        batch: Sequence,
    },
    Sync {
        node: usize,
    },
    /// A follower stores the replication message at index `call`, and the leader receives the follower's answer.
    Deliver {
        call: usize,
    },
    RecordReport,
    LearnMap,
    /// After an unclean election, the new leader copies a record that the follower `from` has beyond the end of the
    /// leader's log.
    Adopt {
        from: usize,
    },
    /// The replica `node` tries to repair its damaged batch at `offset` with the batch that the replica `from` has at
    /// that offset. The two batches differ, so `node` must reject the repair.
    Patch {
        node: usize,
        from: usize,
        offset: u64,
    },
    /// Injects a fault. The number selects the message or the replicas that the fault hits. [`Partition::choices_of`]
    /// returns how many choices there are.
    Fault(Fault, usize),
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Fault {
    /// A replication message is delayed, so later messages may overtake it.
    ///
    /// A search injects only a limited number of faults, so modelling a delay as a fault limits the reordering. With
    /// unlimited reordering, a follower's log might never match its leader's log.
    LatePiece,
    /// The leader stops waiting for the answer to a replication message. The message may still arrive later.
    Timeout,
    /// A follower stores a replication message, but its answer is delayed.
    LateAnswer,
    /// A follower exceeds the lag limit.
    Lag,
    /// An in-sync replica is elected, and the former leader is not told.
    Election,
    /// A process restarts, and loses its unsynced batches.
    PowerCut,
    EmptyDisk,
    Trim,
    UncleanElection,
}

impl Fault {
    pub(super) const ALL: &[Self] = &[
        Self::LatePiece,
        Self::Timeout,
        Self::LateAnswer,
        Self::Lag,
        Self::Election,
        Self::PowerCut,
        Self::EmptyDisk,
        Self::Trim,
        Self::UncleanElection,
    ];
}

/// Replication message (piece) in flight, or the answer to it.
#[derive(Clone, PartialEq, Hash)]
struct Call {
    leader: usize,
    to: Start,
    piece: Piece,
    answer: Option<Answer>,
    is_late: bool,
}

#[derive(Clone, PartialEq, Hash)]
pub(super) struct Partition {
    now: Instant,
    map: Map,
    replicas: Vec<Replica>,
    /// Replication calls in flight, sorted. Calls from one leader to one follower arrive in this order, unless they are
    /// marked as late.
    calls: Vec<Call>,
    /// Batches that any leader has committed since the last unclean election, by offset.
    committed: BTreeMap<u64, Batch>,
    /// Batches that readers have read before an unclean election.
    read_before: Vec<Batch>,
    unclean_epoch: Option<LeaderEpoch>,
    pub(super) faults: usize,
    pub(super) broken: Option<Rule>,
}

impl Partition {
    /// Creates an empty partition in which both followers have already answered the leader. No messages are in flight.
    pub(super) fn at_rest(now: Instant) -> Self {
        let starts = Vec::from_iter((0..).take(REPLICAS).map(|node| start(node, 1)));
        let mut partition = Self {
            now,
            replicas: starts
                .iter()
                .map(|me| Replica::start(*me, Contents::default()))
                .collect(),
            map: Map::new(starts),
            calls: Vec::new(),
            committed: BTreeMap::new(),
            read_before: Vec::new(),
            unclean_epoch: None,
            faults: 0,
            broken: None,
        };
        partition.learn_map();
        while !partition.calls.is_empty() {
            partition.deliver(0).unwrap();
        }
        partition
    }

    pub(super) fn has_replicated(&self, batches: usize) -> bool {
        self.committed.len() == batches && self.map.in_sync.len() == REPLICAS
    }

    pub(super) fn ordinary_actions(&self, batches: &[Sequence], actions: &mut Vec<Action>) {
        actions.extend((0..self.calls.len()).map(|call| Action::Deliver { call }));
        for (node, replica) in self.replicas.iter().enumerate() {
            if replica.disk.synced < replica.disk.batches.len() {
                actions.push(Action::Sync { node });
            }
            if replica
                .leading
                .as_ref()
                .is_some_and(|leading| leading.may_commit())
            {
                actions.extend(batches.iter().map(|&batch| Action::Append { node, batch }));
            }
            if self.unclean_epoch == Some(self.map.epoch) && node != self.leader() {
                actions.push(Action::Adopt { from: node });
            }
            for (from, other) in self.replicas.iter().enumerate() {
                let differs = |own: &&Batch| {
                    other
                        .disk
                        .batch_at(own.offset())
                        .is_some_and(|theirs| theirs != *own)
                };
                let offsets = replica.disk.batches.iter().filter(differs).map(Batch::offset);
                actions.extend(offsets.map(|offset| Action::Patch { node, from, offset }));
            }
        }
        let leading = self.replicas[self.leader()].leading.as_ref().unwrap();
        let has_arrived = leading.report.as_ref().map(|report| report.has_arrived);
        actions.extend((has_arrived == Some(false)).then_some(Action::RecordReport));
        actions.extend((has_arrived == Some(true) || leading.map != self.map).then_some(Action::LearnMap));
    }

    pub(super) fn choices_of(&self, fault: Fault) -> usize {
        match fault {
            Fault::LatePiece | Fault::Timeout | Fault::LateAnswer => self.calls.len(),
            // A choice is a pair of replicas. The first replica loses power. If it was the leader, the second replica
            // takes over.
            Fault::PowerCut => REPLICAS * REPLICAS,
            Fault::Lag | Fault::Election | Fault::EmptyDisk | Fault::Trim | Fault::UncleanElection => {
                REPLICAS
            }
        }
    }

    /// Returns the state after `action`, or `None` if the action is not possible.
    pub(super) fn after(&self, action: Action) -> Option<Self> {
        let mut next = self.clone();
        match action {
            Action::Append { node, batch } => next.append(node, batch),
            Action::Sync { node } => {
                next.replicas[node].sync();
                next.settle(node);
            }
            Action::Deliver { call } => next.deliver(call)?,
            Action::RecordReport => {
                let report = next.replicas[self.leader()].leading.as_mut()?.report.as_mut()?;
                report.has_arrived = true;
                next.map
                    .report(self.map.leader?, self.map.epoch, &report.followers);
            }
            Action::LearnMap => next.learn_map(),
            Action::Adopt { from } => next.adopt(from)?,
            Action::Patch { node, from, offset } => {
                let offered = [self.replicas[from].disk.batch_at(offset)?.clone()];
                next.replicas[node].disk.hole = Some(offset);
                let is_taken =
                    next.replicas[node].with(|storage, _| storage.patch(offset, &offered).unwrap());
                next.broken = Some(is_taken.then_some(Rule::PatchesChangeNothing)?);
            }
            Action::Fault(fault, choice) => {
                next.cause(fault, choice)?;
                next.faults += usize::from(next != *self);
            }
        }
        let mut electable = next.map.in_sync.iter().chain(&next.map.eligible);
        let has_all = |start: &Start| {
            next.committed
                .values()
                .all(|batch| next.replicas[index(*start)].disk.has(batch))
        };
        next.require(electable.all(has_all), Rule::CommittedRecordsStay);
        (next != *self).then_some(next)
    }

    fn require(&mut self, holds: bool, rule: Rule) {
        self.broken = self.broken.or((!holds).then_some(rule));
    }

    fn leader(&self) -> usize {
        index(self.map.leader.unwrap())
    }

    fn learn_map(&mut self) {
        let leader = self.leader();
        self.replicas[leader].lead(&self.map);
        self.settle(leader);
    }

    fn append(&mut self, node: usize, sequence: Sequence) {
        let mut body = BytesMut::new();
        put_record(&mut body, b"");
        let proposal = Proposal {
            sequence,
            count: 1,
            body: body.freeze(),
            repeat_age_ms: None,
        };
        let accepted = self.replicas[node].with(|storage, leading| {
            let (results, batches) = storage.accept(&[proposal], 0).unwrap();
            if let Some((leading, batch)) = leading.as_mut().zip(batches.last()) {
                leading.core.handle_written(batch.end());
            }
            results[0]
        });
        if let Accepted::At(offset) = accepted {
            let disk = &self.replicas[node].disk;
            let stored = disk.batch_at(offset).map(|batch| batch.header().sequence);
            let is_true = stored.map_or(offset < disk.start, |stored| stored == Some(sequence));
            self.require(is_true, Rule::OffsetsAreTrue);
        }
        self.settle(node);
    }

    fn deliver(&mut self, call: usize) -> Option<()> {
        let answer = self.store_piece(call)?;
        let call = self.calls.remove(call);
        self.tell_leader(&call, answer);
        Some(())
    }

    /// Delivers the replication message at index `call` to its follower, and returns the follower's answer. Returns
    /// `None` while the message has to wait for an earlier message.
    fn store_piece(&mut self, call: usize) -> Option<Answer> {
        let link = |call: &Call| (call.to, call.piece.epoch);
        let mut ahead = self.calls[..call]
            .iter()
            .filter(|earlier| link(earlier) == link(&self.calls[call]));
        if ahead.any(|earlier| !earlier.is_late && earlier.answer.is_none()) {
            return None;
        }
        let Call {
            to, piece, answer, ..
        } = &mut self.calls[call];
        if answer.is_none() {
            let follower = &mut self.replicas[index(*to)];
            follower.step_down_before(piece.epoch);
            *answer = follower
                .with(|storage, _| (!storage.is_early(piece)).then(|| storage.copy(piece.clone()).unwrap()));
            if follower.leading.is_none() {
                follower.sync();
            }
        }
        *answer
    }

    fn tell_leader(&mut self, call: &Call, answer: Answer) {
        let leader = &mut self.replicas[call.leader];
        let Some(leading) = leader
            .leading
            .as_mut()
            .filter(|of| of.map.epoch == call.piece.epoch)
        else {
            return;
        };
        // Hide a follower's refusal from a deposed leader. That leader would react to each refusal with a new probe.
        // Each probe has a higher serial number and is thus a new state, so the search would never end.
        if answer != Answer::Refused || call.piece.epoch == self.map.epoch {
            leading
                .core
                .handle_answer(self.now, (call.to, call.piece.serial), answer);
        }
        self.settle(call.leader);
    }

    fn adopt(&mut self, from: usize) -> Option<()> {
        let leader = self.leader();
        let after = self.replicas[leader].with(|storage, _| storage.last());
        let batches = self.replicas[from].with(|storage, _| {
            (storage.last_shared(after) == Some(after)).then(|| storage.read(after.offset, 0).unwrap())
        });
        let batches = batches.filter(|batches| !batches.is_empty())?;
        self.replicas[leader].with(|storage, leading| {
            storage.adopt(self.map.epoch, after, &batches).unwrap()?;
            leading
                .as_mut()
                .map(|leading| leading.core.handle_adopted(storage))
        })?;
        self.settle(leader);
        Some(())
    }

    fn cause(&mut self, fault: Fault, choice: usize) -> Option<()> {
        let epoch = self.map.epoch;
        let leader = self.leader();
        let node = choice % REPLICAS;
        let me = self.replicas[node].me;
        match fault {
            Fault::LatePiece => self.calls[choice].is_late = true,
            Fault::Timeout => {
                self.calls[choice].is_late = true;
                self.tell_leader(&self.calls[choice].clone(), Answer::Refused);
            }
            Fault::LateAnswer => _ = self.store_piece(choice)?,
            Fault::Lag => {
                self.replicas[leader]
                    .leading
                    .as_mut()?
                    .core
                    .set_timers(self.now, Some(me));
                self.settle(leader);
            }
            Fault::Election => self.map.move_leader(choice),
            Fault::PowerCut => {
                let mut disk = self.replicas[node].disk.clone();
                disk.batches.truncate(disk.synced);
                self.restart(node, disk, choice / REPLICAS);
            }
            Fault::EmptyDisk => self
                .map
                .discard(me)
                .then(|| self.restart(node, Contents::default(), 0))?,
            Fault::Trim => {
                self.replicas[node].trim();
                self.settle(node);
            }
            Fault::UncleanElection => {
                self.map.elect_unclean(me);
                self.unclean_epoch = Some(self.map.epoch);
                self.read_before
                    .extend(std::mem::take(&mut self.committed).into_values());
                // The model has no leases, so make the former leader step down here, as if its lease had expired. It
                // would otherwise keep committing, because it needs no answer from the newly elected replica.
                self.replicas
                    .iter_mut()
                    .for_each(|replica| replica.step_down_before(self.map.epoch));
            }
        }
        if self.map.epoch != epoch {
            self.learn_map();
        }
        Some(())
    }

    fn restart(&mut self, node: usize, disk: Contents, successor: usize) {
        let former = self.replicas[node].me;
        self.replicas[node] = Replica::start(start(former.node, former.boot_epoch.0 + 1), disk);
        self.calls
            .retain(|call| call.to != former || call.answer.is_some());
        self.map.observe(
            self.replicas.iter().map(|replica| replica.me).collect(),
            successor,
        );
    }

    /// If `node` is a leader, sends its pending replication messages, and checks its committed batches against the
    /// rules of the model. Does nothing for a follower.
    fn settle(&mut self, node: usize) {
        let settled = self.replicas[node].with(|storage, leading| {
            let leading = leading.as_mut()?;
            Some((leading.settle(storage, self.now), leading.core.watermark()))
        });
        let Some((pieces, watermark)) = settled else {
            return;
        };
        for (to, piece) in pieces.into_iter().filter(|(to, _)| self.map.running.contains(to)) {
            self.calls.push(Call {
                leader: node,
                to,
                piece,
                answer: None,
                is_late: false,
            });
        }
        self.calls
            .sort_by_key(|call| (call.to, call.piece.epoch, call.piece.serial));
        let disk = self.replicas[node].disk.clone();
        for batch in disk
            .batches
            .iter()
            .filter(|batch| batch.end() <= watermark.offset)
        {
            let known = self.committed.insert(batch.offset(), batch.clone());
            self.require(
                known.is_none_or(|known| known == *batch),
                Rule::CommittedRecordsStay,
            );
            let copies = self
                .committed
                .values()
                .filter(|other| other.header().sequence == batch.header().sequence);
            self.require(copies.count() == 1, Rule::NoRecordTwice);
        }
        if watermark.is_current {
            let are_told = self
                .read_before
                .iter()
                .all(|last| is_told_truly(last, &disk, watermark.offset));
            self.require(are_told, Rule::ReadersLearnOfLosses);
        }
    }
}

/// Whether a reader gets the right answer: a truncation if the log has lost the batch `last`, and none otherwise.
///
/// `last` is the last batch that the reader has read. `disk` holds the log, which is committed up to the offset `end`.
fn is_told_truly(last: &Batch, disk: &Contents, end: u64) -> bool {
    if last.end() <= disk.start {
        return true;
    }
    let epoch_at = |offset| disk.batch_at(offset).map(|batch| batch.header().epoch);
    let position = Position::new(last.header().epoch, last.end());
    let is_lost = !disk.has(last) || end < last.end();
    // The client checks for a truncation only if the next record has a different epoch than the last record that it
    // read.
    if last.end() < end && epoch_at(last.end()) == Some(position.epoch) {
        return !is_lost;
    }
    let offsets = disk.start..end.min(last.end());
    let found = truncation::find(position, offsets, |offset| ready(Ok::<_, ()>(epoch_at(offset))));
    found.now_or_never().unwrap().unwrap().is_some() == is_lost
}
