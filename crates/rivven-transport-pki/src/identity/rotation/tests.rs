//! Tests of the files of a change of the authority.

use std::fs;

use rivven_crypto::KeyKind;

use super::*;
use crate::identity::{
    CERT_FILE, IdentityWatch, KEY_FILE, KeyGrant, KeyGrants, Label, NodeIdentity, SanTemplate,
    holder::access_of, issue_client, issue_to, write_cluster_with,
};

/// Directory of an authority with two nodes, a restricted client and an operator.
fn authority(dir: &Path, template: &SanTemplate) {
    write_cluster_with(dir, &[1, 2], template, KeyKind::P256).unwrap();
    let grant = KeyGrant {
        prefix: "orders/".into(),
        may_write: true,
    };
    let grants = KeyGrants::new(vec![grant]).unwrap();
    issue_client(dir, Label::new("shop").unwrap(), template, grants).unwrap();
    issue_to(dir, &Subject::Operator(Label::new("ann").unwrap()), template).unwrap();
}

const HOLDERS: [&str; 4] = ["node-1", "node-2", "client-shop", "operator-ann"];

fn load(dir: &Path, holder: &str, template: &SanTemplate) -> NodeIdentity {
    NodeIdentity::load_as(&dir.join(holder), template, &rivven_crypto::Provider::default()).unwrap()
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        if entry.path().is_dir() {
            copy(&entry.path(), &to.join(entry.file_name()));
        } else {
            fs::copy(entry.path(), to.join(entry.file_name())).unwrap();
        }
    }
}

#[test]
fn keys_names_and_permissions_survive_a_change_of_the_authority() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let template = "spiffe://{cluster}/{role}/{id}".parse::<SanTemplate>().unwrap();
    authority(dir, &template);
    let before = HOLDERS.map(|holder| load(dir, holder, &template));
    let keys = HOLDERS.map(|holder| fs::read(dir.join(holder).join(KEY_FILE)).unwrap());

    // Each stage is read from the files again, as by one run of the command after another.
    let open = || Rotation::open(dir).unwrap();
    assert_eq!(open().stage(), RotationStage::Idle);
    open().begin().unwrap();
    assert_eq!(open().stage(), RotationStage::Begun);
    let new = open().new_authority().unwrap().fingerprint();
    for (holder, before) in HOLDERS.iter().zip(&before) {
        let identity = load(dir, holder, &template);
        assert!(identity.trusts(&new) && identity.trusts(&before.trusted()[0]));
        assert_eq!(identity.record(), before.record());
    }
    open()
        .issue(|record| record.holder.to_string() == "node/2")
        .unwrap();
    let mut rotation = open();
    rotation.switch_key().unwrap();
    assert_eq!(open().stage(), RotationStage::Issued);
    let name = open().new_authority().unwrap().name().to_owned();
    for (at, holder) in HOLDERS.iter().enumerate() {
        let identity = load(dir, holder, &template);
        let before = &before[at];
        assert_eq!(identity.name(), before.name());
        assert_eq!(fs::read(dir.join(holder).join(KEY_FILE)).unwrap(), keys[at]);
        let life = |identity: &NodeIdentity| identity.validity().not_after - identity.validity().not_before;
        assert_eq!(life(&identity), life(before));
        let record = identity.record().unwrap();
        assert_eq!(record.issuer == name, *holder != "node-2", "{record:?}");
    }
    let grants = |identity: &NodeIdentity| {
        access_of(&identity.name().subject, &identity.chain()[0])?
            .keys()
            .map(ToString::to_string)
    };
    assert_eq!(
        grants(&load(dir, "client-shop", &template)).unwrap(),
        "write orders/"
    );
    // New holders get a certificate of the new authority.
    issue_to(dir, &Subject::Node(3), &template).unwrap();
    assert_eq!(load(dir, "node-3", &template).record().unwrap().issuer, name);
    open().issue(|_| false).unwrap();
    open().finish().unwrap();
    assert_eq!(open().stage(), RotationStage::Finished);
    for holder in HOLDERS {
        assert_eq!(load(dir, holder, &template).trusted(), [new]);
    }
    let earlier = fs::read_to_string(dir.join(OLD_CA_FILE)).unwrap();
    assert_eq!(earlier.trim(), before[0].authorities_pem().trim());
    fs::remove_file(dir.join(OLD_CA_KEY_FILE)).unwrap();
    assert_eq!(open().stage(), RotationStage::Idle);
}

