//! [`FindingKind`], and the entries of the catalogue. The doc comment of an entry is its cause.

use super::{
    action::{Action, ActionKind},
    command::FindingCommand::{self, Anywhere, OnAuthority, OnNode},
    health_state::HealthState,
    impairs::Impairs::{self, Both, Leading, Nothing, Voting},
};

/// Kind of a finding. [`ProblemKind`] names those of the cluster, and a service declares its own as constants.
///
/// ```
/// use rivven_cluster::{HealthState, services::{FindingKind, ServiceFinding}};
///
/// const STUCK: FindingKind = FindingKind {
///     code: "outbox-stuck",
///     title: "its outbox is stuck",
///     cause: "The mail server has accepted nothing for a minute.",
///     remedy: "start the mail server",
///     ..FindingKind::DEFAULT
/// };
/// assert_eq!(ServiceFinding::of(STUCK, "7 mails wait").state, HealthState::Degraded);
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FindingKind {
    /// Stable code in kebab case.
    pub code: &'static str,
    /// State that the finding causes by itself; [`HealthState::Healthy`] if it is only a note.
    pub state: HealthState,
    /// The finding in a few words.
    pub title: &'static str,
    /// Cause in general terms.
    pub cause: &'static str,
    /// Remedy in general terms.
    pub remedy: &'static str,
    /// Command that resolves the finding, or shows more of it.
    pub command: FindingCommand,
    /// Steps of the remedy, in their order.
    pub actions: &'static [ActionKind],
    /// Further steps, which may give up data.
    pub last_resorts: &'static [ActionKind],
    /// Work that the node cannot be relied on for meanwhile.
    pub impairs: Impairs,
    /// Problems of the same node that this finding causes.
    pub explains: &'static [ProblemKind],
    /// Problems of the same node that cause this finding.
    pub follows_from: &'static [ProblemKind],
    /// Whether all nodes that report the finding describe the same fault, so that it is shown once.
    pub is_mutual: bool,
}

impl FindingKind {
    /// Values for the fields that a kind leaves out. It degrades the cluster, and is unrelated to other findings.
    pub const DEFAULT: Self = Self {
        code: "",
        state: HealthState::Degraded,
        title: "",
        cause: "",
        remedy: "",
        command: Anywhere("rivven-node status"),
        actions: &[],
        last_resorts: &[],
        impairs: Nothing,
        explains: &[],
        follows_from: &[],
        is_mutual: false,
    };

    /// The actions and then the last resorts. Their node and their paths are left open.
    #[must_use]
    pub fn steps(&self) -> Vec<Action> {
        let first = self.actions.iter().map(|kind| Action::new(*kind));
        let last_resorts = self.last_resorts.iter();
        let last_resorts = last_resorts.map(|kind| Action::new(*kind).as_last_resort());
        first.chain(last_resorts).collect()
    }
}

impl From<ProblemKind> for FindingKind {
    fn from(kind: ProblemKind) -> Self {
        kind.entry()
    }
}

