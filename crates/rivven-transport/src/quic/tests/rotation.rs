//! Tests of certificates that change, expire or are revoked while connections are open.

use std::{
    fs,
    path::Path,
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
};

use rivven_transport_pki::internal::WallClock;
use rivven_transport_rpc::Outcome;

use super::*;
use crate::{
    identity::{CERT_FILE, KEY_FILE, Revocations, Subject, Validity},
    tests::{warnings::Warnings, write_identity},
};

/// Writes an identity that trusts `anchors`, with a certificate by `issuer` that is valid for `secs` seconds.
fn write_for(
    secs: u64,
    dir: &Path,
    anchors: &[&CertificateAuthority],
    issuer: &CertificateAuthority,
    node: NodeId,
) {
    let cluster = issuer.cluster();
    let name = NodeName { cluster, node };
    let mut validity = Validity::from_now(Duration::from_secs(secs));
    validity.not_before = Duration::from_secs(WallClock::now().as_secs() - 10);
    let issued = issuer.issue_as(name, validity).unwrap();
    let bundle: String = anchors.iter().map(|ca| ca.cert_pem()).collect();
    write_identity(dir, &bundle, &issued);
}

fn write(dir: &Path, anchors: &[&CertificateAuthority], issuer: &CertificateAuthority, node: NodeId) {
    write_for(3_600, dir, anchors, issuer, node);
}

/// Node with an identity in files.
struct OnDisk {
    dir: tempfile::TempDir,
    watch: IdentityWatch,
    transport: Transport,
}

impl OnDisk {
    fn start(ca: &CertificateAuthority, node: NodeId) -> Self {
        Self::start_for(3_600, ca, node)
    }

    fn start_for(secs: u64, ca: &CertificateAuthority, node: NodeId) -> Self {
        let dir = tempfile::tempdir().unwrap();
        write_for(secs, dir.path(), &[ca], ca, node);
        let watch = IdentityWatch::load(dir.path()).unwrap();
        let transport = start(watch.clone());
        Self {
            dir,
            watch,
            transport,
        }
    }

    fn rewrite(&self, anchors: &[&CertificateAuthority], issuer: &CertificateAuthority) {
        write(self.dir.path(), anchors, issuer, self.transport.local().node);
        assert!(self.watch.reload().unwrap(), "the files have changed");
        assert!(!self.watch.reload().unwrap(), "the files have not changed");
    }
}

/// Results of continuous calls.
#[derive(Default)]
struct Load {
    answered: AtomicU64,
    failed: Mutex<Vec<String>>,
    stop: AtomicBool,
}

impl Load {
    async fn run(&self, from: &Transport, to: NodeId) {
        while !self.stop.load(Ordering::Relaxed) {
            match echo(from, to, ctx(5_000)).await {
                Ok(_) => drop(self.answered.fetch_add(1, Ordering::Relaxed)),
                Err(error) => lock(&self.failed).push(error.to_string()),
            }
        }
    }

    /// Waits for further successful calls, so that each step happens under load.
    async fn more(&self, calls: u64) {
        let goal = self.answered.load(Ordering::Relaxed) + calls;
        let end = Instant::now() + Duration::from_secs(20);
        while self.answered.load(Ordering::Relaxed) < goal {
            assert!(
                Instant::now() < end,
                "the load has stopped: {:?}",
                lock(&self.failed)
            );
            sleep(Duration::from_millis(2)).await;
        }
    }
}

