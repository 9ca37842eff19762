//! The data of one state on this node, and the tasks that keep it current.

mod answers;
mod apply;
mod compare;
mod data;
mod files;
mod history;
mod mend;
mod pace;
mod readers;
mod serve;
mod status;
mod transfer;

use std::sync::Arc;

use tokio::sync::mpsc;

pub(crate) use self::{data::Replica, pace::Pace};
use crate::{group::founding, local::Local, machine::Opener};

impl Replica {
    pub(crate) fn start(local: Local, opener: Box<dyn Opener>, pace: &Arc<Pace>) -> Arc<Self> {
        let replica = Arc::new(Self::new(local, opener, pace));
        let tasks = &replica.local.node.tasks;
        let (compare, comparisons) = mpsc::channel(1);
        tasks.spawn(apply::run(Arc::clone(&replica), compare));
        tasks.spawn(compare::run(Arc::clone(&replica), comparisons));
        let this = Arc::clone(&replica);
        tasks.spawn(async move {
            tokio::join!(
                this.group.run(),
                founding::run(&this.local),
                this.watch_founding()
            )
        });
        replica
    }
}
