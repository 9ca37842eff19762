//! Problems of members and their data directories.

use std::time::Duration;

use rivven_cluster::{Found, MemberChange, MemberRefusal, ProblemKind, Refusal, disk, transport::methods};
use tokio::time::sleep;

use crate::lab::{Disk, Lab, mentions};

methods! {
    /// Request to join, with the answer of a leader that refuses it.
    Refuse = 0x0130, "raft.membership", Client, 4 << 10 => 4 << 10, () => (u8, MemberRefusal);
}

/// Problems that `node` reports in its own status.
fn own_problems(lab: &Lab, node: u64) -> Vec<ProblemKind> {
    let problems = lab.node(node).status().problems;
    problems.iter().map(|problem| problem.kind().unwrap()).collect()
}

/// Provokes and resolves `instance-differs`, `instance-fenced`.
#[tokio::test(start_paused = true)]
async fn a_lost_disk_and_its_return_are_not_blamed_on_another_process() {
    let mut lab = Lab::cluster(3).await;
    let old = lab.swap_disk(3, Disk::empty()).await;
    sleep(Duration::from_secs(10)).await;
    assert_eq!(own_problems(&lab, 3), [ProblemKind::InstanceDiffers]);
    for asked in [1, 3] {
        let found = lab.finds(asked, ProblemKind::InstanceDiffers).await;
        assert_eq!(found.command, "rivven-node member replace 3");
    }
    lab.change_members(MemberChange::Replace { node: 3 }).await;
    lab.healthy().await;

    let new = lab.swap_disk(3, old).await;
    sleep(Duration::from_secs(15)).await;
    assert_eq!(own_problems(&lab, 3), [ProblemKind::InstanceFenced]);
    for asked in [1, 3] {
        assert_eq!(lab.finds(asked, ProblemKind::InstanceFenced).await.nodes, [3]);
    }
    lab.swap_disk(3, new).await;
    lab.healthy().await;
}

/// Provokes and resolves `superseded`.
#[tokio::test(start_paused = true)]
async fn an_old_copy_of_a_data_directory_is_named() {
    let mut lab = Lab::cluster(3).await;
    let dir = lab.disks[&3].data_dir();
    let copy = || {
        let paths = disk::names(&dir).unwrap().into_iter().map(|name| dir.join(name));
        let identity = paths.filter(|path| path.file_stem().is_some_and(|stem| stem == "identity"));
        identity
            .map(|path| (disk::read(&path, 1 << 20).unwrap(), path))
            .collect::<Vec<_>>()
    };
    let old = copy();
    lab.restart(3).await;
    lab.restart(3).await;
    lab.healthy().await;
    for (files, is_old) in [(old, true), (copy(), false)] {
        lab.kill(3).await;
        for (bytes, path) in files {
            disk::replace(&path, &bytes, 0o600).unwrap();
        }
        lab.start(3).await;
        if is_old {
            lab.finds(1, ProblemKind::Superseded).await;
        }
    }
    lab.healthy().await;
}

/// Provokes and resolves `member-removed`.
#[tokio::test(start_paused = true)]
async fn a_removed_node_is_told_how_to_return() {
    let mut lab = Lab::cluster(4).await;
    lab.change_members(MemberChange::Remove { node: 4 }).await;
    let found = lab.finds(4, ProblemKind::MemberRemoved).await;
    assert_eq!(found.command, "rivven-node member add 4");
    lab.change_members(MemberChange::Add { node: 4, role: None })
        .await;
    lab.swap_disk(4, Disk::empty()).await;
    lab.healthy().await;
}

/// Provokes and resolves `member-stopping`.
#[tokio::test(start_paused = true)]
async fn a_node_that_stops_is_not_counted() {
    let mut lab = Lab::cluster(3).await;
    let (_, health) = tokio::join!(
        lab.node(3).shutdown(),
        lab.until(1, |health| mentions(health, ProblemKind::MemberStopping))
    );
    assert_eq!(health.tolerance.failures, Some(0));
    lab.restart(3).await;
    lab.healthy().await;
}

/// Provokes and resolves `too-many-members`.
#[tokio::test(start_paused = true)]
async fn a_full_cluster_admits_a_node_after_another_was_removed() {
    let mut lab = Lab::cluster(1).await;
    lab.config(1).founding.found = Found::Never;
    lab.restart(1).await;
    lab.healthy().await;
    for node in 3..130 {
        lab.change_members(MemberChange::Add { node, role: None }).await;
    }
    lab.start(2).await;
    lab.until(2, |health| mentions(health, ProblemKind::TooManyMembers))
        .await;
    lab.change_members(MemberChange::Remove { node: 3 }).await;
    lab.node(2).wait_ready(Duration::from_secs(90)).await.unwrap();
    lab.finds(2, ProblemKind::LimitNearlyReached).await;
}

/// Provokes and resolves `not-let-in`.
#[tokio::test(start_paused = true)]
async fn a_refusal_of_a_later_release_is_shown() {
    let mut lab = Lab::cluster(1).await;
    let refusal = || MemberRefusal::Refused(Refusal::new("closed", "the cluster is closed; restart node 1"));
    lab.node(1)
        .router()
        .register::<Refuse, _, _>(move |_, ()| async move { Ok((3, refusal())) });
    lab.start(2).await;
    let found = lab.finds(2, ProblemKind::NotLetIn).await;
    assert!(found.message.contains("restart node 1"), "{found:?}");
    lab.config(1).founding.found = Found::Never;
    lab.restart(1).await;
    lab.healthy().await;
}
