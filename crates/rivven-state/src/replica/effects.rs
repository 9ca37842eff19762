//! Runs the effects of one kind. An effect is an action outside the cluster, such as sending a mail. The leader of a
//! state retries each effect until the state records the effect as done.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::{FutureExt as _, StreamExt as _, stream::FuturesUnordered};
use rivven_cluster::transport::TaskGroup;
use rivven_types::internal::Backoff;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::{
    data::Replica,
    timers::{COMMAND_TIMEOUT, rest},
};
use crate::machine::{Effect, EffectKind};

/// Maximum number of effects of one kind that are running or waiting for a retry.
const WINDOW: usize = 64;

/// Time limit of one attempt.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(60);

/// Backoff between the attempts of an effect.
const RETRY: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(30));

/// A failing effect is reported only after this time, measured from the start of its first attempt.
const REPORT_AFTER: Duration = Duration::from_secs(3);

/// Delay before a retry, after the result of an effect was refused or the pending effects could not be read.
const PAUSE: Duration = Duration::from_secs(1);

/// Effect that this leader has begun.
struct Begun {
    /// Time of the next attempt; `None` while an attempt is running.
    next_at: Option<Instant>,
    pauses: Backoff,
    since: Instant,
    /// Reason why the last attempt did not complete the effect. Set only after `REPORT_AFTER` has passed.
    cause: Option<String>,
}

/// Effects that this leader has begun, by id.
#[derive(Default)]
struct Schedule {
    begun: BTreeMap<u64, Begun>,
}

impl Schedule {
    /// Returns the `pending` effects that must be attempted now. Also forgets the effects that are no longer pending.
    fn start(&mut self, mut pending: Vec<Effect>, now: Instant) -> Vec<Effect> {
        let is_pending = |id: &u64| pending.iter().any(|effect| effect.id == *id);
        self.begun
            .retain(|id, begun| begun.next_at.is_none() || is_pending(id));
        pending.retain(|effect| {
            if self.begun.len() >= WINDOW && !self.begun.contains_key(&effect.id) {
                return false;
            }
            let begun = self.begun.entry(effect.id).or_insert(Begun {
                next_at: Some(now),
                pauses: RETRY,
                since: now,
                cause: None,
            });
            begun.next_at.take_if(|at| *at <= now).is_some()
        });
        pending
    }

    /// Records the end of an attempt to run an effect, and schedules a retry.
    ///
    /// A retry is scheduled even after a success, because the state may still list the effect as pending after it has
    /// applied the result. Once the state no longer lists the effect, `start` cancels the retry.
    fn ended(&mut self, id: u64, result: Result<(), String>, now: Instant) {
        if let Some(begun) = self.begun.get_mut(&id) {
            begun.next_at = Some(now + begun.pauses.advance());
            let cause = result
                .err()
                .unwrap_or_else(|| "its command leaves it pending".into());
            begun.cause = Some(cause).filter(|_| now >= begun.since + REPORT_AFTER);
        }
    }

    fn next_at(&self) -> Option<Instant> {
        self.begun.values().filter_map(|begun| begun.next_at).min()
    }

    fn lasting_failure(&self) -> Option<String> {
        let failure =
            |(id, begun): (&u64, &Begun)| Some(format!("effect {id} fails: {}", begun.cause.as_ref()?));
        self.begun.iter().find_map(failure)
    }
}

/// Tasks of the running attempts. They are aborted when the node no longer leads.
struct Attempts {
    tasks: TaskGroup,
}

impl Drop for Attempts {
    fn drop(&mut self) {
        self.tasks.abort();
    }
}

/// Runs the effects of `kind`, and passes the fencing `token` to each attempt. Failures are recorded under `number`,
/// which identifies this kind among the leader's background tasks. Never returns.
pub(super) async fn run(replica: &Arc<Replica>, number: usize, kind: &EffectKind, token: u64) {
    let attempts = Attempts {
        tasks: replica.local.node.tasks.child(),
    };
    let mut running = FuturesUnordered::new();
    let mut schedule = Schedule::default();
    let mut progress = replica.local.progress.subscribe();
    loop {
        progress.mark_unchanged();
        let kind = kind.clone();
        let look = replica.read(move |open| {
            let began = Instant::now();
            let pending = kind.pending(&*open.machine, WINDOW)?;
            Ok((pending, began.elapsed()))
        });
        let (pending, took) = match look.await {
            Some(Ok(found)) => found,
            failed => {
                let failure = failed.and_then(Result::err);
                replica.note_work(number, failure.map(|failure| failure.to_string()));
                sleep(PAUSE).await;
                continue;
            }
        };
        for effect in schedule.start(pending, Instant::now()) {
            running.push(attempts.tasks.spawn(attempt(Arc::clone(replica), effect, token)));
        }
        replica.note_work(number, schedule.lasting_failure());
        sleep(rest(took)).await;
        let next_at = schedule.next_at();
        let mut ended = tokio::select! {
            biased;
            Some(ended) = running.next() => Some(ended),
            _ = progress.changed() => None,
            () = sleep_until(next_at.unwrap_or_else(Instant::now)), if next_at.is_some() => None,
        };
        // Collect all attempts that have ended, so that one poll of the state's pending effects covers them all.
        while let Some(joined) = ended {
            if let Ok(Some((id, result))) = joined {
                schedule.ended(id, result, Instant::now());
            }
            ended = running.next().now_or_never().flatten();
        }
    }
}

/// Runs `effect` once, and proposes the command that carries its result. Returns the id of the effect and the outcome.
async fn attempt(replica: Arc<Replica>, effect: Effect, token: u64) -> (u64, Result<(), String>) {
    let id = effect.id;
    let command = match timeout(ATTEMPT_TIMEOUT, effect.run(token)).await {
        Ok(Ok(command)) => command,
        Ok(Err(failure)) => return (id, Err(failure.to_string())),
        Err(_) => {
            return (
                id,
                Err(format!("it has exceeded the fixed limit of {ATTEMPT_TIMEOUT:?}")),
            );
        }
    };
    // The effect has already happened. If the command that records its result is refused, retry only that command, and
    // not the effect.
    let end = Instant::now() + ATTEMPT_TIMEOUT;
    loop {
        let deadline = Instant::now() + COMMAND_TIMEOUT;
        match replica.submit_own(command.clone(), 0, deadline).await {
            Err(error) if !error.may_have_acted() && Instant::now() < end => sleep(PAUSE).await,
            result => return (id, result.map_err(|error| error.cause().to_owned())),
        }
    }
}
