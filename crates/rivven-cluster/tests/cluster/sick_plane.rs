//! Data planes that panic, hang, fail, crash and stop: the partitions are served, and the status says what is wrong.

mod failures;
mod restarts;

use std::{
    collections::BTreeMap,
    future::pending,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use rivven_cluster::{
    Cluster, DataPlane, Follow, Lead, NodeId, Position, Release, Replica, TopicId, TopicSpec,
    duties::{Failure, FailureCause},
};
use rivven_transport::TaskGroup;

use crate::common::{Rig, eventually, new_rig, ready};

type Key = (TopicId, u32);

/// Behaviour of a method.
#[derive(Clone, Copy, PartialEq)]
enum Fault {
    Panic,
    Hang,
}

/// Files and behaviour of one node's plane. They outlive its process.
#[derive(Default)]
struct Disk {
    logs: BTreeMap<Key, Position>,
    reports_positions: bool,
    faults: BTreeMap<&'static str, Fault>,
    duty_timeout: Option<Duration>,
    /// Whether failures that the program has reported are repaired.
    is_mended: bool,
    leads: BTreeMap<Key, Lead>,
    /// Number of `follow` loops that run.
    following: usize,
    /// Methods that have returned.
    calls: Vec<&'static str>,
    failures: Vec<Failure>,
}

/// Plane whose followers loop, and whose leaders admit every late replica.
#[derive(Clone, Default)]
struct Plane(Arc<Mutex<Disk>>);

impl Plane {
    fn disk(&self) -> MutexGuard<'_, Disk> {
        self.0.lock().unwrap()
    }

    /// Leaderships that may acknowledge.
    fn serving(&self) -> Vec<Lead> {
        let disk = self.disk();
        disk.leads
            .values()
            .filter(|lead| lead.check().is_ok())
            .cloned()
            .collect()
    }

    fn count(&self, method: &str) -> usize {
        self.disk()
            .calls
            .iter()
            .filter(|called| **called == method)
            .count()
    }

    async fn call(&self, method: &'static str) {
        let fault = self.disk().faults.get(method).copied();
        match fault {
            Some(Fault::Panic) => std::panic::resume_unwind(Box::new("no such file")),
            Some(Fault::Hang) => pending().await,
            None => self.disk().calls.push(method),
        }
    }
}

impl DataPlane for Plane {
    async fn stored(&self) -> Option<Vec<(Key, Position)>> {
        let disk = self.disk();
        disk.reports_positions
            .then(|| disk.logs.clone().into_iter().collect())
    }

    async fn lead(&self, lead: &Lead) {
        let key = lead.replica().key();
        self.disk().logs.entry(key).or_insert(Position::EMPTY);
        self.disk().leads.insert(key, lead.clone());
        self.call("lead").await;
        let lead = lead.clone();
        TaskGroup::current().spawn(async move {
            while let Some(late) = lead.late().await {
                let _ = lead.report(&[lead.in_sync(), late].concat()).await;
            }
        });
    }

    async fn follow(&self, follow: &Follow) {
        self.disk()
            .logs
            .entry(follow.replica.key())
            .or_insert(Position::EMPTY);
        self.call("follow").await;
        self.disk().following += 1;
        follow.ended().await;
        self.disk().following -= 1;
    }

    async fn release(&self, _: &Release) {
        self.call("release").await;
    }

    async fn close(&self, replica: &Replica) {
        self.call("close").await;
        self.disk().logs.remove(&replica.key());
    }

    async fn repair(&self, failure: &Failure) -> bool {
        self.disk().failures.push(failure.clone());
        failure.cause != FailureCause::Reported || self.disk().is_mended
    }

    async fn stopping(&self) {
        self.call("stopping").await;
    }

    fn duty_timeout(&self) -> Duration {
        self.disk().duty_timeout.unwrap_or(Duration::MAX)
    }
}

/// Nodes with their planes, by index.
struct Group {
    hosts: Rig,
    nodes: Vec<Cluster>,
    planes: Vec<Plane>,
}

impl Group {
    async fn start(count: u64, prepare: impl Fn(&mut Disk)) -> Self {
        let hosts = new_rig(count);
        let mut nodes = Vec::new();
        let mut planes = Vec::new();
        for node in 1..=count {
            let plane = Plane::default();
            prepare(&mut plane.disk());
            nodes.push(
                Cluster::start_with(hosts.config(node), plane.clone())
                    .await
                    .unwrap(),
            );
            planes.push(plane);
        }
        ready(&nodes).await;
        Self { hosts, nodes, planes }
    }

    /// Starts a node that has stopped.
    async fn restart(&mut self, at: usize) {
        let config = self.hosts.config(self.nodes[at].node_id());
        self.nodes[at] = Cluster::start_with(config, self.planes[at].clone())
            .await
            .unwrap();
    }

    async fn create(&self, spec: TopicSpec) -> TopicId {
        self.nodes[0].partitions().create_topic("t", spec).await.unwrap()
    }

    async fn until(&self, what: &str, holds: impl FnMut() -> bool) {
        eventually(&self.nodes, what, holds).await;
    }

    async fn served(&self, partitions: usize) {
        let serving = || {
            self.planes
                .iter()
                .map(|plane| plane.serving().len())
                .sum::<usize>()
        };
        self.until("every partition is served", || serving() == partitions)
            .await;
    }

    /// Waits until all replicas are in sync, and no node has a failed or hung one.
    async fn whole(&self) {
        let is_whole = |node: &Cluster| {
            let counts = node.measure().partitions;
            let is_about_plane = |code| crate::common::problem(node, code).is_some();
            counts.under_replicated == 0 && !["replica-failed", "duty-hung"].into_iter().any(is_about_plane)
        };
        self.until("all replicas are in sync", || self.nodes.iter().all(is_whole))
            .await;
    }

    /// In-sync replicas of a partition, as the node at index `at` knows them.
    fn in_sync(&self, at: usize, partition: u32) -> Vec<NodeId> {
        let map = self.nodes[at].partitions().assignments();
        map.partition("t", partition).unwrap().in_sync().collect()
    }
}
