//! Certificate authorities that members trust, and their change while the cluster runs.

pub mod change;

use std::{path::PathBuf, sync::Arc};

use rivven_transport::{
    Rejection, Router, TaskGroup,
    identity::{IdentityError, IdentityWatch, TrustUpdate},
    methods,
};
use rivven_types::{Explain as _, Explanation, codes};
use serde::{Deserialize, Serialize};

use crate::join_tokens::JoinTokens;

/// Certificate of a member, and the authorities that it trusts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberTrust {
    /// SHA-256 of the certificates of the trusted authorities.
    pub authorities: Vec<[u8; 32]>,
    /// Certificate that the member presents, PEM.
    pub certificate: String,
    /// Whether the member can replace its own files.
    pub is_writable: bool,
    /// Key with which the member issues certificates, if it is an issuer.
    pub issuer: Option<IssuerKey>,
}

/// Key of an issuer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IssuerKey {
    /// File of the key on the machine of the member.
    pub file: PathBuf,
    /// SHA-256 of the certificate of the key's authority. `None` if the member does not trust it, and issues nothing.
    pub authority: Option<[u8; 32]>,
}

/// Change of the files of a member. Each part is optional, and has its own proof: no administrator can change whom a
/// member trusts without the key of a trusted authority.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrustChange {
    /// Authorities to trust.
    #[serde(default)]
    pub trust: Option<TrustUpdate>,
    /// New certificate for the present key, PEM.
    #[serde(default)]
    pub certificate: Option<String>,
}

methods! {
    /// Call that asks a member which authorities it trusts.
    pub(crate) AskTrust = 0x0210, "cluster.trust", Control, 16 => 32 << 10, () => MemberTrust;
    /// Call that changes the authorities and the certificate of a member.
    pub(crate) ChangeTrust = 0x0211, "cluster.change-trust", Control, 128 << 10 => 16, TrustChange => ();
}

/// Answers calls about the authorities of this node. Files are used on other threads, since their disk may hang.
pub fn serve(router: &Router, tokens: &Arc<JoinTokens>, tasks: &TaskGroup) {
    // Weak, since the node owns the router that holds the handlers.
    let weak = Arc::downgrade(tokens);
    let group = tasks.clone();
    router.register::<AskTrust, _, _>(move |_, ()| {
        let trust = weak
            .upgrade()
            .map(|tokens| group.blocking(move || of_this_node(&tokens)));
        async move { trust.ok_or_else(stopping)?.await.map_err(|_| stopping()) }
    });
    let weak = Arc::downgrade(tokens);
    let group = tasks.clone();
    router.register::<ChangeTrust, _, _>(move |_, change| {
        let identity = weak.upgrade().map(|tokens| tokens.identity().clone());
        let applied = identity.map(|identity| group.blocking(move || apply(&identity, change)));
        async move {
            let applied = applied.ok_or_else(stopping)?.await.map_err(|_| stopping())?;
            applied.map_err(|error| Rejection::from(error.explain()))
        }
    });
}

fn stopping() -> Rejection {
    Rejection::from(
        Explanation::new(codes::SHUTTING_DOWN, "this node is stopping").with_remedy("ask again later"),
    )
}

fn of_this_node(tokens: &JoinTokens) -> MemberTrust {
    // Files that were replaced a moment ago count. A faulty one is reported by the regular check.
    drop(tokens.identity().reload());
    tokens.read_key();
    let identity = tokens.identity().current();
    MemberTrust {
        authorities: identity.trusted(),
        certificate: identity.certificate_pem(),
        is_writable: identity.is_writable(),
        issuer: tokens.key_file().map(|file| IssuerKey {
            file: file.to_owned(),
            authority: tokens.authority(),
        }),
    }
}

/// Applies a change. The certificate comes first, since the new authorities may exclude the earlier one.
fn apply(identity: &IdentityWatch, change: TrustChange) -> Result<(), IdentityError> {
    if let Some(certificate) = change.certificate {
        let current = identity.current();
        let renewed = current.with_certificate(&certificate)?;
        // A recorded earlier certificate must not return.
        if renewed.validity().not_before < current.validity().not_before {
            return Err(IdentityError::TrustRefused {
                cause: "the certificate is older than the one in use",
            });
        }
        identity.install(&certificate)?;
    }
    match change.trust {
        Some(update) => identity.change_trust(&update),
        None => Ok(()),
    }
}
