//! Tests of certificate renewal over real connections.

use std::{fs, path::Path, time::Duration};

use rivven_crypto::Provider;
use rivven_transport_pki::{
    identity::{CertificateName, Validity},
    internal::{attempt_at, now, remind},
    issuer::{Issuer, Renew, RenewError, RenewRequest, Renewer, remind_at},
};
use rivven_transport_rpc::{Outcome, TaskGroup};
use rivven_types::NodeId;
use tokio::time::{Instant, sleep};

use crate::{
    CallCtx, CallError, Router, Transport,
    identity::{
        CA_FILE, CERT_FILE, CertificateAuthority, IdentityWatch, KEY_FILE, NodeIdentity, NodeName,
        SanTemplate, Subject,
    },
    tests::{
        self, Events, authority, ctx, echo, from_issued, introduce, quic, warnings::Warnings, write_identity,
    },
};

/// Validity period of one hour that ended this many days ago.
fn ended(days: u64) -> Validity {
    let end = now() - Duration::from_hours(days * 24);
    Validity {
        not_before: end - Duration::from_hours(1),
        not_after: end,
    }
}

fn write(dir: &Path, ca: &CertificateAuthority, node: NodeId, validity: Validity) {
    write_as(dir, ca, Subject::Node(node), validity);
}

fn write_as(dir: &Path, ca: &CertificateAuthority, subject: Subject, validity: Validity) {
    let name = CertificateName {
        cluster: ca.cluster(),
        subject,
    };
    let issued = ca.issue_as(name, validity).unwrap();
    write_identity(dir, ca.cert_pem(), &issued);
}

struct Member {
    dir: tempfile::TempDir,
    identity: IdentityWatch,
    router: Router,
    transport: Transport,
}

fn member(ca: &CertificateAuthority, node: NodeId, validity: Validity) -> Member {
    member_as(ca, Subject::Node(node), &SanTemplate::default(), validity)
}

/// Starts a member whose certificate name `ca` has written with `template`.
fn member_as(
    ca: &CertificateAuthority,
    subject: Subject,
    template: &SanTemplate,
    validity: Validity,
) -> Member {
    let dir = tempfile::tempdir().unwrap();
    write_as(dir.path(), ca, subject, validity);
    let identity = NodeIdentity::load_for_renewal(dir.path(), template, &Provider::default()).unwrap();
    let identity = IdentityWatch::from(identity);
    let router = tests::router(&Events::default());
    let transport = quic(identity.clone()).router(router.clone()).start().unwrap();
    Member {
        dir,
        identity,
        router,
        transport,
    }
}

fn introduce_all(members: &[&Member]) {
    for from in members {
        for to in members {
            introduce(&from.transport, &to.transport);
        }
    }
}

async fn greet(from: &Member, to: NodeId, ms: u64) -> Result<NodeId, CallError> {
    echo(&from.transport, to, ctx(ms)).await.map(|(caller, _)| caller)
}

fn renewer(member: &Member, issuers: &[NodeId]) -> Renewer {
    let issuers = issuers.to_vec();
    Renewer::new(member.transport.clone(), member.identity.clone(), move || {
        issuers.clone()
    })
}

fn reissue(ca: &CertificateAuthority) -> Issuer {
    Issuer::new(CertificateAuthority::from_pem(ca.cert_pem(), &ca.key_pem()).unwrap())
}

/// All certificates expired while the cluster was stopped for two months.
#[tokio::test]
async fn all_expired_cold_start() {
    let ca = authority();
    let members = [1, 2, 3].map(|node| member(&ca, node, ended(60)));
    let [one, two, three] = &members;
    introduce_all(&[one, two, three]);
    let error = NodeIdentity::load(two.dir.path()).unwrap_err();
    assert_eq!(error.code(), "certificate-expired");
    // Without an issuer, expired certificates are refused.
    let error = greet(two, 1, 1_000).await.unwrap_err();
    assert_eq!(
        (error.code(), error.outcome()),
        ("unreachable", Outcome::NotDone),
        "{error}"
    );
    reissue(&ca).serve(&one.router);
    let tasks = TaskGroup::current();
    for member in [one, two, three] {
        tasks.spawn(renewer(member, &[1]).run());
    }
    let end = Instant::now() + Duration::from_secs(30);
    for (from, to) in [(two, 1), (three, 1), (one, 2), (three, 2), (one, 3), (two, 3)] {
        loop {
            match greet(from, to, 2_000).await {
                Ok(caller) => break assert_eq!(caller, from.transport.local().node),
                Err(error) => assert!(Instant::now() < end, "{error}"),
            }
            sleep(Duration::from_millis(50)).await;
        }
    }
    for member in [one, two, three] {
        // The certificate in use is also the one on disk.
        let loaded = NodeIdentity::load(member.dir.path()).unwrap();
        assert_eq!(loaded.validity(), member.identity.current().validity());
        assert!(loaded.validity().not_after > now() + Duration::from_hours(29 * 24));
    }
    tasks.abort();
}

