//! Copies of the latest certificate of each client and operator, beside the authority's key.
//!
//! A holder's directory is moved to its machine, or deleted to get a new key. The copy keeps the holder's rights for the
//! next certificate. Only a directory that has all copies since the authority's creation can tell that a holder is new.

use std::path::{Path, PathBuf};

use rivven_transport_seal::internal::FileMode;

use super::{
    Access, IdentityError, SanTemplate, Subject, check,
    files::{Files, read_text},
    holder::access_of,
};

/// Directory of the copies.
const ISSUED_DIR: &str = "issued";

/// Empty file in [`ISSUED_DIR`], which says that no holder is missing there.
const COMPLETE_FILE: &str = "complete";

/// Rights that a holder had so far.
#[derive(Debug)]
pub(super) enum EarlierRights {
    /// The holder had no certificate.
    None,
    /// Rights in the holder's latest certificate.
    Known(Access),
    /// The holder may have had a certificate, or its two copies disagree.
    Unknown,
}

impl EarlierRights {
    /// Reads the rights of `subject` from its directory `name` below `out`, and from the copy.
    pub(super) fn read(out: &Path, name: &str, subject: &Subject, template: &SanTemplate) -> Self {
        let rights = |text: &str, path: &Path| {
            let chain = check::certificates(text, path).ok()?;
            access_of(subject, chain.iter().find(|der| template.name_of(der).is_ok())?)
        };
        let dir = out.join(name);
        let files = Files::in_dir(&dir);
        let own = files.read_certificate().ok();
        let own = own.and_then(|text| rights(&text, &files.certificate));
        let path = copy_path(out, name);
        let copy = read_text(&path).ok().and_then(|text| rights(&text, &path));
        let is_new = || out.join(ISSUED_DIR).join(COMPLETE_FILE).exists() && !path.exists() && !dir.exists();
        match (own, copy) {
            (Some(own), Some(copy)) if own != copy => Self::Unknown,
            (Some(rights), _) | (None, Some(rights)) => Self::Known(rights),
            (None, None) if is_new() => Self::None,
            (None, None) => Self::Unknown,
        }
    }
}

/// Begins the copies of a new authority in `out`.
pub(super) fn begin(out: &Path) -> Result<(), IdentityError> {
    write(out, &out.join(ISSUED_DIR).join(COMPLETE_FILE), "")
}

/// Keeps a copy of `certificate`, PEM, unless `subject` is a member. Call it before the holder gets the certificate.
pub(super) fn keep(
    out: &Path,
    name: &str,
    subject: &Subject,
    certificate: &str,
) -> Result<(), IdentityError> {
    if subject.is_member() {
        return Ok(());
    }
    write(out, &copy_path(out, name), certificate)
}

fn copy_path(out: &Path, name: &str) -> PathBuf {
    out.join(ISSUED_DIR).join(format!("{name}.pem"))
}

