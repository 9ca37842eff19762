//! Certificates of the cluster, and their revocation.

use std::{num::ParseIntError, str::FromStr};

use hyper::StatusCode;
use rivven_cluster::{
    WriteError,
    access::{Certificates, JoinTokenError, Revocation, Revoke, RevokeError, RevokeRefusal},
    join::{IssuedToken, TokenRefusal},
};
use serde_json::{Value, json};

use super::{Params, Prepared, answer, answer_to, listing::listing, paging::PageQuery};
use crate::{
    api::{
        CertificateBody, CertificatesBody, IssuedTokenBody, JoinTokensBody, RevocationBody, RevokeBody,
        RevokedBody,
    },
    error::ApiError,
};

/// Position in the pages, which have the certificates first and then the revocations.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Position {
    Serial(String),
    /// Written as `revocation/7`.
    Revocation(u64),
}

impl FromStr for Position {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<Self, ParseIntError> {
        match text.strip_prefix("revocation/") {
            Some(id) => id.parse().map(Self::Revocation),
            None => Ok(Self::Serial(text.to_owned())),
        }
    }
}

/// Lists certificates by holder. Pages are in order of serial numbers, which are unique.
pub(crate) fn list(params: &mut Params<'_>) -> Prepared<CertificatesBody> {
    let page = PageQuery::take(
        &mut params.query,
        "a serial number, or a revocation such as revocation/7",
    )?;
    listing(async move |api, out| {
        let Certificates {
            mut known,
            mut revocations,
            needed_until_s,
            now_s,
            ..
        } = api.cluster.certificates();
        if page.is_paged() {
            known.retain(|(record, _)| page.admits(&Position::Serial(record.serial.clone())));
            revocations.retain(|id, _| page.admits(&Position::Revocation(*id)));
        } else {
            known.sort_by_cached_key(|(record, _)| (record.holder.to_string(), record.issued_s));
        }
        let certificates = known.into_iter().map(|(record, state)| CertificateBody {
            holder: record.holder.to_string(),
            serial: record.serial,
            issuer: record.issuer,
            issued_s: record.issued_s,
            expires_s: record.expires_s,
            state: state.as_str().to_owned(),
        });
        let revocations = revocations
            .into_iter()
            .map(|(id, revoked)| revocation(id, revoked, (needed_until_s.get(&id).copied(), now_s)));
        let mut out = page.begin(out);
        out.list("certificates", certificates).await;
        out.list("revocations", revocations).await;
        Ok(out.finish())
    })
}

fn revocation(
    id: u64,
    revocation: Revocation,
    (needed_until_s, now_s): (Option<u64>, u64),
) -> RevocationBody {
    let (serial, holder) = match revocation.revoked {
        Revoke::Serial(serial) => (Some(serial), None),
        Revoke::Holder(holder) => (None, Some(holder.to_string())),
        // A later release can revoke by other properties.
        _ => (None, None),
    };
    RevocationBody {
        id,
        serial,
        holder,
        at_s: revocation.at_s,
        reason: revocation.reason,
        needed_until_s,
        has_ended: needed_until_s.is_some_and(|until| until < now_s),
    }
}

pub(crate) fn revoke(_: &mut Params<'_>) -> Prepared<RevokedBody, RevokeBody> {
    answer_to(async |api, body| {
        let RevokeBody {
            serial,
            holder,
            reason,
        } = body;
        let revoke = match (serial, holder) {
            (Some(serial), None) => Revoke::Serial(serial),
            (None, Some(holder)) => Revoke::Holder(holder.parse().map_err(|_| bad_holder(&holder))?),
            _ => {
                let message = "the request must name either a serial number or a holder";
                return Err(ApiError::bad_request("bad-revocation", message, EXAMPLE));
            }
        };
        let id = api.cluster.revoke(revoke, reason).await?;
        Ok(RevokedBody { id })
    })
}

const EXAMPLE: &str = r#"send {"holder":"client/billing"} or {"serial":"0A1B…"}"#;

fn bad_holder(holder: &str) -> ApiError {
    let message = format!("`{holder}` is not a holder of certificates");
    ApiError::bad_request("bad-revocation", message, EXAMPLE)
}

pub(crate) fn unrevoke(params: &mut Params<'_>) -> Prepared<RevokedBody> {
    let id = params.id()?;
    answer(async move |api| {
        api.cluster.unrevoke(id).await?;
        Ok(RevokedBody { id })
    })
}

pub(crate) fn join_tokens(params: &mut Params<'_>) -> Prepared<JoinTokensBody> {
    let page = PageQuery::take(&mut params.query, "the id of a join token")?;
    listing(async move |api, out| {
        let mut tokens = api.cluster.join_tokens().await?;
        let mut out = page.begin(out);
        tokens.retain(|token| page.admits(&token.id.to_string()));
        let token = |token: IssuedToken| IssuedTokenBody {
            id: token.id.to_string(),
            node: token.node,
            expires_s: token.expires_s,
            is_used: token.is_spent,
        };
        out.list("tokens", tokens.into_iter().map(token)).await;
        Ok(out.finish())
    })
}

pub(crate) fn revoke_join_token(params: &mut Params<'_>) -> Prepared<Value> {
    let id = params.argument.to_owned();
    answer(async move |api| {
        let revoked = api.cluster.revoke_join_token(&id).await;
        revoked.map_err(|error| match error {
            JoinTokenError::Refused(TokenRefusal::Unknown) => ApiError::not_found(
                error.code(),
                "there is no such join token",
                "see GET /v1/join-tokens",
            ),
            error => error.into(),
        })?;
        Ok(json!({ "id": id }))
    })
}

/// Revocation that no quorum has recorded.
fn not_recorded(error: WriteError) -> ApiError {
    let mut error = ApiError::from(error);
    if error.status.is_server_error() {
        "nothing can be revoked without a quorum: `rivven-node status` shows what is missing; then repeat this, which is \
         harmless"
            .clone_into(&mut error.body.remedy);
    }
    error
}

impl From<RevokeError> for ApiError {
    fn from(error: RevokeError) -> Self {
        let status = match error {
            RevokeError::Write(error) => return not_recorded(error),
            RevokeError::Refused(RevokeRefusal::Unknown) => StatusCode::NOT_FOUND,
            RevokeError::Member { .. } | RevokeError::Refused(RevokeRefusal::Full) => StatusCode::CONFLICT,
            _ => StatusCode::BAD_REQUEST,
        };
        let remedy = "look at /v1/certificates";
        Self::explained(status, error.code(), &error.to_string(), remedy)
    }
}
