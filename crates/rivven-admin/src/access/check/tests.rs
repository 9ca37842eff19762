//! Senders by their credentials, and refusals.

use rivven_cluster::identity::{AccessRole, KeyGrant};

use super::*;
use crate::access::admin_token::TOKEN_BYTES;

fn token(byte: u8) -> AdminToken {
    AdminToken::from_random([byte; TOKEN_BYTES])
}

fn request(authorization: Option<&str>) -> Request<()> {
    let mut request = Request::new(());
    if let Some(value) = authorization {
        let headers = request.headers_mut();
        headers.insert(AUTHORIZATION, value.parse().unwrap());
    }
    request
}

#[test]
fn only_the_whole_token_passes() {
    let access_check = AccessCheck::new(token(7), AnonymousAccess::default());
    let check = |value: Option<&str>| {
        let sender = access_check.identify(&request(value), |_| PresentedToken::Unknown)?;
        let principal = sender.principal.unwrap();
        assert_eq!(principal.access, Access::ADMIN);
        Ok(principal.name.clone())
    };
    let own = || Ok("admin.token".to_owned());
    let text = token(7).reveal().to_owned();
    for scheme in ["Bearer ", "bearer ", "BEARER  "] {
        assert_eq!(check(Some(&format!("{scheme}{text}"))), own(), "{scheme}");
    }
    let unknown = ApiSecret::generate().unwrap().to_text();
    for wrong in [&text[..63], &format!("{text}0"), &unknown] {
        let wrong = format!("Bearer {wrong}");
        assert_eq!(check(Some(&wrong)), Err(Invalid::Unknown), "{wrong}");
    }
    for other in [text.clone(), format!("Bearer{text}"), format!("Basic {text}")] {
        assert_eq!(check(Some(&other)), Err(Invalid::Missing));
    }
    assert_eq!(check(None), Err(Invalid::Missing));

    access_check.replace(token(8));
    assert_eq!(check(Some(&format!("Bearer {text}"))), Err(Invalid::Unknown));
    let next = format!("Bearer {}", token(8).reveal());
    assert_eq!(check(Some(&next)), own());
}

#[test]
fn requests_without_a_credential_may_do_what_the_setting_says() {
    for (access, highest) in [
        (AnonymousAccess::Read, Permission::ReadKeys),
        (AnonymousAccess::Metrics, Permission::Metrics),
        (AnonymousAccess::Health, Permission::Open),
    ] {
        let access_check = AccessCheck::new(token(7), access);
        assert_eq!(access_check.anonymous(&Request::new(())), highest);
    }
}

#[test]
fn a_refusal_names_the_role_and_how_to_get_it() {
    let access_check = AccessCheck::new(token(7), AnonymousAccess::default());
    for (invalid, code, challenge) in [
        (Invalid::Missing, "token-missing", false),
        (Invalid::Unknown, "wrong-token", true),
        (Invalid::Expired("ci".into()), "token-expired", true),
        (Invalid::Revoked("ci".into()), "wrong-token", true),
    ] {
        let refusal = access_check.unauthorized(Permission::Manage, &invalid);
        assert!(refusal.body().remedy.contains("token create NAME --role manager"));
        assert_eq!(refusal.body().code, code);
        let answer = refusal.into_response();
        let sent = answer.headers()[WWW_AUTHENTICATE].to_str().unwrap();
        assert_eq!(sent.contains("invalid_token"), challenge);
    }

    let jobs = KeyGrant {
        prefix: "jobs/".into(),
        may_write: false,
    };
    let mut sender = Principal {
        name: "operator/ann".into(),
        address: None,
        access: Access::new(AccessRole::Viewer, vec![jobs]).unwrap(),
    };
    let refusal = forbidden(Permission::Manage, &sender, "").body();
    assert_eq!(
        (refusal.code.as_str(), refusal.message.as_str()),
        (
            "role-not-allowed",
            "operator/ann has the role viewer, and this request needs the role manager"
        )
    );
    assert_eq!(
        refusal.remedy,
        "use a certificate that `rivven-node cert issue --operator NAME --role manager` creates"
    );
    sender.name = "token/ci".into();
    let refusal = forbidden(Permission::ChangeKeys, &sender, "jobs/1").body();
    assert_eq!(refusal.code, "key-not-granted");
    assert!(
        refusal
            .message
            .ends_with(r#"(viewer, read jobs/) may not write "jobs/1""#),
        "{refusal:?}"
    );
    assert!(
        refusal.remedy.contains("--role viewer --write PREFIX"),
        "{refusal:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn only_an_unknown_named_token_is_waited_for() {
    let waited = async |text: &str, known_after_ms| {
        let began = Instant::now();
        let request = request(Some(&format!("Bearer {text}")));
        let find = |_: &ApiSecret| match began.elapsed().as_millis() >= known_after_ms {
            true => PresentedToken::Revoked("known".into()),
            false => PresentedToken::Unknown,
        };
        await_new_token(request.headers(), find).await;
        began.elapsed().as_millis()
    };
    let named = ApiSecret::generate().unwrap().to_text();
    assert_eq!(waited(&named, 0).await, 0);
    assert_eq!(waited(&named, 100).await, 100);
    assert_eq!(waited(&named, u128::MAX).await, 500);
    assert_eq!(waited(token(7).reveal(), u128::MAX).await, 0);
}
