//! [`Sickness`]: a fault of one node that stays in place until it is ended.

use rivven_cluster::Profile;

use crate::{
    Damage, Fault, World,
    machine::Machine,
    model::{Effect, Site as _},
    rng::Chance,
};

/// Fault that is in place.
#[derive(Debug)]
pub(crate) struct Sickness {
    pub(crate) effect: Effect,
    machine: Machine,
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
        let effect = Effect::begin(&world.site(), fault, machine, chance).await;
        if fault == Fault::DamagedFile {
            machine.damage(*chance.pick(&Damage::ALL)?).await;
            world.site().boot_soon(machine);
        } else if fault == Fault::OtherProfile {
            let mut profiles = vec![Profile::Local, Profile::Lan, Profile::Wan];
            profiles.retain(|profile| *profile != world.profile());
            restart_with(world, machine, chance.pick(&profiles).copied()).await;
        }
        let machine = machine.clone();
        Some(Self { effect, machine })
    }

    /// Ends the fault, and with it other faults of the same disk or links.
    pub(crate) async fn end(self, world: &World) {
        let fault = self.effect.fault;
        self.effect.end(&world.site(), &self.machine);
        if fault == Fault::OtherProfile {
            restart_with(world, &self.machine, None).await;
        }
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
    world.site().boot_soon(machine);
}
