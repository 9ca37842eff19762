//! [`World`]: one state of the search, and the events that need no fault.

use tokio::time::Instant;

use super::{
    COORDINATOR_TICK, PARTITIONS, SESSION, WORKER_TICK,
    faults::Fault,
    hashed::Hashed,
    process::{Call, Claim, Process, Stage},
    rules::{Owners, Rule},
    run::Run,
    store::{Store, Write},
};
use crate::{
    coordinator::Timers,
    types::MemberId,
    wire::{Answer, Request, Step},
    worker::state::{Standing, WorkerState},
};

/// Ticks within which a group without faults comes to rest after a join.
const SETTLING_TICKS: usize = 4;

#[derive(Clone, PartialEq, Hash)]
pub(super) struct World {
    /// Constant. A tick moves the deadlines instead, so that a group at rest returns to a known state.
    pub(super) now: Instant,
    pub(super) store: Hashed<Store>,
    pub(super) coordinator: Option<Run>,
    /// Whether time may pass while there is no coordinator.
    pub(super) is_takeover_late: bool,
    /// Timers that earlier coordinators have left in their processes.
    pub(super) timers: Vec<Hashed<Timers>>,
    /// Workers in the order of their starts; `None` once a process has ended.
    pub(super) processes: Vec<Option<Process>>,
    pub(super) strays: Vec<Stray>,
    owners: Hashed<Owners>,
    /// Number of workers that have started, without successors.
    pub(super) workers: usize,
    /// Number of faults that have happened.
    pub(super) faults: usize,
    pub(super) broken: Option<Rule>,
}

/// Message on its way whose sender awaits no answer.
#[derive(Clone, PartialEq, Hash)]
pub(super) struct Stray {
    message: Message,
    /// Whether time may pass before it arrives.
    is_late: bool,
}

#[derive(Clone, PartialEq, Hash)]
pub(super) enum Message {
    Request(Hashed<Request>),
    Write(Hashed<Write>),
}

/// Event. Numbers are positions in [`World::processes`], unless the variant says otherwise.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Action {
    StartWorker,
    Tick,
    DeliverRequest(usize),
    DeliverAnswer(usize),
    /// The driver gives up its call.
    FailCall(usize),
    DropClaim(usize, Claim),
    Resume(usize),
    /// The write of the coordinator is stored, and the coordinator learns of that.
    StoreWrite,
    /// The stray at this position arrives.
    DeliverStray(usize),
    /// A coordinator begins in a new process, or in the process that has the timers at this position.
    TakeOver(Option<usize>),
    Fault(Fault, usize),
}

/// Events that can happen in one state.
#[derive(Default)]
pub(super) struct Enabled {
    /// Events that happen before the next tick.
    pub(super) prompt: Vec<Action>,
    /// Events that may wait for any number of ticks.
    pub(super) late: Vec<Action>,
}

impl Stray {
    pub(super) const fn late(message: Message) -> Self {
        Self {
            message,
            is_late: true,
        }
    }
}

impl Enabled {
    fn add(&mut self, action: Action, is_late: bool) {
        match is_late {
            true => self.late.push(action),
            false => self.prompt.push(action),
        }
    }
}

impl World {
    /// Group in which `workers` have joined one after another, and have come to rest.
    pub(super) fn at_rest(now: Instant, workers: usize) -> Self {
        let mut store = Hashed::new(Store::default());
        let mut world = Self {
            now,
            coordinator: Some(Run::take_over(now, &mut store, None)),
            store,
            is_takeover_late: false,
            timers: Vec::new(),
            processes: Vec::new(),
            strays: Vec::new(),
            owners: Hashed::new(Owners::default()),
            workers: 0,
            faults: 0,
            broken: None,
        };
        for _ in 0..workers {
            world.apply(Action::StartWorker).unwrap();
            world.run_until_tick();
            for _ in 0..SETTLING_TICKS {
                world.tick();
                world.run_until_tick();
            }
        }
        assert!(world.is_at_rest());
        world
    }

