//! Pauses between the attempts of a retry loop.

use core::time::Duration;

/// Pause that doubles with each failure, up to a limit.
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    first: Duration,
    longest: Duration,
    current: Duration,
}

impl Backoff {
    /// Creates pauses from `first` to `longest`.
    pub const fn new(first: Duration, longest: Duration) -> Self {
        Self {
            first,
            longest,
            current: first,
        }
    }

    /// Returns the current pause, and doubles the next one.
    pub fn advance(&mut self) -> Duration {
        let pause = self.current;
        self.grow();
        pause
    }

    /// Doubles the pause.
    pub fn grow(&mut self) {
        self.grow_up_to(self.longest);
    }

    /// Doubles the pause, with another limit for this once.
    pub fn grow_up_to(&mut self, longest: Duration) {
        self.current = self.current.saturating_mul(2).min(longest);
    }

    /// Returns to the first pause, after a success.
    pub const fn reset(&mut self) {
        self.current = self.first;
    }

    /// Current pause.
    pub const fn pause(&self) -> Duration {
        self.current
    }

    /// Whether the pause has grown since the last success.
    pub fn has_grown(&self) -> bool {
        self.current > self.first
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_up_to_the_limit_and_begin_again_after_a_success() {
        let mut backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(5));
        assert_eq!([(); 5].map(|()| backoff.advance().as_secs()), [1, 2, 4, 5, 5]);
        assert!(backoff.has_grown());
        backoff.reset();
        assert_eq!((backoff.pause().as_secs(), backoff.has_grown()), (1, false));
    }
}
