//! Records the [`Conditions`](super::conditions::Conditions) of this process in the map, and shows its failures in the
//! status.

use std::{sync::Arc, time::Duration};

use rivven_cluster_runtime::{Problem, ProblemKind, context::Context, raft_handle::RaftHandle};
use rivven_partition::PartitionMap;
use rivven_transport_rpc::internal::unix_ms;
use tokio::time::sleep;

use super::{assignments::Assignments, conditions::Conditions};

/// Timeout for committing one command.
pub(super) const TIMEOUT: Duration = Duration::from_secs(5);

/// Interval at which commands that were not committed are repeated.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// Proposes commands whenever the map differs from the conditions. Never returns.
pub(super) async fn run(raft: Arc<RaftHandle>, context: Arc<Context>, assignments: Arc<Assignments>) {
    assignments.registered().await;
    let mut given_up = assignments.conditions.subscribe();
    let mut changes = assignments.published.subscribe();
    loop {
        given_up.mark_unchanged();
        changes.mark_unchanged();
        let map = assignments.map();
        let mut commands = Vec::new();
        assignments.conditions.send_if_modified(|conditions| {
            let ended;
            (commands, ended) = conditions.reconcile(&map, assignments.me, unix_ms());
            ended
        });
        let problem = problem(&given_up.borrow(), &map);
        context
            .problems
            .set(ProblemKind::ReplicaFailed.code().to_owned(), problem);
        for command in commands {
            if let Err(error) = raft.propose_replicas(command, TIMEOUT).await {
                tracing::debug!(node_id = assignments.me.node, %error, "the condition of replicas was not recorded");
                sleep(RETRY_INTERVAL).await;
                break;
            }
        }
        let is_busy = !given_up.borrow().is_idle();
        tokio::select! {
            biased;
            _ = given_up.changed() => {}
            _ = changes.changed(), if is_busy => {}
            () = sleep(RETRY_INTERVAL), if is_busy => {}
        }
    }
}

/// Problem of the failed replicas, if there are any.
fn problem(conditions: &Conditions, map: &PartitionMap) -> Option<Problem> {
    let ((topic, partition), first) = conditions.failed().first_key_value()?;
    let name = &map.topic_of(*topic)?.get().name;
    let reason = &first.reason;
    let failed = match conditions.failed().len() {
        1 => format!("its replica of {name}/{partition} has failed"),
        count => format!("{count} of its replicas have failed, for example {name}/{partition}"),
    };
    let remedy = "remove the cause, and restart the program if the replica does not return within a minute";
    Some(Problem::new(ProblemKind::ReplicaFailed, format!("{failed}: {reason}")).with_remedy(remedy))
}