#[test]
fn a_change_continues_after_an_interruption_between_any_two_files() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let template = SanTemplate::default();
    authority(&dir.join("a"), &template);
    let a = &dir.join("a");
    let open = || Rotation::open(a).unwrap();
    let mut begun = open();
    begun.begin().unwrap();
    // The key was written, and its certificate was not.
    let new_key = fs::read(a.join(NEW_CA_KEY_FILE)).unwrap();
    fs::copy(a.join("client-shop/ca.pem"), dir.join("both.pem")).unwrap();
    let old = begun.old.as_ref().unwrap().cert_pem().to_owned();
    fs::write(a.join(CA_FILE), &old).unwrap();
    fs::write(a.join("node-1").join(CA_FILE), &old).unwrap();
    assert_eq!(open().stage(), RotationStage::Idle);
    open().begin().unwrap();
    assert_eq!(fs::read(a.join(NEW_CA_KEY_FILE)).unwrap(), new_key);
    // One holder was left out.
    fs::write(a.join("node-2").join(CA_FILE), &old).unwrap();
    open().begin().unwrap();
    open().issue(|_| false).unwrap();
    // The earlier key was copied, and the new one was not renamed.
    fs::copy(a.join(CA_KEY_FILE), a.join(OLD_CA_KEY_FILE)).unwrap();
    assert_eq!(open().stage(), RotationStage::Begun);
    open().switch_key().unwrap();
    // Only some holders were finished.
    let new = open().new_authority().unwrap().cert_pem().to_owned();
    fs::write(a.join("node-1").join(CA_FILE), &new).unwrap();
    assert_eq!(open().stage(), RotationStage::Issued);
    open().finish().unwrap();
    for holder in HOLDERS {
        assert_eq!(load(a, holder, &template).trusted().len(), 1);
    }
}

/// Members and clients whose files are not replaced together still accept each other.
#[test]
fn a_peer_that_knows_only_the_earlier_authority_accepts_new_certificates_of_members() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let template = SanTemplate::default();
    let ca = dir.join("ca");
    let member = dir.join("member");
    authority(&ca, &template);
    copy(&ca.join("node-1"), &member);
    let watch = IdentityWatch::load(&member).unwrap();
    let mut rotation = Rotation::open(&ca).unwrap();
    rotation.begin().unwrap();
    let leaf = watch.current().certificate_pem();
    let issued = rotation.certificate_for(&leaf).unwrap().unwrap();
    // Installed although this member trusts only the earlier authority.
    watch.install(&issued).unwrap();
    let name = rotation.new_authority().unwrap().name().to_owned();
    assert_eq!(watch.current().record().unwrap().issuer, name);
    assert_eq!(watch.current().trusted().len(), 1);
    let leaf = watch.current().certificate_pem();
    assert_eq!(rotation.certificate_for(&leaf).unwrap(), None);

    let update =
        |rotation: &Rotation, only_new| rotation.trust_for(&watch.current().trusted(), only_new).unwrap();
    let both = update(&rotation, false).unwrap();
    watch.change_trust(&both).unwrap();
    assert_eq!(watch.current().trusted().len(), 2);
    assert_eq!(update(&rotation, false), None);
    rotation.switch_key().unwrap();
    watch.change_trust(&update(&rotation, true).unwrap()).unwrap();
    assert_eq!(watch.current().trusted().len(), 1);
    assert_eq!(update(&rotation, true), None);
    // The earlier authority cannot return.
    assert_eq!(watch.change_trust(&both).unwrap_err().code(), "trust-refused");
    let written = IdentityWatch::load(&member).unwrap();
    assert_eq!(written.current().trusted(), watch.current().trusted());
    // A strange certificate is not replaced.
    let other = dir.join("other");
    authority(&other, &template);
    let strange = load(&other, "node-1", &template).certificate_pem();
    let error = Rotation::open(&ca)
        .unwrap()
        .certificate_for(&strange)
        .unwrap_err();
    assert_eq!(error.code(), "bad-certificate-request");
    assert!(member.join(CERT_FILE).exists());
}

