//! Appends one batch, with retries.
//!
//! A retry of a producer's first batch tells the leader that the batch may already be stored. Without that hint, a
//! partition that has forgotten the producer would store the batch a second time.

use std::{
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use futures_util::FutureExt as _;
use rivven_cluster::{Outcome, monitoring::unix_ms, transport::CallCtx};
use tokio::time::Instant;

use super::route::{Failed, Link};
use crate::wire::{Append, AppendRequest, SingleAppend};

/// Timeout of one retry of a producer's first batch.
///
/// The retry carries the batch's age: the time since the batch was first sent. From the age, the leader decides whether
/// it may have stored the batch and since forgotten the producer. Too low an age could cause a duplicate, so the client
/// adds the call's timeout to the age, to cover the time in transit.
const REPEAT_TIMEOUT: Duration = Duration::from_mins(1);

/// Point in time by both the monotonic clock and the wall clock. Neither is enough alone: the monotonic clock stops
/// while the machine sleeps, and the wall clock can be set back.
#[derive(Clone, Copy, Debug)]
pub(super) struct SendTime {
    pub(super) at: Instant,
    unix_ms: u64,
}

impl SendTime {
    pub(super) fn now() -> Self {
        Self {
            at: Instant::now(),
            unix_ms: unix_ms(),
        }
    }

    pub(super) fn age(self) -> Duration {
        let by_wall_clock = Duration::from_millis(unix_ms().saturating_sub(self.unix_ms));
        self.at.elapsed().max(by_wall_clock)
    }
}

/// History of the earlier attempts to append a batch: when the first attempt began, and whether the batch may already
/// be stored.
#[derive(Clone, Copy, Debug)]
pub(super) struct Attempts {
    pub(super) first: SendTime,
    pub(super) may_be_stored: bool,
}

impl Attempts {
    pub(super) fn none() -> Self {
        Self {
            first: SendTime::now(),
            may_be_stored: false,
        }
    }

    /// Describes earlier attempts with an unknown outcome. The first attempt began at `unix_ms`, possibly in another
    /// process.
    pub(super) fn since(unix_ms: u64) -> Self {
        Self {
            first: SendTime {
                at: Instant::now(),
                unix_ms,
            },
            may_be_stored: true,
        }
    }
}

/// Appends a batch without sharing a call with other batches. Retries until the leader gives a final answer.
pub(super) async fn append_alone(
    link: &Link,
    request: &AppendRequest,
    earlier: Attempts,
    deadline: Instant,
) -> Result<u64, Failed> {
    let may_be_stored = AtomicBool::new(earlier.may_be_stored);
    let attempt = || {
        let mut ctx = CallCtx::until(deadline);
        let mut single = SingleAppend {
            append: request.clone(),
            repeat_age_ms: None,
        };
        if request.sequence.number == 0 && may_be_stored.load(Relaxed) {
            ctx = CallCtx::until(deadline.min(Instant::now() + REPEAT_TIMEOUT));
            let age = earlier.first.age() + ctx.remaining();
            single.repeat_age_ms = Some(u64::try_from(age.as_millis()).unwrap_or(u64::MAX));
        }
        let may_be_stored = &may_be_stored;
        async move {
            let answer = link.call_once::<Append>(&single, ctx).await;
            if answer
                .as_ref()
                .is_err_and(|error| error.outcome() == Outcome::Unknown)
            {
                may_be_stored.store(true, Relaxed);
            }
            answer
        }
        .boxed()
    };
    link.repeat(deadline, attempt).await.map_err(|failed| Failed {
        is_unknown: failed.is_unknown || may_be_stored.load(Relaxed),
        ..failed
    })
}
