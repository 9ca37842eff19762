//! [`Fault`]: the events of which a search has only a few.

use super::{
    hashed::Hashed,
    process::Stage,
    world::{Message, Stray, World},
};
use crate::{
    tests::model::GROUP,
    wire::{Request, Step},
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// A request or its answer never arrives.
    LostMessage,
    /// A request arrives at any time, even after the worker has given it up.
    LateRequest,
    /// An answer arrives at any time while the worker awaits it.
    LateAnswer,
    /// A copy of a request arrives at any time.
    RepeatedRequest,
    /// A write of the coordinator is stored at any time.
    LateWrite,
    /// A copy of a write reaches the store at any time.
    RepeatedWrite,
    /// A worker is suspended for any time.
    Pause,
    /// A program keeps its revoked claims for any time.
    SlowProgram,
    Death,
    Leave,
    Eviction,
    /// Another process starts under the name of the first worker, which may still run.
    Successor,
    /// The coordinator ends, and the next one begins before time passes. The last write arrives at any time.
    NewCoordinator,
    /// Like [`Self::NewCoordinator`], but the next coordinator begins at any time.
    Outage,
}

impl Fault {
    pub(super) const ALL: &[Self] = &[
        Self::LostMessage,
        Self::LateRequest,
        Self::LateAnswer,
        Self::RepeatedRequest,
        Self::LateWrite,
        Self::RepeatedWrite,
        Self::Pause,
        Self::SlowProgram,
        Self::Death,
        Self::Leave,
        Self::Eviction,
        Self::Successor,
        Self::NewCoordinator,
        Self::Outage,
    ];

    pub(super) const fn ends_coordinator(self) -> bool {
        matches!(self, Self::NewCoordinator | Self::Outage)
    }
}

impl World {
    /// Number of places at which `fault` may happen.
    pub(super) fn targets_of(&self, fault: Fault) -> usize {
        match fault {
            Fault::LateWrite
            | Fault::RepeatedWrite
            | Fault::Successor
            | Fault::NewCoordinator
            | Fault::Outage => 1,
            Fault::LostMessage
            | Fault::LateRequest
            | Fault::LateAnswer
            | Fault::RepeatedRequest
            | Fault::Pause
            | Fault::SlowProgram
            | Fault::Death
            | Fault::Leave
            | Fault::Eviction => self.processes.len(),
        }
    }

    /// Lets `fault` happen, to the process at `index` if it concerns one. Returns `None` if it cannot happen.
    pub(super) fn inject(&mut self, fault: Fault, index: usize) -> Option<()> {
        let now = self.now;
        self.faults += 1;
        match fault {
            Fault::LostMessage => self.call(index)?.stage = Stage::Lost,
            Fault::LateRequest => {
                let call = self.call(index).filter(|call| call.stage == Stage::Sent)?;
                call.stage = Stage::LateRequest;
            }
            Fault::LateAnswer => {
                let answer = self.answer_to(index)?;
                self.call(index)?.stage = Stage::LateAnswer(Hashed::new(answer));
            }
            Fault::RepeatedRequest => {
                let call = self.call(index).filter(|call| call.stage == Stage::Sent)?;
                let copy = Message::Request(call.request.clone());
                self.strays.push(Stray::late(copy));
            }
            Fault::LateWrite => {
                let run = self.coordinator.as_mut().filter(|run| run.write.is_some())?;
                run.is_write_late = true;
            }
            Fault::RepeatedWrite => {
                let copy = Message::Write(self.coordinator.as_ref()?.write.clone()?);
                self.strays.push(Stray::late(copy));
            }
            Fault::Pause => self.process(index)?.is_paused = true,
            Fault::SlowProgram => {
                let process = self.process(index)?;
                process.has_revoked_claim(now).then_some(())?;
                process.is_program_slow = true;
            }
            Fault::Death => self.end_process(index)?,
            Fault::Leave => {
                self.process(index).filter(|process| !process.is_paused)?;
                self.step_process(index, |core| core.stop(now, None));
            }
            Fault::Eviction => self.evict(index)?,
            Fault::Successor => {
                self.processes.first()?;
                self.start_process(true);
            }
            Fault::NewCoordinator => self.end_coordinator()?,
            Fault::Outage => {
                self.end_coordinator()?;
                self.is_takeover_late = true;
            }
        }
        Some(())
    }

    fn evict(&mut self, index: usize) -> Option<()> {
        let now = self.now;
        let process = self.process(index)?;
        process.is_evicted = true;
        let request = Request::new(GROUP, &process.member, Step::Evict);
        // An operator sees only the stored members.
        self.store.member(&request.member.name)?;
        let run = self.coordinator.as_mut()?;
        run.step(now, |core| core.handle_request(now, &request)).ok()
    }

    fn end_coordinator(&mut self) -> Option<()> {
        let run = self.coordinator.take()?;
        self.timers.push(Hashed::new(run.timers(self.now)));
        self.strays.extend(run.write.map(Message::Write).map(Stray::late));
        // The links repeat the requests that waited at this coordinator.
        let processes = self.processes.iter_mut().flatten();
        for call in processes.filter_map(|process| process.call.as_mut()) {
            if call.stage == Stage::Accepted {
                call.stage = Stage::Sent;
            }
        }
        Some(())
    }
}