#[tokio::test]
async fn an_expired_member_can_only_renew_its_certificate() {
    let ca = authority();
    let one = member(&ca, 1, Validity::from_now(Duration::from_hours(1)));
    let two = member(&ca, 2, ended(60));
    introduce_all(&[&one, &two]);
    reissue(&ca).serve(&one.router);
    let error = greet(&two, 1, 5_000).await.unwrap_err();
    assert_eq!(error.code(), "certificate-expired", "{error}");
    // It has sent a hello, but is not registered as a peer.
    assert_eq!(one.transport.peer(2), None);
    // Connections to the expired member fail too: only the accepting side accepts expired certificates.
    assert_eq!(greet(&one, 2, 1_000).await.unwrap_err().code(), "unreachable");
    // A removed member cannot renew.
    one.transport.deny(2);
    let error = renewer(&two, &[1]).renew().await.unwrap_err();
    assert_eq!(error.code(), "renewal-failed");
    assert!(error.to_string().contains("removed"), "{error}");
    one.transport.allow(2);
    let end = Instant::now() + Duration::from_secs(20);
    // The refusal of an earlier connection may still arrive.
    while let Err(error) = renewer(&two, &[1]).renew().await {
        assert!(Instant::now() < end, "{error}");
    }
    for (from, to) in [(&two, 1), (&one, 2)] {
        // A call may fail when the connection with the expired certificate is closed.
        while let Err(error) = greet(from, to, 2_000).await {
            assert!(Instant::now() < end, "{error}");
        }
    }
    assert!(one.transport.peer(2).is_some());
}

#[tokio::test]
async fn a_certificate_that_expired_over_a_year_ago_cannot_be_renewed() {
    let ca = authority();
    let one = member(&ca, 1, Validity::from_now(Duration::from_hours(1)));
    let two = member(&ca, 2, ended(400));
    introduce_all(&[&one, &two]);
    reissue(&ca).serve(&one.router);
    let error = renewer(&two, &[1]).renew().await.unwrap_err();
    assert_eq!(error.code(), "renewal-failed");
    assert!(error.to_string().contains("expired"), "{error}");
}

#[tokio::test]
async fn without_a_grace_an_expired_certificate_cannot_be_renewed() {
    let ca = authority();
    let hour = Validity::from_now(Duration::from_hours(1));
    let one = member(&ca, 1, hour);
    let two = member(&ca, 2, ended(1));
    reissue(&ca).serve(&one.router);
    let strict = quic(one.identity.clone()).router(one.router.clone());
    let strict = strict.renewable_for(Duration::ZERO).start().unwrap();
    introduce(&two.transport, &strict);
    let error = renewer(&two, &[1]).renew().await.unwrap_err();
    assert!(error.to_string().contains("expired"), "{error}");
}

#[tokio::test]
async fn a_renewed_certificate_names_the_caller_and_must_have_a_known_authority() {
    let ca = authority();
    let other = authority();
    let hour = Validity::from_now(Duration::from_hours(1));
    let one = member(&ca, 1, hour);
    let two = member(&ca, 2, hour);
    introduce_all(&[&one, &two]);
    reissue(&other).serve(&one.router);
    let before = two.identity.current();
    let error = renewer(&two, &[1]).renew().await.unwrap_err();
    assert_eq!(error.code(), "certificate-not-signed-by-ca", "{error}");
    assert!(
        before.is(&two.identity.current()),
        "the identity in use has changed"
    );
    reissue(&ca).serve(&one.router);
    let garbage = RenewRequest {
        request: vec![1, 2, 3],
    };
    let ctx = CallCtx::timeout(Duration::from_secs(5));
    let error = two.transport.call::<Renew>(1, &garbage, ctx).await.unwrap_err();
    assert_eq!(error.code(), "bad-certificate-request", "{error}");
    // Members that issue nothing are distinguished from unreachable ones.
    let code = |error: RenewError| error.code();
    assert_eq!(renewer(&one, &[2]).renew().await.map_err(code), Err("no-issuer"));
    assert_eq!(
        renewer(&one, &[2, 7]).renew().await.map_err(code),
        Err("renewal-failed")
    );
    // The first issuer that answers is used; unreachable ones do no harm.
    renewer(&two, &[7, 1]).renew().await.unwrap();
    assert_eq!(two.identity.current().name(), before.name());
    assert_eq!(
        renewer(&two, &[]).renew().await.unwrap_err().code(),
        "renewal-failed"
    );
}

