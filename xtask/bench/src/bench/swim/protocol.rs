//! Interface of a measured protocol, and clusters of its members.

use std::time::Duration;

use anyhow::Result;
use rivven_swim::{
    Command, MemberState, Time,
    sim::{Host, Load, Machine, Sim, SimMember, identity, socket_addr},
};

/// Measured protocol.
pub(super) trait Protocol: Machine + Sized {
    /// Name in the report.
    const NAME: &'static str;

    /// Creates the member of `host` for its start number `start`, in a cluster of about `size` members.
    fn create(host: Host, start: u16, size: u32, now: Time, seed: u64) -> Result<Self>;

    /// Adds the members of hosts 1 to `hosts` as alive.
    fn preload(&mut self, hosts: Host) -> Result<()>;

    /// Joins the cluster through the member of `seed`.
    fn join(&mut self, now: Time, seed: Host);

    /// Returns `true` if this member considers the member on `host` alive or suspect.
    fn considers_alive(&self, host: Host) -> bool;

    /// Returns `true` if this member would assign no new work to the member on `host`.
    fn has_flagged(&self, host: Host) -> bool;
}

impl Protocol for SimMember {
    const NAME: &'static str = "rivven";

    fn create(host: Host, start: u16, _size: u32, now: Time, seed: u64) -> Result<Self> {
        let identity = identity(host.into(), u64::from(start) + 1);
        Ok(Self::new(host, identity, 1_000, b"", now, seed)?)
    }

    fn preload(&mut self, hosts: Host) -> Result<()> {
        Self::preload(self, (1..=hosts).map(|host| (host, identity(host.into(), 1))));
        Ok(())
    }

    fn join(&mut self, now: Time, seed: Host) {
        self.command(now, Command::Seeds(vec![socket_addr(seed)]));
    }

    fn considers_alive(&self, host: Host) -> bool {
        self.state_of(host.into()).is_some_and(MemberState::is_live)
    }

    fn has_flagged(&self, host: Host) -> bool {
        !self.considers_alive(host) || self.is_degraded(host.into())
    }
}

/// Creates a cluster whose members know each other.
pub(super) fn cluster<C: Protocol>(size: u32, seed: u64) -> Result<Sim<C>> {
    let mut sim = Sim::new(seed);
    for host in 1..=size {
        let mut member = C::create(host, 0, size, Time::ZERO, seed ^ u64::from(host) << 20)?;
        member.preload(size)?;
        sim.start(host, member);
    }
    // Waits until round-trip times are measured and the effects of the start are over.
    sim.run(Duration::from_secs(10));
    sim.news.clear();
    sim.load = Load::default();
    Ok(sim)
}

/// Returns `true` if all running members consider each other alive or suspect.
pub(super) fn all_consider_alive<C: Protocol>(sim: &Sim<C>) -> bool {
    let up: Vec<Host> = sim.up().collect();
    let believes = |observer: Host, subject: Host| {
        let machine = sim.machine(observer);
        machine.is_some_and(|machine| machine.considers_alive(subject))
    };
    up.iter()
        .all(|observer| up.iter().all(|subject| believes(*observer, *subject)))
}

/// Quantile of sorted values, in thousandths.
pub(super) fn quantile(sorted: &[f64], permille: usize) -> f64 {
    let at = (sorted.len() * permille / 1000).min(sorted.len().saturating_sub(1));
    sorted.get(at).copied().unwrap_or(f64::NAN)
}

/// Seconds from `since` to `at`.
pub(super) fn seconds(at: Time, since: Time) -> f64 {
    at.since(since).as_secs_f64()
}
