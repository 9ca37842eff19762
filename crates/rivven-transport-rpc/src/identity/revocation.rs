//! Revocation: certificates that are refused although they have not expired.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    str::FromStr,
};

use jiff::{SignedDuration, civil::DateTime};
use serde::{Deserialize, Serialize};

use super::{ParseNameError, Subject};

/// SHA-256 of a certificate's public key.
pub type KeyHash = [u8; 32];

/// Holder of certificates as text: role and id, such as `node/3` or `client/billing`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Holder(Subject);

impl Holder {
    /// Subject of the certificates.
    #[must_use]
    pub const fn subject(&self) -> &Subject {
        &self.0
    }
}

impl From<Subject> for Holder {
    fn from(subject: Subject) -> Self {
        Self(subject)
    }
}

impl From<Holder> for String {
    fn from(holder: Holder) -> Self {
        holder.to_string()
    }
}

impl TryFrom<String> for Holder {
    type Error = ParseNameError;

    fn try_from(text: String) -> Result<Self, ParseNameError> {
        text.parse()
    }
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.0.role(), self.0.id())
    }
}

impl FromStr for Holder {
    type Err = ParseNameError;

    fn from_str(text: &str) -> Result<Self, ParseNameError> {
        let (role, id) = text.split_once('/').ok_or(ParseNameError)?;
        Subject::parse(role.parse()?, id).map(Self)
    }
}

/// Certificate that a peer has presented. Contains no secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateRecord {
    /// Holder that the certificate names.
    pub holder: Holder,
    /// Serial number in hexadecimal digits, as `openssl x509 -serial` prints it.
    pub serial: String,
    /// Hash of the public key. A renewed certificate usually has the same key.
    pub key: KeyHash,
    /// Name of the authority that signed the certificate.
    pub issuer: String,
    /// Time of issue in seconds since 1 January 1970. Other authorities may date certificates back, and then it is too
    /// early.
    pub issued_s: u64,
    /// Last second of its life, since 1 January 1970.
    pub expires_s: u64,
}

/// Certificate that a peer has presented to this node, whether it was accepted or not.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PresentedCertificate {
    /// The certificate.
    pub record: CertificateRecord,
    /// Time of its first use since the start of this node, in seconds since 1 January 1970.
    pub first_s: u64,
}

/// Difference between two clocks that counts as none, in seconds. Nodes report larger ones as a problem.
pub const CLOCK_TOLERANCE_S: u64 = 10;

/// Reason why a certificate is revoked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RevokedBy {
    /// Its serial number or its key is revoked.
    Key,
    /// All certificates of its holder up to a time are revoked, and it has an earlier date.
    Date {
        /// Date of the certificate, in seconds since 1 January 1970.
        issued_s: u64,
        /// Time of the revocation, in seconds since 1 January 1970.
        until_s: u64,
    },
    /// Earlier certificates of its holder are revoked, and it is dated in the future, so nothing tells whether it is
    /// one of them.
    Future {
        /// Date of the certificate, in seconds since 1 January 1970.
        issued_s: u64,
        /// Time by the clock of the node that refuses it, in seconds since 1 January 1970.
        now_s: u64,
    },
}

/// Remedy, which continues "use a new one with a new key".
impl fmt::Display for RevokedBy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Key => Ok(()),
            Self::Date { issued_s, until_s } => write!(
                f,
                ", issued after {}; this one is dated {}: if it is new, first correct the clock of the machine that \
                 issued it",
                date_text(until_s),
                date_text(issued_s)
            ),
            Self::Future { issued_s, now_s } => write!(
                f,
                "; this one is dated {}, in the future for this node, whose clock says {}: first correct the clock that is \
                 wrong",
                date_text(issued_s),
                date_text(now_s)
            ),
        }
    }
}

/// Certificates that are refused: by serial number, by key, or by holder and time of issue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Revocations {
    /// Serial numbers, as in [`CertificateRecord::serial`].
    pub serials: BTreeSet<String>,
    /// Keys, in whatever certificate.
    pub keys: BTreeSet<KeyHash>,
    /// For each holder, the time in seconds since 1 January 1970 up to which its certificates are revoked.
    pub holders: BTreeMap<Holder, u64>,
    /// Certificates that members have used. A member cannot renew a certificate with an earlier key than its latest.
    pub members: Vec<CertificateRecord>,
}

impl Revocations {
    /// Whether `certificate` is revoked, whatever the time is.
    #[must_use]
    pub fn contains(&self, certificate: &CertificateRecord) -> bool {
        self.find(certificate, u64::MAX).is_some()
    }

    /// Reason why `certificate` is revoked at `now_s`, in seconds since 1 January 1970.
    ///
    /// The dates come first: they explain to the holder of a new certificate why it is refused.
    #[must_use]
    pub fn find(&self, certificate: &CertificateRecord, now_s: u64) -> Option<RevokedBy> {
        let issued_s = certificate.issued_s;
        let until_s = self.holders.get(&certificate.holder).copied();
        match until_s {
            Some(until_s) if issued_s <= until_s => return Some(RevokedBy::Date { issued_s, until_s }),
            Some(_) if issued_s > now_s.saturating_add(CLOCK_TOLERANCE_S) => {
                return Some(RevokedBy::Future { issued_s, now_s });
            }
            _ => {}
        }
        let is_listed = self.serials.contains(&certificate.serial) || self.keys.contains(&certificate.key);
        is_listed.then_some(RevokedBy::Key)
    }
}

const UNIX_EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);

/// Date and time, UTC, of a moment in seconds since 1 January 1970.
#[must_use]
pub fn date_text(unix_s: u64) -> String {
    let seconds = i64::try_from(unix_s).unwrap_or(i64::MAX);
    // The last second of the year 9999, which certificates use for "never", is a day beyond the range of `Timestamp`.
    let date = UNIX_EPOCH.checked_add(SignedDuration::from_secs(seconds));
    date.map_or_else(|_| "an invalid date".into(), |date| format!("{date}Z"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_are_printed_up_to_the_year_9999() {
        assert_eq!(date_text(0), "1970-01-01T00:00:00Z");
        assert_eq!(date_text(253_402_300_799), "9999-12-31T23:59:59Z");
        assert_eq!(date_text(u64::MAX), "an invalid date");
    }
}
