//! Issued join tokens: list and revocation.

use std::time::Duration;

use rivven_cluster_client::ReadError;
use rivven_cluster_metadata::join_tokens::TokenCommand;
use rivven_cluster_runtime::raft_handle::RaftHandle;
use rivven_raft::Consistency;
use rivven_transport::join::{IssuedToken, TokenRefusal};
use rivven_transport_rpc::internal::unix_ms;

use crate::JoinTokenError;

/// Time limit of a read or change. Shorter than that of `rivven-node` for a request, which so learns the cause.
const TIMEOUT: Duration = Duration::from_secs(4);

/// Join tokens that have not expired, whether or not they were used.
///
/// # Errors
/// The node does not run, or cannot read with the required consistency in time.
pub async fn join_tokens(raft: &RaftHandle) -> Result<Vec<IssuedToken>, ReadError> {
    let now_s = unix_ms() / 1_000;
    let read = raft.read(Consistency::Linearizable, TIMEOUT, |state| {
        let issued = state.tokens.issued();
        issued.filter(|token| token.expires_s > now_s).collect()
    });
    Ok(read.await?.value)
}

/// Revokes the join token that is displayed as `id`.
///
/// # Errors
/// There is no such token, or no quorum has answered.
pub async fn revoke_join_token(raft: &RaftHandle, id: &str) -> Result<(), JoinTokenError> {
    let issued = join_tokens(raft)
        .await
        .map_err(|error| JoinTokenError::NotReady {
            cause: error.to_string(),
        })?;
    let token = issued.into_iter().find(|token| token.id.to_string() == id);
    let token = token.ok_or(JoinTokenError::Refused(TokenRefusal::Unknown))?.id;
    let revoked = raft
        .propose_tokens(TokenCommand::Revoke { token }, TIMEOUT)
        .await?;
    revoked.map_err(JoinTokenError::Refused)
}
