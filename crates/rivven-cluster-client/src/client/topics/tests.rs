//! A client's topics against a node's map, with the bytes of each call in between.

use std::collections::BTreeMap;

use rivven_cluster_metadata::published::Published;
use rivven_partition::{
    HISTORY_COMMANDS, LeaderEpoch, NodeAddrs, PartitionChange, PartitionCommand, PartitionState,
    Registration, Step, TopicId,
};
use rivven_transport::Method as _;
use rivven_types::{BootEpoch, InstanceId, NodeId};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use super::{
    followed::Followed,
    interest::Interest,
    wire::{Change, Delta, FOLLOW_WAIT, FollowLeaders, MAX_TOPICS, Request},
    *,
};

/// Map of three nodes.
#[derive(Clone)]
struct Node(PartitionState);

impl Node {
    fn new() -> Self {
        let mut node = Self(PartitionState::default());
        (1..=3).for_each(|id| node.register(id, 9000));
        node
    }

    fn apply(&mut self, command: PartitionCommand) {
        self.0.apply(self.0.generation() + 1, command).unwrap();
    }

    fn register(&mut self, node: NodeId, port: u16) {
        let addr = |port| format!("node{node}:{port}").parse().unwrap();
        self.apply(PartitionCommand::RegisterNode(Registration {
            node,
            instance: InstanceId::from_random([1; 16]),
            boot_epoch: BootEpoch(1),
            addrs: NodeAddrs {
                quic: addr(1),
                gossip: addr(2),
                admin: None,
            },
            zone: None,
            weight: 100,
            endpoints: BTreeMap::from([("app".to_owned(), addr(port))]),
        }));
    }

    /// Creates a topic that node 1 leads.
    fn create(&mut self, name: &str, partitions: usize) {
        self.apply(PartitionCommand::CreateTopic {
            name: name.into(),
            replication_factor: 3,
            allow_fewer_replicas: false,
            settings: BTreeMap::new(),
            assignment: vec![vec![1, 2, 3]; partitions],
        });
    }

    fn delete(&mut self, name: &str) {
        self.apply(PartitionCommand::DeleteTopic { name: name.into() });
    }

    /// Sets the leader and the in-sync replicas of the first partition.
    fn change(&mut self, name: &str, leader: Option<NodeId>, in_sync: &[NodeId]) {
        let map = self.0.map();
        let known = map.partition(name, 0).unwrap();
        let change = PartitionChange {
            topic: map.topic(name).unwrap().id,
            partition: 0,
            leader_epoch: known.leader_epoch(),
            partition_epoch: known.partition_epoch(),
            in_sync: in_sync.to_vec(),
            leader,
            step: Step::Stay,
        };
        let starts = map.nodes().map(|node| node.registration.start()).collect();
        self.apply(PartitionCommand::ChangePartitions {
            starts,
            changes: vec![change],
        });
    }

    fn elect(&mut self, name: &str, leader: NodeId) {
        self.change(name, Some(leader), &[1, 2, 3]);
    }

    /// Changes the leader of a topic so often that the history forgets all earlier changes.
    fn compact(&mut self) {
        self.create("busy", 1);
        for leader in [2, 1].repeat(HISTORY_COMMANDS + 1) {
            self.elect("busy", leader);
        }
    }

    fn leaders(&self, name: &str) -> TopicLeaders {
        TopicLeaders::of(self.0.map(), name.into())
    }

    fn answer(&self, request: &Request) -> Option<Delta> {
        Interest::new(request).unwrap().answer(self.0.map())
    }
}

/// Topics of a client, each with a watch.
#[derive(Default)]
struct Watcher {
    topics: Followed,
    watches: BTreeMap<String, watch::Receiver<Arc<TopicLeaders>>>,
}

impl Watcher {
    fn of(node: &Node) -> Self {
        let mut watcher = Self::default();
        node.0
            .map()
            .topics()
            .for_each(|topic| watcher.watch(node, &topic.name));
        watcher
    }

    fn watch(&mut self, node: &Node, name: &str) {
        let watch = self.topics.insert(node.leaders(name)).unwrap();
        self.watches.insert(name.into(), watch);
    }

