//! Authorities that members trust, and their change by `rivven-node cert rotate-ca`.

use data_encoding::HEXLOWER;
use hyper::StatusCode;
use rivven_cluster::{
    NodeId,
    access::{MemberTrust, TrustChange},
    transport::CallError,
};
use serde_json::{Value, json};

use super::{Params, Prepared, answer, answer_to};
use crate::{
    api::{AuthoritiesBody, IssuerKeyBody, MemberAuthoritiesBody},
    error::ApiError,
};

/// Certificates and authorities of all members.
pub(crate) fn list(_: &mut Params<'_>) -> Prepared<AuthoritiesBody> {
    answer(async |api| {
        let members = api.cluster.trust().await;
        Ok(AuthoritiesBody {
            members: members.into_iter().map(member).collect(),
        })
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
        Err(error) => body.error = Some(refusal(error).body),
    }
    body
}

pub(crate) fn change(params: &mut Params<'_>) -> Prepared<Value, TrustChange> {
    let node = params.id()?;
    answer_to(async move |api, change: TrustChange| {
        api.cluster.change_trust(node, &change).await.map_err(refusal)?;
        Ok(json!({ "node": node }))
    })
}

fn refusal(error: CallError) -> ApiError {
    let status = match &error {
        CallError::Rejected(_) => StatusCode::CONFLICT,
        CallError::MaybeExecuted { .. } | CallError::Deadline => StatusCode::GATEWAY_TIMEOUT,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    };
    let message = match &error {
        CallError::Rejected(rejection) => rejection.message.clone(),
        error => error.to_string(),
    };
    ApiError::explained(status, error.code(), &message, "repeat the command; it continues")
}

fn hex(fingerprint: &[u8; 32]) -> String {
    HEXLOWER.encode(fingerprint)
}