fn write(out: &Path, path: &Path, text: &str) -> Result<(), IdentityError> {
    let written =
        rivven_disk::create_dir(&out.join(ISSUED_DIR)).and_then(|()| FileMode::Public.replace(path, text));
    written.map_err(|source| IdentityError::Unwritable {
        path: path.to_owned(),
        source,
    })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::identity::{
        AccessChange, AccessRole, CA_FILE, CA_KEY_FILE, CERT_FILE, Holder, KeyGrants, NodeIdentity,
        issue_with_access, subject_dir_name, write_cluster,
    };

    fn rights(identity: &NodeIdentity) -> String {
        access_of(&identity.name().subject, &identity.chain()[0])
            .unwrap()
            .to_string()
    }

    /// Issues a certificate with a role and a prefix to write. Returns its rights, or the code of the error.
    fn issue(out: &Path, holder: &str, role: Option<AccessRole>, prefix: Option<&str>) -> String {
        let holder: Holder = holder.parse().unwrap();
        let grant = |prefix| format!("urn:rivven:write:{prefix}").parse().unwrap();
        let keys = prefix.map(|prefix| KeyGrants::new(vec![grant(prefix)]).unwrap());
        match issue_with_access(
            out,
            holder.subject(),
            &SanTemplate::default(),
            AccessChange { role, keys },
        ) {
            Ok(_) => rights(&NodeIdentity::load(&out.join(subject_dir_name(holder.subject()))).unwrap()),
            Err(error) => error.code().to_owned(),
        }
    }

    #[test]
    fn a_certificate_has_no_right_that_nobody_has_named() {
        let dir = tempfile::tempdir().unwrap();
        let out = dir.path();
        write_cluster(out, &[1]).unwrap();
        assert_eq!(issue(out, "operator/ann", None, None), "admin");
        for (holder, role, prefix, expected) in [
            ("operator/eyes", AccessRole::Viewer, None, "viewer"),
            (
                "client/shop",
                AccessRole::Client,
                Some("orders/"),
                "client, write orders/",
            ),
        ] {
            let own = out.join(holder.replace('/', "-"));
            assert_eq!(issue(out, holder, Some(role), prefix), expected);
            assert_eq!(issue(out, holder, Some(role), None), expected, "role named again");
            fs::write(own.join(CERT_FILE), "damaged").unwrap();
            assert_eq!(issue(out, holder, None, None), expected, "damaged certificate");
            fs::remove_dir_all(&own).unwrap();
            assert_eq!(issue(out, holder, None, None), expected, "deleted directory");

            let identity = NodeIdentity::load(&own).unwrap();
            let authority = identity.authority(&out.join(CA_KEY_FILE)).unwrap();
            let renewed = identity.with_certificate(&authority.renew(&identity).unwrap());
            assert_eq!(rights(&renewed.unwrap()), expected, "renewal in a program");
        }

        // An earlier certificate with more rights returns from a backup.
        let file = out.join("operator-ann").join(CERT_FILE);
        let earlier = fs::read(&file).unwrap();
        assert_eq!(
            issue(out, "operator/ann", Some(AccessRole::Viewer), None),
            "viewer"
        );
        fs::write(&file, earlier).unwrap();
        assert_eq!(issue(out, "operator/ann", None, None), "rights-unknown");
    }

    #[test]
    fn prefixes_keep_the_role_and_are_refused_for_an_admin() {
        let dir = tempfile::tempdir().unwrap();
        let out = dir.path();
        write_cluster(out, &[1]).unwrap();
        assert_eq!(issue(out, "operator/v", None, Some("a/")), "bad-grant");
        assert_eq!(issue(out, "operator/v", Some(AccessRole::Viewer), None), "viewer");
        assert_eq!(issue(out, "operator/v", None, Some("a/")), "viewer, write a/");
        assert_eq!(issue(out, "client/c", Some(AccessRole::Admin), None), "admin");
        assert_eq!(issue(out, "client/c", None, Some("a/")), "bad-grant");
    }

    #[test]
    fn a_copy_of_the_authority_issues_only_rights_that_are_named() {
        let dir = tempfile::tempdir().unwrap();
        let copy = dir.path();
        write_cluster(&copy.join("first"), &[1]).unwrap();
        for name in [CA_FILE, CA_KEY_FILE] {
            fs::copy(copy.join("first").join(name), copy.join(name)).unwrap();
        }
        assert_eq!(issue(copy, "operator/eyes", None, None), "rights-unknown");
        assert_eq!(
            issue(copy, "operator/eyes", Some(AccessRole::Viewer), None),
            "viewer"
        );
        assert_eq!(issue(copy, "operator/eyes", None, None), "viewer");
        assert_eq!(issue(copy, "client/shop", None, None), "rights-unknown");
        assert_eq!(issue(copy, "client/shop", None, Some("a/")), "client, write a/");
    }
}
