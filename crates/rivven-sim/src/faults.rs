//! Random faults.

mod lasting;
mod passing;

use std::time::Duration;

use tokio::{
    task::JoinSet,
    time::{Instant, sleep, sleep_until},
};

use crate::{Fault, World, rng::Chance};

pub(crate) use self::{lasting::Sickness, passing::pass};

/// Faults to cause, and how often.
#[derive(Clone, Debug)]
pub struct Faults {
    pub(crate) kinds: Vec<Fault>,
    pause: Duration,
    pub(crate) floor: Option<u64>,
    /// Bytes per second that a bulk writer writes during a round.
    pub(crate) load: Option<u32>,
}

impl Faults {
    /// Every kind from [`Fault::PowerCut`] to [`Fault::Join`]. The list stays as it is, so that a test keeps its
    /// meaning; [`Self::sick`] and [`Self::slow`] have the other kinds.
    #[must_use]
    pub fn everything() -> Self {
        Self::only([
            Fault::PowerCut,
            Fault::TornWrite,
            Fault::Blackout,
            Fault::Pause,
            Fault::Cut,
            Fault::OneWayCut,
            Fault::Loss,
            Fault::SlowDisk,
            Fault::Drain,
            Fault::Join,
        ])
    }

    /// Faults of machines and links that half work: every kind from [`Fault::HungDisk`] to [`Fault::LargeValue`], and
    /// power cuts, pauses and cuts to combine them with.
    #[must_use]
    pub fn sick() -> Self {
        Self::only([
            Fault::HungDisk,
            Fault::StalledDisk,
            Fault::DamagedFile,
            Fault::CutLinks,
            Fault::CutLinks,
            Fault::Reject,
            Fault::Delay,
            Fault::Reorder,
            Fault::ThinLink,
            Fault::Outage,
            Fault::OtherProfile,
            Fault::LargeValue,
            Fault::PowerCut,
            Fault::Pause,
            Fault::Cut,
            Fault::OneWayCut,
        ])
    }

    /// Faults that only slow a node down, [under a load](Self::under_load) of 500 kB/s.
    #[must_use]
    pub fn slow() -> Self {
        use Fault::{Flapping, Reorder, SlowDisk, StalledDisk, Starvation, ThinLink};
        Self::only([
            ThinLink,
            ThinLink,
            SlowDisk,
            StalledDisk,
            Flapping,
            Starvation,
            Reorder,
        ])
        .under_load(500_000)
    }

    /// Faults of these kinds. A kind that is named twice is twice as frequent.
    #[must_use]
    pub fn only(kinds: impl IntoIterator<Item = Fault>) -> Self {
        Self {
            kinds: kinds.into_iter().collect(),
            pause: Duration::from_secs(2),
            floor: None,
            load: None,
        }
    }

    /// Kinds of these faults.
    #[must_use]
    pub fn kinds(&self) -> &[Fault] {
        &self.kinds
    }

    /// Sets the average time between the start of two faults. Default two seconds; a fault lasts up to four.
    #[must_use]
    pub const fn every(mut self, pause: Duration) -> Self {
        self.pause = pause;
        self
    }

    /// Adds 20 s to each of the [`Trouble::rounds`], in which values of 64 KiB are written at this rate, and the verdict
    /// is compared every second with what a client gets.
    #[must_use]
    pub fn under_load(mut self, bytes_per_second: u32) -> Self {
        self.load = Some(bytes_per_second.max(1));
        self
    }

    /// Fails the run if fewer faults take place. Default: none for [`Trouble::during`], and one for each of the
    /// [`Trouble::rounds`].
    #[must_use]
    pub const fn at_least(mut self, faults: u64) -> Self {
        self.floor = Some(faults);
        self
    }
}

/// Faults of a world that have not begun. From [`World::faults`].
#[derive(Debug)]
#[must_use = "no fault happens before `during` or `rounds`"]
pub struct Trouble {
    pub(crate) world: World,
    pub(crate) faults: Faults,
}

impl World {
    /// Faults to cause, see [`Trouble::during`] and [`Trouble::rounds`].
    pub fn faults(&self, faults: Faults) -> Trouble {
        Trouble {
            world: self.clone(),
            faults,
        }
    }
}

impl Trouble {
    /// Causes the faults for this long, several at the same time, then [settles](World::settle) the cluster.
    pub async fn during(self, time: Duration) {
        let Self { world, faults } = self;
        let mut chance = world.chance(1);
        let until = Instant::now() + time;
        let mut running = JoinSet::new();
        loop {
            let pause =
                faults.pause.mul_f64(0.5) + faults.pause.mul_f64(chance.below(1_000) as f64 / 1_000.0);
            let next = Instant::now() + pause;
            if next >= until {
                break;
            }
            sleep_until(next).await;
            if let Some(fault) = chance.pick(&faults.kinds).copied() {
                running.spawn(cause(world.clone(), fault, Chance::new(chance.bits(), 0)));
            }
        }
        sleep_until(until).await;
        let mut caused = 0;
        while let Some(ended) = running.join_next().await {
            caused += u64::from(matches!(ended, Ok(true)));
        }
        check_floor(&world, caused, faults.floor.unwrap_or(0));
        world.trace().event(format_args!("the faults end"));
        world.settle().await;
    }
}

/// Causes a fault of a random machine, and ends it. Returns whether it took place.
async fn cause(world: World, fault: Fault, mut chance: Chance) -> bool {
    let machines = world.machines();
    let Some(machine) = chance.pick(&machines) else {
        return false;
    };
    let time = chance.millis(10, 4_000);
    if !fault.can_last() {
        pass(&world, fault, machine, time, &mut chance).await;
        return true;
    }
    let Some(sickness) = Sickness::begin(&world, fault, machine, &mut chance).await else {
        return false;
    };
    sleep(time).await;
    sickness.end(&world).await;
    true
}

/// Fails a run that had too few faults to mean anything.
pub(crate) fn check_floor(world: &World, caused: u64, floor: u64) {
    if caused < floor {
        world.violation(format_args!(
            "only {caused} faults took place, and the run needs {floor}; let it last longer, or give it more nodes"
        ));
    }
}
