//! Methods of [`Cluster`] for certificates, tokens and the quotas of clients.

use std::{collections::BTreeMap, future::Future, time::Duration};

use rivven_cluster_access::{
    ApiTokenError, Certificates, JoinTokenError, MemberTrust, PresentedToken, RevokeError, TrustChange,
    api_tokens, authorities, join_tokens, revocation,
};
use rivven_cluster_client::ReadError;
use rivven_cluster_metadata::{ApiToken, Revoke};
use rivven_cluster_runtime::{ClientUse, quotas};
use rivven_transport::{
    CallError,
    identity::{Access, ApiSecret},
    join::IssuedToken,
};
use rivven_types::{ClusterId, NodeId};

use crate::Cluster;

impl Cluster {
    /// Use and quota of each client, as this node has applied them.
    ///
    /// # Errors
    /// This node has not started, or has stopped.
    pub async fn client_use(&self) -> Result<ClientUse, ReadError> {
        quotas::client_use(self.raft(), &self.0.published).await
    }

    /// Counts `bytes` that your own server sends to `client` against its `client-requests-per-second` on this node.
    /// Returns the time for which the client's next request waits, and for which a stream should pause.
    /// With 0 bytes it only tells that time.
    #[doc(hidden)]
    #[must_use = "a stream must pause for this time"]
    pub fn charge_answer(&self, client: &str, bytes: usize) -> Duration {
        let raft = self.raft().get();
        raft.map_or(Duration::ZERO, |raft| raft.charge_answer(client, bytes))
    }

    /// Asks all members for their certificates and the authorities that they trust.
    pub async fn trust(&self) -> BTreeMap<NodeId, Result<MemberTrust, CallError>> {
        authorities::change::trust(self.raft(), &self.0.context).await
    }

    /// Changes the authorities that `node` trusts, and its certificate. The changes come from
    /// [`Rotation`](rivven_transport::identity::Rotation).
    ///
    /// Cancel safety: the member may have changed its files. A repetition is harmless.
    ///
    /// # Errors
    /// [`CallError`]; the code of a rejection is that of an [`IdentityError`](crate::identity::IdentityError).
    pub async fn change_trust(&self, node: NodeId, change: &TrustChange) -> Result<(), CallError> {
        authorities::change::change_trust(&self.0.context.transport, node, change).await
    }

    /// Join tokens that have not expired, whether or not they were used. Those that an issuer created before the
    /// cluster was founded are missing.
    ///
    /// # Errors
    /// [`ReadError`].
    pub async fn join_tokens(&self) -> Result<Vec<IssuedToken>, ReadError> {
        join_tokens::join_tokens(self.raft()).await
    }

    /// Revokes the join token that is displayed as `id`. A certificate that was already obtained with it stays valid.
    ///
    /// Cancel safety: a dropped future may have revoked it.
    ///
    /// # Errors
    /// [`JoinTokenError::Refused`] with [`TokenRefusal::Unknown`](crate::join::TokenRefusal::Unknown) if there is no
    /// such token.
    pub async fn revoke_join_token(&self, id: &str) -> Result<(), JoinTokenError> {
        join_tokens::revoke_join_token(self.raft(), id).await
    }

    /// Creates a token for the HTTP API of every node. Its secret is returned once; the cluster keeps only a hash.
    ///
    /// Cancel safety: a dropped future may have created it.
    ///
    /// # Errors
    /// [`ApiTokenError`].
    pub async fn create_api_token(
        &self,
        name: impl Into<String>,
        access: Access,
        life: Duration,
    ) -> Result<(ApiSecret, ApiToken), ApiTokenError> {
        api_tokens::create_api_token(self.raft(), self.cluster_id(), name, access, life).await
    }

    /// Revokes a token. Every node refuses it as soon as it has applied the change.
    ///
    /// # Errors
    /// [`ApiTokenError`].
    pub async fn revoke_api_token(&self, name: impl Into<String>) -> Result<(), ApiTokenError> {
        api_tokens::revoke_api_token(self.raft(), name).await
    }

    /// API tokens that this node knows, sorted by name. Expired ones stay in the list until it is full.
    #[must_use]
    pub fn api_tokens(&self) -> Vec<ApiToken> {
        api_tokens::api_tokens(&self.0.published, self.cluster_id())
    }

    /// Finds the holder of a presented token in the state that this node has applied, and records the day of its use.
    #[doc(hidden)]
    #[must_use]
    pub fn check_api_token(&self, presented: &ApiSecret) -> PresentedToken {
        api_tokens::check_api_token(
            &self.0.published,
            self.cluster_id(),
            &self.0.token_uses,
            presented,
        )
    }

    /// Waits until this node refuses a token: it is revoked or has expired.
    #[doc(hidden)]
    pub fn api_token_ended(&self, presented: &ApiSecret) -> impl Future<Output = ()> + Send + use<> {
        api_tokens::api_token_ended(&self.0.published, self.cluster_id(), presented)
    }

    /// Revokes certificates: every member closes their connections at once and refuses new ones. Returns the number
    /// of the revocation.
    ///
    /// Returns once a certificate that is issued later has a later date, so after a second at most.
    /// Cancel safety: a dropped future may have revoked them.
    ///
    /// # Errors
    /// [`RevokeError`].
    pub async fn revoke(&self, revoke: Revoke, reason: impl Into<String>) -> Result<u64, RevokeError> {
        revocation::revoke(self.raft(), &self.0.published, revoke, reason).await
    }

    /// Revokes all certificates of a removed node, whether it was a full member or an observer.
    ///
    /// # Errors
    /// [`RevokeError`]. A repetition is harmless.
    pub async fn revoke_removed(&self, node: NodeId, reason: impl Into<String>) -> Result<(), RevokeError> {
        revocation::revoke_removed(self.raft(), &self.0.published, node, reason).await
    }

    /// Checks that [`Self::revoke_removed`] would succeed for `node`, for a caller that removes the node first.
    ///
    /// # Errors
    /// [`RevokeRefusal::Full`](crate::access::RevokeRefusal::Full).
    #[doc(hidden)]
    pub fn check_revoke_removed(&self, node: NodeId) -> Result<(), RevokeError> {
        revocation::check_revoke_removed(&self.0.published, node)
    }

    /// Deletes a revocation, so that its certificates are accepted again.
    ///
    /// # Errors
    /// [`RevokeError`].
    pub async fn unrevoke(&self, id: u64) -> Result<(), RevokeError> {
        revocation::unrevoke(self.raft(), id).await
    }

    /// Certificates that were presented to members, and revocations. Certificates that were issued and never used are
    /// missing.
    #[must_use]
    pub fn certificates(&self) -> Certificates {
        revocation::certificates(&self.0.context, &self.0.published)
    }

    /// Setting `admin.anonymous` of this node.
    #[doc(hidden)]
    #[must_use]
    pub fn anonymous_access(&self) -> crate::AnonymousAccess {
        self.0.context.config.anonymous
    }

    /// Hash of the public key in this node's certificate, and that of the API token whose hash begins with `prefix`.
    /// The admin API proves with them that it knows a token. Keep the second one secret.
    #[doc(hidden)]
    #[must_use]
    pub fn proof_hashes(&self, prefix: &[u8]) -> (Option<[u8; 32]>, Option<[u8; 32]>) {
        let key = self.0.context.identity.current().record().map(|own| own.key);
        (
            key,
            self.0.published.api_tokens().hash_with(self.cluster_id(), prefix),
        )
    }

    /// Id of the cluster, as in every certificate.
    #[must_use]
    pub fn cluster_id(&self) -> ClusterId {
        self.0.context.local.cluster
    }
}
