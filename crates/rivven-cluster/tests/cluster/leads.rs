//! Leaderships that a program still holds when its node stops, restarts in the same process, or reports.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use crate::common::{TIMEOUT, eventually, new_rig, ready};
use rivven_cluster::{
    Cluster, ClusterConfig, DataPlane, Follow, Lead, Release, Replica, TopicSpec, duties::Start,
};

/// Data plane that keeps every leadership that it receives.
#[derive(Clone, Default)]
struct Keeps(Arc<Mutex<Vec<Lead>>>);

impl DataPlane for Keeps {
    const KEEPS_MINIMUM: bool = true;

    async fn lead(&self, lead: &Lead) {
        self.0.lock().unwrap().push(lead.clone());
    }
    async fn follow(&self, _: &Follow) {}
    async fn release(&self, _: &Release) {}
    async fn close(&self, _: &Replica) {}
}

impl Keeps {
    /// Waits for the next valid leadership.
    async fn next(&self) -> Lead {
        let found = async {
            loop {
                let holds = |lead: &&Lead| lead.check().is_ok();
                let found = self.0.lock().unwrap().iter().find(holds).cloned();
                match found {
                    Some(lead) => return lead,
                    None => tokio::time::sleep(Duration::from_millis(5)).await,
                }
            }
        };
        tokio::time::timeout(TIMEOUT, found).await.expect("a leadership")
    }
}

/// Starts a node whose data directory may still be in use by the previous one.
async fn start(config: &ClusterConfig, keeps: &Keeps) -> Cluster {
    let started = async {
        loop {
            match Cluster::start_with(config.clone(), keeps.clone()).await {
                Ok(node) => return node,
                Err(error) if ["data-dir-locked", "port-in-use"].contains(&error.code()) => {
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
                Err(error) => panic!("{error}"),
            }
        }
    };
    tokio::time::timeout(TIMEOUT, started).await.expect("a start")
}

#[tokio::test]
async fn a_leadership_ends_with_its_node_also_where_the_process_starts_it_again() {
    let hosts = new_rig(1);
    let config = hosts.config(1);
    let keeps = Keeps::default();
    let mut node = start(&config, &keeps).await;
    node.wait_ready(TIMEOUT).await.unwrap();
    let topic = TopicSpec::new(1).replication_factor(1);
    node.partitions().create_topic("t", topic).await.unwrap();
    for how in ["drop", "kill", "shutdown"] {
        let lead = keeps.next().await;
        match how {
            "kill" => node.kill().await,
            "shutdown" => drop(node.shutdown().await),
            _ => {}
        }
        drop(node);
        assert_eq!(lead.check().unwrap_err().code(), "node-stopped", "{how}");
        node = start(&config, &keeps).await;
        let again = keeps.next().await;
        assert!(again.epoch() > lead.epoch());
        assert_eq!(lead.check().unwrap_err().code(), "node-stopped", "{how}");
        let ready = lead.ready().await;
        assert_eq!(ready.unwrap_err().code(), "node-stopped", "{how}");
    }
    node.shutdown().await;
}

#[tokio::test]
async fn a_write_is_acknowledged_once_enough_replicas_have_it() {
    let hosts = new_rig(1);
    let keeps = Keeps::default();
    let node = start(&hosts.config(1), &keeps).await;
    node.wait_ready(TIMEOUT).await.unwrap();
    let topic = TopicSpec::new(1).replication_factor(1);
    let partitions = node.partitions();
    let created = partitions.ensure_topic("t", topic.clone()).await.unwrap();
    assert_eq!(partitions.ensure_topic("t", topic).await.unwrap(), created);
    let lead = keeps.next().await;
    let own = lead.in_sync();
    assert_eq!(own, [lead.me()]);
    lead.acknowledge(&[]).unwrap();

    // A replica counts from the call on, before anything has waited for the report.
    let other = Start { node: 9, ..own[0] };
    let report = lead.report(&[other]);
    assert_eq!(lead.in_sync(), [own[0], other]);
    assert_eq!(lead.acknowledge(&[]).unwrap_err().code(), "not-replicated");
    lead.acknowledge(&[other]).unwrap();
    assert_eq!(report.await.unwrap_err().code(), "not-a-replica");
    assert_eq!(lead.in_sync(), own);
    lead.acknowledge(&[]).unwrap();

    let two = [("min-in-sync-replicas".to_owned(), Some("2".to_owned()))];
    partitions.configure(two.into()).await.unwrap();
    assert_eq!(lead.acknowledge(&[]).unwrap_err().code(), "too-few-in-sync");
    node.shutdown().await;
}

/// The last in-sync replica is lost. Another one that has everything leads, without an unclean election.
#[tokio::test]
async fn an_eligible_replica_replaces_the_last_one_in_sync() {
    let hosts = new_rig(3);
    let planes = [(); 3].map(|()| Keeps::default());
    let configs = [1, 2, 3].map(|node| hosts.config(node));
    let (one, two, three) = tokio::join!(
        start(&configs[0], &planes[0]),
        start(&configs[1], &planes[1]),
        start(&configs[2], &planes[2]),
    );
    let mut nodes = vec![one, two, three];
    ready(&nodes).await;
    let partitions = nodes[0].partitions();
    eventually(&nodes, "every process states that it keeps the minimum", || {
        let map = partitions.assignments();
        let keep = map
            .nodes()
            .filter(|node| map.keeps_minimum(node.registration.start()));
        keep.count() == 3
    })
    .await;
    let topic = TopicSpec::new(1).replication_factor(3);
    let topic = topic.setting("min-in-sync-replicas", "2");
    partitions.create_topic("t", topic).await.unwrap();
    eventually(&nodes, "the partition has a leader", || {
        partitions.leader("t", 0).is_ok()
    })
    .await;

    let at = usize::try_from(partitions.leader("t", 0).unwrap().node).unwrap() - 1;
    let lead = planes[at].next().await;
    lead.report(&[]).await.unwrap();
    assert_eq!(lead.in_sync(), [lead.me()]);
    assert_eq!(lead.acknowledge(&[]).unwrap_err().code(), "too-few-in-sync");
    nodes.remove(at).kill().await;
    let one = &planes[(at + 1) % 3];
    let other = &planes[(at + 2) % 3];
    let next = tokio::select! {
        lead = one.next() => lead,
        lead = other.next() => lead,
    };
    assert!(next.epoch() > lead.epoch());
    let map = nodes[0].partitions().assignments();
    assert_eq!(map.unclean_elections(), []);
    for node in nodes {
        node.kill().await;
    }
}
