//! Background tasks that maintain the TLS identity of a running transport: renewal reminders, and reloading of files.

use rivven_transport_rpc::TaskGroup;
use tokio::time::sleep;

use crate::{
    identity::{IdentityWatch, RELOAD_INTERVAL},
    issuer::due::remind,
};

/// Starts a task that warns the operator when the certificate is overdue for renewal. If the identity was loaded from
/// files, also starts a task that reloads the files when they change.
pub fn spawn_upkeep(identity: &IdentityWatch, tasks: &TaskGroup) {
    tasks.spawn_loop("certificate-reminder", remind(identity.clone()));
    if identity.has_files() {
        tasks.spawn_loop("certificate-files", follow_files(tasks.clone(), identity.clone()));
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