    /// Calls until the node would wait, and checks all watches against its map. Returns the bytes of the calls and the
    /// topics whose watches were woken.
    fn follow(&mut self, node: &Node) -> (usize, Vec<String>) {
        let mut bytes = 0;
        loop {
            let question = self.topics.question(true).unwrap();
            let delta = node.answer(&question.request).unwrap();
            if question.request.waits && delta.is_empty() {
                break;
            }
            let answer = postcard::to_vec(&delta).unwrap();
            assert!(answer.len() < FollowLeaders::MAX_RESPONSE);
            bytes += postcard::to_vec(&question.request).unwrap().len() + answer.len();
            self.topics
                .apply(&question, postcard::from_bytes(&answer).unwrap());
        }
        let mut woken = Vec::new();
        for (name, watch) in &mut self.watches {
            woken.extend(watch.has_changed().unwrap().then(|| name.clone()));
            let known = watch.borrow_and_update();
            let generation = known.generation;
            assert!(
                **known
                    == TopicLeaders {
                        generation,
                        ..node.leaders(name)
                    },
                "{name}"
            );
        }
        (bytes, woken)
    }
}

#[test]
fn the_bytes_of_a_call_stay_the_same() {
    let mut request = Request {
        oldest: 8,
        newest: 9,
        waits: true,
        names: "t ".into(),
        runs: Vec::new(),
    };
    let ids = [0, 1, 2, 7, 9, 10].map(TopicId);
    request.set_ids(ids.into_iter());
    assert!(request.ids().eq(ids));
    assert_eq!(
        postcard::to_vec(&request).unwrap(),
        b"\x08\x09\x01\x02t \x03\0\x03\x04\x01\x01\x02"
    );
    let delta = Delta {
        generation: 10,
        topics: vec![
            (0, Change::Whole(TopicId(11), vec![(None, LeaderEpoch(3))])),
            (1, Change::Moved(vec![(5, (Some(2), LeaderEpoch(4)))])),
            (2, Change::Deleted),
            (3, Change::Postponed),
        ],
        endpoints: BTreeMap::from([(2, BTreeMap::new())]),
    };
    assert_eq!(
        postcard::to_vec(&Some(delta)).unwrap(),
        b"\x01\x0a\x04\0\x01\x0b\x01\0\x03\x01\0\x01\x05\x01\x02\x04\x02\x02\x03\x03\x01\x02\0"
    );
}

#[test]
fn one_leader_change_costs_a_few_bytes_whatever_the_client_watches() {
    for (topics, partitions) in [(1, 16_000), (1_000, 16)] {
        let mut node = Node::new();
        (0..topics).for_each(|number| node.create(&format!("t{number}"), partitions));
        let mut watcher = Watcher::of(&node);
        node.elect("t0", 2);
        let (bytes, woken) = watcher.follow(&node);
        assert!(bytes < 100, "{bytes} bytes");
        assert_eq!(woken, ["t0"]);
    }
}

#[test]
fn changes_of_no_watched_leader_or_endpoint_end_no_wait() {
    let mut node = Node::new();
    node.create("t", 2);
    let mut watcher = Watcher::of(&node);
    node.apply(PartitionCommand::SetNodeWeight {
        node: 1,
        weight: Some(50),
    });
    node.apply(PartitionCommand::SetReplicationFactor {
        topic: TopicId(0),
        replication_factor: 2,
    });
    node.create("other", 1);
    node.elect("other", 2);
    // More than the history of all changes holds.
    for in_sync in [&[1, 2][..], &[1, 2, 3]].repeat(HISTORY_COMMANDS + 1) {
        node.change("t", Some(1), in_sync);
    }
    assert_eq!(watcher.follow(&node), (0, Vec::new()));
}

#[test]
fn watches_follow_every_kind_of_change() {
    let mut node = Node::new();
    ["a", "b", "c"].iter().for_each(|name| node.create(name, 2));
    let mut watcher = Watcher::of(&node);
    let mut check = |change: fn(&mut Node), woken: &[&str]| {
        change(&mut node);
        assert_eq!(watcher.follow(&node).1, woken);
    };
    check(|node| node.register(2, 9001), &[]);
    check(|node| node.elect("b", 2), &["b"]);
    check(|node| node.register(2, 9002), &["b"]);
    check(|node| node.change("b", None, &[2]), &["b"]);
    check(|node| node.register(1, 9001), &["a", "b", "c"]);
    let grow = |node: &mut Node| {
        let topic = TopicId(0);
        let assignment = vec![vec![3, 2, 1]];
        node.apply(PartitionCommand::AddPartitions {
            topic,
            first: 2,
            assignment,
        });
    };
    check(grow, &["a"]);
    check(|node| node.delete("c"), &["c"]);
    check(|node| node.elect("a", 2), &["a"]);
    check(|node| node.create("c", 1), &["c"]);
    let replace = |node: &mut Node| {
        node.delete("a");
        node.create("a", 5);
    };
    check(replace, &["a"]);
    let hide = |node: &mut Node| {
        node.elect("a", 3);
        node.delete("b");
        node.compact();
    };
    check(hide, &["a", "b"]);
}

