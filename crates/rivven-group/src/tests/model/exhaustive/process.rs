//! [`Process`]: one worker with the models of its driver and its program.

use std::time::Duration;

use tokio::time::Instant;

use super::{PARTITIONS, REVOKE_TIMEOUT, SESSION, hashed::Hashed};
use crate::{
    tests::model::GROUP,
    types::{MemberId, PartitionId, Subscription},
    wire::{Answer, Request},
    worker::state::{Standing, WorkerState},
};

#[derive(Clone, PartialEq, Hash)]
pub(super) struct Process {
    pub(super) member: Hashed<MemberId>,
    core: Hashed<WorkerState>,
    /// Claims that the program holds.
    claims: Vec<Claim>,
    pub(super) call: Option<Call>,
    /// Whether the process is suspended. Its clock runs on.
    pub(super) is_paused: bool,
    /// Whether time may pass before the program drops its revoked claims.
    pub(super) is_program_slow: bool,
    pub(super) is_evicted: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Hash)]
pub(super) struct Claim {
    pub(super) partition: PartitionId,
    pub(super) token: u64,
}

/// Request whose answer the driver awaits.
#[derive(Clone, PartialEq, Hash)]
pub(super) struct Call {
    pub(super) request: Hashed<Request>,
    pub(super) stage: Stage,
}

#[derive(Clone, PartialEq, Hash)]
pub(super) enum Stage {
    /// The request arrives before time passes, if there is a coordinator.
    Sent,
    /// The request arrives at any time.
    LateRequest,
    /// The request waits at the coordinator.
    Accepted,
    /// The refusal arrives before time passes.
    Refused(Hashed<Answer>),
    /// The answer arrives at any time.
    LateAnswer(Hashed<Answer>),
    Lost,
}

/// Effects of one step of a process.
#[derive(Default)]
pub(super) struct Effects {
    pub(super) new_claims: Vec<Claim>,
    /// Call that a new one has replaced.
    pub(super) abandoned: Option<Call>,
    pub(super) has_left: bool,
}

impl Process {
    pub(super) fn new(now: Instant, member: MemberId) -> Self {
        let subscription = Subscription::shards(PARTITIONS).revoke_timeout(REVOKE_TIMEOUT);
        Self {
            core: Hashed::new(WorkerState::new(now, GROUP, member.clone(), subscription)),
            member: Hashed::new(member),
            claims: Vec::new(),
            call: None,
            is_paused: false,
            is_program_slow: false,
            is_evicted: false,
        }
    }

    /// Passes `input` to the core. Unless the process is paused, the program then drops lost claims and takes new ones,
    /// and the driver sends a request that is due.
    pub(super) fn step(&mut self, now: Instant, input: impl FnOnce(&mut WorkerState)) -> Effects {
        let mut effects = Effects::default();
        self.core.update(|core| {
            input(core);
            if self.is_paused {
                return;
            }
            core.handle_timeout(now);
            self.claims.retain(|claim| {
                let is_lost = core.standing(now, claim.partition, claim.token) == Standing::Lost;
                if is_lost {
                    core.handle_drop(now, claim.partition, claim.token);
                }
                !is_lost
            });
            while let Some((partition, token, _)) = core.poll_claim(now) {
                effects.new_claims.push(Claim { partition, token });
            }
            if core.due(now).is_some_and(|due| due <= now) {
                effects.abandoned = self.call.take();
                self.call = core.poll_request(now).map(|request| Call {
                    request: Hashed::new(request),
                    stage: Stage::Sent,
                });
                effects.has_left = self.call.is_none();
            }
            core.rewind(now, Duration::ZERO, SESSION);
        });
        self.claims.extend(&effects.new_claims);
        self.claims.sort_by_key(|claim| claim.partition);
        self.is_program_slow = self.is_program_slow && self.has_revoked_claim(now);
        effects
    }

    /// Takes `claim` from the program. The caller tells the core.
    pub(super) fn forget(&mut self, claim: Claim) {
        self.claims.retain(|held| *held != claim);
    }

    /// Claims of the program that have `standing`.
    pub(super) fn claims(&self, now: Instant, standing: Standing) -> impl Iterator<Item = Claim> {
        let claims = self.claims.iter().copied();
        claims.filter(move |claim| self.core.standing(now, claim.partition, claim.token) == standing)
    }

    pub(super) fn has_revoked_claim(&self, now: Instant) -> bool {
        self.claims(now, Standing::Revoked).next().is_some()
    }

    /// Whether the worker is a member that only waits for its next heartbeat.
    pub(super) fn is_at_rest(&self, now: Instant) -> bool {
        let is_disturbed = self.is_paused || self.is_evicted || self.call.is_some();
        !is_disturbed && self.core.has_session(now) && !self.has_revoked_claim(now)
    }
}
