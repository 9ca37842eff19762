//! `RaftBuilder`: the settings of a node.

mod start;

use std::{fmt, num::NonZeroU64, sync::Arc, time::Duration};

use rivven_kv::KvStore;
use rivven_raft_client::{
    RIVVEN_FEATURE, RaftConfig, StartError, StateMachine,
    system::{Features, membership::Replace},
};
use rivven_raft_store::{NodeDir, SimulatedDisk, WriterMode};
use rivven_transport_rpc::{Router, TaskGroup, Transport, identity::Rights};

use self::start::Settings;
use crate::{
    RaftNode,
    fabric::Fabric,
    node::membership::JoinAs,
    runtime::scope::ClockSpeed,
    snapshots::SnapshotRule,
    state::applied::{Consumer, Shared},
};

/// Settings of a node. [`Self::start`] starts it.
pub struct RaftBuilder<S: StateMachine> {
    settings: Settings,
    machine: Option<S>,
    consumer: Option<Arc<dyn Consumer>>,
}

impl RaftNode<KvStore> {
    /// Starts a node of this process's default cluster, with [`KvStore`] and the log in memory.
    ///
    /// The nodes of the process that list each other as peers elect a leader; this function does not wait for it.
    /// The node opens no port and no file, so its data is lost with the process.
    /// [`RaftNode::builder`] accepts a data directory, a transport and any other state machine.
    ///
    /// # Errors
    /// The configuration is invalid, a running node of this process has the same id, or the nodes name different
    /// founders.
    pub async fn new(config: RaftConfig) -> Result<Self, StartError> {
        Self::builder(config).state_machine(KvStore::new()).start().await
    }
}

impl<S: StateMachine> RaftNode<S> {
    /// Builder for a node with settings beyond [`RaftConfig`].
    #[must_use]
    pub fn builder(config: RaftConfig) -> RaftBuilder<S> {
        RaftBuilder {
            settings: Settings::new(config),
            machine: None,
            consumer: None,
        }
    }
}

impl<S: StateMachine> fmt::Debug for RaftBuilder<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RaftBuilder")
            .field("config", &self.settings.config)
            .field("cluster_name", &self.settings.cluster_name)
            .field("dir", &self.settings.dir.as_ref().map(NodeDir::path))
            .field("transport", &self.settings.transport)
            .finish_non_exhaustive()
    }
}

impl<S: StateMachine> RaftBuilder<S> {
    /// State machine in its initial state. Required.
    #[must_use]
    pub fn state_machine(mut self, machine: S) -> Self {
        self.machine = Some(machine);
        self
    }

    /// Name of the cluster. Selects the process-local fabric and appears in log lines. Default `rivven`.
    #[must_use]
    pub fn cluster_name(mut self, name: &str) -> Self {
        name.clone_into(&mut self.settings.cluster_name);
        self
    }

    /// Joins this fabric, independent of the cluster name. No effect together with [`Self::transport`].
    #[must_use]
    pub fn fabric(mut self, fabric: &Fabric) -> Self {
        self.settings.fabric = Some(fabric.clone());
        self
    }

    /// Stores log, vote and snapshots in this directory. A node on a transport with a socket needs one.
    #[must_use]
    pub fn data_dir(mut self, dir: NodeDir) -> Self {
        self.settings.dir = Some(dir);
        self
    }

    /// Lets a node on a transport with a socket run without a [data directory](Self::data_dir). For tests and
    /// benchmarks: a restarted node forgets its votes and its log, so acknowledged commands can be lost.
    #[must_use]
    pub const fn in_memory(mut self) -> Self {
        self.settings.in_memory = true;
        self
    }

    /// Connects to peers over `transport`, with `router` as its method table, instead of a process-local fabric.
    ///
    /// The caller keeps ownership: it tells the transport the peers' addresses, names the voters with
    /// [`RaftNode::initialize`], and shuts the transport down after the node.
    ///
    /// One node at a time can run on a transport or a router. With a [data directory](Self::data_dir), take cluster,
    /// instance and boot epoch of the transport's identity from the [`NodeDir`]. [`Self::start`] checks both.
    #[must_use]
    pub fn transport(mut self, transport: Transport, router: Router) -> Self {
        self.settings.transport = Some((transport, router));
        self
    }

    /// Takes a snapshot every `entries` committed entries, independent of the size of the state. Default: by growth
    /// of the log, see [`Self::max_log_growth`].
    ///
    /// The log is purged up to the older of the two snapshots kept, so it holds between one and two times
    /// `entries`.
    #[must_use]
    pub const fn snapshot_every(mut self, entries: u64) -> Self {
        self.settings.snapshots = SnapshotRule::Entries(if entries == 0 { 1 } else { entries });
        self
    }

