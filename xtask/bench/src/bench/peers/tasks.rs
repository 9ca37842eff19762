//! [`OwnedTasks`]: the tasks of a connection.

use rivven_transport::TaskGroup;

/// Tasks that are aborted on drop.
pub(in crate::bench) struct OwnedTasks(pub(in crate::bench) TaskGroup);

impl OwnedTasks {
    pub(in crate::bench) fn current() -> Self {
        Self(TaskGroup::current())
    }
}

impl Drop for OwnedTasks {
    fn drop(&mut self) {
        self.0.abort();
    }
}
