//! Simulated machine that runs consensus and keys alone.

mod clocks;
mod start;

use std::{
    ops::Deref,
    path::{Path, PathBuf},
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use rivven_raft::{
    NodeId, RaftNode,
    keys::KvStore,
    membership::Replace,
    wiring::{MemoryNetwork, TaskGroup},
};
use rivven_sim::internal::{Boot, Computer, System};
use rivven_transport::{LinkProfile, Transport};

pub use self::clocks::Clocks;
use self::start::{Started, start};
use super::{Chance, Trace, logs::Log, priority::Priorities};

/// Node that every host runs.
pub type Node = RaftNode<KvStore>;

/// Settings and services that all hosts of a run share.
#[derive(Clone, Debug)]
pub struct World {
    /// Simulated network between the hosts.
    pub network: MemoryNetwork,
    /// Profile of all links between faults.
    pub calm: LinkProfile,
    /// Record of all events.
    pub trace: Trace,
    /// Seed of the run.
    pub seed: u64,
    /// Number of log entries after which a node takes a snapshot.
    pub snapshot_every: u64,
    /// Nodes that found the group.
    pub founders: Vec<NodeId>,
    /// All nodes. Those that are not founders join.
    pub everybody: Vec<NodeId>,
    /// Range of the election timeout, in milliseconds.
    pub election_ms: std::ops::Range<u64>,
    /// Heartbeat interval, in milliseconds.
    pub heartbeat_ms: u64,
    /// True if leaders answer reads by their lease.
    pub lease_reads: bool,
    /// Speeds of the machines' clocks.
    pub clocks: Clocks,
    /// Reaction of the leader to a member with an empty disk.
    pub replace: Replace,
    /// Leadership priorities of the nodes.
    pub priorities: Priorities,
}

/// Simulated machine. Clones are the same machine.
#[derive(Clone, Debug)]
pub struct Host(pub Computer<Consensus>);

impl Deref for Host {
    type Target = Computer<Consensus>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

/// Software and small files of a [`Host`].
#[derive(Debug)]
pub struct Consensus {
    id: NodeId,
    world: World,
    dir: PathBuf,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Number of wipes of the disk. Each wipe leads to a new data directory.
    wipes: u64,
    membership: Membership,
    /// Whether the disk was full since the process started.
    disk_was_full: bool,
    /// Files that the last power cut has interrupted, with their contents. The next boot finds them truncated.
    unfinished: Vec<(PathBuf, Vec<u8>)>,
}

/// Membership of a machine's node in the group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Membership {
    /// The node is a member.
    #[default]
    Member,
    /// The node may have been removed.
    Removing,
    /// The node was removed, and its disk was wiped afterwards.
    Wiped,
}

impl System for Consensus {
    type Program = (Node, Transport);

    fn start(computer: &Computer<Self>, boot: Boot) -> impl Future<Output = Started> + Send + 'static {
        let host = Host(computer.clone());
        host.leave_unfinished();
        start(host, boot)
    }

    fn cut_power(
        computer: &Computer<Self>,
        program: Option<Self::Program>,
    ) -> impl Future<Output = ()> + Send {
        let host = Host(computer.clone());
        host.state().disk_was_full = false;
        host.state().unfinished = unfinished(&host.system().dir);
        async move {
            if let Some((node, transport)) = program {
                transport.shutdown(Duration::ZERO).await;
                node.kill().await;
            }
        }
    }

    fn clock_percent(&self, drifted: u32) -> u32 {
        self.world.clocks.percent(self.id, drifted)
    }
}

impl Host {
    /// Creates a machine that is off and has an empty disk. Small files of its node go to a directory below `root`.
    #[must_use]
    pub fn new(id: NodeId, root: &Path, world: World) -> Self {
        let seed = world.seed;
        let trace = world.trace.clone();
        let system = Consensus {
            id,
            dir: root.join(id.to_string()),
            world,
            state: Mutex::default(),
        };
        Self(Computer::new(id, seed, trace, system))
    }

    /// Running node and its tasks; `None` while the machine is off or its node is starting.
    #[must_use]
    pub fn node(&self) -> Option<(Node, TaskGroup)> {
        self.program().map(|((node, _), tasks)| (node, tasks))
    }

