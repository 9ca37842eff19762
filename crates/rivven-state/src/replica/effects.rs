//! Runs the effects of one kind. An effect is an action outside the cluster, such as sending a mail. The leader of a
//! state retries each effect until the state records the effect as done.

use std::{sync::Arc, time::Duration};

use futures_util::{FutureExt as _, StreamExt as _, stream::FuturesUnordered};
use rivven_cluster::transport::{TaskGroup, Work};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::{
    data::Replica,
    timers::{COMMAND_TIMEOUT, rest},
};
use crate::{
    machine::{Effect, EffectKind},
    state::EffectRun,
};

/// Time limit of one attempt.
const ATTEMPT_TIMEOUT: Duration = Duration::from_mins(1);

/// Delay before a retry, after the result of an effect was refused or the pending effects could not be read.
const PAUSE: Duration = Duration::from_secs(1);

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
    let effects = &replica.local.effects;
    let lifecycles = [&replica.local.node.context.lifecycle, &effects.attempts];
    let mut running = FuturesUnordered::new();
    let mut progress = replica.local.progress.subscribe();
    effects.with_schedule(number, |schedule| schedule.reset_running(Instant::now()));
    loop {
        progress.mark_unchanged();
        for lifecycle in lifecycles {
            if !lifecycle.resumed().await {
                // The running attempts must go on until the shutdown has finished them.
                std::future::pending::<()>().await;
            }
        }
        // One poll of the state's pending effects covers all attempts that have ended.
        while running.next().now_or_never().flatten().is_some() {}
        let kind = kind.clone();
        let horizon = effects.with_schedule(number, |schedule| schedule.horizon());
        let asked = Instant::now();
        let look = replica.read(move |open| {
            let began = Instant::now();
            let pending = kind.pending(&*open.machine, horizon)?;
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
        let name = format!("effect of state {}", replica.local.name);
        let ids = Vec::from_iter(pending.iter().map(|effect| effect.id));
        // As of `asked`, because `pending` may still list an effect that has succeeded since.
        let mut starts = effects.with_schedule(number, |schedule| schedule.start(&ids, asked));
        for effect in pending {
            let Some(start) = starts.remove(&effect.id) else {
                continue;
            };
            let run = EffectRun {
                id: effect.id,
                token,
                attempt: start.attempt,
                age: start.age,
            };
            let [Some(of_node), Some(of_state)] = lifecycles.map(|lifecycle| lifecycle.begin(name.clone()))
            else {
                effects.with_schedule(number, |schedule| schedule.take_back(effect.id, asked));
                continue;
            };
            let works = [of_node, of_state];
            running.push(
                attempts
                    .tasks
                    .spawn(finish(Arc::clone(replica), number, effect, run, works)),
            );
        }
        replica.note_work(
            number,
            effects.with_schedule(number, |schedule| schedule.lasting_failure()),
        );
        sleep(rest(took)).await;
        let next_at = effects.with_schedule(number, |schedule| schedule.next_at());
        tokio::select! {
            biased;
            Some(_) = running.next() => {}
            _ = progress.changed() => {}
            () = sleep_until(next_at.unwrap_or_else(Instant::now)), if next_at.is_some() => {}
        }
    }
}

/// Makes one attempt, unless one of its `works` is cut, and records the outcome in the schedule `number`.
async fn finish(replica: Arc<Replica>, number: usize, effect: Effect, run: EffectRun, works: [Work; 2]) {
    let [of_node, of_state] = &works;
    let cut = || Err("it has not ended within the finish time".to_owned());
    let result = tokio::select! {
        biased;
        result = attempt(&replica, effect, run) => result,
        () = of_node.cut() => cut(),
        () = of_state.cut() => cut(),
    };
    let effects = &replica.local.effects;
    effects.with_schedule(number, |schedule| schedule.ended(run.id, result, Instant::now()));
}

/// Runs `effect` once, and proposes the command that carries its result.
async fn attempt(replica: &Arc<Replica>, effect: Effect, run: EffectRun) -> Result<(), String> {
    let ran = timeout(ATTEMPT_TIMEOUT, effect.run(run)).await;
    let ran = ran.map_err(|_| format!("it has exceeded the fixed limit of {ATTEMPT_TIMEOUT:?}"))?;
    let command = ran.map_err(|failure| failure.to_string())?;
    // The effect has already happened. If the command that records its result is refused, retry only that command, and
    // not the effect.
    let end = Instant::now() + ATTEMPT_TIMEOUT;
    loop {
        let deadline = Instant::now() + COMMAND_TIMEOUT;
        match replica.submit_own(command.clone(), 0, deadline).await {
            Err(error) if !error.may_have_acted() && Instant::now() < end => sleep(PAUSE).await,
            result => return result.map_err(|error| error.cause().to_owned()),
        }
    }
}
