//! [`Ledger`]: validates join tokens against the replicated state, or before the founding against this process.

use std::{
    path::Path,
    sync::{Arc, Weak},
    time::Duration,
};

use futures_util::{FutureExt, future::BoxFuture};
use rivven_cluster_metadata::join_tokens::TokenCommand;
use rivven_cluster_runtime::raft_handle::RaftHandle;
use rivven_raft::Consistency;
use rivven_transport::{
    TaskGroup,
    join::{FirstTokens, KeyHash, MemoryLedger, TokenId, TokenLedger, TokenRefusal},
};
use rivven_transport_rpc::internal::unix_ms;
use rivven_types::NodeId;

/// Timeout of a read and of a command. A joining node waits 10 s for its answer.
const TIMEOUT: Duration = Duration::from_secs(4);

/// Join tokens. Each is stored in this process, in a file or in the replicated state, and is consumed there.
#[derive(Debug)]
pub(super) struct Ledger {
    /// Tokens issued by this process before the cluster was founded, for founders.
    early: MemoryLedger,
    /// Tokens of `rivven-node init`.
    first: Arc<FirstTokens>,
    raft: Weak<RaftHandle>,
}

impl Ledger {
    pub(super) fn new(raft: Weak<RaftHandle>, tls_dir: &Path) -> Self {
        let early = MemoryLedger::default();
        let first = Arc::new(FirstTokens::of(tls_dir));
        Self { early, first, raft }
    }

    /// Issues a token that only this process knows.
    pub(super) fn issue_here(
        &self,
        token: TokenId,
        node: NodeId,
        expires_s: u64,
    ) -> Result<(), TokenRefusal> {
        self.early.issue(token, node, expires_s)
    }
}

impl TokenLedger for Ledger {
    fn consume(&self, token: TokenId, node: NodeId, key: KeyHash) -> BoxFuture<'_, Result<(), TokenRefusal>> {
        if self.early.contains(token) {
            return self.early.consume(token, node, key);
        }
        let raft = self.raft.upgrade();
        async move {
            let raft = raft.ok_or_else(|| unavailable(&"this node is stopping"))?;
            let first = Arc::clone(&self.first);
            let is_founded = raft.is_initialized();
            let spending = TaskGroup::current().blocking(move || first.spend(token, node, key, is_founded));
            match spending.await.map_err(|error| unavailable(&error))? {
                Err(TokenRefusal::Unknown) => replicated(&raft, token, node, key).await,
                spent => spent,
            }
        }
        .boxed()
    }
}

async fn replicated(
    raft: &RaftHandle,
    token: TokenId,
    node: NodeId,
    key: KeyHash,
) -> Result<(), TokenRefusal> {
    let now_s = unix_ms() / 1_000;
    // Checked before proposing, so that invalid tokens add nothing to the log.
    let check = async |consistency| {
        let seen = raft.read(consistency, TIMEOUT, |state| {
            state.tokens.check(token, node, key, now_s)
        });
        seen.await
            .map(|read| read.value)
            .map_err(|error| unavailable(&error))
    };
    match check(Consistency::Stale).await? {
        // This node may lag behind the leader.
        Err(TokenRefusal::Unknown) => check(Consistency::Linearizable).await??,
        seen => seen?,
    }
    let command = TokenCommand::Spend {
        token,
        node,
        key,
        now_s,
    };
    // If the outcome is unknown, the token may have been consumed, bound to this key: a retry succeeds.
    let spent = raft.propose_tokens(command, TIMEOUT).await;
    spent.map_err(|error| unavailable(&error))?
}

fn unavailable(cause: &dyn std::fmt::Display) -> TokenRefusal {
    TokenRefusal::Unavailable {
        cause: cause.to_string(),
    }
}
