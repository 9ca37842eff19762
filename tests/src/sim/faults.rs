//! Random faults, chosen by the seed.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use rivven_raft::NodeId;
use rivven_sim::{Fault, internal::inflict};
use tokio::time::{Instant, sleep};

use super::{Chance, cluster::Cluster, host::Host, members::Members};

/// Number of faults by kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FaultCounts {
    /// Power cuts of single machines.
    pub kills: u64,
    /// Power cuts of all machines at once.
    pub blackouts: u64,
    /// Suspended processes.
    pub pauses: u64,
    /// Network partitions into two sides.
    pub partitions: u64,
    /// Cuts of some links of a machine, mostly in one direction.
    pub one_way: u64,
    /// Periods in which every link lost, delayed or reordered frames.
    pub weather: u64,
    /// Slow disks.
    pub slow_disks: u64,
    /// Full disks, which a node notices by a failed sync.
    pub full_disks: u64,
    /// Requested leadership transfers.
    pub transfers: u64,
    /// Removed members.
    pub removals: u64,
    /// Disks that were replaced with empty ones.
    pub replacements: u64,
}

impl FaultCounts {
    /// Counts by name.
    #[must_use]
    pub const fn named(&self) -> [(&'static str, u64); 11] {
        [
            ("kills", self.kills),
            ("blackouts", self.blackouts),
            ("pauses", self.pauses),
            ("partitions", self.partitions),
            ("one-way-cuts", self.one_way),
            ("bad-weather", self.weather),
            ("slow-disks", self.slow_disks),
            ("full-disks", self.full_disks),
            ("transfers", self.transfers),
            ("removals", self.removals),
            ("replacements", self.replacements),
        ]
    }

    /// Total number of faults.
    #[must_use]
    pub fn sum(&self) -> u64 {
        self.named().iter().map(|(_, count)| count).sum()
    }
}

/// Source of random faults.
#[derive(Clone, Debug)]
pub struct Faults {
    cluster: Cluster,
    /// Machines that a fault affects at the moment.
    busy: Arc<Mutex<BTreeSet<NodeId>>>,
    counts: Arc<Mutex<FaultCounts>>,
    /// Held while a member is removed and readmitted, so that only one is at a time.
    readmission: Arc<tokio::sync::Mutex<()>>,
}

/// Time for which a removed node tries to rejoin before other faults may affect its machine.
const READMIT_TIME: Duration = Duration::from_secs(10);

impl Faults {
    /// Creates faults for `cluster`.
    #[must_use]
    pub fn new(cluster: &Cluster) -> Self {
        Self {
            cluster: cluster.clone(),
            busy: Arc::default(),
            counts: Arc::default(),
            readmission: Arc::default(),
        }
    }

