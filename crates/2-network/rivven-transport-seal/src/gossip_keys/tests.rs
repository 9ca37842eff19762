//! Tests of the rotation decision, the keyring, and complete rotations.

mod simulation;

use std::{collections::BTreeMap, fs, sync::Arc, time::Duration};

use rivven_transport_rpc::{LocalIdentity, MemoryNetwork, Router, TaskGroup, Transport};
use rivven_types::{BootEpoch, ClusterId, InstanceId, NodeId};

use super::*;
use crate::datagram::{GossipKey, KeyRing};

fn made(byte: u8) -> GossipKey {
    GossipKey::from_bytes([byte; 32])
}

fn local(node: NodeId, boot_epoch: u64) -> LocalIdentity {
    LocalIdentity {
        boot_epoch: BootEpoch(boot_epoch),
        cluster: ClusterId::from_bytes([1; 16]),
        node,
        instance: InstanceId::from_bytes([node.to_le_bytes()[0]; 16]),
    }
}

const POLICY: RotationPolicy = RotationPolicy {
    interval: Duration::from_secs(100),
    grace: Duration::from_secs(5),
    urgent_wait: Duration::from_secs(10),
};

/// Checks a decision of [`plan`]. Each character of `members` is a member: `+` has the ring, `.` has not
/// answered, `o` is dead and has not answered, `-` has no keys, `?` has another ring.
#[track_caller]
fn check(ring: Option<&KeyRing>, members: &str, demand: KeyDemand, now_s: u64, expected: Option<KeyStep>) {
    let held = ring.map_or(Answer::Empty, |ring| Answer::Holds(ring.version()));
    let member = |kind| KeyMember {
        alive: kind != 'o',
        answer: match kind {
            '+' => held,
            '-' => Answer::Empty,
            '?' => Answer::Holds(KeyRing::bootstrap(made(99)).version()),
            _ => Answer::None,
        },
    };
    let members: Vec<KeyMember> = members.chars().map(member).collect();
    let planned = plan(ring, &members, demand, now_s * 1_000, &POLICY);
    assert_eq!(planned, expected, "at {now_s} s");
}

const CALM: KeyDemand = KeyDemand {
    by_hand: false,
    removals: 0,
};
const BY_HAND: KeyDemand = KeyDemand {
    by_hand: true,
    removals: 0,
};

#[test]
fn the_first_key_is_created_if_a_majority_and_all_live_members_have_none() {
    check(None, "--.", CALM, 0, None);
    check(None, "--o", CALM, 0, Some(KeyStep::Found));
    check(None, "-oo", CALM, 0, None);
    check(None, "--?", CALM, 0, None);
    check(None, "-", CALM, 0, Some(KeyStep::Found));
    check(None, "", CALM, 0, None);
}

#[test]
fn a_change_waits_for_every_live_member_and_a_majority_of_all() {
    let settled = KeyRing::bootstrap(made(1));
    let stage = Some(KeyStep::Stage { urgent: false });
    check(Some(&settled), "+++", CALM, 99, None);
    check(Some(&settled), "+++", CALM, 100, stage);
    check(Some(&settled), "++.", CALM, 100, None);
    check(Some(&settled), "++-", CALM, 100, None);
    check(Some(&settled), "++o", CALM, 100, stage);
    check(Some(&settled), "+oo", CALM, 100, None);
    let staged = settled.stage(made(2), 1, 100_000, 0, false);
    check(Some(&staged), "+++", CALM, 100, Some(KeyStep::Activate));
    check(Some(&staged), "++?", CALM, 1_000, None);
    let activated = staged.activate(1, 101_000);
    check(Some(&activated), "+++", CALM, 105, None);
    check(Some(&activated), "+++", CALM, 106, Some(KeyStep::Retire));
    check(Some(&activated), "++.", CALM, 1_000, None);
    let retired = activated.retire(1, 106_000);
    check(Some(&retired), "+++", CALM, 205, None);
    check(Some(&retired), "+++", CALM, 206, stage);
}