/// Validity period of the first certificates in the next test, in seconds.
const SHORT: u64 = 6;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn certificates_and_authority_rotate_under_load_without_a_failed_call() {
    let warnings = Warnings::default();
    let _guard = tracing::subscriber::set_default(warnings.clone());
    let old = authority();
    let new = authority();
    let expiry = WallClock::now().as_secs() + SHORT + 1;
    let one = OnDisk::start_for(SHORT, &old, 1);
    let two = OnDisk::start_for(SHORT, &old, 2);
    introduce(&one.transport, &two.transport);
    introduce(&two.transport, &one.transport);
    let load = Load::default();
    let rotate = async {
        load.more(200).await;
        // First one node after the other, then both at once.
        one.rewrite(&[&old], &old);
        load.more(200).await;
        two.rewrite(&[&old], &old);
        load.more(200).await;
        one.rewrite(&[&old], &old);
        two.rewrite(&[&old], &old);
        load.more(200).await;
        // First all nodes trust both authorities, then the certificates change.
        one.rewrite(&[&old, &new], &old);
        two.rewrite(&[&old, &new], &old);
        load.more(200).await;
        one.rewrite(&[&old, &new], &new);
        two.rewrite(&[&old, &new], &new);
        load.more(200).await;
        // New nodes with certificates of either authority are accepted, and accept the members.
        for ca in [&old, &new] {
            let three = OnDisk::start(ca, 3);
            three.rewrite(&[&old, &new], ca);
            introduce(&three.transport, &one.transport);
            assert_eq!(echo(&three.transport, 1, ctx(5_000)).await.unwrap().0, 3);
            introduce(&two.transport, &three.transport);
            assert_eq!(echo(&two.transport, 3, ctx(5_000)).await.unwrap().0, 2);
            three.transport.shutdown(Duration::ZERO).await;
        }
        // Finally no node trusts the old authority.
        one.rewrite(&[&new], &new);
        load.more(200).await;
        two.rewrite(&[&new], &new);
        load.more(200).await;
        while WallClock::now().as_secs() <= expiry {
            load.more(50).await;
        }
        load.more(200).await;
        load.stop.store(true, Ordering::Relaxed);
    };
    tokio::join!(
        rotate,
        load.run(&one.transport, 2),
        load.run(&two.transport, 1),
        load.run(&one.transport, 2),
        load.run(&two.transport, 1),
    );
    assert_eq!(*lock(&load.failed), Vec::<String>::new());
    assert!(load.answered.load(Ordering::Relaxed) >= 2_000);
    let text = warnings.text();
    assert!(
        !text.contains("expired"),
        "the old connections were kept:\n{text}"
    );
}

#[tokio::test]
async fn removing_an_authority_from_the_bundle_ends_the_connections_that_it_certified() {
    let old = authority();
    let new = authority();
    let one = OnDisk::start(&old, 1);
    let two = OnDisk::start(&old, 2);
    introduce(&one.transport, &two.transport);
    echo(&one.transport, 2, ctx(5_000)).await.unwrap();
    two.rewrite(&[&new], &new);
    // Node 1 does not trust the new authority, and node 2 no longer trusts the old one. The call in flight is
    // interrupted, and later calls cannot start.
    until_refused(&one.transport, 2).await;
    one.rewrite(&[&new], &new);
    echo(&one.transport, 2, ctx(10_000)).await.unwrap();
}

#[tokio::test]
async fn unusable_files_leave_the_identity_in_use() {
    let ca = authority();
    let one = OnDisk::start(&ca, 1);
    let check = |code: &str| {
        let before = one.watch.current();
        assert_eq!(one.watch.reload().unwrap_err().code(), code);
        assert!(before.is(&one.watch.current()));
    };
    write(one.dir.path(), &[&ca], &ca, 2);
    check("identity-other-node");
    write(one.dir.path(), &[&ca], &authority(), 1);
    check("certificate-not-signed-by-ca");
    fs::remove_file(one.dir.path().join(CERT_FILE)).unwrap();
    check("identity-missing");
    // The periodic check finds the same faults, and then the valid files.
    one.watch.reload_if_changed();
    write(one.dir.path(), &[&ca], &ca, 1);
    let before = one.watch.current();
    one.watch.reload_if_changed();
    assert!(!before.is(&one.watch.current()));
}

/// A change of mode affects neither the modification time nor the length of a file.
#[cfg(unix)]
#[tokio::test]
async fn unusable_identity_files_are_checked_again_until_they_are_usable() {
    let warnings = Warnings::default();
    let _guard = tracing::subscriber::set_default(warnings.clone());
    let ca = authority();
    let one = OnDisk::start(&ca, 1);
    let before = one.watch.current();
    write(one.dir.path(), &[&ca], &ca, 1);
    let mode = |mode| {
        let mode = std::os::unix::fs::PermissionsExt::from_mode(mode);
        fs::set_permissions(one.dir.path().join(KEY_FILE), mode).unwrap();
    };
    mode(0o644);
    for _ in 0..3 {
        one.watch.reload_if_changed();
        assert!(before.is(&one.watch.current()));
    }
    let told = || warnings.text().matches("not usable").count();
    assert_eq!(told(), 1, "{}", warnings.text());
    mode(0o600);
    one.watch.reload_if_changed();
    let fresh = one.watch.current();
    assert!(!before.is(&fresh));
    // Another fault is logged, and so is the first one when it recurs.
    for (times, code) in [(2, 0o606), (3, 0o604)] {
        write(one.dir.path(), &[&ca], &ca, 1);
        mode(code);
        one.watch.reload_if_changed();
        assert_eq!(told(), times, "{}", warnings.text());
        mode(0o600);
        one.watch.reload_if_changed();
    }
    assert!(!fresh.is(&one.watch.current()));
}

#[tokio::test(start_paused = true)]
async fn changed_identity_files_are_loaded_automatically() {
    let ca = authority();
    let one = OnDisk::start(&ca, 1);
    let before = one.watch.current();
    let mut changes = one.watch.subscribe();
    write(one.dir.path(), &[&ca], &ca, 1);
    changes.changed().await.unwrap();
    assert!(!before.is(&one.watch.current()));
}

