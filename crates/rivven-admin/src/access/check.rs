//! Senders of requests, and their permissions.

use std::{
    path::PathBuf,
    sync::{Arc, OnceLock, PoisonError, RwLock},
    time::Duration,
};

use hyper::{
    HeaderMap, Request,
    header::{AUTHORIZATION, HeaderName, HeaderValue, WWW_AUTHENTICATE},
};
use rivven_cluster::{
    AnonymousAccess,
    access::PresentedToken,
    identity::{Access, ApiSecret, Principal, Rights},
};
use rivven_types::codes;
use tokio::time::{Instant, sleep};

use super::{admin_token::AdminToken, permission::Permission};
use crate::{api::TOKEN_FILE_HEADER, error::ApiError, server::Connection};

/// Beginning of the name of a principal with a named token.
const TOKEN: &str = "token/";

/// Name of a principal with the node's own token. No named token can have it.
const OWN_NAME: &str = "admin.token";

/// Time for a new token to reach this node. A follower learns of a commit at the latest with the next heartbeat.
const NEW_TOKEN_TIME: Duration = Duration::from_millis(500);

/// Interval at which an unknown token is looked up again.
const NEW_TOKEN_INTERVAL: Duration = Duration::from_millis(20);

/// Extension of a request that came over QUIC, with the holder of its certificate.
///
/// Only this crate can create it, so no HTTP request has it.
#[derive(Clone, Debug)]
pub(crate) struct OverQuic(pub(crate) Option<Arc<Principal>>);

/// Holder of the certificate with which `request` was sent.
pub(crate) fn certified<B>(request: &Request<B>) -> Option<Arc<Principal>> {
    let extensions = request.extensions();
    match extensions.get::<OverQuic>() {
        Some(OverQuic(holder)) => holder.clone(),
        None => extensions.get::<Connection>()?.principal(),
    }
}

/// Sender of a request that may be served.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Sender {
    /// `None` if the request has no valid credential and needs none.
    pub(crate) principal: Option<Arc<Principal>>,
    /// Secret of the named token that the request presents.
    pub(crate) token: Option<ApiSecret>,
}

impl Sender {
    /// Whether the request presents a named token, or that of the node.
    pub(crate) fn has_token(&self) -> bool {
        self.token.is_some()
            || self
                .principal
                .as_ref()
                .is_some_and(|sender| sender.name == OWN_NAME)
    }
}

/// Reason why a request has no valid credential.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Invalid {
    Missing,
    Unknown,
    /// Named token that has expired.
    Expired(String),
    /// Named token that was revoked.
    Revoked(String),
}

/// Name of the sender for the audit log. The former holder of an invalid token has one too.
pub(crate) fn name_of(sender: &Result<Sender, Invalid>) -> Option<String> {
    match sender {
        Ok(sender) => sender.principal.as_ref().map(|principal| principal.name.clone()),
        Err(Invalid::Expired(name) | Invalid::Revoked(name)) => Some(format!("{TOKEN}{name}")),
        Err(Invalid::Missing | Invalid::Unknown) => None,
    }
}

/// Check of tokens and permissions, with the path of the node's token file.
#[derive(Debug)]
pub(crate) struct AccessCheck {
    token: RwLock<AdminToken>,
    file: OnceLock<PathBuf>,
    anonymous: RwLock<AnonymousAccess>,
}

impl AccessCheck {
    pub(crate) const fn new(token: AdminToken, anonymous: AnonymousAccess) -> Self {
        Self {
            token: RwLock::new(token),
            file: OnceLock::new(),
            anonymous: RwLock::new(anonymous),
        }
    }

    /// Replaces the node's token. The previous one is refused from then on.
    pub(crate) fn replace(&self, token: AdminToken) {
        *self.token.write().unwrap_or_else(PoisonError::into_inner) = token;
    }

    /// Sets the path that refusals name. Permissions of the file decide who can read it.
    pub(crate) fn name_file(&self, path: PathBuf) {
        // Set once, when the service is created.
        let _ = self.file.set(path);
    }

    /// Sets what requests without a credential may do.
    pub(crate) fn allow_anonymous(&self, access: AnonymousAccess) {
        *self.anonymous.write().unwrap_or_else(PoisonError::into_inner) = access;
    }