/// Answers of the connection `identity` to the authorities that a peer trusts.
fn trusts(identity: &NodeIdentity, authority: &CertificateAuthority) -> bool {
    identity.trusts(&authority.fingerprint())
}

#[test]
fn a_change_that_the_cluster_missed_is_opened_again() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let template = SanTemplate::default();
    authority(dir, &template);
    let earlier = load(dir, "node-1", &template);
    let mut rotation = Rotation::open(dir).unwrap();
    assert!(!rotation.reopen().unwrap());
    rotation.begin().unwrap();
    rotation.issue(|_| false).unwrap();
    rotation.switch_key().unwrap();
    rotation.finish().unwrap();

    // The operator reaches members that know only the earlier authority, and those that know only the new one.
    let mut rotation = Rotation::open(dir).unwrap();
    let operator = load(dir, "operator-ann", &template);
    let bridge = rotation.bridge(&operator).unwrap().unwrap();
    let old = rotation.old.as_ref().unwrap();
    let new = rotation.new.as_ref().unwrap();
    assert!(trusts(&bridge, old) && trusts(&bridge, new) && !trusts(&operator, old));
    for authority in [old, new] {
        bridge.with_authorities(authority.cert_pem()).unwrap();
    }

    assert!(rotation.reopen().unwrap());
    assert_eq!(Rotation::open(dir).unwrap().stage(), RotationStage::Issued);
    let update = rotation.trust_for(&earlier.trusted(), false).unwrap().unwrap();
    update.check(earlier.cluster(), earlier.anchors()).unwrap();
    assert!(
        rotation
            .certificate_for(&earlier.certificate_pem())
            .unwrap()
            .is_some()
    );
    rotation.finish().unwrap();
    fs::remove_file(dir.join(OLD_CA_KEY_FILE)).unwrap();
    let mut rotation = Rotation::open(dir).unwrap();
    assert!(!rotation.reopen().unwrap() && !rotation.signs_for(&earlier.trusted()));
    assert!(
        rotation
            .known_authorities()
            .unwrap()
            .contains(&earlier.trusted()[0])
    );
}

/// A change whose other key is gone must not be followed by a third authority.
#[test]
fn the_authority_of_the_present_key_stays_if_the_other_key_was_deleted() {
    for (deleted, is_issued) in [(NEW_CA_KEY_FILE, false), (OLD_CA_KEY_FILE, true)] {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        let template = SanTemplate::default();
        authority(dir, &template);
        let mut rotation = Rotation::open(dir).unwrap();
        rotation.begin().unwrap();
        rotation
            .issue(|record| record.holder.to_string() == "node/2")
            .unwrap();
        if is_issued {
            rotation.switch_key().unwrap();
        }
        fs::remove_file(dir.join(deleted)).unwrap();
        let mut rotation = Rotation::open(dir).unwrap();
        assert_eq!(rotation.stage(), RotationStage::Issued);
        let stays = rotation.new_authority().unwrap().fingerprint();
        rotation.begin().unwrap();
        rotation.issue(|_| false).unwrap();
        rotation.finish().unwrap();
        for holder in HOLDERS {
            assert_eq!(load(dir, holder, &template).trusted(), [stays]);
        }
        assert_eq!(Rotation::open(dir).unwrap().stage(), RotationStage::Idle);
    }
}
