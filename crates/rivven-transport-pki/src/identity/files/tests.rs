//! Tests of directories mounted by Kubernetes, and of files with both certificate and key.

use std::{fs, path::Path};

use rivven_transport_seal::internal::FileMode;

use super::super::{
    CA_FILE, CA_KEY_FILE, CERT_FILE, CertificateAuthority, IdentityWatch, Issued, KEY_FILE, NodeIdentity,
    issue_node, write_cluster,
};
use super::{Files, NEXT_KEY_FILE};

/// Writes a new version of a `kubernetes.io/tls` secret like a kubelet: into its own directory, to which a
/// symbolic link then points.
#[cfg(unix)]
fn mount(secret: &Path, version: &str, from: &Path) {
    use std::os::unix::fs::{PermissionsExt as _, symlink};
    let data = secret.join(version);
    let next = secret.join("..data_tmp");
    fs::create_dir_all(&data).unwrap();
    for (own, name) in [(CA_FILE, "ca.crt"), (CERT_FILE, "tls.crt"), (KEY_FILE, "tls.key")] {
        fs::copy(from.join(own), data.join(name)).unwrap();
        fs::set_permissions(data.join(name), fs::Permissions::from_mode(0o440)).unwrap();
        let link = secret.join(name);
        if !link.exists() {
            symlink(Path::new("..data").join(name), link).unwrap();
        }
    }
    symlink(version, &next).unwrap();
    fs::rename(next, secret.join("..data")).unwrap();
}

#[cfg(unix)]
#[test]
fn a_mounted_kubernetes_secret_is_reloaded_when_it_changes() {
    let dir = tempfile::tempdir().unwrap();
    write_cluster(dir.path(), &[1]).unwrap();
    let node = dir.path().join("node-1");
    let secret = dir.path().join("secret");
    mount(&secret, "..1", &node);
    let watch = IdentityWatch::load(&secret).unwrap();
    watch.reload_if_changed();
    let first = watch.current();
    assert_eq!(issue_node(dir.path(), 1).unwrap(), Issued::Renewed);
    mount(&secret, "..2", &node);
    watch.reload_if_changed();
    assert!(!watch.current().same_certificates(&first));
    assert!(
        watch
            .current()
            .same_certificates(&NodeIdentity::load(&node).unwrap())
    );
}

/// Below an intermediate authority and without a subject, so its name is in a critical extension. Encoded like the
/// authority in the tests of [`super::super::create_own`].
#[test]
fn a_secret_of_cert_manager_is_an_identity() {
    let secret = tempfile::tempdir().unwrap();
    for (name, text) in [
        ("ca.crt", include_str!("../tests/cert_manager/node/ca.crt")),
        ("tls.crt", include_str!("../tests/cert_manager/node/tls.crt")),
        ("tls.key", include_str!("../tests/cert_manager/node/tls.key")),
    ] {
        FileMode::Secret.create(&secret.path().join(name), text).unwrap();
    }
    let identity = NodeIdentity::load(secret.path()).unwrap();
    assert_eq!((identity.node(), identity.chain().len()), (1, 2));
}

#[test]
fn a_renewal_keeps_the_key_in_the_certificate_file() {
    let dir = tempfile::tempdir().unwrap();
    write_cluster(dir.path(), &[1]).unwrap();
    let node = dir.path().join("node-1");
    let certificate = node.join(CERT_FILE);
    let key = node.join(KEY_FILE);
    let read = |path: &Path| fs::read_to_string(path).unwrap();
    let both = [read(&key), read(&certificate)].concat();
    // Overwrites the key file, to keep the mode of a secret.
    fs::write(&key, both).unwrap();
    fs::rename(&key, &certificate).unwrap();
    let first = NodeIdentity::load(&node).unwrap();
    for _ in 0..9 {
        assert_eq!(issue_node(dir.path(), 1).unwrap(), Issued::Renewed);
    }
    let renewed = NodeIdentity::load(&node).unwrap();
    assert_eq!((renewed.name(), renewed.chain().len()), (first.name(), 1));
    assert!(!renewed.same_certificates(&first));
}

