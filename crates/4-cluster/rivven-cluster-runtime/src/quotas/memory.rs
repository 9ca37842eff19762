//! Memory limit of this node: records it in the replicated state, and warns before it is reached.

mod probe;
mod release;

use std::{sync::Mutex, time::Duration};

use rivven_cluster_metadata::{machine::ClusterState, memory::MemoryLimit, op::Op, published::Published};
use rivven_raft::{RaftNode, sessions::ProposeOptions};
use rivven_transport_rpc::admission::Admission;
use rivven_types::{NodeId, internal::lock};
use tokio::time::sleep;

use self::probe::{Memory, Source};
use super::NEARLY_FULL_PERCENT;
use crate::{ProblemKind, context::Context, raft_handle::RaftHandle};

/// Interval at which the limit is read again, since a container can be resized while it runs. No message is sent
/// unless it has changed.
const INTERVAL: Duration = Duration::from_secs(10);

/// First delay while the limit cannot be recorded, as during the founding. Doubles up to [`INTERVAL`].
const FIRST_RETRY: Duration = Duration::from_millis(50);

/// Share of the limit, in percent, from which on the use of the process is a problem.
const PROCESS_PERCENT: u64 = 90;

/// Memory limit and use of the process, as last read.
#[derive(Debug, Default)]
pub struct MemoryWatch(Mutex<Option<Memory>>);

impl MemoryWatch {
    /// Keeps the memory budget of `admission` and the replicated limit up to date, and raises `memory-nearly-full`.
    /// Never returns.
    pub async fn run(
        &self,
        raft: &RaftHandle,
        context: &Context,
        published: &Published,
        admission: &Admission,
    ) {
        let node = &raft.started().await;
        let mut retry = FIRST_RETRY;
        loop {
            let memory = set_budget(context, published, admission);
            *lock(&self.0) = memory;
            self.review(context, published);
            if record(raft, published, node, memory.map(Memory::limit)).await {
                sleep(INTERVAL).await;
            } else {
                sleep(retry).await;
                retry = INTERVAL.min(retry * 2);
            }
        }
    }

    /// Raises or clears `memory-nearly-full` for the current state. Reads no file.
    pub fn review(&self, context: &Context, published: &Published) {
        let state = published.memory_needed();
        let problem = lock(&self.0).and_then(|memory| problem(context.local.node, &memory, state));
        context.problems.note(ProblemKind::MemoryNearlyFull, problem);
    }
}

/// Sets the budget that applies until [`MemoryWatch::run`] begins.
pub(super) fn set_first_budget(context: &Context, published: &Published, admission: &Admission) {
    set_budget(context, published, admission);
}

/// Size of the Raft log's cache, if the node has memory for more than the default.
pub(crate) fn log_cache_bytes(context: &Context) -> Option<usize> {
    read(context)?.log_cache_bytes()
}

/// Memory limit of the process or of its simulated machine, or the configured one if that is lower.
fn read(context: &Context) -> Option<Memory> {
    let probed = match &context.machine {
        Some(machine) => machine.memory.map(|bytes| Memory::new(bytes, Source::Machine)),
        None => probe::read_process(),
    };
    // Its use stays 0, because the process may have a program beside the node.
    let configured = context
        .config
        .memory_limit
        .map(|bytes| Memory::new(bytes, Source::Setting));
    probed
        .into_iter()
        .chain(configured)
        .min_by_key(|memory| memory.usable())
}

/// Reads the memory limit, and gives `admission` the part of it that the core leaves.
fn set_budget(context: &Context, published: &Published, admission: &Admission) -> Option<Memory> {
    let memory = read(context)?;
    let budget = memory.budget(published.memory_needed());
    admission.set_memory_limit(usize::try_from(budget).unwrap_or(usize::MAX));
    Some(memory)
}

/// Proposes the changes that this node is responsible for. Returns `false` if some may be left.
async fn record(
    raft: &RaftHandle,
    published: &Published,
    node: &RaftNode<ClusterState>,
    own: Option<MemoryLimit>,
) -> bool {
    let status = node.status();
    let commands = published
        .memory()
        .changes(status.node_id, own.as_ref(), &status.voters, status.leader);
    if commands.is_empty() {
        // A node that joins becomes a voter soon, or never.
        return own.is_none() || status.voters.contains(&status.node_id);
    }
    if status.leader.is_none() {
        return false;
    }
    for command in commands {
        if let Err(error) = raft.propose(Op::Memory(command), ProposeOptions::default()).await {
            tracing::debug!(node_id = status.node_id, %error, "the memory limit is not recorded yet");
            return false;
        }
    }
    true
}

/// Message if a state of `state` bytes, or the whole process, nearly fills the memory. Its figure is coarse,
/// because each new text is logged.
fn problem(node: NodeId, memory: &Memory, state: u64) -> Option<String> {
    let limit = memory.limit();
    let percent = state.saturating_mul(100) / limit.capacity.max(1);
    if percent >= NEARLY_FULL_PERCENT {
        let percent = percent - percent % 5;
        return Some(format!(
            "{}. The state has at least {percent} % of that, and writes that would exceed it on a voter fail with \
             `memory-full`; delete keys, or give the node more memory. `rivven-node quota list` shows who uses it",
            limit.describe(node)
        ));
    }
    memory.uses(PROCESS_PERCENT).then(|| {
        format!(
            "node {node} has {} MiB of memory ({}), and its process uses more than {PROCESS_PERCENT} % of that, \
             although the state fits; give the node more memory, or restart it",
            limit.bytes >> 20,
            limit.source
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_state_and_a_large_process_are_problems() {
        for (state, used, expected) in [
            (300, 900, None),
            (310, 400, Some("at least 80 %")),
            (383, 400, Some("at least 95 %")),
            (10, 930, Some("uses more than 90 %")),
        ] {
            let mut memory = Memory::new(1 << 30, Source::Cgroup);
            memory.used = used << 20;
            let found = problem(2, &memory, state << 20);
            assert_eq!(found.is_some(), expected.is_some(), "{found:?}");
            assert!(found.unwrap_or_default().contains(expected.unwrap_or_default()));
        }
    }
}
