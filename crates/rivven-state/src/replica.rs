//! The data of one state on this node, and the tasks that keep it current.

mod answers;
mod apply;
mod compare;
mod data;
mod effects;
mod files;
mod history;
mod interruption;
mod json;
mod lead;
mod mend;
#[cfg(test)]
mod model;
mod offline;
mod query;
mod quick;
mod quota;
mod readers;
mod serve;
mod shrink;
mod size;
mod source;
mod status;
mod submit;
mod timers;
mod transfer;
mod types;
mod verdict;

use std::sync::Arc;

use rivven_cluster::raft::internal::SnapshotRate;
use tokio::sync::mpsc;

pub(crate) use self::data::{Declared, OwnReplicas, Replica};
pub use self::offline::{FileCheck, check_files};
use crate::{
    group::founding,
    local::{Common, Local},
};

impl Replica {
    pub(crate) fn start(state: Declared, common: Common, pace: &Arc<SnapshotRate>) -> Arc<Self> {
        let local = Local::new(state.name, state.program.version, common);
        let replica = Arc::new(Self::new(local, state.opener, state.program, pace));
        let tasks = &replica.local.node.tasks;
        let (compare, comparisons) = mpsc::channel(1);
        tasks.spawn_loop("state-apply", apply::run(Arc::clone(&replica), compare));
        tasks.spawn_loop("state-compare", compare::run(Arc::clone(&replica), comparisons));
        tasks.spawn_loop("state-lead", lead::run(Arc::clone(&replica), state.effects));
        let this = Arc::clone(&replica);
        tasks.spawn_loop("state-group", async move {
            tokio::join!(
                this.group.run(),
                founding::run(&this.local),
                this.watch_founding()
            )
        });
        replica
    }
}
