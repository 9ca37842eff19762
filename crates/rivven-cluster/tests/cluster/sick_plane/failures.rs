//! Replicas that fail, and leaders that resign, while their nodes run.

use rivven_cluster::{HealthState, Lapsed};

use super::*;
use crate::common::problem;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn followers_may_loop_in_any_number_of_partitions() {
    let group = Group::start(3, |_| {}).await;
    group.create(TopicSpec::new(600)).await;
    group.served(600).await;
    let following = || {
        group
            .planes
            .iter()
            .map(|plane| plane.disk().following)
            .sum::<usize>()
    };
    group.until("every follower loops", || following() == 1_200).await;
    group.nodes[2].shutdown().await;
    assert_eq!(
        group.planes[2].disk().following,
        0,
        "every loop has run to its end"
    );
    group.served(600).await;
}

/// Provokes and resolves `replica-failed`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_panic_fails_the_replica_until_its_cause_is_gone() {
    let group = Group::start(3, |_| {}).await;
    let sick = [("lead", Fault::Panic), ("follow", Fault::Panic)];
    group.planes[0].disk().faults.extend(sick);
    group.create(TopicSpec::new(9)).await;
    group.served(9).await;
    let names_cause = || {
        problem(&group.nodes[0], "replica-failed").is_some_and(|text| text.contains("panicked: no such file"))
    };
    group.until("the status names the panic", names_cause).await;
    group.planes[0].disk().faults.clear();
    group.whole().await;
    assert!(
        group.planes[0].serving().is_empty(),
        "it gets no leaders for a while"
    );
    let no_hold = [("leader-return-hold-ms".to_owned(), Some("0".to_owned()))];
    group.nodes[1]
        .partitions()
        .configure(no_hold.into())
        .await
        .unwrap();
    group
        .until("it leads again", || !group.planes[0].serving().is_empty())
        .await;
}

/// Provokes and resolves `duty-hung`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hung_lead_is_reported_and_then_gives_way() {
    let group = Group::start(3, |disk| disk.duty_timeout = Some(Duration::from_secs(8))).await;
    group.planes[0].disk().faults.insert("lead", Fault::Hang);
    // More hung calls than may begin at once.
    group.create(TopicSpec::new(210)).await;
    let names_call =
        || problem(&group.nodes[0], "duty-hung").is_some_and(|text| text.contains("`lead` of t/"));
    group.until("the status names the call", names_call).await;
    assert_ne!(group.nodes[0].health().await.state, HealthState::Healthy);
    group.planes[0].disk().faults.clear();
    group.served(210).await;
    group.whole().await;
    let failure = group.planes[0].disk().failures[0].clone();
    assert_eq!((failure.cause, failure.is_last_copy), (FailureCause::Hang, false));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_program_resigns_a_leadership_and_fails_a_replica() {
    let group = Group::start(3, |_| {}).await;
    group.create(TopicSpec::new(1)).await;
    let leader = async || {
        group.served(1).await;
        let serving = || (0..3).find_map(|at| Some((at, group.planes[at].serving().pop()?)));
        let mut found = None;
        group
            .until("a leader", || found.insert(serving()).is_some())
            .await;
        found.flatten().unwrap()
    };
    let (first, lead) = leader().await;
    lead.resign().await.unwrap();
    assert_eq!(lead.check(), Err(Lapsed::Released));
    let (second, lead) = leader().await;
    assert_ne!(first, second);
    assert_eq!(group.in_sync(second, 0).len(), 3);

    let node = &group.nodes[second];
    let recorded = node.downgrade().fail_replica(lead.replica(), "bad\nchecksum");
    assert_eq!(lead.check(), Err(Lapsed::Failed), "before the future is polled");
    recorded.await.unwrap();
    assert!(!group.in_sync(second, 0).contains(&node.node_id()));
    let (third, successor) = leader().await;
    assert!(
        third != first && third != second,
        "a replica that has resigned comes last"
    );
    let refused = successor.report(&successor.replicas()).await.unwrap_err();
    assert_eq!(refused.code(), "replica-failed");
    group
        .until("a repair is tried", || {
            !group.planes[second].disk().failures.is_empty()
        })
        .await;
    assert!(
        problem(node, "replica-failed")
            .unwrap()
            .contains("t/0 has failed: bad checksum")
    );
    group.planes[second].disk().is_mended = true;
    group.whole().await;
    assert_eq!(lead.check(), Err(Lapsed::Failed), "for ever");
    assert_eq!(group.planes[second].count("close"), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_copy_leads_again_after_a_panic_and_a_close_is_repeated() {
    let group = Group::start(1, |disk| {
        disk.faults = [("lead", Fault::Panic), ("close", Fault::Panic)].into()
    })
    .await;
    let node = &group.nodes[0];
    let plane = &group.planes[0];
    group.create(TopicSpec::new(1).replication_factor(1)).await;
    group
        .until("a repair is tried", || !plane.disk().failures.is_empty())
        .await;
    assert!(plane.disk().failures[0].is_last_copy);
    let named = async {
        while !format!("{:?}", node.health().await).contains("t/0 on node 1 has failed") {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(crate::common::TIMEOUT, named).await.unwrap();
    plane.disk().faults.remove("lead");
    group.served(1).await;
    node.partitions().delete_topic("t").await.unwrap();
    tokio::time::sleep(Duration::from_millis(300)).await;
    plane.disk().faults.clear();
    group.until("it is closed", || plane.disk().logs.is_empty()).await;
}
