//! Joining of nodes without a certificate: a node gets its first one with a join token, which is valid once.
//!
//! A [`JoinToken`] names the node, the cluster's authority and the addresses of issuers. The joining node
//! generates its key and connects to an issuer, which must prove to be a member certified by that authority.
//! Only then the node sends the token's secret and a signing request. The issuer has a [`TokenLedger`] spend
//! the token, and answers with the certificate and the other files of a node's directory.

mod first_tokens;
pub(crate) mod ledger;
pub(crate) mod token;

use std::{fmt, sync::Arc};

use rivven_transport_rpc::{Class, Method, Rejection};
use rivven_transport_seal::datagram::GossipKey;
use rivven_types::{Explain as _, NodeId};
use serde::{Deserialize, Serialize};
use tracing::info;
use zeroize::Zeroizing;

use crate::identity::{
    CertificateAuthority, CertificateName, IdentityError, IdentityWatch, MAX_REQUEST, Roles, Subject,
    Validity, request_key,
};

pub use first_tokens::FirstTokens;
pub use ledger::{
    IssuedToken, KeyHash, MAX_TOKENS, MemoryLedger, TOKEN_LIFE, TokenBook, TokenLedger, TokenRefusal,
};
pub use token::{
    JoinSecret, JoinToken, MAX_ADDRESSES, MAX_TOKEN_TEXT, MakeTokenError, ParseTokenError, TokenId, TokenSpec,
};

/// Requests the first certificate of a node. The only method that callers without a certificate may call.
#[derive(Debug)]
pub struct Join;

/// Request of [`Join`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinRequest {
    /// Id of the joining node.
    pub node: NodeId,
    /// Secret of its token.
    pub secret: JoinSecret,
    /// Signing request (PKCS #10, DER), which proves possession of the key.
    pub request: Vec<u8>,
}

/// Response of [`Join`].
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinResponse {
    /// Certificate of the node, PEM.
    pub certificate: String,
    /// Content of `ca.pem`.
    pub authorities: String,
    /// Content of `gossip.key`. Secret.
    pub gossip_key: Option<String>,
    /// Template of certificate names in the cluster, see [`SanTemplate`](crate::identity::SanTemplate).
    pub template: String,
}

impl fmt::Debug for JoinResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JoinResponse").finish_non_exhaustive()
    }
}

impl Drop for JoinResponse {
    fn drop(&mut self) {
        drop(self.gossip_key.take().map(Zeroizing::new));
    }
}

impl Method for Join {
    const ID: u16 = 0x0002;
    const NAME: &'static str = "join";
    const CLASS: Class = Class::Control;
    const MAX_REQUEST: usize = MAX_REQUEST + 64;
    /// Enough for a `ca.pem` of 64 KiB, its largest size.
    const MAX_RESPONSE: usize = 128 << 10;
    /// No role: members have a certificate already, and renew it.
    const ROLES: Roles = Roles::of(&[]);
    const WITHOUT_CERTIFICATE: bool = true;
    type Request = JoinRequest;
    type Response = JoinResponse;
}

/// Dependencies of an issuer that lets nodes join.
#[derive(Clone)]
pub(crate) struct Admission {
    pub(crate) ledger: Arc<dyn TokenLedger>,
    pub(crate) identity: IdentityWatch,
    pub(crate) gossip_key: Option<GossipKey>,
}

impl fmt::Debug for Admission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Admission")
            .field("identity", &self.identity)
            .finish_non_exhaustive()
    }
}

impl Admission {
    /// Spends the caller's token and certifies its key.
    pub(crate) async fn admit(
        &self,
        authority: &CertificateAuthority,
        life: Validity,
        asked: &JoinRequest,
    ) -> Result<JoinResponse, Rejection> {
        // Validated first: an invalid request must not spend the token.
        let key = request_key(&asked.request).map_err(rejection)?;
        let token = TokenId::of(authority.cluster(), &asked.secret);
        if let Err(refusal) = self.ledger.consume(token, asked.node, key).await {
            info!(node = asked.node, %token, code = refusal.code(), "refused to let a node join");
            return Err(refusal.explain().into());
        }
        let name = CertificateName {
            cluster: authority.cluster(),
            subject: Subject::Node(asked.node),
        };
        let certificate = authority
            .sign_request(&asked.request, name, life)
            .map_err(rejection)?;
        info!(node = asked.node, %token, "issued a certificate to a joining node");
        let current = self.identity.current();
        Ok(JoinResponse {
            certificate,
            authorities: current.authorities_pem().to_owned(),
            gossip_key: self.gossip_key.as_ref().map(|key| key.to_text().to_string()),
            template: current.template().to_string(),
        })
    }
}

#[expect(clippy::needless_pass_by_value, reason = "what map_err hands over")]
fn rejection(error: IdentityError) -> Rejection {
    error.explain().into()
}