#[test]
fn changes_that_exceed_one_answer_arrive_in_several() {
    let mut node = Node::new();
    (0..6).for_each(|number| node.create(&format!("t{number}"), 16_384));
    let mut watcher = Watcher::of(&node);
    node.elect("t5", 2);
    node.compact();
    let first = node.answer(&watcher.topics.question(true).unwrap().request);
    assert_eq!(first.unwrap().topics.last(), Some(&(5, Change::Postponed)));
    assert_eq!(watcher.follow(&node).1, ["t5"]);
}

#[test]
fn a_node_that_lags_takes_no_watch_back() {
    let mut node = Node::new();
    ["a", "b"].iter().for_each(|name| node.create(name, 1));
    let lagging = node.clone();
    ["a", "b"].iter().for_each(|name| node.elect(name, 2));
    let mut watcher = Watcher::default();
    watcher.watch(&node, "a");
    watcher.watch(&lagging, "a");
    watcher.watch(&lagging, "b");
    assert_eq!(
        lagging.answer(&watcher.topics.question(true).unwrap().request),
        None
    );
    assert_eq!(watcher.follow(&node).1, ["b"]);
}

#[test]
fn an_answer_about_a_deleted_topic_leaves_its_successor_alone() {
    let mut node = Node::new();
    node.create("t", 1);
    let mut watcher = Watcher::of(&node);
    let question = watcher.topics.question(true).unwrap();
    node.delete("t");
    node.create("t", 2);
    watcher.watch(&node, "t");
    assert!(watcher.topics.is_request_outdated());
    node.elect("t", 2);
    watcher
        .topics
        .apply(&question, node.answer(&question.request).unwrap());
    assert_eq!(watcher.watches["t"].borrow().partition_count(), 2);
    assert_eq!(watcher.follow(&node).1, ["t"]);
}

/// Reaches the limit "topics that one `Client` follows".
#[test]
fn at_the_limit_a_topic_without_a_watch_makes_room() {
    let mut node = Node::new();
    let mut topics = Followed::default();
    node.create("t", 1);
    let named = |number: usize| TopicLeaders {
        topic: format!("{number:0249}"),
        id: None,
        ..node.leaders("t")
    };
    let mut watches = Vec::from_iter((0..MAX_TOPICS).map(|number| topics.insert(named(number)).unwrap()));
    assert_eq!(
        topics.insert(named(MAX_TOPICS)).unwrap_err().code(),
        "too-many-watched-topics"
    );
    watches.pop();
    topics.insert(named(MAX_TOPICS)).unwrap();
    let mut request = topics.question(true).unwrap().request;
    assert!(postcard::to_vec(&request).unwrap().len() < FollowLeaders::MAX_REQUEST);
    assert!(Interest::new(&request).is_ok());
    request.runs = vec![(u64::MAX - 1, u32::MAX); 2];
    assert_eq!(
        Interest::new(&request).unwrap_err().code,
        "too-many-watched-topics"
    );
}

#[tokio::test(start_paused = true)]
async fn a_call_waits_for_a_change_of_a_leader_or_for_a_minute() {
    let mut node = Node::new();
    let published = Arc::new(Published::new());
    node.create("t", 1);
    let request = Watcher::of(&node).topics.question(true).unwrap().request;
    let second = Duration::from_secs(1);
    for (leader, waited) in [(1, FOLLOW_WAIT), (2, second)] {
        let began = Instant::now();
        // In the first round the node lags until then.
        let change = async {
            sleep(second).await;
            node.change("t", Some(leader), &[1, 2]);
            published.publish(&node.0);
        };
        let (answer, ()) = tokio::join!(server::follow(Arc::clone(&published), request.clone()), change);
        let delta = answer.unwrap().unwrap();
        assert_eq!((began.elapsed(), delta.generation), (waited, node.0.generation()));
        assert_eq!(delta.is_empty(), leader == 1);
    }
}
