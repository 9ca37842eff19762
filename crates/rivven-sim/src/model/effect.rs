//! Effects of faults on machines, disks and links, whatever runs on them.

use std::time::Duration;

use rivven_raft::wiring::MemoryNetwork;
use rivven_transport::LinkProfile;
use rivven_types::NodeId;
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};

use super::{Computer, Fault, System};
use crate::{Chance, Trace};

/// Time for which a torn write waits for a commit to interrupt.
const COMMIT_WAIT: Duration = Duration::from_secs(2);

/// Link from one node to another.
type Link = (NodeId, NodeId);

/// Machines of a run, and their network.
pub trait Site: Sync {
    /// Software of the machines.
    type System: System;

    /// Record of the run.
    fn trace(&self) -> &Trace;

    /// Network between the machines.
    fn network(&self) -> &MemoryNetwork;

    /// Profile of a link without faults.
    fn calm(&self) -> LinkProfile;

    /// All machines, sorted by id.
    fn computers(&self) -> Vec<Computer<Self::System>>;

    /// Boots a machine without waiting for it: a program may wait for its peers before it has started.
    fn boot_soon(&self, computer: &Computer<Self::System>);
}

/// Records the start of a fault.
pub(crate) fn announce(trace: &Trace, fault: Fault, node: NodeId) {
    trace.event(format_args!("fault {fault:?} of node {node}"));
    trace.count(&format!("{fault:?}"));
}

/// Causes a fault of machines, disks or links for `time`, and ends it.
pub async fn inflict<S: Site>(
    site: &S,
    fault: Fault,
    computer: &Computer<S::System>,
    time: Duration,
    chance: &mut Chance,
) {
    if fault.can_last() {
        let effect = Effect::begin(site, fault, computer, chance).await;
        sleep(time).await;
        return effect.end(site, computer);
    }
    announce(site.trace(), fault, computer.id());
    let network = site.network();
    let mut all = site.computers();
    chance.shuffle(&mut all);
    let ids: Vec<_> = all.iter().map(Computer::id).collect();
    match fault {
        Fault::TornWrite => {
            computer.log().cut_power_after(1 + chance.below(20));
            // A node that writes nothing loses its power between two commits.
            let _ = timeout(COMMIT_WAIT, computer.log().power_lost()).await;
            restart(site, std::slice::from_ref(computer), time).await;
        }
        Fault::Blackout => restart(site, &all, time).await,
        Fault::Loss => {
            network.default_link(link_profile(fault, site.calm(), chance));
            sleep(time).await;
            network.default_link(site.calm());
        }
        Fault::Outage => {
            for (at, id) in ids.iter().enumerate() {
                network.partition(&[*id], ids.split_at(at).0);
            }
            sleep(time).await;
            network.heal();
        }
        Fault::Split => {
            let at = 1 + chance.below(ids.len() as u64 - 1);
            let (left, right) = ids.split_at(usize::try_from(at).unwrap_or(1));
            site.trace()
                .event(format_args!("{left:?} and {right:?} are parted"));
            network.partition(left, right);
            sleep(time).await;
            network.heal();
        }
        other => site
            .trace()
            .violation(format!("{other:?} is no fault of a machine or a link")),
    }
}

async fn restart<S: Site>(site: &S, computers: &[Computer<S::System>], time: Duration) {
    for computer in computers {
        computer.kill().await;
    }
    sleep(time).await;
    computers.iter().for_each(|computer| site.boot_soon(computer));
}

/// Fault of one machine that is in place.
#[derive(Debug)]
pub(crate) struct Effect {
    pub(crate) fault: Fault,
    pub(crate) node: NodeId,
    /// Links that it has cut.
    pub(crate) cut: Vec<Link>,
    /// Links on which it refuses probes.
    refusing: Vec<Link>,
    /// Links with a profile of their own.
    shaped: Vec<Link>,
    /// Links that it cuts again and again.
    flapping: Vec<Link>,
    /// Task that repeats it.
    repeating: JoinSet<()>,
}

impl Effect {
    /// Causes a fault that can [last](Fault::can_last). Faults of the software are only recorded.
    pub(crate) async fn begin<S: Site>(
        site: &S,
        fault: Fault,
        computer: &Computer<S::System>,
        chance: &mut Chance,
    ) -> Self {
        announce(site.trace(), fault, computer.id());
        let mut effect = Self {
            fault,
            node: computer.id(),
            cut: Vec::new(),
            refusing: Vec::new(),
            shaped: Vec::new(),
            flapping: Vec::new(),
            repeating: JoinSet::new(),
        };
        match fault {
            Fault::PowerCut => computer.kill().await,
            Fault::Pause => computer.pause(),
            Fault::HungDisk => computer.log().hang(),
            Fault::SlowDisk => computer.slow_disk(chance.millis(0, 100), chance.millis(0, 100)),
            Fault::StalledDisk => computer.slow_disk(chance.millis(200, 2_000), Duration::ZERO),
            Fault::Starvation => drop(
                effect
                    .repeating
                    .spawn(starve(computer.clone(), chance.millis(100, 400))),
            ),
            Fault::DamagedFile | Fault::OtherProfile => {}
            _ => effect.impair_links(site, chance),
        }
        effect
    }

