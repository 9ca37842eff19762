//! [`Site`]: the machines of a trial, and the commands that an operator can run there.

use std::{fmt::Debug, ops::Range, path::PathBuf, time::Duration};

use anyhow::Result;
use rivven_cluster::{Client, ClusterHealth, NodeId, advice::Action};
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;

use crate::{Content, Volume};

/// Machines that each run the [program](crate::program), with a cluster that is being founded.
///
/// A site decides nothing. Unless a method says otherwise, its error ends the trial.
#[expect(
    async_fn_in_trait,
    reason = "the futures of the simulator are `Send`, and those of the nemesis need not be"
)]
pub trait Site {
    /// Files of one [`Volume`] that no node uses.
    type Files: Debug;
    /// Backup of the cluster.
    type Backup: Clone + Debug;

    /// Sizes and times that suit these machines.
    const SCALE: Scale;

    // Record of the trial

    /// Adds an event to the transcript.
    fn note(&self, event: &str);

    /// Counts an event, for the summary of many trials.
    fn count(&self, _name: &str) {}

    // Clients

    /// Runtime for the tasks of a client.
    fn runtime(&self, caller: Caller) -> Handle;

    /// Connects a client that knows these nodes at first.
    async fn connect(&mut self, caller: Caller, through: &[NodeId]) -> Result<Client>;

    /// Makes the greedy client read nothing for a while. Returns at once.
    fn stall_greedy_client(&self, time: Duration) -> Result<()>;

    // Processes

    /// Ids of all nodes, from 1.
    fn nodes(&self) -> Vec<NodeId>;

    /// Starts a node that [`Self::stop`] has stopped, but none that has ended by itself.
    async fn start(&mut self, node: NodeId) -> Result<()>;

    /// Stops the nodes at the same time: in order, or if `is_crash` without a warning.
    async fn stop(&mut self, nodes: &[NodeId], is_crash: bool) -> Result<()>;

    /// Suspends or continues a node that runs, so that it changes no file while the operator does.
    fn suspend(&mut self, node: NodeId, is_suspended: bool) -> Result<()>;

    /// State of the node's process.
    fn standing(&mut self, node: NodeId) -> Result<Standing>;

    /// Result of `status` on a node; `None` if it does not answer.
    async fn health(&self, node: NodeId) -> Result<Option<ClusterHealth>>;

    /// Starts a second process from a copy of the running node.
    async fn start_clone(&mut self, node: NodeId) -> Result<()>;

    /// Stops that process. Returns whether there was one.
    fn stop_clone(&mut self) -> bool;

    /// Steps the clock of a machine to this many hours ahead of the true time.
    fn set_clock(&mut self, node: NodeId, hours: i64) -> Result<()>;

    /// Concludes a mistake, with any further checks of the site.
    async fn settle(&mut self) {}

    // Foundings

    /// Stops all nodes, and gives them and later clients the certificates of a new cluster.
    async fn new_authority(&mut self) -> Result<()>;

    /// Stops all nodes, empties their volumes, and lets them found another cluster.
    async fn found_again(&mut self) -> Result<()>;

    // Files

    /// Directory of a volume, for the functions of `rivven_cluster::disk`.
    fn dir(&self, node: NodeId, volume: Volume) -> Result<PathBuf>;

    /// Copies a volume.
    fn copy(&mut self, node: NodeId, volume: Volume) -> Result<Self::Files>;

    /// Moves the files of a volume away, and leaves it empty.
    fn take(&mut self, node: NodeId, volume: Volume) -> Result<Self::Files>;

    /// Copies files to an empty volume.
    fn put(&mut self, node: NodeId, volume: Volume, files: &Self::Files) -> Result<()>;

    /// Whether a volume has exactly these files.
    fn has(&self, node: NodeId, volume: Volume, files: &Self::Files) -> Result<bool>;

    /// Deletes files of a volume, or makes them unreadable.
    fn damage(&mut self, node: NodeId, volume: Volume, content: Content) -> Result<()>;

    // Resources

    /// Lets another program take all but `left` of the free bytes of a node's disk.
    fn fill_disk(&mut self, node: NodeId, left: u64) -> Result<()>;

