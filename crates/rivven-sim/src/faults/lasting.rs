//! [`Sickness`]: a fault of one machine that stays in place until it is ended.

use std::time::Duration;

use rivven_cluster::Profile;
use rivven_transport::LinkProfile;
use rivven_types::NodeId;

use super::kind::{Fault, announce};
use crate::{Damage, World, machine::Machine, rng::Chance, world::CALM};

/// Link from one node to another.
type Link = (NodeId, NodeId);

/// Fault that is in place.
#[derive(Debug)]
pub(crate) struct Sickness {
    pub(crate) fault: Fault,
    pub(crate) machine: Machine,
    /// Links that it has cut.
    pub(crate) cut: Vec<Link>,
    /// Links on which it refuses probes.
    refusing: Vec<Link>,
    /// Links with a profile of their own.
    shaped: Vec<Link>,
}

impl Sickness {
    /// Causes a fault that can [last](Fault::can_last). `None` if the cluster need not survive it now.
    pub(crate) async fn begin(
        world: &World,
        fault: Fault,
        machine: &Machine,
        chance: &mut Chance,
    ) -> Option<Self> {
        let is_up = machine.cluster().is_some() && !machine.log().is_off();
        if fault == Fault::DamagedFile && !(is_up && world.may_damage()) {
            return None;
        }
        announce(world, fault, machine);
        let mut sickness = Self {
            fault,
            machine: machine.clone(),
            cut: Vec::new(),
            refusing: Vec::new(),
            shaped: Vec::new(),
        };
        match fault {
            Fault::PowerCut => machine.kill().await,
            Fault::Pause => machine.pause(),
            Fault::HungDisk => machine.log().hang(),
            Fault::SlowDisk => machine.slow_disk(chance.millis(0, 100), chance.millis(0, 100)),
            Fault::StalledDisk => {
                let sync = chance.millis(200, 2_000);
                world.trace().event(format_args!("a sync takes {sync:?}"));
                machine.slow_disk(sync, Duration::ZERO);
            }
            Fault::DamagedFile => {
                machine.damage(*chance.pick(&Damage::ALL)?).await;
                world.boot_soon(machine);
            }
            Fault::OtherProfile => {
                let mut profiles = vec![Profile::Local, Profile::Lan, Profile::Wan];
                profiles.retain(|profile| *profile != world.profile());
                restart_with(world, machine, chance.pick(&profiles).copied()).await;
            }
            _ => sickness.impair_links(world, chance),
        }
        Some(sickness)
    }

    fn impair_links(&mut self, world: &World, chance: &mut Chance) {
        let (node, network) = (self.machine.id(), world.network());
        let mut others: Vec<_> = world.machines().iter().map(Machine::id).collect();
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
            Fault::Reject => {
                self.refusing.extend(pairs.flatten());
                if chance.percent(50) {
                    self.cut.clone_from(&self.refusing);
                }
            }
            fault => {
                let profile = link_profile(fault, chance);
                world.trace().event(format_args!("its links have {profile:?}"));
                self.shaped.extend(pairs.flatten());
                self.shaped
                    .iter()
                    .for_each(|(from, to)| network.link(*from, *to, profile));
                return;
            }
        }
        let Self { cut, refusing, .. } = self;
        world
            .trace()
            .event(format_args!("links {cut:?} are cut, {refusing:?} refuse probes"));
        cut.iter().for_each(|(from, to)| network.cut(*from, *to));
        refusing
            .iter()
            .for_each(|(from, to)| network.refuse_probes(*from, *to));
    }

    /// Ends the fault, and with it other faults of the same disk or links.
    pub(crate) async fn end(self, world: &World) {
        let (fault, machine, network) = (self.fault, &self.machine, world.network());
        world
            .trace()
            .event(format_args!("fault {fault:?} of node {} ends", machine.id()));
        for (from, to) in self.cut.iter().chain(&self.refusing) {
            network.heal_link(*from, *to);
        }
        for (from, to) in &self.shaped {
            network.reset_link(*from, *to);
        }
        match fault {
            Fault::PowerCut => world.boot_soon(machine),
            Fault::Pause => machine.resume(),
            Fault::HungDisk | Fault::SlowDisk | Fault::StalledDisk => machine.heal_disk(),
            Fault::OtherProfile => restart_with(world, machine, None).await,
            _ => {}
        }
    }
}

/// Profile of a link that delays, reorders, or else is thin.
fn link_profile(fault: Fault, chance: &mut Chance) -> LinkProfile {
    match fault {
        Fault::Delay => LinkProfile {
            delay: chance.millis(10, 150),
            ..CALM
        },
        Fault::Reorder => LinkProfile {
            delay: chance.millis(1, 20),
            jitter: chance.millis(1, 20),
            reorder: 1.0 / 3.0,
            ..CALM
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
            ..CALM
        },
    }
}

/// Restarts a machine with a profile of its own, or with that of the world.
async fn restart_with(world: &World, machine: &Machine, profile: Option<Profile>) {
    let shown = profile.unwrap_or_else(|| world.profile());
    world
        .trace()
        .event(format_args!("node {} gets the profile {shown:?}", machine.id()));
    machine.set_profile(profile);
    machine.kill().await;
    world.boot_soon(machine);
}
