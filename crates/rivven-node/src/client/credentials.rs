//! Requests about certificates, authorities and tokens.

use bytes::Bytes;
use rivven_admin::{
    AuthoritiesBody, CertificatesBody, CreateTokenBody, CreatedTokenBody, JoinTokensBody, RevokeBody,
    RevokedBody, TokensBody, internal::endpoints,
};
use rivven_cluster::{NodeId, access::TrustChange};

use super::{AdminClient, ClientError, exchange::encode, member::percent_encoded};

impl AdminClient {
    /// Certificates that members have seen, and revocations.
    pub async fn certificates(&mut self) -> Result<CertificatesBody, ClientError> {
        self.call(endpoints::CERTIFICATES).await
    }

    /// Authorities that the members trust, and their certificates.
    pub async fn authorities(&mut self) -> Result<AuthoritiesBody, ClientError> {
        self.call(endpoints::AUTHORITIES).await
    }

    /// Changes the authorities that `node` trusts, and its certificate.
    pub async fn change_trust(&mut self, node: NodeId, change: &TrustChange) -> Result<(), ClientError> {
        let endpoint = endpoints::CHANGE_TRUST.at(node);
        self.request(endpoint, encode(change)).await.map(drop)
    }

    /// Join tokens that have not expired.
    pub async fn join_tokens(&mut self) -> Result<JoinTokensBody, ClientError> {
        self.call(endpoints::JOIN_TOKENS).await
    }

    /// Revokes a join token.
    pub async fn revoke_join_token(&mut self, id: &str) -> Result<(), ClientError> {
        let endpoint = endpoints::REVOKE_JOIN_TOKEN.at(percent_encoded(id));
        self.request(endpoint, Bytes::new()).await.map(drop)
    }

    /// Revokes certificates.
    pub async fn revoke(&mut self, revoke: &RevokeBody) -> Result<RevokedBody, ClientError> {
        self.call_with(endpoints::REVOKE, revoke).await
    }

    /// Deletes a revocation.
    pub async fn unrevoke(&mut self, id: u64) -> Result<RevokedBody, ClientError> {
        self.call(endpoints::UNREVOKE.at(id)).await
    }

    /// Creates a token for the API of every node.
    pub async fn create_token(&mut self, token: &CreateTokenBody) -> Result<CreatedTokenBody, ClientError> {
        self.call_with(endpoints::CREATE_TOKEN, token).await
    }

    /// Named tokens, without their secrets.
    pub async fn tokens(&mut self) -> Result<TokensBody, ClientError> {
        self.call(endpoints::TOKENS).await
    }

    /// Revokes a named token.
    pub async fn revoke_token(&mut self, name: &str) -> Result<(), ClientError> {
        let endpoint = endpoints::REVOKE_TOKEN.at(percent_encoded(name));
        self.request(endpoint, Bytes::new()).await.map(drop)
    }
}
