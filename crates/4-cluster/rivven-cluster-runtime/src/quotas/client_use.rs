//! Use of the cluster by each client.

use std::{collections::BTreeMap, time::Duration};

use rivven_cluster_client::ReadError;
use rivven_cluster_metadata::{machine::kv_quotas, published::Published};
use rivven_raft::Consistency;

use super::{quotas, total};
use crate::{Resources, TotalUse, raft_handle::RaftHandle};

/// Time limit for reading the state of this node.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// Use and quota of each client.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClientUse {
    /// Use of each client that has anything, by its name, such as `client/billing`.
    pub clients: BTreeMap<String, Resources>,
    /// Quota of each client.
    pub quota: Resources,
    /// Use and limit of the whole cluster.
    pub total: TotalUse,
}

/// Use and quota of each client, as this node has applied them.
///
/// # Errors
/// The node does not run, or cannot read with the required consistency in time.
pub async fn client_use(raft: &RaftHandle, published: &Published) -> Result<ClientUse, ReadError> {
    let running = raft.running().map_err(|cause| ReadError::NotReady { cause })?;
    let sessions = running.client_sessions().await;
    let read = raft.read(Consistency::Stale, READ_TIMEOUT, |state| {
        let owners = state.kv.owners();
        owners
            .map(|(name, used)| (name.to_owned(), Resources::new(0, &used)))
            .collect()
    });
    let mut clients: BTreeMap<String, Resources> = read.await?.value;
    for (client, open) in sessions {
        clients.entry(client).or_default().sessions = open as u64;
    }
    let quotas = quotas(published);
    let quota = Resources::new(quotas.client_sessions, &kv_quotas(&quotas).client);
    Ok(ClientUse {
        clients,
        quota,
        total: total(raft, published),
    })
}
