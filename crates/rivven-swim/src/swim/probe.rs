//! Failure detection by direct and indirect probes (SWIM, sections 3.1 and 4.3).

use core::{net::SocketAddr, time::Duration};

use rivven_types::NodeId;

use super::{
    Swim, Transmit,
    state::{Probe, Stage},
    timer::Timer,
};
use crate::{
    MemberState, Time,
    member::Member,
    wire::{Item, Nack, Payload, Ping, PingReq, WireAddr},
};

/// Number of members asked for an indirect probe (SWIM's k).
const HELPERS: usize = 3;

/// Upper limit for probes in progress, including indirect ones for other members. Further hints and requests are
/// ignored.
pub(super) const MAX_PROBES: usize = 256;

impl Swim {
    /// Probes the next member in round-robin order.
    pub(super) fn probe_next(&mut self, now: Time) {
        self.timers
            .set(Timer::Period, now + self.scaled(self.settings.period));
        for _ in 0..self.members.live_count() {
            let next = self.members.next_to_probe(&mut self.rng);
            if let Some(node) = next.filter(|node| !self.is_probing(*node)) {
                self.start_probe(now, node, Stage::Direct);
                return;
            }
        }
    }

    /// Probes `node` at once, unless a probe is in progress.
    pub(super) fn probe_on_hint(&mut self, now: Time, node: NodeId) {
        let Some(member) = self.members.get(node) else {
            return;
        };
        if !self.me.leaving && !self.is_probing(node) {
            let stage = if member.is_live() {
                Stage::Direct
            } else {
                Stage::Heal
            };
            self.start_probe(now, node, stage);
        }
    }

    /// Probes `node` for the user, who suspects that it has failed or returned.
    pub(super) fn probe_for_user(&mut self, now: Time, node: NodeId) {
        let Some(to) = self.members.get(node).map(Member::socket_addr) else {
            return;
        };
        if !self.is_probing(node) {
            self.probe_on_hint(now, node);
            // If the process has ended, its port may be closed, which the operating system reports at once.
            self.transmit(
                Transmit::Knock { to, node },
                Payload::new(self.settings.max_datagram),
            );
        }
    }

    /// Handles a refused datagram: asks helpers at once, because waiting for an answer is useless.
    pub(super) fn probe_refused(&mut self, now: Time, node: NodeId) {
        self.probe_on_hint(now, node);
        let waiting = self
            .probes
            .iter()
            .find(|(_, probe)| probe.target == node && matches!(probe.stage, Stage::Direct | Stage::Repeat));
        if let Some((seq, probe)) = waiting.map(|(seq, probe)| (*seq, *probe)) {
            self.ask_helpers(now, seq, probe);
        }
    }

    /// Probes a dead or departed member, to detect that a partition has healed.
    pub(super) fn heal(&mut self, now: Time) {
        self.timers.set(Timer::Heal, now + self.settings.heal_interval());
        let gone = self.members.any_gone(&mut self.rng).map(|member| member.node);
        if let Some(node) = gone {
            self.probe_on_hint(now, node);
        }
    }

    fn is_probing(&self, node: NodeId) -> bool {
        let mut probes = self.probes.values();
        probes.any(|probe| probe.target == node && probe.stage.is_own())
    }

    /// Timeout for the first answer of `node`.
    fn first_wait(&self, node: NodeId) -> Duration {
        let (min, max) = self.settings.probe_timeout_bounds();
        let own = self.members.get(node).and_then(|member| member.rtt.timeout());
        // Use twice the average for a member without a sample: it may be farther away than others.
        let others = || self.rtt.timeout().map(|timeout| timeout * 2);
        self.scaled(own.or_else(others).unwrap_or(max).clamp(min, max))
    }

    fn start_probe(&mut self, now: Time, target: NodeId, stage: Stage) {
        let Some(member) = self.members.get(target) else {
            return;
        };
        let addr = member.socket_addr();
        let incarnation = member.incarnation;
        let probe = Probe {
            target,
            incarnation,
            sent: now,
            timeout: self.first_wait(target),
            stage,
        };
        self.launch(now, probe, addr, probe.timeout);
    }

    /// Registers a probe and sends its first ping.
    pub(super) fn launch(&mut self, now: Time, probe: Probe, addr: SocketAddr, wait: Duration) {
        if self.probes.len() >= MAX_PROBES {
            return;
        }
        let seq = self.seq();
        self.probes.insert(seq, probe);
        self.timers.set(Timer::Probe(seq), now + wait);
        self.send_ping(now, seq, probe.target, addr);
    }

    fn send_ping(&mut self, now: Time, seq: u32, target: NodeId, addr: SocketAddr) {
        let ping = self.ping(seq, target);
        self.send(now, addr, target, &Item::Ping(ping));
    }

