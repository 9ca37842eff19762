//! Groups on real sockets, with certificates.
#![allow(clippy::unwrap_used, reason = "helpers of tests fail by panicking")]

#[path = "../examples/workers.rs"]
mod workers;

use std::{path::Path, time::Duration};

use cluster_rig::{Rig, TIMEOUT};
use futures_util::future::join_all;
use rivven_admin::MetricsRecorder;
use rivven_cluster::{
    Client, ClientConfig, Cluster, Profile, TopicSpec,
    identity::{KeyGrant, KeyGrants, Label, SanTemplate, issue_client},
    simulation,
    topics::TopicChange,
};
use rivven_group::{
    Assignment, Claim, Group, GroupError, Groups, MemberId, Offset, PartitionId, Subscription, Worker,
};
use tokio::time::{sleep, timeout};

fn new_rig(founders: u64) -> Rig {
    let mut rig = Rig::new(founders);
    // A busy machine would not renew the short lease of a local coordinator in time.
    rig.configure(|config| config.profile = Profile::Lan);
    rig
}

async fn start() -> (Rig, Cluster) {
    let rig = new_rig(1);
    let node = rig.start(1).await;
    rivven_group::serve(&node).unwrap();
    node.wait_ready(TIMEOUT).await.unwrap();
    let group = Groups::from(&node).group("any").unwrap();
    let nobody = MemberId::new("nobody");
    let coordinated = async { while group.leave(&nobody, false).await.is_err() {} };
    timeout(TIMEOUT, coordinated).await.unwrap();
    (rig, node)
}

/// Client whose certificate grants only the keys of the group `billing`.
async fn client(dir: &Path, name: &str, may_write: bool) -> Client {
    let certs = dir.join("certs");
    let prefix = "rivven/groups/billing/".into();
    let grants = KeyGrants::new(vec![KeyGrant { prefix, may_write }]).unwrap();
    issue_client(&certs, Label::new(name).unwrap(), &SanTemplate::default(), grants).unwrap();
    let mut config = ClientConfig::dev(dir).unwrap();
    config.tls_dir = certs.join(format!("client-{name}"));
    Client::connect(config).await.unwrap()
}

/// A session that a busy machine does not end.
fn with_long_session(subscription: Subscription) -> Subscription {
    subscription.session(TIMEOUT)
}

async fn next(worker: &mut Worker) -> Claim {
    timeout(TIMEOUT, worker.next()).await.unwrap().unwrap()
}

#[track_caller]
fn code<T: std::fmt::Debug>(result: Result<T, GroupError>) -> String {
    result.unwrap_err().code().to_owned()
}