#[test]
fn a_request_or_a_removal_starts_one_immediate_rotation() {
    let removed = KeyDemand {
        by_hand: false,
        removals: 2,
    };
    let urgent = Some(KeyStep::Stage { urgent: true });
    let settled = KeyRing::bootstrap(made(1));
    check(Some(&settled), "+++", BY_HAND, 1, urgent);
    check(Some(&settled), "+++", removed, 1, urgent);
    let staged = settled.stage(made(2), 1, 1_000, 2, true);
    let activated = staged.activate(1, 2_000);
    check(Some(&activated), "+++", removed, 2, None);
    check(Some(&activated), "+++", BY_HAND, 2, urgent);
    check(Some(&activated.retire(1, 9_000)), "+++", removed, 9, None);
}

#[test]
fn an_urgent_rotation_waits_for_silent_members_for_a_limited_time_and_needs_a_majority() {
    let staged = KeyRing::bootstrap(made(1)).stage(made(2), 1, 1_000, 0, true);
    check(Some(&staged), "++.", BY_HAND, 10, None);
    check(Some(&staged), "++.", BY_HAND, 11, Some(KeyStep::Activate));
    check(Some(&staged), "+..", BY_HAND, 1_000, None);
}

#[test]
fn a_clock_that_is_set_back_does_not_stop_the_rotation() {
    let ring = KeyRing::create(made(1), 1, 1_000_000_000);
    check(Some(&ring), "+", CALM, 1_000_000, None);
    check(Some(&ring), "+", CALM, 999_950, None);
    check(Some(&ring), "+", CALM, 0, Some(KeyStep::Stage { urgent: false }));
}

fn keyring(ring: Option<&KeyRing>) -> Arc<KeyRingStore> {
    KeyRingStore::holding(ring.cloned(), None, TaskGroup::current())
}

/// Joins a node that serves `keyring`.
fn join(network: &MemoryNetwork, node: NodeId, keyring: &Arc<KeyRingStore>) -> Transport {
    let router = Router::new();
    keyring.serve(&router, |caller| CallerMembership {
        belongs: caller != 66,
        removals: 3,
    });
    network.join(local(node, 1), router).unwrap()
}

#[tokio::test(start_paused = true)]
async fn nodes_fetch_newer_rings_and_offer_their_own() {
    let network = MemoryNetwork::new();
    let old = KeyRing::bootstrap(made(1));
    let new = old.stage(made(2), 1, 0, 0, false).activate(1, 0);
    let one = keyring(Some(&old));
    let two = keyring(Some(&new));
    let none = keyring(None);
    let to_one = join(&network, 1, &one);
    let to_two = join(&network, 2, &two);
    let to_none = join(&network, 3, &none);
    assert!(
        one.fetch(&to_one, 3).await.unwrap(),
        "node 3 has none, node 1 has"
    );
    assert!(two.fetch(&to_two, 1).await.unwrap());
    assert_eq!(two.held().unwrap().version(), new.version());
    assert!(none.held().is_none());
    assert!(one.fetch(&to_one, 2).await.unwrap());
    assert_eq!(one.held().unwrap().version(), new.version());
    assert_eq!(one.keys().ring().unwrap().version(), new.version());
    // An offer of an older ring is answered with the version of the newer one.
    assert_eq!(one.offer(&to_one, 2, &old).await.unwrap(), new.version());
    assert_eq!(one.offer(&to_one, 3, &new).await.unwrap(), new.version());
    assert_eq!(none.held().unwrap().version(), new.version());
    drop(to_none);
    let removed = keyring(None);
    let from_removed = join(&network, 66, &removed);
    let refused = removed.fetch(&from_removed, 1).await.unwrap_err();
    assert_eq!(refused.code(), "node-removed");
    assert_eq!(
        removed.offer(&from_removed, 1, &old).await.unwrap_err().code(),
        "node-removed"
    );
}