#[tokio::test]
async fn a_copy_of_a_member_cannot_renew_once_the_member_has_renewed() {
    let ca = authority();
    let mut due = Validity::from_now(Duration::from_hours(1));
    due.not_before -= Duration::from_hours(2);
    for validity in [due, ended(10)] {
        let one = member(&ca, 1, Validity::from_now(Duration::from_hours(1)));
        let two = member(&ca, 2, validity);
        let image = tempfile::tempdir().unwrap();
        for name in [CA_FILE, CERT_FILE, KEY_FILE] {
            fs::copy(two.dir.path().join(name), image.path().join(name)).unwrap();
        }
        let copy =
            NodeIdentity::load_for_renewal(image.path(), &SanTemplate::default(), &Provider::default());
        let copy = copy.unwrap();
        introduce_all(&[&one, &two]);
        reissue(&ca).serve(&one.router);
        renewer(&two, &[1]).renew().await.unwrap();
        let renewed = NodeIdentity::load(two.dir.path()).unwrap().record().unwrap();
        assert_ne!(renewed.key, copy.record().unwrap().key);
        let end = Instant::now() + Duration::from_secs(20);
        while !one
            .transport
            .presented()
            .iter()
            .any(|seen| seen.record == renewed)
        {
            let greeted = greet(&two, 1, 2_000).await;
            assert!(Instant::now() < end, "{greeted:?}");
        }
        // The member itself goes on renewing.
        while let Err(error) = renewer(&two, &[1]).renew().await {
            assert!(Instant::now() < end, "{error}");
        }
        two.transport.shutdown(Duration::ZERO).await;

        let transport = tests::quic_at(copy.clone(), 2, &Events::default())
            .start()
            .unwrap();
        introduce(&transport, &one.transport);
        let asked = RenewRequest {
            request: copy.request().unwrap(),
        };
        let error = transport.call::<Renew>(1, &asked, ctx(5_000)).await.unwrap_err();
        assert_eq!(error.code(), "key-replaced", "{error}");
    }
}

/// Simulates a read-only secret mounted by Kubernetes.
#[tokio::test]
async fn a_renewed_certificate_is_used_even_if_it_cannot_be_written() {
    let ca = authority();
    let hour = Validity::from_now(Duration::from_hours(1));
    let one = member(&ca, 1, hour);
    let two = member(&ca, 2, hour);
    introduce_all(&[&one, &two]);
    reissue(&ca).serve(&one.router);
    // A non-empty directory in place of the temporary file makes the write fail.
    fs::create_dir_all(two.dir.path().join("node.pem.new/in/the/way")).unwrap();
    let mut before = two.identity.current();
    for _ in 0..2 {
        renewer(&two, &[1]).renew().await.unwrap();
        let renewed = two.identity.current();
        assert!(!renewed.is(&before) && renewed.validity().not_after > hour.not_after);
        before = renewed;
    }
    assert_eq!(NodeIdentity::load(two.dir.path()).unwrap().validity(), hour);
    two.identity.reload_if_changed();
    assert!(two.identity.current().is(&before));
    assert_eq!(greet(&two, 1, 5_000).await.unwrap(), 2);
}

/// An operator has replaced certificate and key, and the node has not reloaded them yet.
#[tokio::test]
async fn a_renewal_does_not_overwrite_a_certificate_installed_by_an_operator() {
    let ca = authority();
    let hour = Validity::from_now(Duration::from_hours(1));
    let one = member(&ca, 1, hour);
    let two = member(&ca, 2, hour);
    introduce_all(&[&one, &two]);
    reissue(&ca).serve(&one.router);
    let year = Validity::from_now(Duration::from_hours(365 * 24));
    write(two.dir.path(), &ca, 2, year);
    renewer(&two, &[1]).renew().await.unwrap();
    let loaded = NodeIdentity::load(two.dir.path()).unwrap();
    assert_eq!(loaded.validity(), year);
    assert_eq!(two.identity.current().validity(), year);
    // While the operator replaces the files one by one, the node does not change them.
    let before = two.identity.current();
    let certificate = fs::read_to_string(two.dir.path().join(CERT_FILE)).unwrap();
    let issued = ca.issue(2).unwrap();
    fs::write(two.dir.path().join(KEY_FILE), issued.key_pem()).unwrap();
    let error = renewer(&two, &[1]).renew().await.unwrap_err();
    assert_eq!(error.code(), "identity-key-mismatch", "{error}");
    let left = fs::read_to_string(two.dir.path().join(CERT_FILE)).unwrap();
    assert_eq!(left, certificate);
    assert!(before.is(&two.identity.current()));
    fs::write(two.dir.path().join(CERT_FILE), issued.cert_pem()).unwrap();
    renewer(&two, &[1]).renew().await.unwrap();
    let loaded = NodeIdentity::load(two.dir.path()).unwrap();
    assert_eq!(loaded.validity(), two.identity.current().validity());
    assert!(!before.is(&two.identity.current()));
}