    pub(super) const fn ping(&self, seq: u32, target: NodeId) -> Ping {
        Ping {
            seq,
            target,
            digest: self.members.digest().to_le_bytes(),
        }
    }

    /// Handles the timeout of a stage: starts the next stage, or fails the probe.
    pub(super) fn end_probe_stage(&mut self, now: Time, seq: u32) {
        let Some(probe) = self.probes.get(&seq).copied() else {
            return;
        };
        match probe.stage {
            Stage::Direct => self.repeat_ping(now, seq, probe),
            Stage::Repeat => self.ask_helpers(now, seq, probe),
            Stage::Indirect { asked, nacks } if self.settings.streams => {
                let stage = Stage::Stream { asked, nacks };
                self.enter_stage(now, seq, probe, stage, probe.timeout * 2);
                self.ping_over_stream(seq, probe.target);
            }
            Stage::Indirect { asked, nacks } | Stage::Stream { asked, nacks } => {
                self.probes.remove(&seq);
                self.fail_probe(now, &probe, asked, nacks);
            }
            Stage::Relay {
                to,
                asker,
                seq: theirs,
            } => {
                self.probes.remove(&seq);
                self.send(now, to, asker, &Item::Nack(Nack { seq: theirs }));
            }
            Stage::Heal => {
                self.probes.remove(&seq);
            }
        }
    }

    /// Starts a stage. Its timeout is limited to the longest timeout of a first stage.
    fn enter_stage(&mut self, now: Time, seq: u32, probe: Probe, stage: Stage, wait: Duration) {
        let longest = self.scaled(self.settings.probe_timeout_bounds().1);
        self.probes.insert(seq, Probe { stage, ..probe });
        self.timers.set(Timer::Probe(seq), now + wait.min(longest));
    }

    fn repeat_ping(&mut self, now: Time, seq: u32, probe: Probe) {
        let Some(to) = self.members.get(probe.target).map(|member| member.socket_addr()) else {
            self.finish_probe(seq);
            return;
        };
        self.enter_stage(now, seq, probe, Stage::Repeat, probe.timeout * 2);
        self.send_ping(now, seq, probe.target, to);
        // If the process has ended, its port is closed, which the operating system reports.
        let node = probe.target;
        self.transmit(
            Transmit::Knock { to, node },
            Payload::new(self.settings.max_datagram),
        );
    }

    fn ask_helpers(&mut self, now: Time, seq: u32, probe: Probe) {
        let Some(addr) = self.members.get(probe.target).map(|member| member.socket_addr()) else {
            self.finish_probe(seq);
            return;
        };
        let longest = self.scaled(self.settings.probe_timeout_bounds().1);
        // With streams, the second half of the remaining time is for the ping over a stream.
        let (wait, rest) = if self.settings.streams {
            ((probe.timeout * 2).min(longest), (probe.timeout * 2).min(longest))
        } else {
            ((probe.timeout * 3).min(longest), Duration::ZERO)
        };
        let request = PingReq {
            seq,
            target: probe.target,
            addr: WireAddr::new(addr),
            wait_ms: u16::try_from((wait + rest).as_millis()).unwrap_or(u16::MAX),
        };
        let mut asked = 0;
        for (helper, to) in self.pick_live(HELPERS, Some(probe.target)) {
            let alive = self
                .members
                .get(helper)
                .is_some_and(|m| m.state == MemberState::Alive);
            if alive {
                self.send(now, to, helper, &Item::PingReq(request));
                asked += 1;
            }
        }
        let stage = Stage::Indirect { asked, nacks: 0 };
        self.enter_stage(now, seq, probe, stage, wait);
        self.send_ping(now, seq, probe.target, addr);
    }

    fn fail_probe(&mut self, now: Time, probe: &Probe, asked: u32, nacks: u32) {
        // Missing nacks from helpers suggest that this node is the one with a problem (Lifeguard, section IV-A).
        let blame = if asked == 0 {
            1
        } else {
            asked.saturating_sub(nacks)
        };
        self.worsen_health(now, blame);
        if self.last_heard < probe.sent && self.is_cut_off(now) {
            return;
        }
        self.accuse(now, probe.target, probe.incarnation);
    }

    /// Returns whether this node should assume that it is partitioned itself, because it has heard from no member since
    /// the probe started.
    ///
    /// It is much more likely that this node is partitioned or blocked than that all others have failed. It therefore
    /// accuses no member for a while, but not forever. With a single peer, the two cases cannot be distinguished.
    fn is_cut_off(&self, now: Time) -> bool {
        self.members.live_count() > 1 && now.since(self.last_heard) < self.settings.silence_grace()
    }

    pub(super) fn finish_probe(&mut self, seq: u32) {
        self.probes.remove(&seq);
        self.timers.clear(Timer::Probe(seq));
    }
}
