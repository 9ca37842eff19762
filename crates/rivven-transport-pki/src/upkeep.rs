//! Tasks that look after the identity of a running transport.

use rivven_transport_rpc::TaskGroup;
use tokio::time::sleep;

use crate::{
    identity::{IdentityWatch, RELOAD_INTERVAL, watch::ReloadFiles as _},
    issuer::due::remind,
};

/// Starts the tasks that remind the operator of an overdue renewal, and that reload changed files.
pub fn spawn_upkeep(identity: &IdentityWatch, tasks: &TaskGroup) {
    tasks.spawn(remind(identity.clone()));
    if identity.has_files() {
        tasks.spawn(follow_files(tasks.clone(), identity.clone()));
    }
}

/// Reloads the identity whenever its files change.
async fn follow_files(tasks: TaskGroup, identity: IdentityWatch) {
    loop {
        sleep(RELOAD_INTERVAL).await;
        let identity = identity.clone();
        if tasks
            .blocking(move || identity.reload_if_changed())
            .await
            .is_err()
        {
            return;
        }
    }
}