#[test]
fn the_example_runs() {
    workers::main().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_certificate_opens_only_its_own_group() {
    let (rig, node) = start().await;
    let writer = client(rig.path(), "writer", true).await;
    let reader = client(rig.path(), "reader", false).await;
    let writer = Groups::from(&writer);
    let reader = Groups::from(&reader);
    let shards = || with_long_session(Subscription::shards(1));
    let mut worker = writer.group("billing").unwrap().join(shards()).await.unwrap();
    let claim = next(&mut worker).await;
    claim.commit(7).await.unwrap();

    let other = writer.group("billing-2").unwrap();
    assert_eq!(code(other.join(shards()).await), "group-not-allowed");
    assert!(other.offsets().await.is_err() && other.delete().await.is_err() && writer.list().await.is_err());
    let watched = reader.group("billing").unwrap();
    assert_eq!(code(watched.join(shards()).await), "group-not-allowed");
    let member = watched.describe().await.unwrap().remove(0);
    let id = MemberId::new(member.name);
    let offsets = [(claim.partition(), 9.into())];
    assert_eq!(code(watched.leave(&id, false).await), "group-not-allowed");
    assert!(
        watched
            .commit(&id, member.assignment.epoch, &offsets)
            .await
            .is_err()
    );
    assert_eq!(watched.offset(claim.partition()).await.unwrap(), Some(7.into()));
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_worker_follows_its_topic_and_hands_over_to_its_successor() {
    let (_rig, node) = start().await;
    let topics = node.partitions();
    let group = Groups::from(&node).group("billing").unwrap();
    let orders = || with_long_session(Subscription::topics(["orders"]));
    let mut old = group.join_as("ann", orders()).await.unwrap();
    let id = topics.create_topic("orders", TopicSpec::new(1)).await.unwrap();
    let first = next(&mut old).await;
    assert_eq!(
        (first.topic(), first.partition()),
        (Some("orders"), PartitionId::of(id, 0))
    );
    first.commit(Offset::new(5, "half")).await.unwrap();
    let grow = TopicChange {
        partitions: Some(2),
        ..TopicChange::default()
    };
    topics.change_topic("orders", grow).await.unwrap();
    // A claim that is dropped unasked comes again.
    drop(next(&mut old).await);
    assert_eq!(next(&mut old).await.partition().number, 1);

    let mut new = group.join_as("ann", orders()).await.unwrap();
    timeout(TIMEOUT, first.revoked()).await.unwrap();
    assert_eq!(code(old.next().await), "member-replaced");
    first.commit(6).await.unwrap();
    let token = first.token();
    drop(first);
    let claims = [next(&mut new).await, next(&mut new).await];
    assert!(claims[0].token() > token);
    assert_eq!(claims[0].offset().await.unwrap(), Some(6.into()));

    topics.delete_topic("orders").await.unwrap();
    topics.create_topic("orders", TopicSpec::new(1)).await.unwrap();
    assert_eq!(next(&mut new).await.offset().await.unwrap(), None);
    timeout(TIMEOUT, claims[0].revoked()).await.unwrap();
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_workers_with_a_handle_each_leave_slots_for_other_calls() {
    let (rig, node) = start().await;
    let client = rig.client().await;
    let mut workers = Vec::new();
    for batch in 0..10 {
        let join = async |_| {
            let group = Groups::from(&client).group(format!("idle-{batch}")).unwrap();
            group
                .join(Subscription::topics(["none"]).session(5 * TIMEOUT))
                .await
                .unwrap()
        };
        workers.extend(join_all((0..32).map(join)).await);
    }
    sleep(Duration::from_secs(1)).await;
    client.kv().put("key", "value").await.unwrap();
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_count_against_the_quota_of_their_client_and_the_room_of_the_cluster() {
    let (rig, node) = start().await;
    let set = async |key: &str, value: &str| {
        let settings = [(key.to_owned(), Some(value.to_owned()))].into();
        node.partitions().configure(settings).await.unwrap();
    };
    let ann = client(rig.path(), "ann", true).await;
    let bob = client(rig.path(), "bob", true).await;
    let [ann, bob, own] = [Groups::from(&ann), Groups::from(&bob), Groups::from(&node)]
        .map(|groups| groups.group("billing").unwrap());
    // Each topic has 100 bytes.
    let topics = |count: usize| {
        with_long_session(Subscription::topics(
            (0..count).map(|topic| format!("{topic:099}")),
        ))
    };
    let join = async |group: &Group, name: &str, count| {
        group
            .heartbeat(&MemberId::new(name), 0, Some(&topics(count)), None)
            .await
    };
    set("client-bytes", "25000").await;
    let first = join(&ann, "a1", 100).await.unwrap();
    join(&ann, "a2", 100).await.unwrap();
    let refused = join(&ann, "a3", 100).await.unwrap_err();
    assert!(refused.to_string().contains("`client-bytes`"), "{refused}");
    let a1 = MemberId::new("a1");
    let more = topics(150);
    assert_eq!(
        code(ann.heartbeat(&a1, first.epoch, Some(&more), None).await),
        "group-limit"
    );
    join(&bob, "b1", 100).await.unwrap();
    ann.leave(&MemberId::new("a2"), false).await.unwrap();
    join(&ann, "a3", 100).await.unwrap();

    set("total-bytes", "25000").await;
    let refused = join(&bob, "b2", 1).await.unwrap_err();
    assert!(refused.to_string().contains("`total-bytes`"), "{refused}");
    join(&ann, "a1", 100).await.unwrap();
    join(&own, "n1", 100).await.unwrap();
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_claim_that_is_never_given_up_is_taken_away() {
    let (_rig, node) = start().await;
    let group = Groups::from(&node).group("billing").unwrap();
    let shards = || with_long_session(Subscription::shards(2)).revoke_timeout(Duration::from_millis(500));
    let mut stuck = group.join(shards()).await.unwrap();
    let claims = [next(&mut stuck).await, next(&mut stuck).await];
    let taken = next(&mut group.join(shards()).await.unwrap()).await;
    assert_eq!(taken.partition(), claims[1].partition());
    assert_eq!(code(claims[1].commit(1).await), "member-fenced");
    claims[0].commit(1).await.unwrap();
    node.shutdown().await;
}

/// Joins as a protocol front would. Returns the epoch, and the offset 1 for each partition.
async fn join(group: &Group, member: &MemberId, shards: u32) -> (u32, Vec<(PartitionId, Offset)>) {
    let subscription = with_long_session(Subscription::shards(shards));
    let assignment = group
        .heartbeat(member, 0, Some(&subscription), None)
        .await
        .unwrap();
    let offsets = assignment
        .partitions
        .into_keys()
        .map(|partition| (partition, 1.into()));
    (assignment.epoch, offsets.collect())
}

/// Sends heartbeats until the member has `count` partitions.
async fn poll(group: &Group, member: &MemberId, epoch: u32, count: usize) -> Assignment {
    let polling = async {
        loop {
            match group.heartbeat(member, epoch, None, None).await.unwrap() {
                assignment if assignment.partitions.len() == count => return assignment,
                _ => sleep(Duration::from_millis(10)).await,
            }
        }
    };
    timeout(TIMEOUT, polling).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_front_serves_consumers_step_by_step() {
    let (_rig, node) = start().await;
    let group = Groups::from(&node).group("billing").unwrap();
    let ann = MemberId::named("ann", "1");
    let bob = MemberId::new("2");
    let (first, offsets) = join(&group, &ann, 200).await;
    let (waiting, _) = join(&group, &bob, 200).await;
    let kept = poll(&group, &ann, first, 100).await;
    let described = group.describe().await.unwrap().remove(1);
    assert_eq!(described.revoking.len(), 100);
    assert_eq!(described.host, Some(format!("node {}", node.node_id())));
    group.commit(&ann, first, &offsets).await.unwrap();
    assert_eq!(group.offsets().await.unwrap().len(), 200);
    assert_eq!(
        code(group.commit(&bob, waiting, &offsets[199..]).await),
        "member-fenced"
    );

    let owned: Vec<_> = kept.partitions.into_keys().collect();
    group
        .heartbeat(&ann, kept.epoch, None, Some(&owned))
        .await
        .unwrap();
    poll(&group, &bob, waiting, 100).await;
    assert_eq!(
        code(group.commit(&ann, kept.epoch, &offsets).await),
        "member-fenced"
    );
    let successor = MemberId::named("ann", "3");
    let shards = Subscription::shards(200);
    assert_eq!(
        code(group.heartbeat(&successor, 0, Some(&shards), None).await),
        "member-name-in-use"
    );
    assert_eq!(
        code(group.heartbeat(&bob, 0, None, None).await),
        "invalid-group-request"
    );
    group.leave(&bob, false).await.unwrap();
    assert_eq!(
        code(group.heartbeat(&bob, waiting, None, None).await),
        "unknown-group-member"
    );
    node.shutdown().await;
}

/// iggy#2352: offsets must not outlive their group.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_group_without_members_is_reset_or_deleted() {
    let (_rig, node) = start().await;
    let groups = Groups::from(&node);
    let group = groups.group("a").unwrap();
    let member = MemberId::new("1");
    let (epoch, offsets) = join(&group, &member, 10_001).await;
    groups.group("a-1").unwrap().reset(&offsets[..1]).await.unwrap();
    assert_eq!(groups.list().await.unwrap(), ["a", "a-1"]);
    assert_eq!(code(group.reset(&offsets).await), "group-not-empty");
    assert_eq!(code(group.delete().await), "group-not-empty");

    group.leave(&member, false).await.unwrap();
    group.reset(&offsets).await.unwrap();
    group.delete().await.unwrap();
    assert_eq!(
        code(group.commit(&member, epoch, &offsets[..1]).await),
        "unknown-group-member"
    );
    assert_eq!(groups.list().await.unwrap(), ["a-1"]);
    assert!(join(&group, &member, 1).await.0 > epoch && group.offsets().await.unwrap().is_empty());
    assert_eq!(code(groups.group("a/b")), "invalid-group-request");
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_that_never_reaches_the_raft_leader_gets_its_share() {
    let rig = new_rig(3);
    let mut nodes = Vec::new();
    for node in rig.founders() {
        nodes.push(rig.start(node).await);
    }
    for node in &nodes {
        rivven_group::serve(node).unwrap();
        node.wait_ready(TIMEOUT).await.unwrap();
    }
    let config = ClientConfig::dev(rig.path()).unwrap();
    let transport = config.open_transport().unwrap();
    transport.deny(nodes.first().unwrap().status().controller.unwrap());
    let client = simulation::connect(transport, &config.nodes).await.unwrap();
    let group = Groups::from(&client).group("billing").unwrap();
    let mut worker = group
        .join(with_long_session(Subscription::shards(1)))
        .await
        .unwrap();
    next(&mut worker).await.commit(1).await.unwrap();
    join_all(nodes.iter().map(Cluster::kill)).await;
}

/// One thread, so that the recorder gets nothing of other tests.
#[tokio::test]
async fn members_and_expired_sessions_are_in_the_metrics() {
    let recorder = MetricsRecorder::default();
    let _recording = metrics::set_default_local_recorder(&recorder);
    let (_rig, node) = start().await;
    let group = Groups::from(&node).group("billing").unwrap();
    let shows = async |line: &str| {
        while !recorder.render().lines().any(|shown| shown == line) {
            sleep(Duration::from_millis(5)).await;
        }
    };
    join(&group, &MemberId::new("lasting"), 1).await;
    let member = MemberId::new("brief");
    let brief = Subscription::shards(1).session(Duration::from_secs(1));
    group.heartbeat(&member, 0, Some(&brief), None).await.unwrap();
    for line in ["members 2", "expired_sessions_total 1", "members 1"] {
        timeout(TIMEOUT, shows(&format!("rivven_group_{line}")))
            .await
            .unwrap();
    }
    node.shutdown().await;
}

fn stalled(node: &Cluster) -> Option<String> {
    let mut problems = node.status().problems.into_iter();
    problems.find_map(|problem| (problem.code == "group-stalled").then_some(problem.message))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_worker_without_progress_loses_its_claims_and_returns_when_it_asks() {
    let (_rig, node) = start().await;
    let group = Groups::from(&node).group("billing").unwrap();
    let limit = Duration::from_secs(1);
    let shard = || Subscription::shards(1).session(3 * limit);
    let mut hung = group.join(shard().progress_timeout(limit)).await.unwrap();
    let claim = next(&mut hung).await;
    let mut other = group.join(shard()).await.unwrap();
    let taken = next(&mut other).await;
    assert!(taken.token() > claim.token());
    assert_eq!(
        code(claim.commit(1).await),
        code(Err::<(), _>(GroupError::Fenced))
    );
    drop((claim, taken));
    other.leave().await.unwrap();

    let claim = next(&mut hung).await;
    for _ in 0..30 {
        sleep(limit / 20).await;
        claim.note_progress();
    }
    claim.commit(2).await.unwrap();
    node.shutdown().await;
}

/// Provokes and resolves `group-stalled`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_worker_that_leaves_claims_untaken_is_named() {
    let (_rig, node) = start().await;
    let group = Groups::from(&node).group("billing").unwrap();
    let shards = Subscription::shards(2)
        .session(Duration::from_secs(6))
        .revoke_timeout(Duration::from_millis(500));
    let mut worker = group.join_as("ann", shards).await.unwrap();
    let _first = next(&mut worker).await;
    let until = async |is_named: bool| {
        while stalled(&node).is_some() != is_named {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(TIMEOUT, until(true)).await.unwrap();
    assert!(
        stalled(&node)
            .unwrap()
            .starts_with("worker ann of group billing leaves 1 of")
    );
    let _second = next(&mut worker).await;
    timeout(TIMEOUT, until(false)).await.unwrap();
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_session_of_a_worker_limits_the_pauses_of_its_client() {
    let (rig, node) = start().await;
    let config = ClientConfig::dev(rig.path()).unwrap();
    let transport = config.open_transport().unwrap();
    let client = simulation::connect(transport.clone(), &config.nodes)
        .await
        .unwrap();
    let group = Groups::from(&client).group("billing").unwrap();
    let _worker = group
        .join(with_long_session(Subscription::shards(1)))
        .await
        .unwrap();
    assert_eq!(transport.pause_limit().pause(Duration::MAX), TIMEOUT / 10);
    node.shutdown().await;
}