    /// Takes a snapshot when the log has grown by the size of the last snapshot, but at least by 8 MiB and at most
    /// by `bytes`. Default 256 MiB; a value below 8 MiB counts as 8 MiB.
    ///
    /// Snapshots therefore write about as many bytes as the log does. A larger limit writes less if the state is
    /// large; a smaller limit shortens the start, which reads the log. The log is purged up to the older of the two
    /// snapshots kept, so it holds between one and two times this growth.
    #[must_use]
    pub const fn max_log_growth(mut self, bytes: u64) -> Self {
        self.settings.snapshots = SnapshotRule::Growth { most: bytes };
        self
    }

    /// Memory for the newest entries of the log, in encoded bytes. Default 8 MiB.
    ///
    /// The journal of the log has the same size, [within limits](rivven_raft_store::LogOptions::tail_bytes). If it is
    /// more than twice the [growth between two snapshots](Self::max_log_growth), entries are written to the disk once
    /// instead of twice.
    #[must_use]
    pub const fn log_cache_bytes(mut self, bytes: usize) -> Self {
        self.settings.log.tail_bytes = bytes;
        self
    }

    /// Limits the rate at which snapshots are sent, in bytes per second for all nodes together. Default: no limit.
    /// A value below [`MIN_SNAPSHOT_RATE`](crate::storage::MIN_SNAPSHOT_RATE) counts as that minimum.
    ///
    /// Without a limit a snapshot uses the bandwidth that other traffic leaves: its separate connection slows down
    /// as soon as a queue builds up anywhere on the path. Set a limit where congestion control does not help: on a
    /// link that is billed by volume, or for a follower whose disk is shared.
    ///
    /// A transfer takes as long as the rate requires, and resumes after an interruption. It should end before the
    /// log after the snapshot is purged, otherwise a lagging follower receives one snapshot after another. So the
    /// rate must exceed the write rate of the log; if the state is larger than [`Self::max_log_growth`], by the
    /// same factor. Backups are not limited.
    #[must_use]
    pub const fn max_snapshot_rate(mut self, bytes_per_second: NonZeroU64) -> Self {
        self.settings.max_snapshot_rate = Some(bytes_per_second);
        self
    }

    /// Writes the log in the calling task, without a thread or group commit. For simulation.
    #[must_use]
    pub const fn inline_writes(mut self) -> Self {
        self.settings.log.writer = WriterMode::Inline;
        self
    }

    /// Stores the log on a simulated disk, written by a task. For simulation.
    #[must_use]
    pub fn simulated_disk(mut self, disk: &SimulatedDisk) -> Self {
        self.settings.disk = Some(disk.clone());
        self
    }

    /// Runs all tasks of the node in this task group, which no other component may use. For simulation, where a
    /// [simulated](TaskGroup::simulated) group can be suspended.
    #[must_use]
    pub fn tasks(mut self, tasks: TaskGroup) -> Self {
        self.settings.tasks = Some(tasks);
        self
    }

    /// Seeds the random election timeouts. For simulation. Default: randomness from the operating system.
    #[must_use]
    pub const fn seed(mut self, seed: u64) -> Self {
        self.settings.seed = Some(seed);
        self
    }

    /// Sets the speed of the consensus core's clock in percent of real time. For simulation. Default 100.
    ///
    /// Applies to election timeouts, leases and heartbeats, not to deadlines of calls.
    #[must_use]
    pub const fn clock_percent(mut self, percent: u32) -> Self {
        self.settings.clock_speed = ClockSpeed::percent(percent);
        self
    }

    /// Enables [`Consistency::Lease`](crate::Consistency::Lease) reads without a round trip to a quorum. Off by
    /// default.
    ///
    /// A leader that a quorum has confirmed recently answers such reads alone, because no voter of that quorum
    /// grants a vote to another node while its lease runs. A quorum must have this setting, which assumes
    /// that during a lease the monotonic clocks of any two nodes differ in speed by less than a tenth, and that
    /// they advance while a process or its machine is paused. The second assumption fails on a machine that is
    /// suspended or migrated while paused (Linux does not count suspended time): leave the setting off there. If an
    /// assumption fails, a lease read may miss writes; nothing else is affected.
    ///
    /// After a start the node neither votes nor stands for election for one lease, because it does not know which
    /// leases it granted before. The death of the leader's process is detected only by the election timeout.
    #[must_use]
    pub const fn lease_reads(mut self) -> Self {
        self.settings.lease_reads = true;
        self
    }

