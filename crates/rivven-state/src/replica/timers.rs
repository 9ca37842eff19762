//! Log entries that the leader of a state proposes without any caller: the switch to a new version of the state, and
//! the command of each timer that is due.

use std::{sync::Arc, time::Duration};

use rivven_types::internal::Backoff;
use tokio::time::{Instant, sleep, sleep_until};

use super::data::Replica;
use crate::{error::StateError, findings::STATE_WORK_FAILED, local::Phase, machine::Timer};

/// Id under which the timer task records its failures with `Replica::note_work`. The other background tasks of the
/// leader, which run effects, use the ids from 1 upwards.
const WORK: usize = 0;

/// The leader pauses each time it has polled the state for its next timer or its pending effects. The pause is
/// [`REST_FACTOR`] times the duration of the poll, but at least `MIN_REST` and at most `MAX_REST`.
const MIN_REST: Duration = Duration::from_millis(10);
const MAX_REST: Duration = Duration::from_secs(1);
const REST_FACTOR: u32 = 10;

/// Number of times in a row that the same timer may fire before the leader reports a failure. So many repeats suggest
/// that the timer's command fails to remove the timer.
///
/// Fewer repeats can be legitimate. All commands of one log entry have the same timestamp, so each of them may set a
/// timer with the same due time and the same command.
const MAX_EQUAL_TIMERS: u32 = 4_096;

/// Backoff after a failure.
const RETRY: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(1));

/// Longest sleep while waiting for a timer. After it, the leader compares the due time with the cluster's time again.
const MAX_SLEEP: Duration = Duration::from_hours(1);

/// Timeout of a command that the leader proposes on its own.
pub(super) const COMMAND_TIMEOUT: Duration = Duration::from_secs(5);

/// Result of one check for a due timer or migration.
enum Step {
    /// Nothing is due now. Check again when the state changes, or after the given time.
    Wait(Option<Duration>),
    /// The leader has proposed the command of this timer. `None` if the leader has instead proposed the switch to a new
    /// version of the state.
    Proposed(Option<Timer>),
}

/// Proposes due migrations and timer commands. Never returns; the caller cancels it when this node stops leading.
pub(super) async fn run(replica: &Arc<Replica>) {
    let local = &replica.local;
    let mut progress = local.progress.subscribe();
    let mut records = local.node.published.subscribe_states();
    let mut pauses = RETRY;
    let mut last_timer = None;
    let mut equal_timers = 0_u32;
    loop {
        progress.mark_unchanged();
        records.mark_unchanged();
        let mut took = Duration::ZERO;
        let mut step = step(replica, &mut took).await;
        if let Ok(Step::Proposed(timer)) = &step {
            equal_timers = if *timer == last_timer {
                equal_timers.saturating_add(1)
            } else {
                0
            };
            last_timer.clone_from(timer);
            if equal_timers >= MAX_EQUAL_TIMERS {
                let cause = format!(
                    "its command has left it due {MAX_EQUAL_TIMERS} times; let that command remove it"
                );
                step = Err(StateError::new(STATE_WORK_FAILED.code, &local.name, cause));
            }
        }
        let failure = step.as_ref().err().filter(|error| !error.is_transient());
        // Report a failure only if it persists until the retry backoff has grown to `MAX_REST`. A single failure can be
        // a harmless effect of an upgrade. If this step has no failure to report, clear the earlier report at once.
        if failure.is_none() || pauses.pause() >= MAX_REST {
            replica.note_work(
                WORK,
                failure.map(|error| format!("its timer fails: {}", error.cause())),
            );
        }
        match step {
            Ok(Step::Wait(time)) => {
                pauses.reset();
                let due = Instant::now() + time.unwrap_or_default().min(MAX_SLEEP);
                sleep(rest(took)).await;
                tokio::select! {
                    biased;
                    _ = progress.changed() => {}
                    _ = records.changed() => {}
                    () = sleep_until(due), if time.is_some() => {}
                }
            }
            // Further timers may be due already.
            Ok(Step::Proposed(_)) => pauses.reset(),
            Err(_) => sleep(pauses.advance().max(rest(took))).await,
        }
    }
}

/// Returns how long the leader pauses after it has asked the state for its next timer or its pending effects. `took` is
/// the duration of that call. Without the pause, the leader would ask a busy state again after every command.
pub(super) fn rest(took: Duration) -> Duration {
    (took * REST_FACTOR).clamp(MIN_REST, MAX_REST)
}

/// Proposes a log entry if one is due: either the switch to a new version of the state, or the command of a timer.
/// Stores in `took` how long the program's `next_timer` method ran.
async fn step(replica: &Arc<Replica>, took: &mut Duration) -> Result<Step, StateError> {
    let local = &replica.local;
    if local.progress.borrow().phase != Phase::Applying {
        return Ok(Step::Wait(None));
    }
    let look = replica.read(|open| {
        let began = Instant::now();
        let timer = open.machine.next_timer();
        Ok((open.mark.migrated, timer, began.elapsed()))
    });
    let Some(Ok((migrated, timer, time))) = look.await else {
        return Ok(Step::Wait(None));
    };
    *took = time;
    let deadline = Instant::now() + COMMAND_TIMEOUT;
    let version = local.record().map_or(0, |record| record.version);
    if replica.program.migrations.last_up_to(version) > migrated {
        replica.begin_version(version, deadline).await?;
        return Ok(Step::Proposed(None));
    }
    let timer = timer.map_err(|failure| StateError::new(STATE_WORK_FAILED.code, &local.name, failure))?;
    let Some(timer) = timer else {
        return Ok(Step::Wait(None));
    };
    let now_ms = replica.now_ms().await?;
    if timer.due_ms > now_ms {
        return Ok(Step::Wait(Some(Duration::from_millis(timer.due_ms - now_ms))));
    }
    replica
        .submit_own(timer.command.clone(), timer.due_ms, deadline)
        .await?;
    Ok(Step::Proposed(Some(timer)))
}