macro_rules! catalogue {
    ($(
        $(#[doc = $cause:literal])+
        $kind:ident($code:literal, $state:ident, $title:literal) {
            remedy: $remedy:literal,
            command: $command:expr,
            $(actions: &[$($action:ident),+],)?
            $(last_resorts: &[$($last_resort:ident),+],)?
            $(impairs: $impairs:expr,)?
            $(explains: &[$($effect:ident),+ $(,)?],)?
            $(is_mutual: $is_mutual:literal,)?
        }
    )+) => {
        /// Entry of the catalogue of problems: code, title, cause and remedy.
        ///
        /// ```
        /// use rivven_cluster::monitoring::ProblemKind;
        ///
        /// let kind = ProblemKind::from_code("disk-full");
        /// assert_eq!(kind, Some(ProblemKind::DiskFull));
        /// assert!(ProblemKind::DiskFull.remedy().starts_with("free some space"));
        /// ```
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        #[non_exhaustive]
        pub enum ProblemKind {
            $($(#[doc = $cause])+ $kind,)+
        }

        impl ProblemKind {
            /// All entries of this release.
            pub const ALL: &[Self] = &[$(Self::$kind),+];

            /// Description of this entry.
            #[must_use]
            pub const fn entry(self) -> FindingKind {
                match self {
                    $(Self::$kind => FindingKind {
                        code: $code,
                        state: HealthState::$state,
                        title: $title,
                        cause: concat!($($cause),+).trim_ascii_start(),
                        remedy: $remedy,
                        command: $command,
                        actions: &[$($(ActionKind::$action),+)?],
                        last_resorts: &[$($(ActionKind::$last_resort),+)?],
                        impairs: catalogue!(@impairs $($impairs)?),
                        explains: &[$($(Self::$effect),+)?],
                        follows_from: &[],
                        is_mutual: catalogue!(@is_mutual $($is_mutual)?),
                    },)+
                }
            }
        }
    };
    (@is_mutual) => { false };
    (@is_mutual $is_mutual:literal) => { $is_mutual };
    (@impairs) => { Nothing };
    (@impairs $impairs:expr) => { $impairs };
}

/// The asked node cannot know whether a silent node is embedded in a program.
const START: &str = "rivven-node run --config FILE # or your own program";
const CHECK_CONFIG: &str = "rivven-node config check FILE";
const WATCH: &str = "rivven-node status --watch";
const REPLACE: &str = "rivven-node member replace {node}";
const RESET: &str = "rivven-node reset --data-dir {data_dir}";
const PLAN_ROTATION: &str = "rivven-node cert rotate-ca --ca DIR --plan";
const ISSUE: &str = "rivven-node cert issue --ca DIR --node {node}";

catalogue! {
    // Founding

    /// The founders have not all met.
    NotFounded("not-founded", Unhealthy, "the cluster is not founded yet") {
        remedy: "start the missing founders; if they run, let UDP pass between them",
        command: Anywhere(WATCH),
        explains: &[PeerUnreachable],
    }
    /// No node answers at an address in `raft.peers`, for example because its name does not resolve, or UDP is blocked.
    PeerUnreachable("peer-unreachable", Degraded, "`raft.peers` has an address without a node") {
        remedy: "start the node there, let UDP pass to it, or correct the address",
        command: OnNode(CHECK_CONFIG),
        is_mutual: true,
    }
    /// `raft.peers` or `raft.founders` names different founders on two nodes.
    FoundersDiffer("founders-differ", Degraded, "it expects other founders than another node") {
        remedy: "name the same nodes, or set the same number, on every node",
        command: OnNode(CHECK_CONFIG),
        explains: &[NotFounded],
        is_mutual: true,
    }
    /// A name in `raft.peers` resolves to several nodes, or all names resolve to this node.
    FoundersUnset("founders-unset", Degraded, "its settings do not determine the founders") {
        remedy: "set `raft.founders` on every node",
        command: OnNode(CHECK_CONFIG),
        explains: &[NotFounded],
        is_mutual: true,
    }
    /// The data directory is empty, no cluster was found, and no operator has asked for a new one.
    FoundingOff("founding-off", Degraded, "it finds no cluster, and may found none") {
        remedy: "make a member reachable, or start the node with its own data directory. If all members have lost their data, restore a backup. To begin a new, empty cluster, run `rivven-node found --data-dir DIR` once",
        // Not `found`, which would create a second cluster if it is pasted while a volume is missing.
        command: OnNode("ls -la {data_dir}"),
        actions: &[UseOwnDataDir],
        last_resorts: &[RestoreBackup],
        explains: &[NotFounded],
        is_mutual: true,
    }
    /// Two nodes belong to different clusters under one certificate authority.
    OtherFounding("other-founding", Degraded, "two histories: it has met a node of another cluster with the same authority") {
        remedy: "stop the nodes of the unwanted cluster, move their data directories away, and keep them",
        command: OnNode("rivven-node status --node"),
        actions: &[StopOtherCluster],
        explains: &[DuplicateNodeId, GossipBlocked, FollowerStalled, PartitionsLeaderless, PartitionsUnderReplicated],
        is_mutual: true,
    }
    /// The cluster was recovered from another node, which discarded the history in a data directory.
    ClusterRecovered("cluster-recovered", Degraded, "a data directory dates from before the recovery") {
        remedy: "stop that node, run `rivven-node reset --data-dir DIR`, which keeps its records, and start it",
        command: OnNode("rivven-node status --node"),
        explains: &[InstanceFenced, MemberRemoved, DuplicateNodeId, FollowerStalled],
        is_mutual: true,
    }

    // Members

    /// Another process uses this node id.
    DuplicateNodeId("duplicate-node-id", Degraded, "another data directory uses its id") {
        remedy: "give each process its own id and certificate. If the node's disk was emptied, put its data directory back, or run `rivven-node member replace ID`",
        command: OnAuthority("rivven-node cert issue --ca DIR --node NEW_ID"),
        actions: &[StopDuplicate, UseOwnDataDir, ReplaceMember],
    }
    /// A member came back with a new data directory, without its vote and its log.
    InstanceDiffers("instance-differs", Degraded, "it has another data directory than before") {
        remedy: "start it with its old directory; if that is lost, replace the member",
        command: Anywhere(REPLACE),
        actions: &[UseOwnDataDir, ReplaceMember],
        impairs: Both,
        explains: &[DuplicateNodeId, Superseded, GossipBlocked, NotFounded],
    }
    /// The node runs with a data directory that was replaced.
    InstanceFenced("instance-fenced", Degraded, "its data directory was replaced") {
        remedy: "stop the node. Then start it with the directory that replaced this one, or run `rivven-node reset --data-dir DIR` and start it",
        command: OnNode(RESET),
        actions: &[UseOwnDataDir, ResetDataDir],
        impairs: Both,
        explains: &[DuplicateNodeId, Superseded, GossipBlocked, NotFounded],
    }
    /// The members have seen a later start of the node than this data directory records. The directory is an old copy,
    /// or two processes use it.
    Superseded("superseded", Degraded, "its data directory is an old copy, or in use twice") {
        remedy: "if another process uses the directory, stop that process. Then start the node with the newest copy of the directory. Alternatively, run `rivven-node reset --data-dir DIR`, start the node, and replace the member",
        command: OnNode("rivven-node status --node"),
        actions: &[StopDuplicate, UseOwnDataDir, ResetDataDir],
        impairs: Both,
        explains: &[GossipBlocked, PeerUnreachable],
    }
    /// The node was removed from the cluster, and still runs.
    MemberRemoved("member-removed", Degraded, "it was removed from the cluster") {
        remedy: "stop the node. If it should be a member again, add its id again, run `rivven-node reset --data-dir DIR`, and start the node",
        command: Anywhere("rivven-node member add {node}"),
        actions: &[AddMember, ResetDataDir],
        impairs: Both,
        explains: &[DuplicateNodeId, PeerUnreachable, GossipBlocked, NotFounded],
    }
    /// The cluster has finalised a feature level that a joining node does not support.
    ReleaseTooOld("release-too-old", Degraded, "its release is too old to join") {
        remedy: "run the release that the message names",
        command: Anywhere("rivven-node feature list"),
        explains: &[NotFounded],
    }
    /// A node asks to join a cluster that has 128 members.
    TooManyMembers("too-many-members", Degraded, "the cluster has no room for it") {
        remedy: "remove a member first",
        command: Anywhere("rivven-node member list"),
        explains: &[NotFounded],
    }
    /// The cluster does not let a node join, for the reason in the message.
    NotLetIn("not-let-in", Degraded, "the cluster does not let it join") {
        remedy: "add the node if it is yours, or correct the cause that the message names; the node asks again every 2 s",
        command: Anywhere("rivven-node member add {node}"),
        explains: &[NotFounded],
    }
    /// A node is shutting down.
    MemberStopping("member-stopping", Degraded, "it is stopping") {
        remedy: "start it again when its machine is ready",
        command: OnNode(START),
        actions: &[Start],
        impairs: Voting,
    }
    /// A node is drained: it takes no leaders, and drains of other nodes count it as stopped.
    NodeDrained("node-drained", Healthy, "it is drained") {
        remedy: "restart the node, or resume it",
        command: Anywhere("rivven-node node list"),
    }

    // Network

    /// Too few voters take part for a majority, or they elect no leader: writes and linearizable reads fail.
    NoQuorum("no-quorum", Unhealthy, "no quorum") {
        remedy: "start the missing voters, or repair the network; only if their disks are lost for good, recover",
        command: Anywhere("rivven-node doctor"),
        explains: &[MemberUnreachable, PartitionsLeaderless, PartitionsBelowMinimum, PartitionsUnderReplicated],
    }
    /// A member does not answer, or two members do not reach each other. The message gives the reason.
    MemberUnreachable("member-unreachable", Degraded, "it does not answer") {
        remedy: "start the node, or repair the network; if its process hangs, end it first",
        command: OnNode(START),
        actions: &[Start],
        impairs: Voting,
        explains: &[PeerUnreachable, GossipBlocked, GossipKeysUnacknowledged, LeaseNotRenewed],
    }
    /// The round trip from a voter to its nearest quorum exceeds three tenths of `raft.election_timeout_max_ms`.
    LinkTooSlow("link-too-slow", Degraded, "round trips are too long for the election timeout") {
        remedy: "set `profile: wan` or longer election timeouts on all nodes, or repair the network",
        command: Anywhere("rivven-node doctor"),
        impairs: Voting,
        explains: &[NoQuorum, Election, LeaseNotRenewed],
        is_mutual: true,
    }
    /// A node was briefly unreachable four times within 12 s, or once every 7 s over a longer period. The node now
    /// leads only what no other node can lead.
    LinkFlapping("link-flapping", Degraded, "its link fails again and again") {
        remedy: "check its cable, switch port and firewall, and whether its machine is paused",
        command: OnNode("ip -s link"),
        impairs: Voting,
        explains: &[MemberUnreachable, LeaseNotRenewed, GossipBlocked],
    }
    /// The link of a node was full, and most voters have at least four times its bandwidth. The node now leads only
    /// what no other node can lead.
    BandwidthLow("bandwidth-low", Degraded, "its link is much slower than the others") {
        remedy: "check the speed of its network card, limits on its traffic, and other users of its link",
        command: OnNode("ip -s link && tc -s qdisc"),
        impairs: Voting,
        explains: &[MemberUnreachable, LeaseNotRenewed, GossipBlocked, WritesSlow, RequestsFailing],
    }
    /// Requests are slow or fail while a link is full, and no voter has a much faster one.
    LinkFull("link-full", Degraded, "its link is full") {
        remedy: "write less, or give the nodes faster links",
        command: OnNode("ip -s link && tc -s qdisc"),
        explains: &[WritesSlow, RequestsFailing],
    }
    /// A member answers over QUIC but not by gossip, so failures are detected late.
    GossipBlocked("gossip-blocked", Degraded, "gossip does not reach it") {
        remedy: "allow UDP to `gossip.bind_port` in both directions, and check `gossip.advertise_address`",
        command: OnNode(CHECK_CONFIG),
    }
    /// A live member does not acknowledge the gossip keys to the controller, which blocks their rotation.
    GossipKeysUnacknowledged("gossip-keys-unacknowledged", Degraded, "it cannot change the gossip keys") {
        remedy: "repair the connection from the controller to the member, or stop the member",
        command: Anywhere("rivven-node doctor"),
    }

    // Replication

    /// The voters elect a Raft leader.
    Election("election", Degraded, "an election is under way") {
        remedy: "wait a moment",
        command: Anywhere(WATCH),
    }
    /// The Raft leader has had entries for 3 s, and has committed or applied none.
    LeaderStalled("leader-stalled", Unhealthy, "it leads, and commits nothing") {
        remedy: "repair the disks or the links of the nodes that the message names",
        command: Anywhere("rivven-node doctor"),
    }
    /// The Raft leader commits entries, but writes through a node take more than 3 s, lose their connection, or are refused as `overloaded`.
    WritesSlow("writes-slow", Degraded, "writes take seconds") {
        remedy: "write less, or give the nodes faster disks or links, or more CPU time",
        command: Anywhere("rivven-node doctor"),
    }
    /// Most writes or most reads of the last 3 s through a node have waited for a second or more, and got no answer.
    RequestsFailing("requests-failing", Unhealthy, "requests fail") {
        remedy: "write less, or give the nodes faster disks or links, or more CPU time",
        command: Anywhere("rivven-node doctor"),
        explains: &[WritesSlow],
    }
    /// The timers of a node's process fire at least 40 ms late on average. This is reported if the other nodes are
    /// much faster, or if requests are slow.
    ProcessStarved("process-starved", Degraded, "its process gets too little CPU time") {
        remedy: "raise its CPU quota, move other load off its machine, or stop blocking the threads of its runtime",
        command: OnNode("cat /proc/pressure/cpu"),
        explains: &[DiskSlow, BandwidthLow, LinkFull, LinkFlapping, LinkTooSlow, LeaseNotRenewed, FollowerBehind, LeaderStalled, WritesSlow, RequestsFailing],
    }
    /// A member hears no leader, or makes no progress: committed entries have waited for 3 s, and the member has stored
    /// or applied none of them.
    FollowerStalled("follower-stalled", Degraded, "it makes no progress") {
        remedy: "repair its disk, or its link to the leader; wait if it receives a snapshot",
        command: Anywhere("rivven-node doctor"),
        impairs: Voting,
    }
    /// A member lacks more than 10,000 log entries.
    FollowerBehind("follower-behind", Degraded, "it lacks many log entries") {
        remedy: "wait; if it does not catch up, measure its disk and its network with `rivven-node doctor`",
        command: Anywhere(WATCH),
        impairs: Voting,
    }
    /// The digest of this node's state differs from that of other nodes. If a majority of the voters agrees on another
    /// digest, this node stops.
    ReplicasDiffer("replicas-differ", Degraded, "its state differs from that of others") {
        remedy: "if a majority agrees, reset and replace the member that differs. If no majority agrees, back up every node, and look for faulty memory",
        command: Anywhere(REPLACE),
        actions: &[ResetDataDir],
        explains: &[RaftStopped, FollowerStalled],
        is_mutual: true,
    }

    // Disk

    /// The disk is full, so the node takes no part in Raft. No acknowledged write is lost.
    DiskFull("disk-full", Degraded, "its disk is full") {
        remedy: "free some space; the node resumes as soon as it can write 8 MiB, or the size of `log.journal` if that is more. If `df -h` shows free space, check `df -i` and quotas",
        command: OnNode("df -h {data_dir}"),
        actions: &[FreeSpace],
        impairs: Both,
        explains: &[SnapshotNotWritten, DiskNearlyFull],
    }
    /// A write to the data directory has not returned for seconds, or the disk refuses writes.
    DiskHung("disk-hung", Degraded, "its disk does not answer") {
        remedy: "repair or replace the disk; the node resumes by itself, unless it has stopped",
        command: OnNode("dmesg --level err,warn"),
        impairs: Both,
        explains: &[LeaseNotRenewed, DutyHung, DiskSlow],
    }
    /// Most syncs of the last 3 s were slow. A sync is slow if it takes at least 250 ms and at least a quarter of
    /// `raft.election_timeout_max_ms`. The node's setting or the leader's setting can trigger this problem.
    DiskSlow("disk-slow", Degraded, "its disk is slow") {
        remedy: "move other load off the disk, raise its limits, or replace it",
        command: Anywhere("rivven-node doctor"),
        explains: &[LeaseNotRenewed, FollowerBehind, LeaderStalled, WritesSlow, RequestsFailing],
    }
    /// The log was damaged. The node takes no part in elections until the leader has refilled it.
    LogRefilling("log-refilling", Degraded, "its damaged log is being refilled") {
        remedy: "keep the other voters running until the refill has ended, and check the disk. Only if the other voters are lost or damaged too, recover the cluster or restore a backup",
        command: Anywhere(WATCH),
        last_resorts: &[Recover, RestoreBackup],
        impairs: Voting,
        // Without its log a node does not know which addresses belong to members.
        explains: &[LeaseNotRenewed, PeerUnreachable],
    }
    /// A file of the data directory was deleted or replaced while the node was running. What the node writes now will
    /// be missing at its next start.
    FilesMissing("files-missing", Degraded, "files of its data directory are gone") {
        remedy: "do not restart the node yet, because its memory may hold the last copy of the data. First stop the clients, and save a backup with `rivven-node backup save FILE --only keys`. Add `--stale` if there is no quorum. Then wait as long as another finding says to keep a node running. After that, if the other voters have their files, restart this node or replace it. A restart restores single missing files. If the other voters have lost their files too, restore the backup",
        command: OnNode("ls -la {data_dir}"),
        actions: &[SaveBackup, Restart],
        last_resorts: &[RestoreBackup],
        impairs: Voting,
    }
    /// The disk has no space for a snapshot, so the log is not purged and grows.
    SnapshotNotWritten("snapshot-not-written", Degraded, "it cannot write snapshots") {
        remedy: "free some space; the node tries again at least once a minute. If `df -h` shows free space, check `df -i` and quotas",
        command: OnNode("df -h {data_dir}"),
        actions: &[FreeSpace],
    }
    /// The log, the disk or the state machine failed. The message gives the reason.
    RaftStopped("raft-stopped", Degraded, "Raft has stopped") {
        remedy: "correct the cause, and restart the node",
        command: OnNode("rivven-node check --data-dir {data_dir}"),
        actions: &[Restart],
        impairs: Both,
    }
    /// The last scheduled backup failed: its directory is missing, not writable or full, or no quorum answered.
    BackupFailed("backup-failed", Degraded, "its scheduled backup failed") {
        remedy: "create the directory, make it writable, or free some space; the node tries again every minute",
        command: OnNode("ls -ld {backup_dir} && df -h {backup_dir}"),
    }
    /// The audit log cannot be written, so entries are lost.
    AuditFailed("audit-failed", Degraded, "it cannot write its audit log") {
        remedy: "make the file writable, or free some space; the node resumes with the next entry",
        command: OnNode("ls -la {audit_dir} && df -h {audit_dir}"),
    }

    // Partitions

    /// A partition has no leader that can serve it.
    PartitionsLeaderless("partitions-leaderless", Unhealthy, "partitions have no leader") {
        remedy: "wait for a replica in sync to take over; if there is none, start the node that the message names",
        command: Anywhere(WATCH),
    }
    /// A partition accepts no writes, because fewer replicas are in sync than `min-in-sync-replicas`.
    PartitionsBelowMinimum("partitions-below-minimum", Unhealthy, "partitions accept no writes") {
        remedy: "start or add nodes, wait until the replicas are filled, or lower the setting",
        command: Anywhere(WATCH),
        explains: &[PartitionsUnderReplicated],
    }
    /// Fewer replicas are in sync than the topic asks for.
    PartitionsUnderReplicated("partitions-under-replicated", Degraded, "partitions lack replicas in sync") {
        remedy: "start or add nodes, wait until the replicas are filled, or ask for fewer",
        command: Anywhere(WATCH),
    }
    /// The node does not get or apply the log in time to renew its lease, so it can lead no partition.
    LeaseNotRenewed("lease-not-renewed", Degraded, "it cannot renew its lease") {
        remedy: "repair its link to the Raft leader, or lower the load of its machine",
        command: Anywhere("rivven-node doctor"),
        impairs: Both,
    }
    /// The data plane has given up a replica, has panicked, or has hung for too long.
    ReplicaFailed("replica-failed", Degraded, "a replica has failed") {
        remedy: "remove the cause, and restart the program if the replica does not return within a minute",
        command: OnNode("rivven-node status --node"),
        actions: &[Restart],
        impairs: Voting,
    }
    /// The storage of the data plane belongs to another cluster, or to another history of this one. It is not used.
    ForeignStore("foreign-store", Degraded, "its partition data belongs to another cluster") {
        remedy: "check that the node has its own data directory, and restart it with its own storage, or with an empty one",
        command: OnNode("rivven-node status --node"),
        actions: &[UseOwnDataDir, UseOwnStore, EmptyStore],
        impairs: Both,
    }
    /// A call of the data plane does not return, so its partition may not be served.
    DutyHung("duty-hung", Unhealthy, "a call of its data plane hangs") {
        remedy: "check the program and its disk; after the time limit of the data plane the replica fails",
        command: OnNode("rivven-node status --node"),
        impairs: Voting,
    }
    /// A follower cannot store what its leader sends, or cannot read records that no running replica has.
    PlaneImpaired("plane-impaired", Degraded, "its data plane cannot keep its replicas whole") {
        remedy: "free some space, or do what the message says",
        command: OnNode("rivven-node status --node"),
        explains: &[PartitionsBelowMinimum, PartitionsUnderReplicated],
    }
    /// The data plane cannot serve a partition, and no other replica can: its disk is full, or all copies of a record are damaged.
    PlaneCannotServe("plane-cannot-serve", Unhealthy, "its data plane refuses requests") {
        remedy: "free some space, or do what the message says",
        command: OnNode("rivven-node status --node"),
    }
    /// The records have less than a tenth of their space left, or will have used it up within an hour.
    StoreNearlyFull("store-nearly-full", Degraded, "its store of records is nearly full") {
        remedy: "enlarge the volume, or keep fewer records",
        command: OnNode("df -h"),
        actions: &[FreeSpace],
    }
    /// A topic was created with one replica, although the cluster has more nodes.
    SingleReplica("single-replica", Healthy, "a topic has 1 replica") {
        remedy: "raise its replication factor",
        command: Anywhere("rivven-node topic list"),
    }
    /// The other nodes store partition data, and this one runs without a data plane.
    NoDataPlane("no-data-plane", Degraded, "it has no data plane") {
        remedy: "start it with a data plane, or set its weight to 0",
        command: Anywhere("rivven-node node weight {node} 0"),
        impairs: Leading,
        explains: &[SettingsDiffer],
    }
    /// Members have different `partitioning.virtual_nodes` or ring versions, so they route keys differently.
    RingDiffers("ring-differs", Degraded, "its hash ring differs from that of others") {
        remedy: "configure the same value and run the same release on every node",
        command: OnNode(CHECK_CONFIG),
        explains: &[SettingsDiffer],
    }
    /// A node has refused a client in the last 30 s, because it has as many connections as it allows.
    TooManyClients("too-many-clients", Degraded, "it refuses connections of clients") {
        remedy: "share one client in each program, or raise `max_client_connections`",
        command: OnNode(CHECK_CONFIG),
    }

    // Certificates and clocks

    /// The clock differs by more than 10 s from those of most other members. With two nodes, both report it.
    ClockOff("clock-off", Degraded, "its clock is wrong") {
        remedy: "correct the time, and keep it with NTP",
        command: OnNode("timedatectl set-ntp true"),
        actions: &[SetClock],
        explains: &[CertificateExpired, CertificateExpiring],
    }
    /// The certificate of a node has expired, and no issuer has renewed it. Other nodes refuse it.
    CertificateExpired("certificate-expired", Degraded, "its certificate has expired") {
        remedy: "start a member that issues certificates, or issue one and replace `node.pem`",
        command: OnAuthority(ISSUE),
        impairs: Voting,
        explains: &[NotFounded, PeerUnreachable],
    }
    /// A certificate expires within 14 days, and nothing has renewed it.
    CertificateExpiring("certificate-expiring", Degraded, "its certificate expires soon") {
        remedy: "issue a new one, and replace `node.pem`",
        command: OnAuthority(ISSUE),
    }
    /// The latest certificate of a client or operator expires within 14 days.
    ClientCertificateExpiring("client-certificate-expiring", Degraded, "the certificate of a client expires soon") {
        remedy: "issue a new one and connect with it, or revoke a holder that is no longer used",
        command: Anywhere("rivven-node cert list"),
    }
    /// The certificate of an authority in use expires within 30 days, or has expired.
    AuthorityExpiring("authority-expiring", Degraded, "a certificate authority expires soon") {
        remedy: "renew the certificate of the authority, or change the authority",
        command: OnAuthority(PLAN_ROTATION),
    }
    /// The key usage of an authority above a node lacks `keyCertSign`, so other TLS software refuses its certificates.
    AuthorityMayNotSign("authority-may-not-sign", Degraded, "its authority may not sign certificates") {
        remedy: "issue the certificate of the authority again with that usage",
        command: OnNode("rivven-node status --node"),
        is_mutual: true,
    }
    /// The members do not trust the same certificate authorities, so they admit different certificates.
    AuthoritiesDiffer("authorities-differ", Degraded, "it trusts other certificate authorities") {
        remedy: "complete the change of the authority, or give all nodes the same `ca.pem`",
        command: OnAuthority(PLAN_ROTATION),
    }
    /// The key in `tls.issuer.ca_key` belongs to no authority in `ca.pem`, so the node issues no certificates.
    IssuerKeyUntrusted("issuer-key-untrusted", Degraded, "its issuer key belongs to no trusted authority") {
        remedy: "replace the file with `ca.key` of the present authority; the node reads it without a restart",
        command: OnNode("cp DIR/ca.key {ca_key}"),
    }

    // Limits

    /// The state has reached 80 % of what clients may add to it.
    StateNearlyFull("state-nearly-full", Degraded, "the state of the cluster is nearly full") {
        remedy: "delete keys, or raise the total if the nodes have the memory",
        command: Anywhere("rivven-node quota list"),
    }
    /// The state has reached 80 % of what the node's memory can hold, or the process uses 90 % of its limit.
    MemoryNearlyFull("memory-nearly-full", Degraded, "its memory is nearly full") {
        remedy: "delete keys, or give the node more memory",
        command: Anywhere("rivven-node quota list"),
        actions: &[AddMemory],
    }
    /// The cluster has reached 80 % of a fixed limit: of members, topics, partitions, API tokens or join tokens.
    LimitNearlyReached("limit-nearly-reached", Healthy, "the cluster is near a fixed limit") {
        remedy: "remove what is not needed, or put further load on another cluster",
        command: Anywhere("rivven-node status"),
    }
    /// 9,000 revocations of certificates are in force, and 10,000 are the limit.
    RevocationsNearlyFull("revocations-nearly-full", Degraded, "soon no certificate can be revoked") {
        remedy: "delete the revocations that no certificate needs any more",
        command: Anywhere("rivven-node cert unrevoke --ended"),
    }

    // Releases

    /// The nodes run different releases.
    MixedReleases("mixed-releases", Healthy, "the nodes run different releases") {
        remedy: "continue the upgrade",
        command: Anywhere("rivven-node feature list"),
    }
    /// All nodes support a feature level that is not finalised.
    FeatureLevelAvailable("feature-level-available", Healthy, "a feature level is available") {
        remedy: "finalise it once you do not want to go back",
        command: Anywhere("rivven-node feature list"),
    }

    // List of the states of the program

    /// A state of `rivven-state` takes no commands: it has no quorum, no leader, or no replica that applies them.
    StateUnavailable("state-unavailable", Unhealthy, "a state takes no commands") {
        remedy: "resolve the problems of its replicas",
        command: Anywhere(WATCH),
    }
    /// The cluster has a state that the program of this node does not run.
    StateMissing("state-missing", Degraded, "it does not run a state") {
        remedy: "deploy a program that runs it, or delete the state as the message says",
        command: Anywhere(WATCH),
        impairs: Voting,
        explains: &[StateUnavailable],
    }
    /// The program of this node has a newer version of a state than another member can read.
    StateUpgradePending("state-upgrade-pending", Healthy, "a new version of a state is not in use yet") {
        remedy: "continue the upgrade, or go back; the log of a state in memory grows until then",
        command: Anywhere(WATCH),
    }

    // Services

    /// A method of a service has panicked, failed or not returned. The node goes on without its rows, its findings or its part of a backup.
    ServiceFailed("service-failed", Degraded, "a service has failed") {
        remedy: "correct the method that the message names; the problem ends when a call of it succeeds",
        command: OnNode("rivven-node status --node"),
    }

    // Resources of the process

    /// The free space on the volume of the data directory is below both 256 MiB and an eighth of the volume, or inodes
    /// or a quota are nearly used up. The node may already have released its ballast, the file in which it
    /// reserves space.
    DiskNearlyFull("disk-nearly-full", Degraded, "its disk is nearly full") {
        remedy: "free some space, or enlarge the volume",
        command: OnNode("df -h {data_dir}"),
        actions: &[FreeSpace],
    }
    /// The process can open no further files. Keys and locks go on, but snapshots, records and HTTP connections may fail.
    OpenFilesExhausted("open-files-exhausted", Degraded, "it can open no further files") {
        remedy: "raise the limit of open files, which `prlimit` does without a restart, or find the part of the program that keeps them",
        command: OnNode("prlimit --pid PID --nofile=65536"),
        actions: &[RaiseFileLimit],
        impairs: Voting,
        explains: &[SnapshotNotWritten, BackupFailed, AuditFailed, ReplicaFailed, PlaneImpaired],
    }

    // Backups

    /// A schedule or a job has made no complete backup for two of its intervals.
    BackupOverdue("backup-overdue", Degraded, "a backup is overdue") {
        remedy: "check the node or the job that the message names, and its volume",
        command: Anywhere("rivven-node doctor"),
    }
    /// The newest backup of the keys or the records is more than two days old, and no schedule or job promises the next.
    BackupOld("backup-old", Healthy, "the newest backup is old") {
        remedy: "schedule backups, or tell the cluster the interval of your job with `--every`",
        command: Anywhere("rivven-node backup save DIR --every 1d --plan"),
    }
    /// The last run of a job with `--every` has not saved everything.
    BackupJobFailed("backup-job-failed", Degraded, "a backup job has failed") {
        remedy: "remove the cause that the message names, and run the job again",
        command: Anywhere("rivven-node status --watch"),
    }
    /// The program in `backup.copy_program` has failed, so the newest backups may exist only on this site.
    BackupCopyFailed("backup-copy-failed", Degraded, "it cannot copy its backups") {
        remedy: "run the program by hand as the user of the node, and remove the cause; the node tries again every minute",
        command: OnNode("rivven-node status --node"),
    }
    /// The volume of some backups lacks room for the versions that are still to come, or for three days of growth.
    BackupVolumeLow("backup-volume-low", Degraded, "a backup volume will soon be full") {
        remedy: "enlarge the volume, or keep fewer backups",
        command: Anywhere("rivven-node backup save DIR --plan"),
    }

    // Programs on a node

    /// The program asks for a set of shards that cannot be created or has another count, or it fails to gain a shard. Or no node serves a set.
    ShardsNotServed("shards-not-served", Degraded, "it does not serve some shards") {
        remedy: "do what the message says; the node tries again by itself",
        command: OnNode("rivven-node status --node"),
    }
    /// The handler of a call has panicked three times in short succession, or has failed ten times in a row.
    HandlerFailing("handler-failing", Degraded, "a handler keeps failing") {
        remedy: "remove the cause that the message names, or deploy a corrected program; the problem ends by itself",
        command: OnNode("rivven-node status --node"),
    }
    /// The job of a singleton has returned an error or panicked three times in a row on this node.
    SingletonFailing("singleton-failing", Degraded, "a singleton keeps failing") {
        remedy: "remove the cause that the message names, or deploy a corrected program; the problem ends when the job runs",
        command: OnNode("rivven-node status --node"),
    }
    /// A readiness check of the node has failed for some seconds, so a load balancer sends it no requests. The cluster is unhealthy if no node is ready.
    NodeNotReady("node-not-ready", Degraded, "it is not ready") {
        remedy: "remove the cause that the check names; the problem ends when the check passes",
        command: OnNode("rivven-node status --node"),
    }

    // Settings

    /// The nodes differ in a setting that must be equal. The finding is a note if the settings only should be equal.
    SettingsDiffer("settings-differ", Degraded, "its settings differ from those of others") {
        remedy: "configure the same value on all nodes, and restart those that change",
        command: OnNode(CHECK_CONFIG),
    }
}
