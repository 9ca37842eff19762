//! [`TokenUses`]: the API tokens that were used on this node.

use std::{collections::BTreeSet, sync::Mutex};

use rivven_transport::identity::ApiSecretHash;
use rivven_types::internal::lock;
use tokio::sync::Notify;

/// Number of seconds of a day, the precision of the last use.
pub(super) const DAY_S: u64 = 24 * 3600;

/// Tokens that were used on this node, and whose use the cluster has not recorded today. There are no more of them than
/// tokens.
#[derive(Debug, Default)]
pub struct TokenUses {
    hashes: Mutex<BTreeSet<ApiSecretHash>>,
    added: Notify,
}

impl TokenUses {
    pub(super) fn add(&self, hash: ApiSecretHash) {
        if lock(&self.hashes).insert(hash) {
            self.added.notify_one();
        }
    }

    /// Waits until a token is used.
    pub(super) async fn added(&self) {
        self.added.notified().await;
    }

    /// Removes and returns the used tokens.
    pub(super) fn take(&self) -> BTreeSet<ApiSecretHash> {
        std::mem::take(&mut *lock(&self.hashes))
    }
}