/// A renewed certificate that cannot be written stays in use until the operator replaces the files.
#[test]
fn a_renewed_certificate_in_memory_is_not_replaced_by_the_older_files() {
    let dir = tempfile::tempdir().unwrap();
    write_cluster(dir.path(), &[1]).unwrap();
    let node = dir.path().join("node-1");
    let read = |file: &str| fs::read_to_string(dir.path().join(file)).unwrap();
    let authority = CertificateAuthority::from_pem(&read(CA_FILE), &read("ca.key")).unwrap();
    let watch = IdentityWatch::load(&node).unwrap();
    let current = watch.current();
    let renewed = current
        .with_certificate(&authority.renew(&current).unwrap())
        .unwrap();
    assert!(watch.replace(renewed.with_stored_files_of(&current)).unwrap());
    assert!(watch.current().is_stored().unwrap());
    watch.reload_if_changed();
    assert!(watch.current().same_certificates(&renewed));
    let files = [CERT_FILE, KEY_FILE].map(|file| node.join(file));
    let written = files
        .clone()
        .map(|file| fs::metadata(file).unwrap().modified().unwrap());
    issue_node(dir.path(), 1).unwrap();
    // As if the files had been replaced within one tick of the file system's clock.
    for (file, written) in files.iter().zip(written) {
        let file = fs::File::options().append(true).open(file).unwrap();
        file.set_modified(written).unwrap();
    }
    assert!(!watch.current().is_stored().unwrap());
    watch.reload_if_changed();
    assert!(!watch.current().same_certificates(&renewed));
}

#[test]
fn an_interrupted_change_of_the_key_leaves_a_matching_pair() {
    let dir = tempfile::tempdir().unwrap();
    write_cluster(dir.path(), &[1]).unwrap();
    let own = dir.path().join("node-1");
    let key = || NodeIdentity::load(&own).unwrap().record().unwrap().key;
    let first = key();
    let authority = NodeIdentity::load(&own)
        .unwrap()
        .authority(&dir.path().join(CA_KEY_FILE))
        .unwrap();
    let issued = authority.issue(1).unwrap();
    FileMode::Secret
        .replace(&own.join(NEXT_KEY_FILE), issued.key_pem())
        .unwrap();
    assert_eq!(key(), first);
    fs::write(own.join(CERT_FILE), issued.cert_pem()).unwrap();
    let second = key();
    assert_ne!(second, first);

    // The next change fails at the certificate, and must not overwrite the key in use.
    let issued = authority.issue(1).unwrap();
    let replace = || Files::in_dir(&own).replace_pair(issued.cert_pem(), issued.key_pem());
    fs::create_dir_all(own.join("node.pem.new/in/the/way")).unwrap();
    replace().unwrap_err();
    assert_eq!(key(), second);
    fs::remove_dir_all(own.join("node.pem.new")).unwrap();
    replace().unwrap();
    assert_ne!(key(), second);
    assert!(!own.join(NEXT_KEY_FILE).exists());
}

#[test]
fn a_key_that_a_renewal_renames_during_a_load_is_found() {
    let dir = tempfile::tempdir().unwrap();
    write_cluster(dir.path(), &[1]).unwrap();
    let own = dir.path().join("node-1");
    let [usual, next] = [KEY_FILE, NEXT_KEY_FILE].map(|name| own.join(name));
    fs::rename(&usual, &next).unwrap();
    let mut keys = Vec::new();
    let loaded = Files::load_from(&own, |files| {
        keys.push(files.key.clone());
        if next.exists() {
            fs::rename(&next, &usual).unwrap();
        }
        files.read().map(drop)
    });
    loaded.unwrap();
    assert_eq!(keys, [next, usual]);
}
