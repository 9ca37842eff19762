//! Joining of nodes without a certificate: a node gets its first one with a join token, which is valid once.
//!
//! A [`JoinToken`] names the node, the cluster's authority and the addresses of issuers. The joining node
//! generates its key and connects to an issuer, which must prove to be a member certified by that authority.
//! Only then the node sends the token's secret and a signing request. The issuer has a [`TokenLedger`] spend
//! the token, and answers with the certificate and the other files of a node's directory.

mod client;

pub use client::{JoinError, join, join_with_hosts};
pub use rivven_transport_pki::join::{
    JoinSecret, JoinToken, KeyHash, MAX_ADDRESSES, MakeTokenError, MemoryLedger, ParseTokenError, TOKEN_LIFE,
    TokenId, TokenLedger, TokenRefusal, TokenSpec,
};

// For the other crates of this workspace. These may change in any release.
#[doc(hidden)]
pub use rivven_transport_pki::join::{
    FirstTokens, IssuedToken, Join, JoinRequest, JoinResponse, MAX_TOKEN_TEXT, MAX_TOKENS, TokenBook,
};
