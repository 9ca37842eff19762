//! Task that records the days on which API tokens are used.

use std::time::Duration;

use rivven_cluster_client::WriteError;
use rivven_cluster_metadata::{ApiTokenRefusal, api_tokens::ApiTokenCommand, machine::OpResponse, op::Op};
use rivven_cluster_runtime::raft_handle::RaftHandle;
use rivven_raft::sessions::ProposeOptions;
use rivven_transport_rpc::internal::now_s;
use tokio::time::sleep;

use super::uses::{DAY_S, TokenUses};

/// Time limit of a change. Shorter than that of `rivven-node` for a request, which so learns the cause.
const TIMEOUT: Duration = Duration::from_secs(8);

/// Time during which a node collects uses of tokens before it records them.
const COLLECT: Duration = Duration::from_secs(5);

/// Proposes a change of the tokens, and waits until it is applied.
pub(crate) async fn propose(
    raft: &RaftHandle,
    command: ApiTokenCommand,
) -> Result<Result<(), ApiTokenRefusal>, WriteError> {
    let options = ProposeOptions::within(TIMEOUT);
    match raft.propose(Op::ApiTokens(command), options).await? {
        OpResponse::ApiTokens(response) => Ok(response),
        other => Err(WriteError::unexpected(&other)),
    }
}

/// Records the days on which tokens are used: one log entry per token and day, or a few if it is used on several nodes
/// at once. Never returns.
pub async fn run(raft: &RaftHandle, uses: &TokenUses) {
    loop {
        uses.added().await;
        sleep(COLLECT).await;
        let hashes = uses.take();
        let day_s = now_s() / DAY_S * DAY_S;
        // A use that is not recorded is added again by the next one.
        if let Err(error) = propose(raft, ApiTokenCommand::Used { hashes, day_s }).await {
            tracing::debug!(%error, "the use of API tokens was not recorded");
        }
    }
}
