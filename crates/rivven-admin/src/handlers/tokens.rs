//! Named tokens for the API.

use std::time::Duration;

use hyper::{
    Response, StatusCode,
    header::{CACHE_CONTROL, HeaderValue},
};
use rivven_cluster::{
    access::{ApiToken, ApiTokenError, ApiTokenRefusal},
    identity::{Access, AccessError, KeyGrant, ParseAccessRoleError},
};
use serde_json::{Value, json};

use super::{Params, Prepared, answer, listing::listing, paging::PageQuery, respond};
use crate::{
    api::{CreateTokenBody, CreatedTokenBody, TokenBody, TokensBody},
    error::{ApiError, Body, ok},
};

/// Life of a token if the request names none.
const DEFAULT_LIFE: Duration = Duration::from_hours(90 * 24);

pub(crate) fn list(params: &mut Params<'_>) -> Prepared<TokensBody> {
    let page = PageQuery::take(&mut params.query, "a name")?;
    listing(async move |api, out| {
        let mut tokens = api.cluster.api_tokens();
        let mut out = page.begin(out);
        tokens.retain(|token| page.admits(&token.name));
        out.list("tokens", tokens.into_iter().map(token)).await;
        Ok(out.finish())
    })
}

fn token(token: ApiToken) -> TokenBody {
    let grants = token.access.keys().map_or(&[][..], |keys| keys.list());
    let prefixes = |may_write| {
        let granted = grants.iter().filter(|grant| grant.may_write == may_write);
        granted.map(|grant| grant.prefix.clone()).collect()
    };
    TokenBody {
        state: if token.is_expired() { "expired" } else { "valid" }.to_owned(),
        role: token.access.role().to_string(),
        read: prefixes(false),
        write: prefixes(true),
        name: token.name,
        created_s: token.created_s,
        expires_s: token.expires_s,
        last_used_s: token.last_used_s,
    }
}

pub(crate) fn create(_: &mut Params<'_>) -> Prepared<CreatedTokenBody, CreateTokenBody> {
    respond(async |api, input| {
        let CreateTokenBody {
            name,
            role,
            life_s,
            read,
            write,
        } = input.json()?;
        let grant = |may_write| move |prefix| KeyGrant { prefix, may_write };
        let grants = read.into_iter().map(grant(false));
        let grants = grants.chain(write.into_iter().map(grant(true))).collect();
        let access = Access::new(role.parse()?, grants)?;
        let life = life_s.map_or(DEFAULT_LIFE, Duration::from_secs);
        let (secret, token) = api.cluster.create_api_token(name, access, life).await?;
        let created = ok(&CreatedTokenBody {
            token: secret.to_text().to_string(),
            name: token.name,
            expires_s: token.expires_s,
        });
        created.map(never_stored)
    })
}

/// Forbids caches to store an answer with a secret.
fn never_stored(mut response: Response<Body>) -> Response<Body> {
    let headers = response.headers_mut();
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

pub(crate) fn revoke(params: &mut Params<'_>) -> Prepared<Value> {
    let name = params.name()?;
    answer(async move |api| {
        api.cluster.revoke_api_token(name).await?;
        Ok(json!({}))
    })
}

impl From<ApiTokenError> for ApiError {
    fn from(error: ApiTokenError) -> Self {
        let status = match error {
            ApiTokenError::Write(error) => return error.into(),
            ApiTokenError::Refused(ApiTokenRefusal::Unknown) => StatusCode::NOT_FOUND,
            ApiTokenError::Refused(ApiTokenRefusal::Full | ApiTokenRefusal::Exists) => StatusCode::CONFLICT,
            ApiTokenError::Entropy(_) => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::BAD_REQUEST,
        };
        Self::explained(status, error.code(), &error.to_string(), "correct the request")
    }
}

impl From<ParseAccessRoleError> for ApiError {
    fn from(error: ParseAccessRoleError) -> Self {
        Self::explained(
            StatusCode::BAD_REQUEST,
            "bad-role",
            &error.to_string(),
            "correct the request",
        )
    }
}

impl From<AccessError> for ApiError {
    fn from(error: AccessError) -> Self {
        Self::explained(
            StatusCode::BAD_REQUEST,
            "bad-grant",
            &error.to_string(),
            "correct the request",
        )
    }
}
