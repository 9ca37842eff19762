//! Workers of the model with their programs, and the checks of what the programs see.

use std::{collections::BTreeMap, time::Duration};

use rivven_cluster::KvTxn;

use super::{Call, Clock, GROUP, Message, SESSION, TICK, Violation, World};
use crate::{
    offsets::{commit_txn, puts},
    record::{Record, member_key},
    types::{MemberId, PartitionId},
    wire::{Answer, Request},
    worker::state::{Standing, WorkerState},
};

/// Time after which a request is sent again, and after which it fails.
const RESEND_INTERVAL: u64 = 4 * TICK;
const TIMEOUT: u64 = SESSION;

pub(super) struct Process {
    seat: usize,
    member: MemberId,
    state: WorkerState,
    clock: Clock,
    /// Number of the last call.
    calls: u64,
    /// Request in flight, and the time at which it was first sent.
    in_flight: Option<(Request, u64)>,
    /// Claims of the program: partition, token, and the time at which it drops a revoked one.
    claims: Vec<(PartitionId, u64, Option<u64>)>,
    paused_until: u64,
    cut_until: u64,
    is_dead: bool,
}

impl World {
    pub(super) fn disturb_workers(&mut self) {
        for seat in self.seats.clone() {
            let current = self.processes.iter().rposition(|process| process.seat == seat);
            let Some(index) = current.filter(|index| !self.processes[*index].is_dead) else {
                if !self.has_faults || self.fault(8) {
                    self.start_process(seat);
                }
                continue;
            };
            if !self.fault(20) {
                continue;
            }
            let process = &mut self.processes[index];
            let time = self.chance.below(2 * SESSION);
            match self.chance.below(6) {
                0 => process.is_dead = true,
                1 => process.state.stop(process.clock.at(self.now), None),
                2 => process.paused_until = self.now + time,
                // A successor starts while its predecessor runs.
                3 if process.member.is_named() => self.start_process(seat),
                _ => process.cut_until = self.now + time,
            }
        }
        // As a supervisor would, end the predecessors that have taken their name back.
        if self.now == super::FAULTS_UNTIL {
            for index in 0..self.processes.len() {
                let seat = self.processes[index].seat;
                self.processes[index].is_dead |=
                    self.processes[index + 1..].iter().any(|later| later.seat == seat);
            }
        }
    }

    /// Lets the worker of the first seat leave for good, and returns its process.
    pub(super) fn retire_first_seat(&mut self) -> usize {
        let index = self
            .processes
            .iter()
            .rposition(|process| process.seat == 0)
            .unwrap();
        let process = &mut self.processes[index];
        process.state.stop(process.clock.at(self.now), None);
        self.seats.start = 1;
        index
    }

    pub(super) fn cut(&mut self, process: usize, time: u64) {
        self.processes[process].cut_until = self.now + time;
    }

    fn start_process(&mut self, seat: usize) {
        let id = format!("process-{}", self.processes.len());
        let member = match seat % 2 {
            0 => MemberId::new(id),
            _ => MemberId::named(format!("seat-{seat}"), id),
        };
        let subscription = self.subscriptions[seat % self.subscriptions.len()].clone();
        let subscription = subscription.revoke_timeout(Duration::from_millis(SESSION));
        let clock = self.clock();
        self.processes.push(Process {
            seat,
            state: WorkerState::new(clock.at(self.now), GROUP, member.clone(), subscription),
            member,
            clock,
            calls: 0,
            in_flight: None,
            claims: Vec::new(),
            paused_until: 0,
            cut_until: 0,
            is_dead: false,
        });
    }

    pub(super) fn deliver_answer(&mut self, (index, number): Call, answer: Answer) -> Result<(), Violation> {
        let process = &mut self.processes[index];
        if process.is_dead || process.calls != number || self.now < process.cut_until {
            return Ok(());
        }
        if self.now < process.paused_until {
            let delay = process.paused_until - self.now;
            self.post_in(delay, Message::Answer((index, number), answer));
        } else if process.in_flight.take().is_some() {
            process.state.handle_answer(process.clock.at(self.now), answer);
            self.run_program(index, false)?;
            self.send_request(index);
        }
        Ok(())
    }

    pub(super) fn step_worker(&mut self, index: usize) -> Result<(), Violation> {
        let process = &mut self.processes[index];
        if process.is_dead || self.now < process.paused_until {
            return Ok(());
        }
        let now = process.clock.at(self.now);
        process.state.handle_timeout(now);
        match &process.in_flight {
            Some((_, sent)) if sent + TIMEOUT <= self.now => {
                process.in_flight = None;
                process.state.handle_failure(now);
            }
            // Further attempts do not wait at the coordinator.
            Some((request, sent))
                if (self.now - sent).is_multiple_of(RESEND_INTERVAL) && process.cut_until <= self.now =>
            {
                let mut request = request.clone();
                let call = (index, process.calls);
                request.wait = Duration::ZERO;
                self.send(Message::Request(call, request));
            }
            Some(_) | None => {}
        }
        self.run_program(index, true)?;
        self.send_request(index);
        Ok(())
    }

