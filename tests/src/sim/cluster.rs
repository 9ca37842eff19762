//! Machines of a run, and operations on them.

use std::{
    path::Path,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use rivven_raft::{
    NodeId, Role,
    wiring::{MemoryNetwork, TaskGroup},
};
use rivven_sim::internal::{Computer, Site};
use rivven_transport::LinkProfile;
use tokio::time::{Instant, sleep};

use super::{
    Chance, Trace,
    host::{Consensus, Host, Node, World},
    invariants::{Invariants, Said},
    logs::Logs,
};

/// Interval at which a condition is checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// All machines of a run. Clones share them.
#[derive(Clone, Debug)]
pub struct Cluster {
    world: World,
    hosts: Arc<Vec<Host>>,
    invariants: Arc<Mutex<Invariants>>,
    logs: Arc<Mutex<Logs>>,
    tasks: TaskGroup,
}

impl Cluster {
    /// Creates `count` machines that are off. Ids start at 1.
    #[must_use]
    pub fn new(world: World, count: u64, root: &Path) -> Self {
        let hosts = (1..=count).map(|id| Host::new(id, root, world.clone())).collect();
        Self {
            world,
            hosts: Arc::new(hosts),
            invariants: Arc::default(),
            logs: Arc::default(),
            tasks: TaskGroup::current(),
        }
    }

    /// Settings and services that all machines share.
    #[must_use]
    pub const fn world(&self) -> &World {
        &self.world
    }

    /// All machines, sorted by id.
    #[must_use]
    pub fn hosts(&self) -> &[Host] {
        &self.hosts
    }

    /// Machine of a node.
    #[must_use]
    pub fn host(&self, id: NodeId) -> Option<&Host> {
        self.hosts.iter().find(|host| host.id() == id)
    }

    /// Tasks of the simulation itself.
    #[must_use]
    pub const fn tasks(&self) -> &TaskGroup {
        &self.tasks
    }

    /// Random machine with a running node.
    #[must_use]
    pub fn any_host(&self, chance: &mut Chance) -> Option<Host> {
        let running: Vec<&Host> = self.hosts.iter().filter(|host| host.node().is_some()).collect();
        chance.pick(&running).map(|host| (*host).clone())
    }

    /// Current leader: among the running nodes that are leaders, the one with the highest term.
    #[must_use]
    pub fn leader(&self) -> Option<Host> {
        let leading = |host: &&Host| {
            let status = host.node()?.0.status();
            (status.role == Role::Leader).then_some(status.term)
        };
        let leaders = self.hosts.iter().filter_map(|host| Some((leading(&host)?, host)));
        leaders
            .max_by_key(|(term, _)| *term)
            .map(|(_, host)| host.clone())
    }

    /// Checks the log on the disk of a machine, starts it, and monitors its node.
    pub async fn boot(&self, host: &Host) {
        if !host.is_on() {
            self.read_log(host);
        }
        if host.boot().await
            && let Some((node, _)) = host.node()
        {
            drop(self.tasks.spawn(watch(self.clone(), node, host.boots())));
        }
    }

    /// Starts every machine that is off, in random order.
    pub async fn boot_all(&self, chance: &mut Chance) {
        let mut hosts: Vec<Host> = self.hosts.iter().filter(|host| !host.is_on()).cloned().collect();
        chance.shuffle(&mut hosts);
        for host in hosts {
            self.boot(&host).await;
        }
    }

    /// Ends every process, and checks the remaining logs.
    pub async fn end(&self) {
        self.kill_all().await;
        self.hosts.iter().for_each(|host| self.read_log(host));
    }

    /// Cuts the power of every machine, in order of their ids.
    pub async fn kill_all(&self) {
        for host in self.hosts.iter() {
            host.kill().await;
        }
    }

    /// Sets the profile of every link.
    pub fn links(&self, profile: LinkProfile) {
        self.world.trace.event(format_args!("every link is {profile:?}"));
        self.world.network.default_link(profile);
    }

    /// Cuts every link between the two groups of nodes, in both directions.
    pub fn partition(&self, left: &[NodeId], right: &[NodeId]) {
        self.world
            .trace
            .event(format_args!("{left:?} and {right:?} are parted"));
        self.world.network.partition(left, right);
    }

    /// Cuts the link from one node to another, in this direction only.
    pub fn cut(&self, from: NodeId, to: NodeId) {
        self.world
            .trace
            .event(format_args!("nothing goes from {from} to {to}"));
        self.world.network.cut(from, to);
    }

    /// Restores every link.
    pub fn heal(&self) {
        self.world.trace.event(format_args!("all links are restored"));
        self.world.network.heal();
    }

    /// Waits until `done` returns true, for at most `within`. Returns whether it did.
    pub async fn until(&self, within: Duration, done: impl Fn(&Self) -> bool) -> bool {
        let deadline = Instant::now() + within;
        while !done(self) {
            if Instant::now() >= deadline {
                return false;
            }
            sleep(CHECK_INTERVAL).await;
        }
        true
    }

    /// Waits for a leader, for at most `within`.
    pub async fn until_led(&self, within: Duration) -> Option<Host> {
        self.until(within, |cluster| cluster.leader().is_some()).await;
        self.leader()
    }

    /// Returns `true` if all members have applied the same entries, follow the same leader and know the same members.
    fn agrees(&self) -> bool {
        let members = self.hosts.iter().filter(|host| !host.is_retired());
        let mut statuses = members.map(|host| Some(host.node()?.0.status()));
        let Some(Some(first)) = statuses.next() else {
            return false;
        };
        let same = statuses.all(|status| {
            status.is_some_and(|status| {
                status.leader == first.leader
                    && status.applied_index == first.applied_index
                    && status.last_log_index == first.last_log_index
                    && (&status.voters, &status.learners) == (&first.voters, &first.learners)
            })
        });
        same && first.leader.is_some() && first.applied_index == first.last_log_index
    }

    /// Waits until all nodes agree, and compares their states.
    pub async fn converge(&self, within: Duration) {
        if !self.until(within, Self::agrees).await {
            let statuses: Vec<_> = self
                .hosts
                .iter()
                .map(|host| host.node().map(|(node, _)| node.status()))
                .collect();
            let text = format!("liveness: the nodes do not agree {within:?} after all is well: {statuses:?}");
            self.world.trace.violation(text);
        }
        for host in self.hosts.iter() {
            if let Some((node, _)) = host.node() {
                self.look(&node, host.boots()).await;
            }
        }
    }

    /// Checks the status and the state digest of a node.
    async fn look(&self, node: &Node, boot: u64) {
        let status = node.status();
        let digest = node.digest().await;
        let disk_was_full = self.host(status.node_id).is_some_and(Host::disk_was_full);
        let wrong = {
            let mut invariants = self.invariants.lock().unwrap_or_else(PoisonError::into_inner);
            let mut wrong = invariants.said(Said::of(boot, disk_was_full, &status));
            wrong.extend(
                digest.and_then(|digest| invariants.state(status.node_id, digest.index, digest.value)),
            );
            wrong
        };
        wrong
            .into_iter()
            .for_each(|wrong| self.world.trace.violation(wrong));
    }

    /// Compares the log on the disk of a machine that is off with all logs that were read before.
    fn read_log(&self, host: &Host) {
        let Some(log) = host.log_left() else { return };
        let led = {
            let invariants = self.invariants.lock().unwrap_or_else(PoisonError::into_inner);
            invariants.committed_before_led(log.node, log.term)
        };
        let wrong = {
            let mut logs = self.logs.lock().unwrap_or_else(PoisonError::into_inner);
            logs.take(&log, led.is_some(), led.flatten())
        };
        wrong
            .into_iter()
            .for_each(|wrong| self.world.trace.violation(wrong));
    }

    /// Number of compared log entries, and number of checked logs of leaders.
    #[must_use]
    pub fn logs_read(&self) -> (u64, u64) {
        let logs = self.logs.lock().unwrap_or_else(PoisonError::into_inner);
        (logs.compared, logs.leaders)
    }

    /// Number of status checks, and number of terms with a leader.
    #[must_use]
    pub fn looks(&self) -> (u64, usize) {
        let invariants = self.invariants.lock().unwrap_or_else(PoisonError::into_inner);
        (invariants.looks, invariants.terms())
    }
}

impl Site for Cluster {
    type System = Consensus;

    fn trace(&self) -> &Trace {
        &self.world.trace
    }

    fn network(&self) -> &MemoryNetwork {
        &self.world.network
    }

    fn calm(&self) -> LinkProfile {
        self.world.calm
    }

    fn computers(&self) -> Vec<Computer<Consensus>> {
        self.hosts.iter().map(|host| host.0.clone()).collect()
    }

    fn boot_soon(&self, computer: &Computer<Consensus>) {
        let cluster = self.clone();
        let host = Host(computer.clone());
        drop(self.tasks.spawn(async move { cluster.boot(&host).await }));
    }
}

/// Checks a node after each change of its status, until it stops.
async fn watch(cluster: Cluster, node: Node, boot: u64) {
    let mut watch = node.watch();
    let trace = &cluster.world.trace;
    let mut seen = (0, Role::Stopped, None);
    loop {
        let status = watch.changed().await;
        let now = (status.term, status.role, status.leader);
        if now != seen {
            seen = now;
            let term = now.0;
            let role = now.1.as_str();
            let leader = now.2;
            let id = status.node_id;
            trace.event(format_args!(
                "node {id} is {role} of term {term} under {leader:?}"
            ));
        }
        if status.role == Role::Stopped {
            let stopped = status.stopped.unwrap_or_default();
            let expected = ["it was killed", "it was shut down", "the last handle was dropped"];
            let host = cluster.host(status.node_id);
            let on_dead_disk = host.is_none_or(|host| host.log().is_off() || host.boots() != boot);
            let removed = status.removed && host.is_some_and(Host::is_retired);
            if !expected.contains(&stopped.as_str()) && !on_dead_disk && !removed {
                trace.violation(format!("node {} stopped by itself: {stopped}", status.node_id));
            }
            return;
        }
        cluster.look(&node, boot).await;
    }
}