    /// Removes the files of that program.
    fn make_room(&mut self, node: NodeId) -> Result<()>;

    /// Lets the process of a node open no further file, or ends that.
    fn exhaust_descriptors(&mut self, node: NodeId, is_exhausted: bool) -> Result<()>;

    /// Sets the memory limit of a node.
    async fn set_memory(&mut self, node: NodeId, bytes: u64) -> Result<()>;

    /// Most memory that the process of a node has used, if the site can tell.
    fn peak_memory(&self, node: NodeId) -> Result<Option<u64>>;

    // Commands. An error says why a step is not possible, and the operator goes on.

    /// Creates a topic with a replica on every node, through a member.
    async fn create_topic(&mut self, member: NodeId, name: &str, partitions: u32) -> Result<()>;

    /// Deletes a topic through a member.
    async fn delete_topic(&mut self, member: NodeId, name: &str) -> Result<()>;

    /// Does what the [command](Action::command) of an action does, through a member. Returns the records whose loss that
    /// has accepted, unless the action names them.
    async fn run(&mut self, member: NodeId, action: &Action) -> Result<Vec<Loss>>;

    /// Appends records that were set aside, or with `topic` those in the directory of a replica.
    async fn replay(&mut self, member: NodeId, action: &Action, topic: Option<&str>) -> Result<()>;

    /// Sets the history in the data directory of a stopped node aside.
    async fn reset(&mut self, node: NodeId) -> Result<()>;

    /// Salvages the replicas that a stopped node cannot open. Returns the records that this gives up.
    async fn salvage(&mut self, node: NodeId) -> Result<Vec<Loss>>;

    /// Saves a backup from a node. Also returns its last entry.
    async fn save_backup(&mut self, node: NodeId, is_stale: bool) -> Result<(Self::Backup, Entry)>;

    /// Restores a backup to the empty data directory of a stopped node.
    async fn restore(&mut self, node: NodeId, backup: &Self::Backup) -> Result<()>;

    /// Last entry in the log of a stopped node.
    async fn plan_recovery(&mut self, node: NodeId) -> Result<Entry>;

    /// Recovers the cluster on a stopped node. Returns the id of the new founding.
    async fn recover(&mut self, node: NodeId) -> Result<String>;
}

/// Sizes and times of a trial.
#[derive(Clone, Copy, Debug)]
pub struct Scale {
    /// Number of partitions that the clients write to.
    pub partitions: u32,
    /// Time for which an action must be advised before the operator takes it. All other times of the operator and the
    /// clients are multiples of it.
    pub reading_time: Duration,
    /// Time in which running nodes notice that their files are gone.
    pub notice_time: Duration,
    /// Time by which an exhaustion may lengthen the longest pause of keys and locks.
    pub added_pause: Duration,
    /// Whether [`Site::damage`] hits only the oldest records of a store, so that a salvage keeps all that it can read.
    pub damages_oldest_records: bool,
}

/// Client of a trial. Each has a certificate of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Caller {
    /// The client whose writes are checked.
    Modest,
    /// The client that exhausts a resource.
    Greedy,
}

/// State of a node's process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Standing {
    /// It was stopped, or has not finished its start.
    Off,
    /// It runs.
    Runs(Running),
    /// It has refused to start, or has stopped by itself.
    Ended(Refusal),
}

/// Facts about a running node that its clients could find out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Running {
    /// Id of its founding.
    pub founding: Option<String>,
    /// Whether it knows the topic of the clients.
    pub has_topic: bool,
    /// Whether it passes its readiness checks.
    pub is_ready: bool,
}

/// Error with which a node has ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refusal {
    /// Stable code.
    pub code: String,
    /// Cause and remedy, for the transcript.
    pub message: String,
    /// Steps of the remedy.
    pub actions: Vec<Action>,
}

/// Entry of the Raft log. A later one is greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Entry {
    /// Term of its leader.
    pub term: u64,
    /// Position in the log.
    pub index: u64,
}

/// Records that a command has given up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Loss {
    /// Partition of the clients' topic.
    pub partition: u32,
    /// Their offsets.
    pub offsets: Range<u64>,
}
