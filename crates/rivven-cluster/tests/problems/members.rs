//! Problems of members and their data directories.

use std::time::Duration;

use cluster_rig::{Machine, Rig};
use rivven_cluster::{
    disk,
    keys::Refusal,
    membership::{MemberChange, MemberRefusal},
    monitoring::ProblemKind,
    transport::methods,
};
use tokio::time::sleep;

use crate::operator::{Operator as _, healthy_cluster, mentions};

methods! {
    /// Request to join, with the answer of a leader that refuses it.
    Refuse = 0x0130, "raft.membership", Client, 4 << 10 => 4 << 10, () => (u8, MemberRefusal);
}

/// Problems that `node` reports in its own status.
fn own_problems(rig: &Rig, node: u64) -> Vec<ProblemKind> {
    let problems = rig.node(node).status().problems;
    problems.iter().map(|problem| problem.kind().unwrap()).collect()
}

/// Provokes and resolves `instance-differs`, `instance-fenced`.
#[tokio::test(start_paused = true)]
async fn a_lost_disk_and_its_return_are_not_blamed_on_another_process() {
    let mut rig = healthy_cluster(3).await;
    let old = rig.restart_on(Machine::new(3)).await;
    sleep(Duration::from_secs(10)).await;
    assert_eq!(own_problems(&rig, 3), [ProblemKind::InstanceDiffers]);
    for asked in [1, 3] {
        let found = rig.finds(asked, ProblemKind::InstanceDiffers).await;
        assert_eq!(found.command, "rivven-node member replace 3");
    }
    rig.change_members(MemberChange::Replace { node: 3 }).await;
    rig.healthy().await;

    let new = rig.restart_on(old).await;
    sleep(Duration::from_secs(15)).await;
    assert_eq!(own_problems(&rig, 3), [ProblemKind::InstanceFenced]);
    for asked in [1, 3] {
        assert_eq!(rig.finds(asked, ProblemKind::InstanceFenced).await.nodes, [3]);
    }
    rig.restart_on(new).await;
    rig.healthy().await;
}

#[tokio::test(start_paused = true)]
async fn a_certificate_alone_does_not_let_a_node_join() {
    let mut rig = Rig::simulated(3);
    // As if the certificate of node 4 had been issued after `cert init`.
    for node in 1..=4 {
        let permit = rig.tls_dir(node).join("founding.permit");
        let text = std::fs::read_to_string(&permit).unwrap();
        std::fs::write(&permit, text.replace("nodes 1,2,3,4", "nodes 1,2,3")).unwrap();
    }
    for node in 1..=3 {
        rig.boot(node).await;
    }
    rig.healthy().await;

    rig.boot(4).await;
    let found = rig.finds(1, ProblemKind::NotLetIn).await;
    assert!(
        found.message.contains("rivven-node member add 4"),
        "{}",
        found.message
    );
    // Another leader refuses it too.
    for node in 1..=3 {
        rig.restart(node).await;
    }
    sleep(Duration::from_secs(30)).await;
    assert_eq!(own_problems(&rig, 4), [ProblemKind::NotLetIn]);

    rig.change_members(MemberChange::Add { node: 4, role: None })
        .await;
    rig.node(4).wait_ready(Duration::from_secs(30)).await.unwrap();
    rig.healthy().await;
}

#[tokio::test(start_paused = true)]
async fn the_names_of_cert_init_outlast_its_files() {
    let mut rig = healthy_cluster(3).await;
    for node in 1..=3 {
        std::fs::remove_file(rig.tls_dir(node).join("founding.permit")).unwrap();
        rig.restart(node).await;
    }
    rig.boot(4).await;
    rig.node(4).wait_ready(Duration::from_secs(30)).await.unwrap();
}

/// Provokes and resolves `superseded`.
#[tokio::test(start_paused = true)]
async fn an_old_copy_of_a_data_directory_is_named() {
    let mut rig = healthy_cluster(3).await;
    let dir = rig.data_dir(3);
    let copy = || {
        let paths = disk::names(&dir).unwrap().into_iter().map(|name| dir.join(name));
        let identity = paths.filter(|path| path.file_stem().is_some_and(|stem| stem == "identity"));
        identity
            .map(|path| (disk::read(&path, 1 << 20).unwrap(), path))
            .collect::<Vec<_>>()
    };
    let old = copy();
    rig.restart(3).await;
    rig.restart(3).await;
    rig.healthy().await;
    for (files, is_old) in [(old, true), (copy(), false)] {
        rig.kill(3).await;
        for (bytes, path) in files {
            disk::replace(&path, &bytes, 0o600).unwrap();
        }
        rig.boot(3).await;
        if is_old {
            rig.finds(1, ProblemKind::Superseded).await;
        }
    }
    rig.healthy().await;
}

/// Provokes and resolves `member-removed`.
#[tokio::test(start_paused = true)]
async fn a_removed_node_is_told_how_to_return() {
    let mut rig = healthy_cluster(4).await;
    rig.change_members(MemberChange::Remove { node: 4 }).await;
    let found = rig.finds(4, ProblemKind::MemberRemoved).await;
    assert_eq!(found.command, "rivven-node member add 4");
    rig.change_members(MemberChange::Add { node: 4, role: None })
        .await;
    rig.restart_on(Machine::new(4)).await;
    rig.healthy().await;
}

/// Provokes and resolves `member-stopping`.
#[tokio::test(start_paused = true)]
async fn a_node_that_stops_is_not_counted() {
    let mut rig = healthy_cluster(3).await;
    let (_, health) = tokio::join!(
        rig.node(3).shutdown(),
        rig.until(1, |health| mentions(health, ProblemKind::MemberStopping))
    );
    assert_eq!(health.tolerance.failures, Some(0));
    rig.restart(3).await;
    rig.healthy().await;
}

/// Provokes and resolves `too-many-members`.
#[tokio::test(start_paused = true)]
async fn a_full_cluster_admits_a_node_after_another_was_removed() {
    let mut rig = healthy_cluster(1).await;
    for node in 3..130 {
        rig.change_members(MemberChange::Add { node, role: None }).await;
    }
    rig.boot(2).await;
    rig.until(2, |health| mentions(health, ProblemKind::TooManyMembers))
        .await;
    rig.change_members(MemberChange::Remove { node: 3 }).await;
    rig.node(2).wait_ready(Duration::from_secs(90)).await.unwrap();
    rig.finds(2, ProblemKind::LimitNearlyReached).await;
}

/// Provokes and resolves `not-let-in`.
#[tokio::test(start_paused = true)]
async fn a_refusal_of_a_later_release_is_shown() {
    let mut rig = healthy_cluster(1).await;
    let refusal = || MemberRefusal::Refused(Refusal::new("closed", "the cluster is closed; restart node 1"));
    rig.node(1)
        .router()
        .register::<Refuse, _, _>(move |_, ()| async move { Ok((3, refusal())) });
    rig.boot(2).await;
    let found = rig.finds(2, ProblemKind::NotLetIn).await;
    assert!(found.message.contains("restart node 1"), "{found:?}");
    rig.restart(1).await;
    rig.healthy().await;
}