#[tokio::test(start_paused = true)]
async fn keys_are_not_fetched_from_a_node_that_has_not_applied_all_removals() {
    let network = MemoryNetwork::new();
    // The nodes in these tests know of three removals, so the fourth removed node is unknown to them.
    let ring = KeyRing::bootstrap(made(1)).stage(made(2), 1, 0, 4, true);
    let known = KeyRing::bootstrap(made(1)).stage(made(2), 1, 0, 3, true);
    let behind = keyring(Some(&ring));
    let up_to_date = keyring(Some(&known));
    let asking = keyring(None);
    let _nodes = [join(&network, 1, &behind), join(&network, 2, &up_to_date)];
    let transport = join(&network, 3, &asking);
    let refused = asking.fetch(&transport, 1).await.unwrap_err();
    assert_eq!(refused.code(), "removals-not-applied");
    assert!(asking.held().is_none());
    assert!(asking.fetch(&transport, 2).await.unwrap());
    assert_eq!(asking.held().unwrap().version(), known.version());
}

#[tokio::test(start_paused = true)]
async fn a_starting_node_requests_keys_before_it_gossips_with_a_time_limit() {
    let network = MemoryNetwork::new();
    let old = KeyRing::bootstrap(made(1));
    let new = old.stage(made(2), 1, 0, 0, false).activate(1, 0);
    let tasks = TaskGroup::current();
    let late = keyring(Some(&old));
    let transport = join(&network, 1, &late);
    tasks.spawn(Arc::clone(&late).follow(transport, || vec![2], false));
    tokio::time::sleep(Duration::from_millis(300)).await;
    assert!(late.keys().ring().is_none(), "node 2 may have newer keys");
    let ahead = keyring(Some(&new));
    let _ahead = join(&network, 2, &ahead);
    tokio::time::sleep(Duration::from_millis(300)).await;
    assert_eq!(late.keys().ring().unwrap().version(), new.version());

    let first = keyring(Some(&old));
    let transport = join(&network, 4, &first);
    tasks.spawn(Arc::clone(&first).follow(transport, || vec![5], false));
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert_eq!(first.keys().ring().unwrap().version(), old.version());
    tasks.abort();
}