/// Waits until a call fails because the peer is unreachable or refuses this node. Returns the time it took,
/// and the error.
async fn until_refused(from: &Transport, to: NodeId) -> (Duration, CallError) {
    let began = Instant::now();
    loop {
        match echo(from, to, ctx(700)).await {
            Err(error) if ["unreachable", "member-removed"].contains(&error.code()) => {
                return (began.elapsed(), error);
            }
            Ok(_) | Err(_) => assert!(began.elapsed() < Duration::from_secs(10)),
        }
    }
}

#[tokio::test]
async fn a_removed_node_loses_its_connections_immediately_and_logs_the_reason() {
    let warnings = Warnings::default();
    let _guard = tracing::subscriber::set_default(warnings.clone());
    let (one, two) = pair();
    echo(&one, 2, ctx(5_000)).await.unwrap();
    echo(&two, 1, ctx(5_000)).await.unwrap();
    let slow = two.call::<Sleep>(1, &20_000, ctx(30_000));
    let deny = async {
        sleep(Duration::from_millis(50)).await;
        one.deny(2);
        Instant::now()
    };
    let (slow, denied) = tokio::join!(slow, deny);
    assert!(
        denied.elapsed() < Duration::from_secs(1),
        "{:?}",
        denied.elapsed()
    );
    assert_eq!(slow.unwrap_err().code(), "maybe-executed");
    let error = echo(&one, 2, ctx(1_000)).await.unwrap_err();
    assert_eq!(error.outcome(), Outcome::NotDone);
    assert!(error.to_string().contains("removed from the cluster"), "{error}");
    let (_, error) = until_refused(&two, 1).await;
    assert_eq!(error.code(), "member-removed");
    let text = warnings.text();
    assert!(text.contains("refused connection"), "{text}");
    assert!(
        text.contains("the peer refused this node: node 2 has been removed"),
        "{text}"
    );
    one.allow(2);
    echo(&one, 2, ctx(10_000)).await.unwrap();
    echo(&two, 1, ctx(10_000)).await.unwrap();
}

/// A retry is useless, so a caller learns the reason long before its deadline.
#[tokio::test]
async fn a_call_with_a_revoked_certificate_fails_at_once() {
    let (one, two) = pair();
    echo(&two, 1, ctx(5_000)).await.unwrap();
    let mut revoked = Revocations::default();
    revoked.holders.insert(Subject::Node(2).into(), u64::MAX);
    one.revoke(revoked.into());
    let began = Instant::now();
    // The first calls may use the earlier connection until its end.
    let error = loop {
        match echo(&two, 1, ctx(30_000)).await {
            Err(error) if error.code() == "certificate-revoked" => break error,
            Ok(_) | Err(_) => assert!(began.elapsed() < Duration::from_secs(10)),
        }
    };
    assert_eq!(error.outcome(), Outcome::NotDone);
    assert!(error.to_string().contains("is revoked; use a new one"), "{error}");
}

#[tokio::test]
async fn a_connection_ends_when_the_certificate_of_a_peer_expires() {
    let warnings = Warnings::default();
    let _guard = tracing::subscriber::set_default(warnings.clone());
    let ca = authority();
    let name = NodeName {
        cluster: ca.cluster(),
        node: 2,
    };
    let mut validity = Validity::from_now(Duration::from_secs(3));
    validity.not_before = Duration::from_secs(WallClock::now().as_secs() - 10);
    let short = ca.issue_as(name, validity).unwrap();
    let watch = IdentityWatch::from(from_issued(&ca, &short));
    let one = start(identity(&ca, 1));
    let two = start(watch.clone());
    introduce(&one, &two);
    introduce(&two, &one);
    // In both directions: the checks are the same for the connecting and the accepting side.
    let (dialled, answered) = tokio::join!(
        two.call::<Sleep>(1, &20_000, ctx(30_000)),
        one.call::<Sleep>(2, &20_000, ctx(30_000)),
    );
    assert!(WallClock::now().as_secs() > validity.not_after.as_secs());
    for error in [dialled.unwrap_err(), answered.unwrap_err()] {
        assert_eq!(error.code(), "maybe-executed", "{error}");
    }
    let text = warnings.text();
    assert!(text.contains("the certificate of node 2 has expired"), "{text}");
    assert_eq!(until_refused(&two, 1).await.1.outcome(), Outcome::NotDone);
    // The new certificate is used without a restart.
    assert!(watch.replace(identity(&ca, 2)).unwrap());
    echo(&two, 1, ctx(10_000)).await.unwrap();
    echo(&one, 2, ctx(10_000)).await.unwrap();
}
