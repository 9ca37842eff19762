//! [`Held`]: how long a lock, a leadership or a job is certainly held, known without a message.

use std::time::Duration;

use tokio::{
    sync::watch,
    time::{Instant, sleep_until, timeout_at},
};

use super::lock_error::LockLost;

/// Time from sending a renewal until the lock counts as lost, of a lease of `ttl`. The remaining tenth allows for
/// clocks that run at different speeds.
fn validity(ttl: Duration) -> Duration {
    ttl / 10 * 9
}

/// Time until which this program certainly holds something. Clones refer to the same time.
#[derive(Clone, Debug)]
pub struct Held(watch::Receiver<Instant>);

impl Held {
    /// Fails once the time is over, and always from then on.
    pub fn check(&self) -> Result<(), LockLost> {
        // The time is read while it is locked, so a renewal cannot extend it after a failed check.
        let until = self.0.borrow();
        match Instant::now() < *until {
            true => Ok(()),
            false => Err(LockLost),
        }
    }

    /// Time until [`Self::check`] fails, unless a renewal is confirmed.
    pub(crate) fn time_left(&self) -> Duration {
        self.0.borrow().saturating_duration_since(Instant::now())
    }

    /// Waits until [`Self::check`] fails.
    pub async fn lost(&self) {
        let mut until = self.0.clone();
        while self.check().is_ok() {
            let at = *until.borrow_and_update();
            // Renewals postpone the end. Without the task that renews, it stays.
            if let Ok(Err(_)) = timeout_at(at, until.changed()).await {
                sleep_until(at).await;
            }
        }
    }
}

/// Extends the time of a [`Held`].
#[derive(Debug)]
pub struct Holder(watch::Sender<Instant>);

impl Holder {
    /// Creates the state of a leadership with a lease of `ttl`, which was requested at `asked`.
    pub fn new(asked: Instant, ttl: Duration) -> Self {
        Self(watch::Sender::new(asked + validity(ttl)))
    }

    /// Handle with which the program sees whether it is still held.
    pub fn held(&self) -> Held {
        Held(self.0.subscribe())
    }

    /// Extends the time by a renewal for `ttl` that was requested at `asked`, unless a check may already have failed.
    pub fn extend(&self, asked: Instant, ttl: Duration) {
        let until = asked + validity(ttl);
        self.0.send_if_modified(|current| {
            let is_valid = Instant::now() < *current;
            if is_valid {
                *current = until;
            }
            is_valid
        });
    }

    /// Makes every check fail from now on.
    pub fn end(&self) {
        self.0.send_replace(Instant::now());
    }

    pub(crate) fn has_ended(&self) -> bool {
        Instant::now() >= *self.0.borrow()
    }
}