    fn send_request(&mut self, index: usize) {
        let process = &mut self.processes[index];
        let now = process.clock.at(self.now);
        if process.state.due(now).is_none_or(|due| due > now) {
            return;
        }
        let Some(request) = process.state.poll_request(now) else {
            process.is_dead = true;
            return;
        };
        process.calls += 1;
        process.in_flight = Some((request.clone(), self.now));
        if process.cut_until <= self.now {
            let call = (index, process.calls);
            self.send(Message::Request(call, request));
        }
    }

    /// Takes new claims, and drops revoked ones after a while. With `works`, also commits and fails.
    fn run_program(&mut self, index: usize, works: bool) -> Result<(), Violation> {
        let now = self.processes[index].clock.at(self.now);
        for (partition, token, mut drop_at) in std::mem::take(&mut self.processes[index].claims) {
            let standing = self.processes[index].state.standing(now, partition, token);
            if standing != Standing::Assigned && drop_at.is_none() {
                let delay = if self.fault(3) {
                    self.chance.below(2 * SESSION)
                } else {
                    0
                };
                drop_at = Some(self.now + delay);
            }
            // The program does not check its claim, like one that is suspended after the check.
            if works && self.fault(12) {
                self.commit(index, partition, token);
            }
            let panics = works && self.fault(400);
            let process = &mut self.processes[index];
            match panics || drop_at.is_some_and(|time| time <= self.now) {
                true => process.state.handle_drop(now, partition, token),
                false => process.claims.push((partition, token, drop_at)),
            }
        }
        while let Some((partition, token, topic)) = self.processes[index].state.poll_claim(now) {
            assert_eq!(topic.is_some(), partition.topic.is_some());
            self.check_claim(index, partition, token)?;
            self.processes[index].claims.push((partition, token, None));
        }
        Ok(())
    }

    /// Checks that a new claim is the only valid one of its partition, and has the highest token.
    fn check_claim(&mut self, index: usize, partition: PartitionId, token: u64) -> Result<(), Violation> {
        for other in self.processes.iter().filter(|process| !process.is_dead) {
            let is_valid =
                |token| other.state.standing(other.clock.at(self.now), partition, token) != Standing::Lost;
            if other
                .claims
                .iter()
                .any(|claim| claim.0 == partition && is_valid(claim.1))
            {
                return Err(format!("two owners of {partition:?} at {} ms", self.now));
            }
        }
        match self.newest.insert(partition, (token, index)) {
            Some(newest) if newest.0 >= token && newest != (token, index) => {
                Err(format!("token {token} of {partition:?} follows {}", newest.0))
            }
            Some(_) | None => Ok(()),
        }
    }

    fn commit(&mut self, index: usize, partition: PartitionId, token: u64) {
        let member = &self.processes[index].member;
        let key = member_key(GROUP, &member.name);
        let Some(entry) = self.store.get(&key) else { return };
        if Record::decode(&key, &entry.value)
            .unwrap()
            .may_commit(&member.id, token, &partition)
        {
            let puts = puts(GROUP, &[(partition, token.into())]).unwrap();
            let txn = commit_txn(&key, entry.mod_revision, &puts);
            self.send(Message::Commit(partition, token, txn));
        }
    }

    pub(super) fn apply_commit(
        &mut self,
        partition: PartitionId,
        token: u64,
        txn: KvTxn,
    ) -> Result<(), Violation> {
        let is_stored = self.execute(txn).is_some();
        self.commits += u64::from(is_stored);
        match is_stored && token < self.newest[&partition].0 {
            true => Err(format!("stale commit to {partition:?} at {} ms", self.now)),
            false => Ok(()),
        }
    }

    /// Token and process of each partition, if the group has exactly one member for each seat, all partitions are
    /// worked on, and equal subscribers have even shares.
    pub(super) fn settled_claims(&self) -> Option<BTreeMap<PartitionId, (u64, usize)>> {
        let mut claims = BTreeMap::new();
        let mut shares = Vec::new();
        for (index, process) in self
            .processes
            .iter()
            .enumerate()
            .filter(|(_, process)| !process.is_dead)
        {
            let now = process.clock.at(self.now);
            process.state.has_session(now).then_some(())?;
            for &(partition, token, _) in &process.claims {
                (process.state.standing(now, partition, token) == Standing::Assigned).then_some(())?;
                claims.insert(partition, (token, index));
            }
            shares.push(process.claims.len());
        }
        let is_even = self.subscriptions.len() > 1 || shares.iter().max()? - shares.iter().min()? <= 1;
        let members = [shares.len(), self.store.prefix(&member_key(GROUP, "")).count()];
        (is_even && members == [self.seats.len(); 2] && claims.keys().eq(&self.partitions()))
            .then_some(claims)
    }
}
