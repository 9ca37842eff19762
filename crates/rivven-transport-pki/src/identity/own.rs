//! Creation of a node's first certificate on the node itself, for nodes that have the authority's key.

use std::{path::Path, time::Duration};

use rivven_crypto::{Provider, SigningKey};
use rivven_transport_seal::internal::FileMode;
use rivven_types::NodeId;

use super::{
    CertificateAuthority, CertificateName, HostName, IdentityError, SanTemplate, Subject, Validity,
    files::{CA_FILE, Files, private_key, read_key, read_text},
    request,
};

/// Creates the certificate of `node` in `tls_dir` with the authority's key in the file `ca_key`. Returns `false` if
/// the directory has a certificate already. The certificate names `hosts`.
///
/// The authority's certificate is `ca.pem` in `tls_dir`, or else `ca.pem` or `tls.crt` in the directory of `ca_key`.
/// So machines with one common configuration, such as pods, need only the authority's two files.
///
/// # Errors
/// [`IdentityError`] names the file. A repetition continues after an interruption.
pub fn create_own(
    tls_dir: &Path,
    ca_key: &Path,
    node: NodeId,
    template: &SanTemplate,
    life: Duration,
    hosts: &[HostName],
) -> Result<bool, IdentityError> {
    let files = Files::in_dir(tls_dir);
    if files.certificate.exists() {
        return Ok(false);
    }
    let unwritable = |path: &Path| {
        let path = path.to_path_buf();
        |source| IdentityError::Unwritable { path, source }
    };
    rivven_disk::create_dir(tls_dir).map_err(unwritable(tls_dir))?;
    let [own, kubernetes] = [CA_FILE, "tls.crt"].map(|name| ca_key.with_file_name(name));
    let given = [&files.ca, &kubernetes].into_iter().find(|path| path.exists());
    let given = given.unwrap_or(&own);
    let authorities = read_text(given)?;
    let authority = CertificateAuthority::load(&authorities, given, ca_key)?.with_template(template.clone());
    if !files.key.exists() {
        let key = SigningKey::generate_of(authority.key_kind())?.to_pem();
        FileMode::Secret
            .create(&files.key, &key)
            .map_err(unwritable(&files.key))?;
    }
    let key = private_key(&read_key(&files.key)?, &files.key, &Provider::default())?;
    let name = CertificateName {
        cluster: authority.cluster(),
        subject: Subject::Node(node),
    };
    let certificate = authority.sign_request(&request::of(&key, hosts)?, name, Validity::from_now(life))?;
    // Not earlier, because a copy of an unusable authority would hide the corrected one.
    if !files.ca.exists() {
        let ca = tls_dir.join(CA_FILE);
        FileMode::Public
            .create(&ca, &authorities)
            .map_err(unwritable(&ca))?;
    }
    // Last, because its presence means that the directory is complete.
    FileMode::Public
        .create(&files.certificate, &certificate)
        .map_err(unwritable(&files.certificate))?;
    Ok(true)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::identity::{CA_KEY_FILE, NodeIdentity, write_cluster};

    const DAY: Duration = Duration::from_hours(24);

    /// The secret is encoded by Go's standard library with the settings of cert-manager, which uses it.
    #[test]
    fn the_authority_may_come_from_cert_manager() {
        let dir = tempfile::tempdir().unwrap();
        let secret = dir.path().join("secret");
        fs::create_dir(&secret).unwrap();
        for (name, text) in [
            ("ca.crt", include_str!("tests/cert_manager/authority/ca.crt")),
            ("tls.crt", include_str!("tests/cert_manager/authority/tls.crt")),
            ("tls.key", include_str!("tests/cert_manager/authority/tls.key")),
        ] {
            FileMode::Secret.create(&secret.join(name), text).unwrap();
        }

        let own = dir.path().join("tls");
        create_own(
            &own,
            &secret.join("tls.key"),
            3,
            &SanTemplate::default(),
            DAY,
            &[],
        )
        .unwrap();
        let identity = NodeIdentity::load(&own).unwrap();
        let name = "rivven://7d1f7a52-6f0e-4c1e-9b1d-0c7f6f5a1b11/node/3";
        assert_eq!(identity.name().to_string(), name);
    }

    #[test]
    fn a_node_with_the_key_of_the_authority_makes_its_own_certificate_once() {
        let dir = tempfile::tempdir().unwrap();
        let certs = dir.path().join("certs");
        let cluster = write_cluster(&certs, &[1]).unwrap();
        let ca_key = certs.join(CA_KEY_FILE);
        let own = dir.path().join("own");
        let template = SanTemplate::default();
        let create = || create_own(&own, &ca_key, 7, &template, 30 * DAY, &[]);
        assert!(create().unwrap());
        let identity = NodeIdentity::load(&own).unwrap();
        assert_eq!((identity.cluster(), identity.node()), (cluster, 7));
        let key = fs::read(own.join("node.key")).unwrap();
        assert!(!create().unwrap());
        // An interrupted creation is continued with the same key.
        fs::remove_file(own.join("node.pem")).unwrap();
        assert!(create().unwrap());
        assert_eq!(fs::read(own.join("node.key")).unwrap(), key);
        NodeIdentity::load(&own).unwrap();

        fs::remove_file(certs.join(CA_FILE)).unwrap();
        let error = create_own(&dir.path().join("other"), &ca_key, 8, &template, DAY, &[]).unwrap_err();
        assert_eq!(error.code(), "identity-missing", "{error}");
    }
}
