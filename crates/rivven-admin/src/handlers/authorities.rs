//! Authorities that members trust, and their change by `rivven-node cert rotate-ca`.

use data_encoding::HEXLOWER;
use hyper::StatusCode;
use rivven_cluster::{MemberTrust, NodeId, transport::CallError};
use serde_json::json;

use super::Handler;
use crate::{
    api::{AuthoritiesBody, IssuerKeyBody, MemberAuthoritiesBody},
    error::{ApiError, ok},
};

/// Certificates and authorities of all members.
pub(crate) fn list() -> Handler {
    Handler::with_input(async |api, _| {
        let members = api.cluster.trust().await;
        ok(&AuthoritiesBody {
            members: members.into_iter().map(member).collect(),
        })
    })
}

fn member((node, answer): (NodeId, Result<MemberTrust, CallError>)) -> MemberAuthoritiesBody {
    let mut body = MemberAuthoritiesBody {
        node,
        error: None,
        authorities: Vec::new(),
        certificate: String::new(),
        is_writable: false,
        issuer: None,
    };
    match answer {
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

pub(crate) fn change(node: NodeId) -> Handler {
    let change = Handler::with_input(async move |api, input| {
        let changed = api.cluster.change_trust(node, &input.json()?).await;
        changed.map_err(refusal)?;
        ok(&json!({ "node": node }))
    });
    change.with_body()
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
