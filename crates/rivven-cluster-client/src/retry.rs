//! [`Retry`]: decides whether a failed call is retried, and how long to wait before the retry.

use std::time::Duration;

use rivven_transport::{CallError, Method, Outcome};
use rivven_transport_rpc::internal::FailedAttempts;
use rivven_types::{Code, Delivery, codes};
use tokio::time::Instant;

/// Pause before the first retry of a call. The pause doubles with each further attempt.
const FIRST_PAUSE: Duration = Duration::from_millis(10);

/// Default of [`Retry::longest_pause`].
const LONGEST_PAUSE: Duration = Duration::from_millis(250);

/// Retry policy of one call, along with the state of its retries. Pass it to
/// [`Requester::retry`](crate::Requester::retry).
///
/// | Failure | The call is retried |
/// |---|---|
/// | the request was not sent | always |
/// | the node is unreachable, is shutting down, is not the leader, or has too many clients | always |
/// | `request-quota`, `overloaded` | always |
/// | another refusal, the handler's error with a code of its own, or an answer that is too large | if [`Self::also_after`] names its code |
/// | any other unknown outcome | if the call is [idempotent](Self::idempotent) |
/// | any other, such as a revoked certificate | never |
///
/// The pause between attempts doubles from 10 ms up to 250 ms. No pause lasts beyond the deadline.
#[derive(Clone, Debug)]
#[must_use]
pub struct Retry {
    pub(crate) deadline: Instant,
    pause: Duration,
    longest_pause: Duration,
    further_codes: &'static [&'static str],
    is_idempotent: bool,
    pub(crate) stops_at_lost_nodes: bool,
    /// Whether an attempt that certainly had no effect is repeated.
    repeats_not_done: bool,
    /// Time for which `unknown-method` is repeated, from its first occurrence.
    handler_wait: Duration,
    lacks_handler_since: Option<Instant>,
    attempts: FailedAttempts,
    last_error: Option<CallError>,
}

impl Retry {
    /// Creates the policy for a call that must be executed at most once. Retries stop at `deadline`.
    pub const fn until(deadline: Instant) -> Self {
        Self {
            deadline,
            pause: FIRST_PAUSE,
            longest_pause: LONGEST_PAUSE,
            further_codes: &[],
            is_idempotent: false,
            stops_at_lost_nodes: true,
            repeats_not_done: true,
            handler_wait: Duration::ZERO,
            lacks_handler_since: None,
            attempts: FailedAttempts::new(),
            last_error: None,
        }
    }

    /// Creates the policy that the method `M` declares.
    pub(crate) const fn for_method<M: Method>(deadline: Instant) -> Self {
        let mut retry = Self::until(deadline);
        retry.is_idempotent = M::IS_IDEMPOTENT;
        retry
    }

    /// Retries only after unknown outcomes. For attempts that repeat everything else themselves.
    pub(crate) const fn only_after_unknown(mut self) -> Self {
        self.repeats_not_done = false;
        self
    }

    /// Also retries for `wait` after `unknown-method`.
    pub(crate) const fn waiting_for_handler(mut self, wait: Duration) -> Self {
        self.handler_wait = wait;
        self
    }

    /// Also retries the call after an attempt with an unknown outcome. Use this for reads, and for writes whose handler
    /// applies a repeated request only once.
    pub const fn idempotent(mut self) -> Self {
        self.is_idempotent = true;
        self
    }

    /// Also retries the call after a rejection with one of these codes. Name a code of your handler only if it is safe to
    /// repeat the request after it.
    pub const fn also_after(mut self, codes: &'static [&'static str]) -> Self {
        self.further_codes = codes;
        self
    }

    /// Sets the longest pause between two attempts. Default: 250 ms; at least 10 ms.
    pub fn longest_pause(mut self, pause: Duration) -> Self {
        self.longest_pause = pause.max(FIRST_PAUSE);
        self
    }

    /// Disables the rule that [`Requester::retry`](crate::Requester::retry) gives up once two nodes seem to have
    /// crashed during the call. Use this only if the request cannot be the cause of a crash, and if its retries must
    /// continue through a restart of the whole cluster.
    pub const fn despite_lost_nodes(mut self) -> Self {
        self.stops_at_lost_nodes = false;
        self
    }

    /// Records a failed attempt. Returns the pause before the next attempt, or `None` if the call must not be repeated.
    pub fn pause_after(&mut self, error: &CallError) -> Option<Duration> {
        self.attempts.record(error);
        let is_named = self.further_codes.contains(&error.code());
        let may_repeat = match error.outcome() {
            // The handler has answered, and would answer the same again.
            Outcome::Unknown if is_answer(error) => is_named,
            Outcome::Unknown => self.is_idempotent,
            Outcome::NotDone if error.code() == codes::UNKNOWN_METHOD && !is_named => {
                self.lacks_handler_since
                    .get_or_insert_with(Instant::now)
                    .elapsed()
                    < self.handler_wait
            }
            Outcome::NotDone => self.repeats_not_done && (is_temporary(error) || is_named),
        };
        may_repeat.then(|| self.next_pause())?
    }

    /// Whether any of the failed attempts may have had an effect, also if a later one has succeeded.
    #[must_use]
    pub const fn outcome(&self) -> Outcome {
        self.attempts.outcome()
    }

    /// Error of the last attempt, once [`Requester::retry`](crate::Requester::retry) has given up. Its outcome says nothing
    /// about the earlier attempts.
    #[must_use]
    pub const fn last_error(&self) -> Option<&CallError> {
        self.last_error.as_ref()
    }

    /// Ends the call, whose last attempt has failed with `last`. Returns the error of the whole call.
    pub(crate) fn end(&mut self, last: CallError) -> CallError {
        self.last_error = Some(last.clone());
        self.attempts.error(last)
    }

    /// Returns to the first pause, because a new leader is about to serve.
    pub(crate) const fn shorten_pause(&mut self) {
        self.pause = FIRST_PAUSE;
    }

    /// Returns the pause before the next attempt, or `None` if the pause would reach the deadline.
    pub(crate) fn next_pause(&mut self) -> Option<Duration> {
        let pause = self.pause;
        self.pause = self.longest_pause.min(pause.saturating_mul(2));
        (pause < self.deadline.saturating_duration_since(Instant::now())).then_some(pause)
    }
}