    fn impair_links(&mut self, site: &impl Site, chance: &mut Chance) {
        let node = self.node;
        let network = site.network();
        let mut others: Vec<_> = site.computers().iter().map(Computer::id).collect();
        others.retain(|other| *other != node);
        if matches!(self.fault, Fault::CutLinks | Fault::Reject) {
            chance.shuffle(&mut others);
            others.truncate(1 + usize::try_from(chance.below(others.len() as u64)).unwrap_or_default());
        }
        let pairs = others.iter().map(|other| [(node, *other), (*other, node)]);
        match self.fault {
            Fault::Cut => self.cut.extend(pairs.flatten()),
            Fault::OneWayCut => {
                let sends = chance.percent(50);
                self.cut
                    .extend(pairs.map(|[out, back]| if sends { out } else { back }));
            }
            Fault::CutLinks => {
                for mut pair in pairs {
                    chance.shuffle(&mut pair);
                    self.cut
                        .extend(pair.into_iter().take(1 + usize::from(chance.percent(50))));
                }
            }
            Fault::Flapping => {
                self.flapping.extend(pairs.flatten());
                let times = (chance.millis(400, 1_000), chance.millis(400, 2_000));
                self.repeating
                    .spawn(flap(network.clone(), self.flapping.clone(), times));
                return;
            }
            Fault::Reject => {
                self.refusing.extend(pairs.flatten());
                if chance.percent(50) {
                    self.cut.clone_from(&self.refusing);
                }
            }
            fault => {
                let profile = link_profile(fault, site.calm(), chance);
                site.trace().event(format_args!("its links have {profile:?}"));
                self.shaped.extend(pairs.flatten());
                self.shaped
                    .iter()
                    .for_each(|(from, to)| network.link(*from, *to, profile));
                return;
            }
        }
        let Self { cut, refusing, .. } = self;
        site.trace()
            .event(format_args!("links {cut:?} are cut, {refusing:?} refuse probes"));
        cut.iter().for_each(|(from, to)| network.cut(*from, *to));
        refusing
            .iter()
            .for_each(|(from, to)| network.refuse_probes(*from, *to));
    }

    /// Ends the fault, and with it other faults of the same disk or links.
    pub(crate) fn end<S: Site>(self, site: &S, computer: &Computer<S::System>) {
        let Self { fault, node, .. } = self;
        site.trace()
            .event(format_args!("fault {fault:?} of node {node} ends"));
        for (from, to) in self.cut.iter().chain(&self.refusing).chain(&self.flapping) {
            site.network().heal_link(*from, *to);
        }
        for (from, to) in &self.shaped {
            site.network().reset_link(*from, *to);
        }
        match fault {
            Fault::PowerCut => site.boot_soon(computer),
            Fault::Pause | Fault::Starvation => computer.resume(),
            Fault::HungDisk | Fault::SlowDisk | Fault::StalledDisk => computer.heal_disk(),
            _ => {}
        }
    }
}

async fn starve<S: System>(computer: Computer<S>, pause: Duration) {
    loop {
        computer.pause();
        sleep(pause).await;
        computer.resume();
        sleep(Duration::from_millis(10)).await;
    }
}

async fn flap(network: MemoryNetwork, links: Vec<Link>, (away, back): (Duration, Duration)) {
    loop {
        links.iter().for_each(|(from, to)| network.cut(*from, *to));
        sleep(away).await;
        links.iter().for_each(|(from, to)| network.heal_link(*from, *to));
        sleep(back).await;
    }
}

/// Profile of a link that loses, delays, reorders, or else is thin.
fn link_profile(fault: Fault, calm: LinkProfile, chance: &mut Chance) -> LinkProfile {
    match fault {
        Fault::Loss => LinkProfile {
            delay: chance.millis(0, 25),
            jitter: chance.millis(0, 40),
            loss: chance.pick(&[0.05, 0.1, 0.15]).copied().unwrap_or_default(),
            reorder: chance.pick(&[0.1, 0.3]).copied().unwrap_or_default(),
            ..calm
        },
        Fault::Delay => LinkProfile {
            delay: chance.millis(10, 150),
            ..calm
        },
        Fault::Reorder => LinkProfile {
            delay: chance.millis(1, 20),
            jitter: chance.millis(1, 20),
            reorder: 1.0 / 3.0,
            ..calm
        },
        _ => LinkProfile {
            // Every second link is as thin as a link may be.
            bandwidth: Some(
                250_000
                    * if chance.percent(50) {
                        1
                    } else {
                        2 + chance.below(9)
                    },
            ),
            ..calm
        },
    }
}
