//! Change of a cluster's certificate authority, in the directory that [`write_cluster`](super::write_cluster) created.
//!
//! The files are the only record of the progress, and each is replaced atomically:
//!
//! | Stage | `ca.pem` | `ca.key` | Other keys |
//! |---|---|---|---|
//! | idle | old | old | |
//! | begun | old, new | old | `ca-new.key` |
//! | issued | old, new | new | `ca-old.key` |
//! | finished | new | new | `ca-old.key`, until it is deleted |
//!
//! `ca-old.pem` keeps the certificates of earlier authorities, with which their backups are checked. If the other key
//! is deleted before the change is finished, the authority of `ca.key` is the one that stays.
//!
//! The empty file `ca-new.announced` says that the operator was told to hand out `ca.pem` with both authorities.

mod known;

use std::path::{Path, PathBuf};

use rivven_crypto::{SigningKey, sha256};
use rivven_transport_seal::internal::FileMode;
use rustls_pki_types::CertificateDer;
use webpki::KeyUsage;

use super::{
    CertificateAuthority, CertificateRecord, IdentityError, Role, Subject,
    authority::sections,
    check::{self, MAX_CERTIFICATES},
    files::{CA_FILE, CA_KEY_FILE, CERT_FILE, Files, read_key, read_text},
    holder::record_of,
    name::cluster_of_authority,
    successor::is_signed_by,
    trust_update::TrustUpdate,
    validity::validity,
};
use crate::clock::WallClock;

/// Private key of the new authority until members have certificates from it.
const NEW_CA_KEY_FILE: &str = "ca-new.key";

/// Private key of the earlier authority, which is to be deleted at the end.
pub const OLD_CA_KEY_FILE: &str = "ca-old.key";

/// Certificates of earlier authorities, the latest ones, in the directory of the authority.
pub const OLD_CA_FILE: &str = "ca-old.pem";

/// Marker of [`Rotation::is_announced`].
const ANNOUNCED_FILE: &str = "ca-new.announced";

/// Maximum number of names in the directory.
const MAX_NAMES: usize = 100_000;

/// Stage of a [`Rotation`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RotationStage {
    /// No change is under way.
    Idle,
    /// The new authority exists, and the directories of all holders name both.
    Begun,
    /// All holders have certificates of the new authority, and `ca.key` is its key.
    Issued,
    /// Only the new authority is left. The earlier key can be deleted.
    Finished,
}

/// Change of the certificate authority.
#[derive(Debug)]
pub struct Rotation {
    dir: PathBuf,
    /// Content of `ca.pem`.
    authorities: String,
    stage: RotationStage,
    /// Authority in use before the change. `None` if its key was deleted.
    old: Option<CertificateAuthority>,
    new: Option<CertificateAuthority>,
}

/// Holder of a certificate with a directory of its own.
#[derive(Debug)]
struct HolderDir {
    subject: Subject,
    files: Files,
    certificate: CertificateDer<'static>,
}

impl Rotation {
    /// Reads the progress from the files in `dir`.
    ///
    /// # Errors
    /// [`IdentityError`] names the file.
    pub fn open(dir: &Path) -> Result<Self, IdentityError> {
        let ca = dir.join(CA_FILE);
        let authorities = read_text(&ca)?.to_string();
        let load = |key: &str| CertificateAuthority::load(&authorities, &ca, &dir.join(key));
        let find = |key: &str| match load(key) {
            Ok(found) => Ok(Some(found)),
            // The certificate was not written yet, or is no longer trusted.
            Err(IdentityError::KeyMismatch { .. } | IdentityError::Missing { .. }) => Ok(None),
            Err(error) => Err(error),
        };
        let current = load(CA_KEY_FILE)?;
        let has_old_key = dir.join(OLD_CA_KEY_FILE).exists();
        let (stage, old, new) = if let Some(new) = find(NEW_CA_KEY_FILE)? {
            (RotationStage::Begun, Some(current), Some(new))
        } else if let Some(old) = find(OLD_CA_KEY_FILE)? {
            (RotationStage::Issued, Some(old), Some(current))
        } else if has_old_key {
            let earlier = dir.join(OLD_CA_FILE);
            let old = read_text(&earlier)
                .and_then(|text| CertificateAuthority::load(&text, &earlier, &dir.join(OLD_CA_KEY_FILE)));
            (RotationStage::Finished, old.ok(), Some(current))
        } else if earlier_authorities(&authorities, &current).next().is_some() {
            (RotationStage::Issued, None, Some(current))
        } else {
            (RotationStage::Idle, Some(current), None)
        };
        Ok(Self {
            dir: dir.to_owned(),
            authorities,
            stage,
            old,
            new,
        })
    }

