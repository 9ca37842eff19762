//! Authorities that members trust, and their change by `rivven-node cert rotate-ca`.

use data_encoding::HEXLOWER;
use rivven_cluster::{
    NodeId,
    access::{MemberTrust, TrustChange},
    transport::CallError,
};
use rivven_types::Explain as _;
use serde_json::{Value, json};

use super::{Call, operation::operation};
use crate::{
    api::{AuthoritiesBody, IssuerKeyBody, MemberAuthoritiesBody},
    error::ApiError,
    query::field::Json,
};

operation! {
    /// List the certificate authorities that each member trusts.
    // Names files of issuers.
    Authorities
    GET "/v1/authorities" -> AuthoritiesBody;
    tag: Credentials, needs: Administer, cost: CORE_READ;
    answer: list
}

async fn list(_: Authorities, call: Call) -> Result<AuthoritiesBody, ApiError> {
    let members = call.cluster.trust().await;
    Ok(AuthoritiesBody {
        members: members.into_iter().map(member).collect(),
    })
}

fn member((node, trust): (NodeId, Result<MemberTrust, CallError>)) -> MemberAuthoritiesBody {
    let mut body = MemberAuthoritiesBody {
        node,
        error: None,
        authorities: Vec::new(),
        certificate: String::new(),
        is_writable: false,
        issuer: None,
    };
    match trust {
        Ok(trust) => {
            body.authorities = trust.authorities.iter().map(hex).collect();
            body.certificate = trust.certificate;
            body.is_writable = trust.is_writable;
            body.issuer = trust.issuer.map(|issuer| IssuerKeyBody {
                file: issuer.file,
                authority: issuer.authority.as_ref().map(hex),
            });
        }
        Err(error) => body.error = Some(error.explain().into()),
    }
    body
}

operation! {
    /// Change the certificate authorities that a member trusts.
    ChangeTrust {
        /// Id of the node.
        id: NodeId,
        /// Change, signed with the key of the authority.
        body: Json<TrustChange>,
    }
    POST "/v1/authorities/{id}" -> Value;
    tag: Credentials, needs: Administer, cost: CORE_WRITE, audit: "authority.change";
    answer: change
}

async fn change(request: ChangeTrust, call: Call) -> Result<Value, ApiError> {
    let change = request
        .body
        .parse("the one that `rivven-node cert rotate-ca` makes")?;
    call.cluster.change_trust(request.id, &change).await?;
    Ok(json!({ "node": request.id }))
}

fn hex(fingerprint: &[u8; 32]) -> String {
    HEXLOWER.encode(fingerprint)
}