    /// Lets `action` happen. Returns `None` if it cannot happen, and the state must then be discarded.
    pub(super) fn apply(&mut self, action: Action) -> Option<()> {
        let now = self.now;
        match action {
            Action::StartWorker => {
                self.start_process(self.workers == 0);
                self.workers += 1;
            }
            Action::Tick => self.tick(),
            Action::DeliverRequest(index) => {
                let request = self.call(index)?.request.clone();
                self.call(index)?.stage = match self.deliver_request(&request)? {
                    Ok(()) => Stage::Accepted,
                    Err(refusal) => Stage::Refused(Hashed::new(refusal)),
                };
            }
            Action::DeliverAnswer(index) => self.deliver_answer(index)?,
            Action::FailCall(index) => self.fail_call(index)?,
            Action::DropClaim(index, claim) => {
                self.process(index)?.forget(claim);
                self.step_process(index, |core| core.handle_drop(now, claim.partition, claim.token));
            }
            Action::Resume(index) => {
                self.process(index)?.is_paused = false;
                self.step_process(index, |_| ());
            }
            Action::StoreWrite => {
                let write = self.coordinator.as_ref()?.write.clone()?;
                // The write fails if a copy has overtaken it. The driver then finds its own head.
                self.execute(&write);
                self.coordinator.as_mut()?.handle_written(now, &self.store);
            }
            Action::DeliverStray(position) => match self.strays.remove(position).message {
                Message::Request(request) => _ = self.deliver_request(&request)?,
                Message::Write(write) => self.execute(&write),
            },
            Action::TakeOver(position) => {
                let timers = position.map(|position| self.timers.remove(position));
                self.coordinator = Some(Run::take_over(now, &mut self.store, timers.as_deref()));
                self.is_takeover_late = false;
            }
            Action::Fault(fault, index) => self.inject(fault, index)?,
        }
        Some(())
    }

    /// Starts a process. All processes with `has_stable_name` share one name.
    pub(super) fn start_process(&mut self, has_stable_name: bool) {
        let index = self.processes.len();
        let id = format!("process-{index}");
        let member = match has_stable_name {
            true => MemberId::named("first", id),
            false => MemberId::new(id),
        };
        self.processes.push(Some(Process::new(self.now, member)));
        self.step_process(index, |_| ());
    }

    pub(super) fn end_process(&mut self, index: usize) -> Option<()> {
        let process = self.processes[index].take()?;
        self.abandon(process.call);
        Some(())
    }

    /// Passes `input` to the worker at `index` if it still exists, and checks its claims.
    pub(super) fn step_process(&mut self, index: usize, input: impl FnOnce(&mut WorkerState)) {
        let Some(process) = &mut self.processes[index] else {
            return;
        };
        let effects = process.step(self.now, input);
        let member = process.member.clone();
        self.abandon(effects.abandoned);
        if effects.has_left {
            self.processes[index] = None;
        }
        if !effects.new_claims.is_empty() && self.has_two_owners() {
            self.broken = Some(Rule::OneOwner);
        }
        for claim in effects.new_claims {
            let checked = self
                .owners
                .update(|owners| owners.handle_claim(&self.store, &member, claim));
            self.broken = self.broken.or(checked.err());
        }
    }

    pub(super) fn process(&mut self, index: usize) -> Option<&mut Process> {
        self.processes[index].as_mut()
    }

    pub(super) fn call(&mut self, index: usize) -> Option<&mut Call> {
        self.process(index)?.call.as_mut()
    }

    /// Events that can happen, besides ticks, starts of workers and faults.
    pub(super) fn enabled(&self) -> Enabled {
        let mut enabled = Enabled::default();
        match &self.coordinator {
            Some(run) if run.write.is_some() => enabled.add(Action::StoreWrite, run.is_write_late),
            Some(_) => {}
            None => {
                for position in (0..self.timers.len()).map(Some).chain([None]) {
                    enabled.add(Action::TakeOver(position), self.is_takeover_late);
                }
            }
        }
        for (position, stray) in self.strays.iter().enumerate() {
            if self.coordinator.is_some() || matches!(stray.message, Message::Write(_)) {
                enabled.add(Action::DeliverStray(position), stray.is_late);
            }
        }
        for (index, process) in self.processes.iter().enumerate() {
            if let Some(process) = process {
                self.enable_process(index, process, &mut enabled);
            }
        }
        enabled
    }

    /// Answer that the process at `index` would get in this moment.
    pub(super) fn answer_to(&self, index: usize) -> Option<Answer> {
        let call = self.processes[index].as_ref()?.call.as_ref()?;
        match &call.stage {
            Stage::Accepted => self.coordinator.as_ref()?.answer(&call.request),
            Stage::Refused(answer) | Stage::LateAnswer(answer) => Some(Answer::clone(answer)),
            Stage::Sent | Stage::LateRequest | Stage::Lost => None,
        }
    }

