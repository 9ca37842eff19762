//! Certificates of the cluster, and their revocation.

use std::{num::ParseIntError, str::FromStr};

use rivven_cluster::{
    access::{self, JoinTokenError, Revocation, RevokeError},
    join::{IssuedToken, TokenRefusal},
};
use rivven_types::{ErrorClass, codes};
use serde_json::{Value, json};

use super::{Call, listing::listing, operation::operation, paging::Paging};
use crate::{
    api::{
        CertificateBody, CertificatesBody, IssuedTokenBody, JoinTokensBody, RevocationBody, RevokeBody,
        RevokedBody,
    },
    error::{Answer, ApiError},
    query::field::Json,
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

operation! {
    /// List the certificates that members have seen, and the revocations.
    Certificates {
        /// Page, in order of serial numbers, and then of revocations such as `revocation/7`.
        paging: Paging<String>,
    }
    GET "/v1/certificates" -> CertificatesBody;
    tag: Credentials, needs: View, cost: CORE_READ;
    respond: list
}

/// Lists certificates by holder. Pages are in order of serial numbers, which are unique.
async fn list(Certificates { paging }: Certificates, call: Call) -> Answer {
    let page = paging.parse("a serial number, or a revocation such as revocation/7")?;
    listing(call, async move |api, out| {
        let access::Certificates {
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
    .await
}

fn revocation(
    id: u64,
    revocation: Revocation,
    (needed_until_s, now_s): (Option<u64>, u64),
) -> RevocationBody {
    let (serial, holder) = match revocation.revoked {
        access::Revoke::Serial(serial) => (Some(serial), None),
        access::Revoke::Holder(holder) => (None, Some(holder.to_string())),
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

operation! {
    /// Revoke one certificate, or all of a holder.
    Revoke {
        /// Certificates to revoke.
        body: Json<RevokeBody>,
    }
    POST "/v1/revocations" -> RevokedBody;
    tag: Credentials, needs: Administer, cost: CORE_WRITE, audit: "certificate.revoke";
    answer: revoke
}

async fn revoke(Revoke { body }: Revoke, call: Call) -> Result<RevokedBody, ApiError> {
    let RevokeBody {
        serial,
        holder,
        reason,
    } = body.parse(r#"{"holder":"client/billing","reason":"stolen"}"#)?;

    let revoke = match (serial, holder) {
        (Some(serial), None) => access::Revoke::Serial(serial),
        (None, Some(holder)) => access::Revoke::Holder(holder.parse().map_err(|_| bad_holder(&holder))?),
        _ => {
            let message = "the request must name either a serial number or a holder";
            return Err(ApiError::new(codes::BAD_REVOCATION, message, EXAMPLE));
        }
    };
    let id = call.cluster.revoke(revoke, reason).await.map_err(not_recorded)?;
    Ok(RevokedBody { id })
}

const EXAMPLE: &str = r#"send {"holder":"client/billing"} or {"serial":"0A1B…"}"#;

fn bad_holder(holder: &str) -> ApiError {
    let message = format!("`{holder}` is not a holder of certificates");
    ApiError::new(codes::BAD_REVOCATION, message, EXAMPLE)
}

operation! {
    /// Take back a revocation of certificates.
    Unrevoke {
        /// Number of the revocation.
        id: u64,
    }
    DELETE "/v1/revocations/{id}" -> RevokedBody;
    tag: Credentials, needs: Administer, cost: CORE_WRITE, audit: "certificate.unrevoke";
    answer: unrevoke
}

async fn unrevoke(Unrevoke { id }: Unrevoke, call: Call) -> Result<RevokedBody, ApiError> {
    call.cluster.unrevoke(id).await.map_err(not_recorded)?;
    Ok(RevokedBody { id })
}

operation! {
    /// List the join tokens that have not expired, without their secrets.
    JoinTokens {
        /// Page, in order of ids.
        paging: Paging<String>,
    }
    GET "/v1/join-tokens" -> JoinTokensBody;
    tag: Credentials, needs: View, cost: CORE_READ;
    respond: join_tokens
}

async fn join_tokens(JoinTokens { paging: page }: JoinTokens, call: Call) -> Answer {
    listing(call, async move |api, out| {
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
    .await
}

operation! {
    /// Revoke a join token before it expires.
    RevokeJoinToken {
        /// Id of the token.
        token: String,
    }
    DELETE "/v1/join-tokens/{token}" -> Value;
    tag: Credentials, needs: Administer, cost: CORE_WRITE, audit: "join-token.revoke";
    answer: revoke_join_token
}

async fn revoke_join_token(request: RevokeJoinToken, call: Call) -> Result<Value, ApiError> {
    let revoked = call.cluster.revoke_join_token(&request.token).await;
    revoked.map_err(|error| match error {
        JoinTokenError::Refused(TokenRefusal::Unknown) => ApiError::new(
            codes::JOIN_TOKEN_UNKNOWN,
            "there is no such join token",
            "see GET /v1/join-tokens",
        )
        .of_class(ErrorClass::NotFound),
        error => error.into(),
    })?;
    Ok(json!({ "id": request.token }))
}

/// Adds the remedy for a revocation that no quorum has recorded.
fn not_recorded(error: RevokeError) -> ApiError {
    let is_write = matches!(error, RevokeError::Write(_));
    let error = ApiError::from(error);
    if !is_write || !error.status().is_server_error() {
        return error;
    }
    error.with_remedy(
        "nothing can be revoked without a quorum: `rivven-node status` shows what is missing; then repeat this, which is \
         harmless",
    )
}
