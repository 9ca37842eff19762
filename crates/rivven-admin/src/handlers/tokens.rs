//! Named tokens for the API.

use std::time::Duration;

use hyper::{
    Response,
    header::{CACHE_CONTROL, HeaderValue},
};
use rivven_cluster::{
    access::ApiToken,
    identity::{Access, AccessRole, KeyGrant},
};
use rivven_types::{Explanation, codes};
use serde_json::{Value, json};

use super::{Call, listing::listing, operation::operation, paging::Paging};
use crate::{
    api::{CreateTokenBody, CreatedTokenBody, TokenBody, TokensBody},
    error::{Answer, ApiError, Body, ok},
    query::field::Json,
};

/// Life of a token if the request names none.
const DEFAULT_LIFE: Duration = Duration::from_hours(90 * 24);

operation! {
    /// List the named API tokens, without their secrets.
    Tokens {
        /// Page, in order of names.
        paging: Paging<String>,
    }
    GET "/v1/tokens" -> TokensBody;
    tag: Credentials, needs: View, cost: CORE_READ;
    respond: list
}

async fn list(Tokens { paging: page }: Tokens, call: Call) -> Answer {
    listing(call, async move |api, out| {
        let mut tokens = api.cluster.api_tokens();
        let mut out = page.begin(out);
        tokens.retain(|token| page.admits(&token.name));
        out.list("tokens", tokens.into_iter().map(token)).await;
        Ok(out.finish())
    })
    .await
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

operation! {
    /// Create a named API token with a role.
    CreateToken {
        /// Name, role and life of the token.
        body: Json<CreateTokenBody>,
    }
    POST "/v1/tokens" -> CreatedTokenBody;
    tag: Credentials, needs: Administer, cost: CORE_WRITE, audit: "token.create";
    respond: create
}

async fn create(CreateToken { body }: CreateToken, call: Call) -> Answer {
    let CreateTokenBody {
        name,
        role,
        life_s,
        read,
        write,
    } = body.parse(r#"{"name":"dashboard","role":"viewer","life_s":86400}"#)?;
    let grant = |may_write| move |prefix| KeyGrant { prefix, may_write };
    let grants = read.into_iter().map(grant(false));
    let grants = grants.chain(write.into_iter().map(grant(true))).collect();
    let role = role.parse::<AccessRole>().map_err(|_| {
        ApiError::new(
            codes::BAD_ROLE,
            "not a role",
            "use client, viewer, manager or admin",
        )
    })?;
    let access = Access::new(role, grants).map_err(|error| Explanation::new(codes::BAD_GRANT, error))?;
    let life = life_s.map_or(DEFAULT_LIFE, Duration::from_secs);
    let (secret, token) = call.cluster.create_api_token(name, access, life).await?;
    let created = ok(&CreatedTokenBody {
        token: secret.to_text().to_string(),
        name: token.name,
        expires_s: token.expires_s,
    });
    created.map(never_stored)
}

/// Forbids caches to store an answer with a secret.
fn never_stored(mut response: Response<Body>) -> Response<Body> {
    let headers = response.headers_mut();
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

operation! {
    /// Revoke a named API token.
    RevokeToken {
        /// Name of the token.
        name: String,
    }
    DELETE "/v1/tokens/{*name}" -> Value;
    tag: Credentials, needs: Administer, cost: CORE_WRITE, audit: "token.revoke";
    answer: revoke
}

async fn revoke(RevokeToken { name }: RevokeToken, call: Call) -> Result<Value, ApiError> {
    call.cluster.revoke_api_token(name).await?;
    Ok(json!({}))
}