    /// Whether nothing is under way, the stored members are the running workers, and those own all partitions in even
    /// shares. A group whose workers are all gone must be empty.
    pub(super) fn is_at_rest(&self) -> bool {
        let is_idle = self.coordinator.as_ref().is_some_and(|run| run.write.is_none());
        let running = || self.processes.iter().flatten();
        if !is_idle || !self.strays.is_empty() || !running().all(|process| process.is_at_rest(self.now)) {
            return false;
        }
        let is_stored = |process: &Process| {
            let stored = self.store.member(&process.member.name);
            stored.is_some_and(|stored| stored.record.is_of(&process.member.id))
        };
        if !running().all(is_stored) || running().count() != self.store.members.len() {
            return false;
        }
        let shares = || running().map(|process| process.claims(self.now, Standing::Assigned).count());
        match shares().min().zip(shares().max()) {
            Some((least, most)) => most - least <= 1 && shares().sum::<usize>() == PARTITIONS as usize,
            None => true,
        }
    }

    fn enable_process(&self, index: usize, process: &Process, enabled: &mut Enabled) {
        let stage = process.call.as_ref().map(|call| &call.stage);
        match stage {
            Some(Stage::Sent | Stage::LateRequest) if self.coordinator.is_some() => {
                enabled.add(Action::DeliverRequest(index), stage == Some(&Stage::LateRequest));
            }
            Some(Stage::Accepted | Stage::Refused(_)) if self.answer_to(index).is_some() => {
                enabled.prompt.push(Action::DeliverAnswer(index));
            }
            Some(Stage::LateAnswer(_)) if !process.is_paused => {
                enabled.late.push(Action::DeliverAnswer(index))
            }
            Some(_) | None => {}
        }
        if process.is_paused {
            enabled.late.push(Action::Resume(index));
            return;
        }
        if matches!(stage, Some(Stage::LateRequest | Stage::Lost)) {
            enabled.late.push(Action::FailCall(index));
        }
        for claim in process.claims(self.now, Standing::Revoked) {
            enabled.add(Action::DropClaim(index, claim), process.is_program_slow);
        }
    }

    fn run_until_tick(&mut self) {
        while let Some(action) = self.enabled().prompt.first().copied() {
            self.apply(action).unwrap();
        }
    }

    fn tick(&mut self) {
        let now = self.now;
        if let Some(run) = &mut self.coordinator {
            run.step(now, |core| core.rewind(now, COORDINATOR_TICK));
        }
        for index in 0..self.processes.len() {
            self.step_process(index, |core| core.rewind(now, WORKER_TICK, SESSION));
        }
    }

    /// Returns `None` if there is no coordinator.
    fn deliver_request(&mut self, request: &Request) -> Option<Result<(), Answer>> {
        let now = self.now;
        let run = self.coordinator.as_mut()?;
        Some(run.step(now, |core| core.handle_request(now, request)))
    }

    fn deliver_answer(&mut self, index: usize) -> Option<()> {
        let now = self.now;
        let answer = self.answer_to(index)?;
        let process = self.process(index)?;
        if process.is_paused {
            process.call.as_mut()?.stage = Stage::LateAnswer(Hashed::new(answer));
        } else {
            process.call = None;
            self.step_process(index, |core| core.handle_answer(now, answer));
        }
        Some(())
    }

    fn fail_call(&mut self, index: usize) -> Option<()> {
        let now = self.now;
        // The driver does not repeat a leave that has failed.
        if matches!(self.call(index)?.request.step, Step::Leave { .. }) {
            return self.end_process(index);
        }
        let call = self.process(index)?.call.take();
        self.abandon(call);
        self.step_process(index, |core| core.handle_failure(now));
        Some(())
    }

    /// Lets the request of a call that nobody awaits travel on.
    fn abandon(&mut self, call: Option<Call>) {
        let Some(Call { request, stage }) = call else {
            return;
        };
        let is_late = stage == Stage::LateRequest;
        if is_late || (stage == Stage::Sent && self.coordinator.is_some()) {
            let message = Message::Request(request);
            self.strays.push(Stray { message, is_late });
        }
    }

    fn execute(&mut self, write: &Write) {
        let Some(store) = self.store.after(write.0.clone()) else {
            return;
        };
        let checked = self.owners.update(|owners| owners.handle_store(&store));
        self.broken = self.broken.or(checked.err());
        self.store = Hashed::new(store);
    }

    /// Only a new claim can make this true, because programs drop their lost claims.
    fn has_two_owners(&self) -> bool {
        let mut valid = Vec::new();
        for process in self.processes.iter().flatten() {
            valid.extend(process.claims(self.now, Standing::Assigned));
            valid.extend(process.claims(self.now, Standing::Revoked));
        }
        valid.sort_by_key(|claim| claim.partition);
        valid
            .array_windows()
            .any(|[one, next]| one.partition == next.partition)
    }
}