/// Whether an error with an unknown outcome is the handler's own, or says that the handler's answer is unusable.
fn is_answer(error: &CallError) -> bool {
    matches!(error, CallError::Rejected(rejection) if rejection.code != codes::MAYBE_EXECUTED)
}

/// Whether a call had no effect, and may succeed later or at another node.
pub(crate) fn is_temporary(error: &CallError) -> bool {
    match error {
        CallError::Rejected(rejection) => codes::find(&rejection.code).is_some_and(is_temporary_refusal),
        CallError::NotSent { .. }
        | CallError::Unreachable { .. }
        | CallError::Overloaded { .. }
        | CallError::TooManyClients { .. } => true,
        _ => false,
    }
}

/// Whether `code` refuses a call before its handler, for a reason that passes.
fn is_temporary_refusal(code: Code) -> bool {
    match code {
        // The leadership has ended for good, but the next attempt goes to the successor.
        codes::LEADERSHIP_SUPERSEDED | codes::LEADERSHIP_RELEASED => true,
        // The caller decides: it may have another method to fall back on, and it paces its appends itself.
        codes::UNKNOWN_METHOD | codes::APPEND_QUOTA => false,
        _ => code.delivery() == Some(Delivery::Refused) && code.class().retry() == rivven_types::Retry::Later,
    }
}

/// Whether a node has refused a call because the node is overloaded, or because the caller has exceeded its quota.
pub(crate) fn is_refused_for_load(error: &CallError) -> bool {
    let CallError::Rejected(rejection) = error else {
        return false;
    };
    rejection.code == codes::OVERLOADED || rejection.code == codes::REQUEST_QUOTA
}

#[cfg(test)]
mod tests {
    use rivven_transport::Rejection;

    use super::*;
    use crate::Lapsed;

    fn rejected(code: &str) -> CallError {
        CallError::Rejected(Rejection::new(code, "overloaded, try again"))
    }

    #[tokio::test(start_paused = true)]
    async fn the_kind_and_the_code_of_a_failure_decide() {
        let once = Retry::until(Instant::now() + Duration::from_secs(1));
        let idempotent = once.clone().idempotent().also_after(&["sold-out"]);
        let cause = String::new;
        for (error, expected) in [
            (rejected("request-quota"), [true, true]),
            (rejected("overloaded"), [true, true]),
            (rejected("shutting-down"), [true, true]),
            (rejected(Lapsed::Superseded.code()), [true, true]),
            (CallError::NotSent { cause: cause() }, [true, true]),
            (rejected(Lapsed::Unconfirmed.code()), [true, true]),
            (rejected("append-quota"), [false, false]),
            (rejected("unknown-method"), [false, false]),
            (rejected("sold-out"), [false, true]),
            (rejected("maybe-executed"), [false, true]),
            (CallError::Deadline, [false, true]),
            (rejected("response-too-large"), [false, false]),
            (rejected("malformed-request"), [false, false]),
            (CallError::Revoked { cause: cause() }, [false, false]),
        ] {
            let repeats = [&once, &idempotent].map(|retry| retry.clone().pause_after(&error).is_some());
            assert_eq!(repeats, expected, "{error}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn pauses_double_until_the_deadline_and_an_unknown_outcome_is_remembered() {
        let mut retry = Retry::until(Instant::now() + Duration::from_secs(1)).idempotent();
        let mut error = CallError::Deadline;
        let mut pauses = Vec::new();
        while let Some(pause) = retry.pause_after(&error) {
            tokio::time::advance(pause).await;
            pauses.push(pause.as_millis());
            error = rejected("overloaded");
        }
        assert_eq!(pauses, [10, 20, 40, 80, 160, 250, 250]);
        assert_eq!(retry.outcome(), Outcome::Unknown);
    }
}