#[tokio::test(start_paused = true)]
async fn missing_keys_are_fetched_at_a_limited_rate() {
    let network = MemoryNetwork::new();
    let ring = KeyRing::bootstrap(made(1));
    let one = keyring(Some(&ring));
    let two = keyring(Some(&ring));
    let to_one = join(&network, 1, &one);
    let _to_two = join(&network, 2, &two);
    let tasks = TaskGroup::current();
    tasks.spawn(Arc::clone(&one).follow(to_one, || vec![1, 2], false));
    tokio::time::sleep(Duration::from_secs(2)).await;
    let before = network.stats();
    for _ in 0..1_000 {
        one.keys().report_missing();
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let calls = network.stats().sent - before.sent;
    assert!((10..=60).contains(&calls), "{calls} frames in ten seconds");
    two.adopt(ring.stage(made(2), 1, 0, 0, false)).await.unwrap();
    one.keys().report_missing();
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert_eq!(one.held().unwrap().version(), two.held().unwrap().version());
    tasks.abort();
}

/// Node 1 was away after it had acknowledged key 1, and returns when the others have dropped key 0. It can
/// open all of their datagrams, so it has no reason of its own to fetch keys.
#[tokio::test(start_paused = true)]
async fn a_node_with_an_outdated_ring_updates_it_without_a_controller() {
    let network = MemoryNetwork::new();
    let staged = KeyRing::bootstrap(made(1)).stage(made(2), 1, 0, 0, false);
    let retired = staged.activate(1, 0).retire(1, 0);
    let tasks = TaskGroup::current();
    let keyrings = [&staged, &retired, &retired, &retired, &retired].map(|ring| keyring(Some(ring)));
    for (node, keyring) in (1..).zip(&keyrings) {
        let transport = join(&network, node, keyring);
        let peers = || (1..=5).collect();
        tasks.spawn(Arc::clone(keyring).follow(transport, peers, node == 1));
    }
    tokio::time::sleep(Duration::from_secs(2)).await;
    for _ in 0..60 {
        keyrings[1].keys().report_missing();
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert_eq!(keyrings[0].held().unwrap().version(), retired.version());
    tasks.abort();
}

#[tokio::test]
async fn a_ring_is_kept_across_restarts_readable_by_its_owner_alone() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("gossip.keys");
    let open = |bootstrap| KeyRingStore::open(Some(path.clone()), bootstrap, TaskGroup::current());
    assert!(open(None).unwrap().held().is_none());
    let keyring = open(Some(made(1))).unwrap();
    assert!(keyring.keys().ring().is_none() && !path.exists());
    let ring = KeyRing::bootstrap(made(1)).stage(made(2), 1, 0, 0, false);
    assert!(keyring.adopt(ring.clone()).await.unwrap());
    assert!(!keyring.adopt(ring.clone()).await.unwrap());
    assert!(!keyring.adopt(KeyRing::bootstrap(made(1))).await.unwrap());
    #[cfg(unix)]
    {
        use std::os::unix::fs::PermissionsExt as _;
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    }
    let again = open(Some(made(1))).unwrap();
    assert_eq!(again.held().unwrap().version(), ring.version());
    #[cfg(unix)]
    {
        use std::os::unix::fs::PermissionsExt as _;
        fs::set_permissions(&path, fs::Permissions::from_mode(0o604)).unwrap();
        assert_eq!(open(None).unwrap_err().code(), "gossip-keys-exposed");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
    }
    let text = fs::read_to_string(&path).unwrap();
    fs::write(&path, &text[..text.len() - 1]).unwrap();
    assert_eq!(open(None).unwrap_err().code(), "gossip-keys-malformed");
    let missing = dir.path().join("no/such/gossip.keys");
    let keyring = KeyRingStore::open(Some(missing), None, TaskGroup::current()).unwrap();
    let refused = keyring.adopt(ring).await.unwrap_err();
    assert_eq!(
        (refused.code(), keyring.held().is_none()),
        ("gossip-keys-io", true)
    );
}

#[tokio::test(start_paused = true)]
async fn a_cluster_without_keys_creates_one_and_rotates_it() {
    let network = MemoryNetwork::new();
    let keyrings: Vec<_> = (0..3).map(|_| keyring(None)).collect();
    let transports: Vec<_> = (1..)
        .zip(&keyrings)
        .map(|(node, keyring)| join(&network, node, keyring))
        .collect();
    let mut rotation = KeyRotation::new();
    let mut now_ms = 1_000_000;
    let mut steps = Vec::new();
    for _ in 0..400 {
        let input = RotationInput {
            term: 4,
            now_ms,
            members: (1..=3).map(|node| (node, true)).collect::<BTreeMap<_, _>>(),
            demand: CALM,
            policy: POLICY,
        };
        let confirm = || async { true };
        let done = rotation
            .round(&keyrings[0], &transports[0], &input, confirm)
            .await;
        if !done.is_empty() {
            steps.push(done);
        }
        assert!(rotation.waiting_for(&keyrings[0], &input).is_empty());
        now_ms += 1_000;
    }
    let change = || {
        [
            vec![KeyStep::Stage { urgent: false }, KeyStep::Activate],
            vec![KeyStep::Retire],
        ]
    };
    let expected: Vec<_> = [vec![KeyStep::Found]]
        .into_iter()
        .chain((0..3).flat_map(|_| change()))
        .collect();
    assert_eq!(steps, expected);
    for keyring in &keyrings {
        assert_eq!(keyring.held().unwrap().current().epoch(), 4);
    }
}