    /// Token of this node.
    pub(crate) fn own_token(&self) -> AdminToken {
        self.token.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Checks that the identified sender of `request` has the permission. `keys` is the prefix of the keys that the
    /// request uses.
    ///
    /// The setting for anonymous requests does not extend to those with a valid credential, so that a credential allows
    /// the same with every setting.
    pub(crate) fn check<B>(
        &self,
        request: &Request<B>,
        sender: Result<Sender, Invalid>,
        (needed, keys): (Permission, &str),
    ) -> Result<Sender, ApiError> {
        let sender = match sender {
            Ok(sender) => sender,
            Err(_) if needed <= self.anonymous(request) => return Ok(Sender::default()),
            Err(invalid) => return Err(self.unauthorized(needed, &invalid)),
        };
        match &sender.principal {
            Some(principal) if !needed.is_in(&principal.access, keys) => {
                Err(forbidden(needed, principal, keys))
            }
            _ => Ok(sender),
        }
    }

    /// Identifies the sender of `request`. `find` looks up a named token.
    pub(crate) fn identify<B>(
        &self,
        request: &Request<B>,
        find: impl FnOnce(&ApiSecret) -> PresentedToken,
    ) -> Result<Sender, Invalid> {
        let sender = |name, access, token| Sender {
            principal: Some(Arc::new(Principal {
                name,
                address: request.extensions().get().copied(),
                access,
            })),
            token,
        };
        let presented = request.headers().get(AUTHORIZATION);
        let Some(presented) = presented.and_then(|value| bearer(value.as_bytes())) else {
            let principal = Some(certified(request).ok_or(Invalid::Missing)?);
            return Ok(Sender {
                principal,
                token: None,
            });
        };
        if self.is_own(presented) {
            return Ok(sender(OWN_NAME.to_owned(), Access::ADMIN, None));
        }
        let secret = std::str::from_utf8(presented).ok().and_then(ApiSecret::parse);
        let secret = secret.ok_or(Invalid::Unknown)?;
        match find(&secret) {
            PresentedToken::Valid(token) => Ok(sender(
                format!("{TOKEN}{}", token.name),
                token.access,
                Some(secret),
            )),
            PresentedToken::Expired(token) => Err(Invalid::Expired(token.name)),
            PresentedToken::Revoked(name) => Err(Invalid::Revoked(name)),
            _ => Err(Invalid::Unknown),
        }
    }

    /// Checks that the named token of a request that has waited is still valid.
    pub(crate) fn check_again(&self, token: PresentedToken, needed: Permission) -> Result<(), ApiError> {
        match token {
            PresentedToken::Valid(_) => Ok(()),
            PresentedToken::Expired(token) => Err(self.unauthorized(needed, &Invalid::Expired(token.name))),
            _ => Err(self.unauthorized(needed, &Invalid::Unknown)),
        }
    }

    fn is_own(&self, presented: &[u8]) -> bool {
        let token = self.token.read().unwrap_or_else(PoisonError::into_inner);
        token.matches(presented)
    }

    /// Highest permission that `request` has without a credential. Other machines get at most metrics.
    fn anonymous<B>(&self, request: &Request<B>) -> Permission {
        let allowed = match *self.anonymous.read().unwrap_or_else(PoisonError::into_inner) {
            AnonymousAccess::Read => Permission::ReadKeys,
            AnonymousAccess::Metrics => Permission::Metrics,
            _ => Permission::Open,
        };
        let connection = request.extensions().get::<Connection>();
        if connection.is_some_and(Connection::needs_credential) {
            allowed.min(Permission::Metrics)
        } else {
            allowed
        }
    }

    /// Refusal of a request whose sender is unknown.
    fn unauthorized(&self, needed: Permission, invalid: &Invalid) -> ApiError {
        let role = needed.role();
        let (code, message, challenge) = match invalid {
            Invalid::Missing => (
                codes::TOKEN_MISSING,
                format!("this request needs a token with the role {role}, or the node's admin token"),
                r#"Bearer realm="rivven-node""#,
            ),
            Invalid::Unknown | Invalid::Revoked(_) => (
                codes::WRONG_TOKEN,
                "the token is neither the one of this node nor a valid one of the cluster; it may have been \
                 revoked"
                    .to_owned(),
                r#"Bearer realm="rivven-node", error="invalid_token""#,
            ),
            Invalid::Expired(name) => (
                codes::TOKEN_EXPIRED,
                format!("the token `{name}` has expired"),
                r#"Bearer realm="rivven-node", error="invalid_token""#,
            ),
        };
        let kept = self.file.get().map_or_else(
            || "admin.token in the node's data directory".to_owned(),
            |path| path.display().to_string(),
        );
        let remedy = format!(
            "send `Authorization: Bearer <token>` with the text of {kept}, or with a token that `rivven-node token create \
             NAME --role {role}` prints"
        );
        let refusal =
            ApiError::new(code, message, remedy).with(WWW_AUTHENTICATE, HeaderValue::from_static(challenge));
        // A path with a line break is not a valid header value, and is left out.
        let file = self.file.get().map(|path| path.as_os_str().as_encoded_bytes());
        match file.map(HeaderValue::from_bytes) {
            Some(Ok(path)) => refusal.with(HeaderName::from_static(TOKEN_FILE_HEADER), path),
            _ => refusal,
        }
    }
}

/// Waits a moment if the request has a named token that this node does not know: another node may just have created it.
/// Asks no other node, so that strangers cause no work there.
pub(crate) async fn await_new_token(headers: &HeaderMap, find: impl Fn(&ApiSecret) -> PresentedToken) {
    let presented = headers
        .get(AUTHORIZATION)
        .and_then(|value| bearer(value.as_bytes()));
    let Some(secret) = presented.and_then(|text| ApiSecret::parse(std::str::from_utf8(text).ok()?)) else {
        return;
    };
    await_known(|| !matches!(find(&secret), PresentedToken::Unknown)).await;
}

/// Waits until `is_known` returns `true`, at most for the time in which a new token reaches this node.
pub(super) async fn await_known(is_known: impl Fn() -> bool) {
    let deadline = Instant::now() + NEW_TOKEN_TIME;
    while !is_known() && Instant::now() < deadline {
        sleep(NEW_TOKEN_INTERVAL).await;
    }
}

/// Checks that a sender with `rights` may read the keys that begin with `prefix`, or change them if `is_write`. For keys
/// that are known only from the body of a request.
pub(crate) fn check_keys(rights: &Rights, prefix: &str, is_write: bool) -> Result<(), ApiError> {
    let needed = if is_write {
        Permission::ChangeKeys
    } else {
        Permission::ReadKeys
    };
    match rights.sender() {
        Some(caller) if !needed.is_in(&caller.access, prefix) => Err(forbidden(needed, caller, prefix)),
        _ => Ok(()),
    }
}

/// Refusal of a request whose sender lacks a permission. `keys` is the prefix of the keys that it uses.
fn forbidden(needed: Permission, sender: &Principal, keys: &str) -> ApiError {
    let Principal { name, access, .. } = sender;
    let create = match name.strip_prefix(TOKEN) {
        Some(_) => "a token that `rivven-node token create NAME",
        None => "a certificate that `rivven-node cert issue --operator NAME",
    };
    let flag = match needed {
        Permission::ReadKeys => Some("read"),
        Permission::ChangeKeys | Permission::Sessions => Some("write"),
        _ => None,
    };
    let keys = match (needed, keys) {
        (Permission::Sessions, _) => "any key".to_owned(),
        (_, "") => "all keys".to_owned(),
        (_, prefix) => format!("{prefix:?}"),
    };
    let role = access.role();
    let needed = needed.role();
    let (code, message, remedy) = match flag {
        Some(flag) => (
            codes::KEY_NOT_GRANTED,
            format!("{name} ({access}) may not {flag} {keys}"),
            format!("use {create} --role {role} --{flag} PREFIX` creates"),
        ),
        None => (
            codes::ROLE_NOT_ALLOWED,
            format!("{name} has the role {role}, and this request needs the role {needed}"),
            format!("use {create} --role {needed}` creates"),
        ),
    };
    ApiError::new(code, message, remedy)
}

/// Token after the scheme `Bearer`, which is case-insensitive (RFC 9110, section 11.1).
fn bearer(credentials: &[u8]) -> Option<&[u8]> {
    let (scheme, rest) = credentials.split_at_checked(b"Bearer".len())?;
    let token = rest.trim_ascii_start();
    (scheme.eq_ignore_ascii_case(b"Bearer") && token.len() < rest.len()).then_some(token)
}

#[cfg(test)]
mod tests;
