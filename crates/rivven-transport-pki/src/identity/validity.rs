//! Validity periods of certificates.

use std::time::Duration;

use rustls_pki_types::{CertificateDer, UnixTime};

use super::x509::Certificate;
use crate::clock::WallClock;

/// Time before their creation at which certificates become valid, because clocks of nodes differ.
pub(super) const BACKDATED: Duration = Duration::from_hours(1);

/// Latest possible end of a certificate: the end of year 9999 (RFC 5280, section 4.1.2.5).
pub(super) const LATEST: Duration = Duration::from_secs(253_402_300_799);

/// Validity period of a certificate, as time since 1 January 1970, UTC.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    /// First second of the period.
    pub not_before: Duration,
    /// Last second of the period.
    pub not_after: Duration,
}

impl Validity {
    /// Period from one hour ago until `life` from now.
    #[must_use]
    pub fn from_now(life: Duration) -> Self {
        let now = Duration::from_secs(WallClock::now().as_secs());
        Self {
            not_before: now.saturating_sub(BACKDATED),
            not_after: now.saturating_add(life).min(LATEST),
        }
    }

    pub(super) fn contains(&self, time: UnixTime) -> bool {
        (self.not_before.as_secs()..=self.not_after.as_secs()).contains(&time.as_secs())
    }
}

/// Validity period of a certificate.
pub fn validity(certificate: &CertificateDer<'_>) -> Option<Validity> {
    let certificate = Certificate::read(certificate).ok()?;
    Some(Validity {
        not_before: certificate.not_before,
        not_after: certificate.not_after,
    })
}
