//! Dates of a certificate's renewal and of the reminder to the operator.

use std::time::Duration;

use tokio::time::sleep;
use tracing::warn;

use crate::{
    clock::WallClock,
    identity::{IdentityWatch, Validity},
};

/// Longest sleep until a date: the wall clock may jump, so dates are compared again this often.
pub(super) const RECHECK: Duration = Duration::from_hours(1);

/// Interval between reminders for one certificate.
const REMIND_INTERVAL: Duration = Duration::from_hours(24);

/// Time since 1 January 1970.
pub fn now() -> Duration {
    Duration::from_secs(WallClock::now().as_secs())
}

/// Time at which a certificate is due for renewal: two thirds of its lifetime. As time since 1 January 1970.
#[must_use]
fn renew_at(validity: Validity) -> Duration {
    at(validity, 2, 3)
}

/// Time at which a node with the random `share` asks for renewal: up to a twenty-fourth of the lifetime after
/// `renew_at`, which is still before `remind_at`.
pub fn attempt_at(validity: Validity, share: u16) -> Duration {
    let life = validity.not_after.saturating_sub(validity.not_before);
    renew_at(validity).saturating_add(life / 24 * u32::from(share) / u32::from(u16::MAX))
}

/// Time at which an operator is reminded of a certificate that was not renewed: three quarters of its
/// lifetime, so that a working issuer causes no reminders.
#[must_use]
pub fn remind_at(validity: Validity) -> Duration {
    at(validity, 3, 4)
}

/// Reminds the operator once a day, if the certificate in use is overdue for renewal.
pub async fn remind(identity: IdentityWatch) {
    loop {
        let current = identity.current();
        let left = remind_at(current.validity()).saturating_sub(now());
        if !left.is_zero() {
            sleep(left.min(RECHECK)).await;
            continue;
        }
        let hours = current.validity().not_after.saturating_sub(now()).as_secs() / 3600;
        warn!(
            node_id = current.node(),
            hours_left = hours,
            "this node's certificate expires soon; replace it with `rivven-node cert issue --ca DIR --node ID`"
        );
        sleep(REMIND_INTERVAL).await;
    }
}

fn at(validity: Validity, part: u32, of: u32) -> Duration {
    let life = validity.not_after.saturating_sub(validity.not_before);
    validity.not_before.saturating_add(life / of * part)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renewal_comes_before_the_reminder_and_both_before_the_end() {
        let days = |days: u64| Duration::from_hours(days * 24);
        let month = Validity {
            not_before: days(100),
            not_after: days(130),
        };
        assert_eq!(renew_at(month), days(120));
        assert_eq!(attempt_at(month, 0), days(120));
        assert_eq!(attempt_at(month, u16::MAX), days(121) + Duration::from_hours(6));
        assert_eq!(remind_at(month), days(122) + Duration::from_hours(12));
        let reversed = Validity {
            not_before: days(2),
            not_after: days(1),
        };
        assert_eq!(renew_at(reversed), days(2));
    }
}
