//! Named tokens for the HTTP API: created, listed, revoked and checked on any node.

mod uses;
mod watch;

use std::{future::Future, time::Duration};

use rivven_cluster_client::WriteError;
use rivven_cluster_metadata::{
    API_TOKEN_LIFE, ApiToken, ApiTokenRefusal, api_tokens::ApiTokenCommand, published::Published,
};
use rivven_cluster_runtime::raft_handle::RaftHandle;
use rivven_transport::{
    EntropyError,
    identity::{Access, ApiSecret},
};
use rivven_transport_rpc::internal::now_s;
use rivven_types::{ClusterId, explain};
use tokio::time::sleep;

use self::{uses::DAY_S, watch::propose};

pub use self::uses::TokenUses;
pub use self::watch::run;

/// Longest pause between two comparisons of a token's expiry with the wall clock.
const RECHECK: Duration = Duration::from_secs(60);

/// Change of the API tokens that was not made.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ApiTokenError {
    /// The requested life is out of range. Nothing was changed.
    Life {
        /// Requested life.
        asked: Duration,
    },
    /// The operating system provided no randomness. Nothing was changed.
    #[error(transparent)]
    Entropy(#[from] EntropyError),
    /// Nothing was changed.
    #[error(transparent)]
    Refused(#[from] ApiTokenRefusal),
    /// The change was not recorded, or its outcome is unknown: look at the list. The secret of a token that was created
    /// is lost, so revoke it.
    #[error(transparent)]
    Write(#[from] WriteError),
}

explain! {
    impl ApiTokenError -> &str {
        Self::Life { asked } => API_TOKEN_LIFE("an API token lives for 1 minute to 10 years, not {asked:?}")
            remedy("ask for a life in between"),
        Self::Entropy(error) => from(error),
        Self::Refused(refusal) => from(refusal),
        Self::Write(error) => from(error),
    }
}

/// Holder of a presented token.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum PresentedToken {
    /// The token is valid.
    Valid(ApiToken),
    /// The token has expired by the clock of this node.
    Expired(ApiToken),
    /// The token with this name was revoked while this node ran.
    Revoked(String),
    /// No token of this cluster has this secret: it never did, or the token was revoked.
    Unknown,
}

/// Creates a token for the HTTP API of every node.
///
/// # Errors
/// `life` is out of range, the name is not valid or in use, or no quorum has answered.
pub async fn create_api_token(
    raft: &RaftHandle,
    cluster: ClusterId,
    name: impl Into<String>,
    access: Access,
    life: Duration,
) -> Result<(ApiSecret, ApiToken), ApiTokenError> {
    if !(API_TOKEN_LIFE.0..=API_TOKEN_LIFE.1).contains(&life) {
        return Err(ApiTokenError::Life { asked: life });
    }
    let secret = ApiSecret::generate()?;
    let created_s = now_s();
    let token = ApiToken::new(
        name.into(),
        access,
        created_s,
        created_s.saturating_add(life.as_secs()),
        None,
    );
    let command = ApiTokenCommand::Create {
        cluster,
        hash: secret.hash(cluster),
        token: token.clone(),
    };
    change(raft, command).await?;
    Ok((secret, token))
}

/// Revokes a token.
///
/// # Errors
/// There is no such token, or no quorum has answered.
pub async fn revoke_api_token(raft: &RaftHandle, name: impl Into<String>) -> Result<(), ApiTokenError> {
    change(raft, ApiTokenCommand::Revoke { name: name.into() }).await
}

/// API tokens that this node knows, sorted by name.
#[must_use]
pub fn api_tokens(published: &Published, cluster: ClusterId) -> Vec<ApiToken> {
    let book = published.api_tokens();
    let mut tokens: Vec<_> = book.of(cluster).cloned().collect();
    tokens.sort_by(|a, b| a.name.cmp(&b.name));
    tokens
}

/// Finds the holder of a presented token in the state that this node has applied, and records the day of its use.
#[must_use]
pub fn check_api_token(
    published: &Published,
    cluster: ClusterId,
    uses: &TokenUses,
    presented: &ApiSecret,
) -> PresentedToken {
    let hash = presented.hash(cluster);
    let book = published.api_tokens();
    let Some(token) = book.find(cluster, &hash).cloned() else {
        let former = published.former_api_token(&hash);
        return former.map_or(PresentedToken::Unknown, PresentedToken::Revoked);
    };
    if token.is_expired() {
        return PresentedToken::Expired(token);
    }
    if token
        .last_used_s
        .is_none_or(|used_s| used_s.saturating_add(DAY_S) <= now_s())
    {
        uses.add(hash);
    }
    PresentedToken::Valid(token)
}

/// Waits until this node refuses a token.
pub fn api_token_ended(
    published: &Published,
    cluster: ClusterId,
    presented: &ApiSecret,
) -> impl Future<Output = ()> + Send + use<> {
    let hash = presented.hash(cluster);
    let mut changes = published.subscribe_api_tokens();
    async move {
        loop {
            let expires_s = changes
                .borrow_and_update()
                .find(cluster, &hash)
                .map(|token| token.expires_s);
            let left = expires_s.unwrap_or_default().saturating_sub(now_s());
            if left == 0 {
                return;
            }
            // The wall clock may be set.
            let pause = Duration::from_secs(left).min(RECHECK);
            tokio::select! {
                biased;
                changed = changes.changed() => if changed.is_err() { return },
                () = sleep(pause) => {}
            }
        }
    }
}

async fn change(raft: &RaftHandle, command: ApiTokenCommand) -> Result<(), ApiTokenError> {
    Ok(propose(raft, command).await??)
}