    /// Declares that this node supports an application feature up to `level`.
    ///
    /// Commands that [`require`](StateMachine::requires) a level are refused until the level is finalised by
    /// [`RaftNode::finalize_feature`] or automatically by [`Self::auto_finalize`]. A node stops when a level above
    /// its own is finalised.
    #[must_use]
    pub fn feature(mut self, name: &str, level: u32) -> Self {
        // Only this library declares its own level.
        if name != RIVVEN_FEATURE {
            self.settings.features.insert(name.to_owned(), level);
        }
        self
    }

    /// Lets the node play a release that supports only `level` of the library's feature.
    #[cfg(test)]
    pub(crate) fn release_level(mut self, level: u32) -> Self {
        self.settings.features.insert(RIVVEN_FEATURE.to_owned(), level);
        self
    }

    /// Finalises a level automatically once every member has supported it for `after` without interruption. Off by
    /// default.
    ///
    /// Until a level is finalised, members can return to their earlier release; afterwards they cannot. `after` is
    /// therefore the trial period of a new release on all nodes. It starts again when a member does not answer. The
    /// leader's setting applies; the leader checks every 10 s, or every `after` if that is shorter.
    ///
    /// Every group finalises [`BASE_LEVEL`](crate::features::BASE_LEVEL) by itself, also without this setting.
    #[must_use]
    pub const fn auto_finalize(mut self, after: Duration) -> Self {
        self.settings.auto_finalize = Some(after);
        self
    }

    /// Joins a running group instead of founding one. The configured peers are the members to ask.
    ///
    /// The node joins as a learner, and votes once it has caught up if a voter is needed. A node that is already a
    /// member only updates its zone and role. See [`RaftNode::wait_joined`](crate::RaftNode::wait_joined).
    #[must_use]
    pub fn joining(mut self, join: JoinAs) -> Self {
        self.settings.joining = Some(join);
        self
    }

    /// Target number of voters. Default 5; 1 to 9.
    ///
    /// Learners that have caught up become voters until the target is reached, spread over zones, with an odd
    /// number of voters. Voters beyond the target keep their vote. Use the same value on all nodes: the leader's
    /// setting applies.
    #[must_use]
    pub const fn voter_target(mut self, voters: usize) -> Self {
        self.settings.policy.voter_target = voters;
        self
    }

    /// Time without an answer after which a learner that has caught up replaces a voter. Default 10 min.
    ///
    /// A value below the restart time of a machine moves votes without need. Without a suitable learner nothing
    /// happens. Time under an earlier leader does not count.
    #[must_use]
    pub const fn voter_replace_after(mut self, silence: Duration) -> Self {
        self.settings.policy.replace_after = silence;
        self
    }

    /// Time for which a voter of a higher [priority](JoinAs::priority) must be alive without interruption before
    /// the leader transfers leadership to it. Default 30 s, at least 1 s.
    ///
    /// The time doubles for each interruption within the last hour, up to one hour, so that an unstable node does
    /// not move leadership each time. The leader's setting applies.
    #[must_use]
    pub const fn priority_hold(mut self, hold: Duration) -> Self {
        self.settings.policy.priority_hold = hold;
        self
    }

    /// Policy for a member that returns with an empty disk. Default: the leader refuses it until an operator
    /// confirms that the old disk is lost.
    ///
    /// With [`Replace::Auto`] the leader gives up the old data directory by itself and lets the node join again,
    /// once that directory was silent for a while and while all other voters answer. Intended for nodes whose disks
    /// are replaced together with their machines. Leave it off if a second process could be started with the same
    /// id by mistake. Use the same value on all nodes: the leader's setting applies.
    #[must_use]
    pub const fn replace(mut self, replace: Replace) -> Self {
        self.settings.policy.replace = replace;
        self
    }

    /// Makes the group an attached one, whose state machine passes its entries on to `consumer`.
    pub(crate) fn feeding(mut self, consumer: Arc<dyn Consumer>) -> Self {
        self.consumer = Some(consumer);
        self
    }

    /// Starts the node on the calling tokio runtime. Does not wait for a leader.
    ///
    /// On a fabric, a node without a log founds the group with the configured voters. Every founder may do so,
    /// because all write the same first entry.
    ///
    /// # Errors
    /// The settings contradict each other, or the data directory cannot be used. Nothing was changed.
    pub async fn start(self) -> Result<RaftNode<S>, StartError> {
        let machine = self.machine.ok_or(StartError::NoStateMachine)?;
        let features = Features::supporting(self.settings.features.clone());
        let shared = Shared::new(machine, features, self.settings.snapshots).feeding(self.consumer);
        shared.growth().stagger(self.settings.config.node_id);
        Ok(RaftNode::owned(
            self.settings.start(shared).await?,
            Rights::MEMBER,
        ))
    }
}
