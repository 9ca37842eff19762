//! Coordinators of the model. As with a singleton, one accepts requests at a time; earlier ones may go on answering and
//! writing.

use std::time::Duration;

use rivven_cluster::{
    KvTxn,
    keys::{KvCommand, KvOp, KvResponse},
};

use super::{Call, Clock, GROUP, Message, SESSION, TOPICS, World};
use crate::{
    coordinator::{Coordinator, Timers},
    record::{HEAD, Head, Record, decode, member_key},
    wire::Request,
};

pub(super) struct Run {
    core: Coordinator,
    head: Head,
    clock: Clock,
    /// Accepted requests, and the ends of their waits.
    waiting: Vec<(Call, Request, u64)>,
    /// Time from which the next run may begin, once this one accepts no requests.
    ended: Option<u64>,
    stops_at: u64,
    /// Set if the run has stopped at its end, so that its process can run another one.
    timers: Option<Timers>,
    topics: [(rivven_cluster::TopicId, u32); 2],
}

impl World {
    pub(super) fn disturb_coordinators(&mut self) {
        if self.fault(40) {
            let gap = self.chance.below(SESSION).pow(2) / SESSION;
            self.end_coordinator(gap);
        }
        let is_due = |run: &Run| run.ended.is_some_and(|next| next <= self.now);
        if self.runs.last().is_none_or(is_due) {
            self.take_over();
        }
    }

    pub(super) fn end_coordinator(&mut self, gap: u64) {
        let lingers = if self.fault(2) { 2 * SESSION } else { 0 };
        if let Some(run) = self.runs.last_mut().filter(|run| run.ended.is_none()) {
            (run.ended, run.stops_at) = (Some(self.now + gap), self.now + lingers);
            run.timers = (lingers == 0).then(|| run.core.timers(run.clock.at(self.now), run.head.token));
        }
    }

    fn take_over(&mut self) {
        let replaced = self
            .store
            .get(HEAD)
            .map(|entry| decode(HEAD, &entry.value).unwrap());
        // The process of one of the last runs may run this one too.
        let back = usize::try_from(self.chance.below(3)).unwrap();
        let earlier = self.runs.iter_mut().nth_back(back);
        let earlier = earlier.and_then(|run| Some((run.clock, run.timers.take()?)));
        let mut head = Head {
            node: 1,
            token: self.runs.len() as u64,
            after: self.store.get(HEAD).map_or(0, |entry| entry.mod_revision),
        };
        head.after = self.execute(head.txn(Vec::new())).unwrap();
        let mut core = Coordinator::new(head.after, Duration::from_millis(SESSION));
        let clock = earlier.as_ref().map_or_else(|| self.clock(), |(clock, _)| *clock);
        let prefix = member_key(GROUP, "");
        for (key, entry) in self.store.prefix(&prefix) {
            let record = Record::decode(key, &entry.value).unwrap();
            core.load(clock.at(self.now), GROUP, &key[prefix.len()..], Some(record));
        }
        if let Some(((_, timers), replaced)) = earlier.zip(replaced) {
            core.resume(clock.at(self.now), &timers, replaced);
        }
        self.runs.push(Run {
            core,
            head,
            clock,
            waiting: Vec::new(),
            ended: None,
            stops_at: u64::MAX,
            timers: None,
            topics: self.topics,
        });
    }

    /// Executes a transaction, and returns its revision if it succeeds.
    pub(super) fn execute(&mut self, txn: KvTxn) -> Option<u64> {
        match self.store.execute(KvCommand::Txn(txn)) {
            KvResponse::Txn {
                revision, succeeded, ..
            } => succeeded.then_some(revision),
            other => panic!("{other:?}"),
        }
    }

    pub(super) fn deliver_request(&mut self, call: Call, request: Request) {
        let Some(run) = self.runs.last_mut().filter(|run| run.ended.is_none()) else {
            return;
        };
        let until = self.now + u64::try_from(request.wait.as_millis()).unwrap();
        match run.core.handle_request(run.clock.at(self.now), &request) {
            Ok(()) => run.waiting.push((call, request, until)),
            Err(refusal) => self.send(Message::Answer(call, refusal)),
        }
        self.step_coordinator(self.runs.len() - 1);
    }

    pub(super) fn apply_write(&mut self, run: usize, txn: KvTxn) {
        let is_repeated = matches!(
            (txn.then.last(), self.store.get(HEAD)),
            (Some(KvOp::Put { value, .. }), Some(head)) if head.value == value
        );
        if !is_repeated && let Some(revision) = self.execute(txn) {
            let delay = if self.fault(10) {
                self.chance.below(SESSION / 2)
            } else {
                0
            };
            self.post_in(delay, Message::Written(run, revision));
        }
    }

    pub(super) fn deliver_written(&mut self, index: usize, revision: u64) {
        let run = &mut self.runs[index];
        run.head.after = revision;
        run.core.handle_written(revision);
        self.step_coordinator(index);
    }

    pub(super) fn step_coordinators(&mut self) {
        (0..self.runs.len()).for_each(|run| self.step_coordinator(run));
    }

    fn step_coordinator(&mut self, index: usize) {
        let run = &mut self.runs[index];
        let topics = self.topics;
        if run.stops_at <= self.now {
            return;
        }
        let now = run.clock.at(self.now);
        let lookup = |name: &str| Some(topics[TOPICS.iter().position(|topic| *topic == name)?]);
        if std::mem::replace(&mut run.topics, topics) != topics {
            run.core.handle_topics(&lookup);
        }
        run.core.handle_timeout(now);
        let write = run.core.poll_write(now, &lookup).map(|ops| run.head.txn(ops));
        let mut answers = Vec::new();
        run.waiting.retain(|(call, request, until)| {
            let answer = run.core.answer(request, *until <= self.now);
            answer
                .map(|answer| answers.push(Message::Answer(*call, answer)))
                .is_none()
        });
        answers.into_iter().for_each(|answer| self.send(answer));
        if let Some(txn) = write {
            self.post(Message::Write(index, txn));
        }
    }
}