    /// Stage that the files are in.
    #[must_use]
    pub const fn stage(&self) -> RotationStage {
        self.stage
    }

    /// Directory of the authority.
    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// New authority, once the change has begun.
    #[must_use]
    pub const fn new_authority(&self) -> Option<&CertificateAuthority> {
        self.new.as_ref()
    }

    /// Creates the new authority if there is none, and adds it to `ca.pem` of every holder.
    ///
    /// # Errors
    /// [`IdentityError`]. A repetition continues.
    pub fn begin(&mut self) -> Result<(), IdentityError> {
        if let (RotationStage::Idle, Some(old)) = (self.stage, &self.old) {
            self.forget_announcement()?;
            let path = self.dir.join(NEW_CA_KEY_FILE);
            if !path.exists() {
                let key = SigningKey::generate_of(old.key_kind())?;
                FileMode::Secret
                    .create(&path, &key.to_pem())
                    .map_err(unwritable(&path))?;
            }
            let key = SigningKey::from_pem(&read_key(&path)?).map_err(|_| IdentityError::Unsupported {
                path: path.clone(),
                cause: "it holds no Ed25519 or P-256 private key".into(),
                remedy: "delete it",
            })?;
            let new = old.successor(key)?;
            self.write_authorities(joined(&self.authorities, new.cert_pem()))?;
            (self.stage, self.new) = (RotationStage::Begun, Some(new));
        }
        self.spread(&self.authorities)
    }

    /// Whether the operator was told to give the new `ca.pem` to the clients that use HTTPS.
    ///
    /// These clients need it before a member presents a certificate of the new authority. OpenSSL refuses the chain of
    /// [`Self::certificate_for`], because the earlier authority has the path length 0.
    #[must_use]
    pub fn is_announced(&self) -> bool {
        match self.stage {
            RotationStage::Idle => false,
            RotationStage::Begun => self.dir.join(ANNOUNCED_FILE).exists(),
            RotationStage::Issued | RotationStage::Finished => true,
        }
    }

    /// Records the fact of [`Self::is_announced`], if the change has just begun.
    ///
    /// # Errors
    /// [`IdentityError::Unwritable`].
    pub fn note_announced(&self) -> Result<(), IdentityError> {
        if self.stage != RotationStage::Begun {
            return Ok(());
        }
        let path = self.dir.join(ANNOUNCED_FILE);
        FileMode::Public.replace(&path, "").map_err(unwritable(&path))
    }

    fn forget_announcement(&self) -> Result<(), IdentityError> {
        let path = self.dir.join(ANNOUNCED_FILE);
        rivven_disk::remove(&path).map_err(unwritable(&path))
    }

    /// Issues certificates of the new authority to all holders with a directory, except for revoked and expired ones.
    /// Their keys stay.
    ///
    /// # Errors
    /// [`IdentityError`]. A repetition continues.
    pub fn issue(&self, is_revoked: impl Fn(&CertificateRecord) -> bool) -> Result<(), IdentityError> {
        for holder in self.holders()? {
            let certificate = &holder.certificate;
            let record = record_of(&holder.subject, certificate);
            let is_expired = validity(certificate)
                .is_none_or(|validity| validity.not_after.as_secs() < WallClock::now().as_secs());
            if is_expired || record.is_none_or(|record| is_revoked(&record)) {
                continue;
            }
            if let Some(issued) = self.replaced(certificate)? {
                holder.files.replace_certificate(&issued)?;
            }
        }
        Ok(())
    }

    /// Certificate of the new authority for the holder of `earlier`, PEM; `None` if it has one.
    ///
    /// It is followed by the certificate of the new authority from the earlier one, so that members and clients of
    /// this project accept it while they know only the earlier one.
    ///
    /// # Errors
    /// [`IdentityError::BadRequest`] if no authority of this cluster has signed `earlier`.
    pub fn certificate_for(&self, earlier: &str) -> Result<Option<String>, IdentityError> {
        let certificates = check::certificates(earlier, Path::new(CERT_FILE))?;
        certificates
            .first()
            .map_or(Ok(None), |earlier| self.replaced(earlier))
    }