    /// Number of faults so far.
    #[must_use]
    pub fn counts(&self) -> FaultCounts {
        *self.counts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Counts a fault that a script causes.
    pub fn count(&self, kind: impl FnOnce(&mut FaultCounts)) {
        kind(&mut self.counts.lock().unwrap_or_else(PoisonError::into_inner));
    }

    /// Starts random faults until `until`. Each fault ends by itself soon after.
    pub async fn run(self, mut chance: Chance, until: Instant) {
        let mut under_way = Vec::new();
        loop {
            sleep(chance.millis(300, 2_500)).await;
            if Instant::now() >= until {
                break;
            }
            let faults = self.clone();
            let chance = Chance::new(chance.bits(), 0);
            under_way.push(
                self.cluster
                    .tasks()
                    .spawn(async move { faults.one(chance).await }),
            );
        }
        for task in under_way {
            // The run reports a task that panicked.
            let _ = task.await;
        }
    }

    async fn one(self, mut chance: Chance) {
        match chance.below(100) {
            0..17 => self.of_one(Fault::PowerCut, |n| n.kills += 1, chance).await,
            17..28 => self.of_one(Fault::TornWrite, |n| n.kills += 1, chance).await,
            28..32 => self.of_any(Fault::Blackout, |n| n.blackouts += 1, chance).await,
            32..45 => self.of_one(Fault::Pause, |n| n.pauses += 1, chance).await,
            45..58 => self.of_any(Fault::Split, |n| n.partitions += 1, chance).await,
            58..63 => self.of_any(Fault::OneWayCut, |n| n.one_way += 1, chance).await,
            63..69 => self.of_any(Fault::CutLinks, |n| n.one_way += 1, chance).await,
            69..79 => self.of_any(Fault::Loss, |n| n.weather += 1, chance).await,
            79..82 => self.of_one(Fault::SlowDisk, |n| n.slow_disks += 1, chance).await,
            82..84 => {
                self.of_one(Fault::StalledDisk, |n| n.slow_disks += 1, chance)
                    .await
            }
            84 => self.of_one(Fault::HungDisk, |n| n.slow_disks += 1, chance).await,
            85..89 => self.full_disk(&mut chance).await,
            89..95 => self.transfer(&mut chance).await,
            _ => self.remove(&mut chance).await,
        }
    }

    /// Selects a running machine that no fault affects: the leader in half of the cases.
    fn claim(&self, chance: &mut Chance) -> Option<Host> {
        let mut busy = self.busy.lock().unwrap_or_else(PoisonError::into_inner);
        let idle: Vec<&Host> = self
            .cluster
            .hosts()
            .iter()
            .filter(|host| !busy.contains(&host.id()) && host.is_on())
            .collect();
        let leader = self.cluster.leader().filter(|_| chance.percent(50));
        let leader = leader.filter(|leader| !busy.contains(&leader.id()));
        let host = leader.or_else(|| chance.pick(&idle).map(|host| (*host).clone()))?;
        busy.insert(host.id());
        Some(host)
    }

    fn release(&self, host: &Host) {
        self.busy
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .remove(&host.id());
    }

    /// Causes a fault of a machine that has no other.
    async fn of_one(&self, fault: Fault, count: fn(&mut FaultCounts), mut chance: Chance) {
        let Some(host) = self.claim(&mut chance) else {
            return;
        };
        self.count(count);
        inflict(
            &self.cluster,
            fault,
            &host.0,
            duration(fault, &mut chance),
            &mut chance,
        )
        .await;
        self.release(&host);
    }

    /// Causes a fault of the links or of all machines, whatever other faults there are.
    async fn of_any(&self, fault: Fault, count: fn(&mut FaultCounts), mut chance: Chance) {
        let Some(host) = chance.pick(self.cluster.hosts()) else {
            return;
        };
        self.count(count);
        inflict(
            &self.cluster,
            fault,
            &host.0,
            duration(fault, &mut chance),
            &mut chance,
        )
        .await;
    }

    /// Fills a disk, which the node notices by a failed sync. From then on the node serves data that is not on disk.
    /// In half of the cases the power fails soon after the disk has free space again.
    async fn full_disk(&self, chance: &mut Chance) {
        let Some(host) = self.claim(chance) else { return };
        self.count(|counts| counts.full_disks += 1);
        let trace = &self.cluster.world().trace;
        trace.event(format_args!("the disk of node {} is full", host.id()));
        host.fill_disk();
        sleep(chance.millis(100, 2_000)).await;
        host.log().make_room();
        trace.event(format_args!("the disk of node {} has room", host.id()));
        sleep(chance.millis(0, 2_000)).await;
        if chance.percent(50) {
            host.kill().await;
            self.cluster.boot(&host).await;
        }
        self.release(&host);
    }

    async fn transfer(&self, chance: &mut Chance) {
        let (Some(at), Some(to)) = (self.cluster.any_host(chance), self.cluster.any_host(chance)) else {
            return;
        };
        let Some((node, tasks)) = at.node() else { return };
        self.count(|counts| counts.transfers += 1);
        let to = to.id();
        self.cluster
            .world()
            .trace
            .event(format_args!("node {} asks {to} to lead", at.id()));
        let asked = tasks.spawn(async move { node.transfer_leader(to).await });
        // The transfer may fail because of other faults.
        let _ = asked.await;
    }

    /// Removes a member, wipes its disk if the removal succeeds, and readmits it, while other faults continue.
    async fn remove(&self, chance: &mut Chance) {
        let Ok(_alone) = self.readmission.try_lock() else {
            return;
        };
        if self.cluster.hosts().iter().any(Host::is_retired) {
            return;
        }
        let (Some(asked), Some(gone)) = (self.cluster.leader(), self.claim(chance)) else {
            return;
        };
        let members = Members::new(&self.cluster, self);
        // Removing one of three voters needs `force`.
        let force = chance.percent(80).then_some("faults are asked for");
        members.remove(&asked, &gone, force).await;
        sleep(chance.millis(0, 3_000)).await;
        // If other faults prevent the return of the member, the end of the run completes it.
        let _ = members.restore_within(READMIT_TIME).await;
        self.release(&gone);
    }
}

/// Random duration of a fault.
const fn duration(fault: Fault, chance: &mut Chance) -> Duration {
    match fault {
        // Many machines restart before the others notice their failure.
        Fault::PowerCut | Fault::TornWrite if chance.percent(40) => chance.millis(0, 60),
        Fault::Blackout => chance.millis(0, 500),
        Fault::Pause => chance.millis(50, 2_500),
        _ => chance.millis(60, 4_000),
    }
}
