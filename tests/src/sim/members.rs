//! Removal of members, and their return with empty disks.

use std::time::Duration;

use rivven_raft::membership::{MemberChange, MemberOptions, MembershipView};
use tokio::time::{Instant, sleep};

use super::{cluster::Cluster, faults::Faults, host::Host};

/// Time limit of a membership change.
pub const CHANGE_TIME: Duration = Duration::from_secs(10);

/// Time limit for readmitting all members after all faults have ended.
const RESTORE_TIME: Duration = Duration::from_secs(60);

/// Interval at which the membership is checked.
pub const LOOK: Duration = Duration::from_millis(200);

/// Membership changes of a cluster.
#[derive(Clone, Debug)]
pub struct Members {
    cluster: Cluster,
    faults: Faults,
}

impl Members {
    /// Creates the changes for `cluster`; `faults` counts removed members.
    #[must_use]
    pub fn new(cluster: &Cluster, faults: &Faults) -> Self {
        Self {
            cluster: cluster.clone(),
            faults: faults.clone(),
        }
    }

    /// Asks the node on `asked` to remove `gone`, whose process continues to run.
    pub async fn remove(&self, asked: &Host, gone: &Host, force: Option<&str>) {
        let node = gone.id();
        gone.retire();
        self.cluster
            .world()
            .trace
            .event(format_args!("node {} is asked to remove {node}", asked.id()));
        change(asked, MemberChange::Remove { node }, force).await;
    }

    /// Readmits all removed nodes with empty disks, and waits until all nodes are members.
    pub async fn restore(&self) {
        if let Some(last) = self.restore_within(RESTORE_TIME).await {
            let text = format!(
                "liveness: nodes are still not members {RESTORE_TIME:?} after all faults have ended: {last:?}"
            );
            self.cluster.world().trace.violation(text);
        }
    }

    /// Readmits all removed nodes, for at most `within`. Returns the last known membership if that fails, which other
    /// faults may cause.
    pub async fn restore_within(&self, within: Duration) -> Option<Option<MembershipView>> {
        let deadline = Instant::now() + within;
        let mut last = None;
        while Instant::now() < deadline {
            if let Some(view) = view(&self.cluster).await {
                for host in self.cluster.hosts() {
                    if host.is_retired() {
                        self.readmit(host, &view).await;
                    }
                }
                if self.is_complete(&view) {
                    return None;
                }
                last = Some(view);
            }
            sleep(LOOK).await;
        }
        Some(last)
    }

    fn is_complete(&self, view: &MembershipView) -> bool {
        let takes_part = |host: &Host| {
            let member = view.member(host.id());
            !host.is_retired() && member.is_some_and(|member| member.lives && !member.leaving)
        };
        view.next.is_none() && view.holds.is_empty() && self.cluster.hosts().iter().all(takes_part)
    }

    /// Readmits a node that may have been removed, depending on the leader's view.
    ///
    /// The disk is wiped only once, because the view may be outdated, and the promises of a readmitted node must not
    /// be lost.
    async fn readmit(&self, host: &Host, view: &MembershipView) {
        let node = host.id();
        if !view.removed.contains(&node) {
            // The removal was not committed or is in progress, or the node was already readmitted.
            if view.member(node).is_some_and(|member| !member.leaving) && view.next.is_none() {
                host.takes_part();
            }
            return;
        }
        if !host.is_emptied() {
            host.kill().await;
            if host.is_on() {
                // Another task has just restarted the machine.
                return;
            }
            self.faults.count(|counts| counts.removals += 1);
            host.empty();
        }
        let Some(leader) = self.cluster.leader() else {
            return;
        };
        change(&leader, MemberChange::Add { node, role: None }, None).await;
        self.cluster.boot(host).await;
    }
}

/// Requests a membership change. Returns whether it was completed.
pub async fn change(asked: &Host, change: MemberChange, force: Option<&str>) -> bool {
    let Some((node, tasks)) = asked.node() else {
        return false;
    };
    let options = MemberOptions {
        force: force.map(str::to_owned),
        wait: CHANGE_TIME,
    };
    // The change may fail because of other faults, and is cancelled when the asked process ends.
    let changing = tasks.spawn(async move { node.change_membership(change, options).await });
    matches!(changing.await, Ok(Some(Ok(changed))) if changed.finished)
}

async fn view(cluster: &Cluster) -> Option<MembershipView> {
    let (node, tasks) = cluster.leader()?.node()?;
    let asking = tasks.spawn(async move { node.membership().await });
    asking.await.ok()??.ok()
}