    /// Whether `certificate`, PEM, is from the new authority.
    #[must_use]
    pub fn has_new_certificate(&self, certificate: &str) -> bool {
        let certificates = check::certificates(certificate, Path::new(CERT_FILE));
        certificates.is_ok_and(|list| list.first().is_some_and(|certificate| self.is_new(certificate)))
    }

    fn is_new(&self, certificate: &CertificateDer<'_>) -> bool {
        let new = self.new.as_ref().map(CertificateAuthority::cert_pem);
        let new = new.and_then(|new| check::certificates(new, Path::new(CA_FILE)).ok());
        let mut new = new.iter().flatten();
        new.any(|new| is_signed_by(certificate, new, KeyUsage::client_auth()))
    }

    fn replaced(&self, earlier: &CertificateDer<'_>) -> Result<Option<String>, IdentityError> {
        let Some(new) = self.new.as_ref().filter(|_| !self.is_new(earlier)) else {
            return Ok(None);
        };
        let issued = new.replace(earlier, &self.trusted()?)?;
        Ok(Some(match &self.old {
            Some(old) => joined(&issued, &old.certify_successor(new)?),
            None => issued,
        }))
    }

    /// Certificates in `ca.pem`.
    fn trusted(&self) -> Result<Vec<CertificateDer<'static>>, IdentityError> {
        check::certificates(&self.authorities, &self.dir.join(CA_FILE))
    }

    /// Makes the key of the new authority the one in `ca.key`, once members have certificates from it.
    ///
    /// # Errors
    /// [`IdentityError`]. A repetition continues.
    pub fn switch_key(&mut self) -> Result<(), IdentityError> {
        if self.stage != RotationStage::Begun {
            return Ok(());
        }
        let [key, new, old] = [CA_KEY_FILE, NEW_CA_KEY_FILE, OLD_CA_KEY_FILE].map(|name| self.dir.join(name));
        FileMode::Secret
            .replace(&old, &read_key(&key)?)
            .map_err(unwritable(&old))?;
        rivven_disk::rename(&new, &key).map_err(unwritable(&key))?;
        self.stage = RotationStage::Issued;
        self.forget_announcement()?;
        self.spread(&self.authorities)
    }

    /// Removes all authorities except the new one from `ca.pem` of every holder, and last from the one beside the keys.
    ///
    /// # Errors
    /// [`IdentityError`]. A repetition continues.
    pub fn finish(&mut self) -> Result<(), IdentityError> {
        let Some(new) = &self.new else { return Ok(()) };
        self.keep_earlier(new)?;
        let only = new.cert_pem().trim_start().to_owned();
        self.spread(&only)?;
        self.write_authorities(only)?;
        self.stage = RotationStage::Finished;
        Ok(())
    }

    /// Adds the authorities that `new` replaces to `ca-old.pem`.
    fn keep_earlier(&self, new: &CertificateAuthority) -> Result<(), IdentityError> {
        let path = self.dir.join(OLD_CA_FILE);
        let kept = read_text(&path).unwrap_or_default();
        let mut all: Vec<&str> = sections(&kept)
            .map(str::trim)
            .filter(|text| !text.is_empty())
            .collect();
        let before = all.len();
        for authority in earlier_authorities(&self.authorities, new) {
            if !all.contains(&authority) {
                all.push(authority);
            }
        }
        if all.len() == before {
            return Ok(());
        }
        let latest = all.split_off(all.len().saturating_sub(MAX_CERTIFICATES));
        FileMode::Public
            .replace(&path, &(latest.join("\n") + "\n"))
            .map_err(unwritable(&path))
    }

    /// Returns from the last stage to the one before, for members that were not reached and trust only the earlier
    /// authority. Returns `false` if there is nothing to return to, or the earlier key was deleted.
    ///
    /// # Errors
    /// [`IdentityError`]. A repetition continues.
    pub fn reopen(&mut self) -> Result<bool, IdentityError> {
        let (RotationStage::Finished, Some(old), Some(new)) = (self.stage, &self.old, &self.new) else {
            return Ok(false);
        };
        self.write_authorities(joined(old.cert_pem().trim_start(), new.cert_pem()))?;
        self.stage = RotationStage::Issued;
        self.spread(&self.authorities)?;
        Ok(true)
    }

    /// Signed content of `ca.pem` for a member that trusts the authorities with the fingerprints `trusted`: both
    /// authorities, or with `only_new` the new one. `None` if the member needs no change.
    ///
    /// # Errors
    /// [`IdentityError::Issue`].
    pub fn trust_for(
        &self,
        trusted: &[[u8; 32]],
        only_new: bool,
    ) -> Result<Option<TrustUpdate>, IdentityError> {
        let Some(new) = &self.new else { return Ok(None) };
        let knows_new = trusted.contains(&new.fingerprint());
        if only_new {
            if trusted == [new.fingerprint()] {
                return Ok(None);
            }
            let signer = self.old.as_ref().filter(|_| !knows_new).unwrap_or(new);
            return TrustUpdate::new(signer, new.cert_pem().trim_start()).map(Some);
        }
        // The new authority never signs a list with the earlier one, which could bring that back later.
        let signer = self.old.as_ref().filter(|_| !knows_new);
        signer
            .map(|old| TrustUpdate::new(old, &self.authorities))
            .transpose()
    }

    /// Directory of `subject`, if it has one.
    #[must_use]
    pub fn dir_of(&self, subject: &Subject) -> Option<PathBuf> {
        let dir = self.dir.join(super::subject_dir_name(subject));
        dir.is_dir().then_some(dir)
    }

    fn write_authorities(&mut self, text: String) -> Result<(), IdentityError> {
        let path = self.dir.join(CA_FILE);
        FileMode::Public
            .replace(&path, &text)
            .map_err(unwritable(&path))?;
        self.authorities = text;
        Ok(())
    }

    /// Writes `authorities` to `ca.pem` of every holder.
    ///
    /// Once all members have certificates of the new authority, clients and operators need no other one. So their files
    /// are copied only once.
    fn spread(&self, authorities: &str) -> Result<(), IdentityError> {
        let new = self.new.as_ref().map(|new| new.cert_pem().trim_start());
        let for_users = new.filter(|_| self.stage == RotationStage::Issued);
        for HolderDir { subject, files, .. } in self.holders()? {
            let text = for_users.filter(|_| !subject.is_member()).unwrap_or(authorities);
            if !read_text(&files.ca).is_ok_and(|present| *present == text) {
                FileMode::Public
                    .replace(&files.ca, text)
                    .map_err(unwritable(&files.ca))?;
            }
        }
        Ok(())
    }

    /// Holders with a directory and a certificate of one of the authorities.
    fn holders(&self) -> Result<Vec<HolderDir>, IdentityError> {
        let trusted = self.trusted()?;
        let names = rivven_disk::names(&self.dir).map_err(|source| IdentityError::Unreadable {
            path: self.dir.clone(),
            source,
        })?;
        let holder = |name: String| {
            let (role, id) = name.split_once('-')?;
            let subject = Subject::parse(role.parse::<Role>().ok()?, id).ok()?;
            let files = Files::in_dir(&self.dir.join(name));
            let chain = check::certificates(&files.read_certificate().ok()?, &files.certificate).ok()?;
            let is_own = |certificate: &CertificateDer<'_>| {
                let mut trusted = trusted.iter();
                trusted.any(|authority| is_signed_by(certificate, authority, KeyUsage::client_auth()))
            };
            Some(HolderDir {
                subject,
                files,
                certificate: chain.into_iter().find(is_own)?,
            })
        };
        Ok(names.into_iter().take(MAX_NAMES).filter_map(holder).collect())
    }
}

/// Authorities in `bundle`, PEM, that the change to `new` ends. Operators can add authorities of other kinds, which
/// stay out of it.
fn earlier_authorities<'a>(
    bundle: &'a str,
    new: &CertificateAuthority,
) -> impl Iterator<Item = &'a str> + use<'a> {
    let cluster = new.cluster();
    let new = new.fingerprint();
    let is_earlier = move |text: &&str| {
        let certificates = check::certificates(text, Path::new(CA_FILE));
        certificates.is_ok_and(|list| {
            let mut list = list.iter();
            list.any(|found| cluster_of_authority(found) == Some(cluster) && sha256(found) != new)
        })
    };
    sections(bundle).map(str::trim).filter(is_earlier)
}

/// Two PEM texts, the second on a new line.
fn joined(first: &str, second: &str) -> String {
    [first.trim_end(), "\n", second.trim_start()].concat()
}

fn unwritable(path: &Path) -> impl FnOnce(std::io::Error) -> IdentityError {
    let path = path.to_path_buf();
    move |source| IdentityError::Unwritable { path, source }
}

#[cfg(test)]
mod tests;