/// Certificates in the last third of their lifetime, before an operator is reminded.
#[tokio::test]
async fn a_due_certificate_is_renewed_without_a_reminder() {
    let warnings = Warnings::default();
    let _guard = tracing::subscriber::set_default(warnings.clone());
    let ca = authority();
    // The random share has passed as well, but three quarters of the lifetime have not.
    let due = Validity {
        not_before: now() - Duration::from_hours(20),
        not_after: now() + Duration::from_secs(28_000),
    };
    assert!(attempt_at(due, u16::MAX) < now() && now() < remind_at(due));
    let one = member(&ca, 1, due);
    let two = member(&ca, 2, due);
    introduce_all(&[&one, &two]);
    reissue(&ca).serve(&one.router);
    let tasks = TaskGroup::current();
    tasks.spawn(renewer(&two, &[1]).run());
    let end = Instant::now() + Duration::from_secs(20);
    while two.identity.current().validity() == due {
        assert!(Instant::now() < end, "{}", warnings.text());
        sleep(Duration::from_millis(20)).await;
    }
    let left = two.identity.current().validity().not_after - now();
    assert!(left > Duration::from_hours(29 * 24), "{left:?}");
    tasks.abort();
    assert_eq!(warnings.text(), "");
}

#[tokio::test(start_paused = true)]
async fn an_operator_is_reminded_once_a_day_of_a_certificate_that_expires_soon() {
    let warnings = Warnings::default();
    let _guard = tracing::subscriber::set_default(warnings.clone());
    let ca = authority();
    let ending = |hours: u64| {
        let issued = ca.issue_as(
            NodeName {
                cluster: ca.cluster(),
                node: 1,
            },
            Validity {
                not_before: now() - Duration::from_hours(1_000),
                not_after: now() + Duration::from_secs(hours * 3600 + 1_800),
            },
        );
        from_issued(&ca, &issued.unwrap())
    };
    let identity = IdentityWatch::from(ending(500));
    let tasks = TaskGroup::current();
    tasks.spawn(remind(identity.clone()));
    sleep(Duration::from_hours(48)).await;
    assert_eq!(
        warnings.text(),
        "",
        "two thirds of its life are not three quarters"
    );
    identity.replace(ending(250)).unwrap();
    let told = || warnings.text().matches("hours_left=250").count();
    sleep(Duration::from_hours(2)).await;
    assert_eq!(told(), 1, "{}", warnings.text());
    sleep(Duration::from_hours(48)).await;
    assert_eq!(told(), 3, "{}", warnings.text());
    assert!(warnings.text().contains("cert issue"), "{}", warnings.text());
    // A new certificate ends the reminders.
    identity.replace(ending(4_000)).unwrap();
    sleep(Duration::from_hours(72)).await;
    assert_eq!(told(), 3, "{}", warnings.text());
    tasks.abort();
}

#[tokio::test]
async fn a_member_keeps_its_role_and_its_kind_of_name() {
    let template: SanTemplate = "spiffe://example.org/rivven/{cluster}/{role}/{id}"
        .parse()
        .unwrap();
    let ca = authority().with_template(template.clone());
    let hour = Validity::from_now(Duration::from_hours(1));
    let one = member_as(&ca, Subject::Node(1), &template, hour);
    let two = member_as(&ca, Subject::Observer(2), &template, ended(60));
    introduce_all(&[&one, &two]);
    reissue(&ca).serve(&one.router);
    // An issuer with another template is useless, but does no harm.
    let error = renewer(&two, &[1]).renew().await.unwrap_err();
    assert_eq!(error.code(), "identity-malformed", "{error}");
    let same = CertificateAuthority::from_pem(ca.cert_pem(), &ca.key_pem()).unwrap();
    let (sender, answered) = std::sync::mpsc::channel();
    Issuer::new(same.with_template(template.clone()))
        .observe(move |issuance| {
            let serial = issuance.result.map(|issued| issued.serial.clone());
            sender
                .send((issuance.holder.to_string(), serial.unwrap()))
                .unwrap();
        })
        .serve(&one.router);
    for member in [&one, &two] {
        let before = member.identity.current();
        renewer(member, &[1]).renew().await.unwrap();
        let loaded = NodeIdentity::load_as(member.dir.path(), &template, &Provider::default()).unwrap();
        assert_eq!(loaded.name(), before.name());
        assert!(loaded.validity().not_after > before.validity().not_after);
        let record = loaded.record().unwrap();
        assert_eq!(
            answered.recv().unwrap(),
            (record.holder.to_string(), record.serial)
        );
    }
    assert_eq!(two.identity.current().name().subject, Subject::Observer(2));
}