    /// Fills the disk, which the node notices by a failed sync.
    pub fn fill_disk(&self) {
        self.state().disk_was_full = self.is_on();
        self.log().fill_silently();
    }

    /// Returns `true` if the disk was full since the process started.
    #[must_use]
    pub fn disk_was_full(&self) -> bool {
        self.state().disk_was_full
    }

    fn world(&self) -> &World {
        &self.system().world
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // Each critical section leaves the state consistent.
        self.system().state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads the log that remains on the disk of a machine that is off. Returns `None` if there is none, or if it is
    /// damaged, which is a violation.
    #[must_use]
    pub fn log_left(&self) -> Option<Log> {
        let path = self.log().path().join("log.redb");
        if self.log().is_empty() {
            return None;
        }
        let read = Log::read(self.id(), &path).map_err(|error| error.to_string());
        match read {
            Ok(log) => Some(log),
            Err(error) => {
                let violation = format!("the log of node {} is damaged: {error}", self.id());
                self.world().trace.violation(violation);
                None
            }
        }
    }

    /// Leaves a truncated snapshot file on a machine that is off, as a power cut during a snapshot does. Returns
    /// whether there was a snapshot to copy.
    pub fn leave_snapshot_half_written(&self) -> bool {
        let Ok(files) = std::fs::read_dir(self.system().dir.join("snapshots")) else {
            return false;
        };
        let newest = files.filter_map(|file| Some(file.ok()?.path())).max();
        let Some((newest, bytes)) = newest.and_then(|path| Some((path.clone(), std::fs::read(path).ok()?)))
        else {
            return false;
        };
        self.state()
            .unfinished
            .push((newest.with_extension("tmp"), bytes));
        true
    }

    /// Replaces the disk of a machine that is off with an empty one.
    pub fn wipe(&self) {
        self.log().wipe();
        self.state().wipes += 1;
        self.state().unfinished.clear();
        // The directory may not exist.
        let _ = std::fs::remove_dir_all(&self.system().dir);
        self.world()
            .trace
            .event(format_args!("the disk of node {} is replaced", self.id()));
    }

    /// Marks the node as one that may be removed from the group from now on.
    pub fn retire(&self) {
        self.state().membership = Membership::Removing;
    }

    /// Returns `true` if the node may have been removed from the group.
    #[must_use]
    pub fn is_retired(&self) -> bool {
        self.state().membership != Membership::Member
    }

    /// Wipes the disk of a machine that is off and whose node was removed.
    pub fn empty(&self) {
        self.wipe();
        self.state().membership = Membership::Wiped;
    }

    /// Returns `true` if the disk was wiped after the node was removed.
    #[must_use]
    pub fn is_emptied(&self) -> bool {
        self.state().membership == Membership::Wiped
    }

    /// Marks the node as a member of the group.
    pub fn takes_part(&self) {
        self.state().membership = Membership::Member;
    }

    /// Truncates unfinished files at a random length, as a power cut does.
    fn leave_unfinished(&self) {
        let mut chance = Chance::new(self.world().seed, self.id() << 16 | self.boots() << 32 | 4);
        let unfinished = std::mem::take(&mut self.state().unfinished);
        for (path, mut bytes) in unfinished {
            bytes.truncate(usize::try_from(chance.below(bytes.len() as u64 + 1)).unwrap_or_default());
            if std::fs::write(path, bytes).is_ok() {
                let id = self.id();
                let text = format_args!("node {id} finds an unfinished snapshot");
                self.world().trace.event(text);
            }
        }
    }
}

/// Snapshot files that are being written or received, with their contents.
fn unfinished(dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let Ok(files) = std::fs::read_dir(dir.join("snapshots")) else {
        return Vec::new();
    };
    let paths = files.filter_map(|file| Some(file.ok()?.path()));
    // `tmp`: a snapshot that this node writes; `partial`: one that it receives.
    let ends = ["tmp", "partial"];
    let paths = paths.filter(|path| {
        path.extension()
            .is_some_and(|end| ends.iter().any(|one| end == *one))
    });
    let mut unfinished: Vec<_> = paths
        .filter_map(|path| Some((path.clone(), std::fs::read(path).ok()?)))
        .collect();
    unfinished.sort();
    unfinished
}
