//! [`Job`]: a load that is ready to take its turns.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use anyhow::Result;
use futures_util::{FutureExt as _, StreamExt as _, TryStreamExt as _, future::BoxFuture, stream};
use tokio::{task::JoinSet, time::Instant};

use crate::bench::load::median;

/// Most times that a lone caller keeps in one turn.
const MAX_TIMES: usize = 1 << 20;

/// Gets the number of its caller, and its own number, which counts from 0 across all turns. Returns its time if only a
/// part of it counts.
type Operation = dyn Fn(usize, usize) -> BoxFuture<'static, Result<Option<Duration>>> + Send + Sync;

/// Checks what the operations have left, of which it gets the number.
type Audit = dyn FnOnce(usize) -> BoxFuture<'static, Result<()>> + Send + Sync;

pub(super) struct Job {
    callers: usize,
    operation: Arc<Operation>,
    begun: Arc<AtomicUsize>,
    audit: Option<Box<Audit>>,
}

impl Job {
    /// Job whose operations are timed as a whole.
    pub(super) fn new<F>(
        callers: usize,
        operation: impl Fn(usize, usize) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<()>> + Send + 'static,
    {
        let whole = move |caller, number| {
            let done = operation(caller, number);
            done.map(|result| result.map(|()| None)).boxed()
        };
        Self::of(callers, Arc::new(whole))
    }

    /// Job of one caller, whose operations return the time that counts.
    pub(super) fn self_timed<F>(operation: impl Fn(usize) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<Duration>> + Send + 'static,
    {
        let timed = move |_, number| operation(number).map(|result| result.map(Some)).boxed();
        Self::of(1, Arc::new(timed))
    }

    fn of(callers: usize, operation: Arc<Operation>) -> Self {
        Self {
            callers,
            operation,
            begun: Arc::default(),
            audit: None,
        }
    }

    pub(super) fn with_audit<F>(mut self, audit: impl FnOnce(usize) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<()>> + Send + 'static,
    {
        self.audit = Some(Box::new(move |operations| audit(operations).boxed()));
        self
    }

    /// Lets every caller work for `time`, and at least once. Returns the seconds for each operation: the median of a lone
    /// caller, and else the inverse of the rate.
    pub(super) async fn turn(&self, time: Duration) -> Result<f64> {
        let first = self.begun.load(Relaxed);
        let began = Instant::now();
        let kept = if self.callers == 1 { MAX_TIMES } else { 0 };
        let mut callers = JoinSet::new();
        for caller in 0..self.callers {
            let operation = Arc::clone(&self.operation);
            let begun = Arc::clone(&self.begun);
            callers.spawn(async move {
                let mut times = Vec::new();
                let mut start = Instant::now();
                loop {
                    let counted = operation(caller, begun.fetch_add(1, Relaxed)).await?;
                    let end = Instant::now();
                    if times.len() < kept {
                        times.push(counted.unwrap_or(end - start).as_secs_f64());
                    }
                    if end >= began + time {
                        return anyhow::Ok(times);
                    }
                    start = end;
                    // A local read never waits, and would keep the thread of its node.
                    tokio::task::coop::consume_budget().await;
                }
            });
        }
        let mut times = Vec::new();
        while let Some(ended) = callers.join_next().await {
            times.extend(ended??);
        }
        let operations = self.begun.load(Relaxed) - first;
        Ok(match times.is_empty() {
            true => began.elapsed().as_secs_f64() / operations as f64,
            false => median(times),
        })
    }

    pub(super) async fn finish(self) -> Result<()> {
        match self.audit {
            Some(audit) => audit(self.begun.load(Relaxed)).await,
            None => Ok(()),
        }
    }
}

/// Runs both futures, and returns the time that `arrival` has taken.
pub(super) async fn time_until(
    write: impl Future<Output = Result<()>>,
    arrival: impl Future<Output = Result<()>>,
) -> Result<Duration> {
    let began = Instant::now();
    let timed = async { arrival.await.map(|()| began.elapsed()) };
    let ((), time) = tokio::try_join!(write, timed)?;
    Ok(time)
}

/// Makes a request for each number below `count`, with `in_flight` at a time, and returns the results in any order.
pub(super) async fn for_each<T, F>(
    count: usize,
    in_flight: usize,
    request: impl FnMut(usize) -> F,
) -> Result<Vec<T>>
where
    F: Future<Output = Result<T>>,
{
    let requests = stream::iter(0..count).map(request);
    requests.buffer_unordered(in_flight).try_collect().await
}

#[cfg(test)]
mod tests {
    use anyhow::ensure;
    use tokio::time::sleep;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[tokio::test(start_paused = true)]
    async fn a_lone_caller_counts_by_its_median_and_several_by_their_rate() {
        let operation = async |_, number| {
            sleep(if number == 0 { 50 * MS } else { 2 * MS }).await;
            Ok(())
        };
        let alone = Job::new(1, operation).turn(100 * MS).await.unwrap();
        assert!((alone - 0.002).abs() < 1e-9, "{alone}");
        // 26 operations of the caller that begins slowly, and 50 of the other.
        let together = Job::new(2, operation).turn(100 * MS).await.unwrap();
        assert!((together - 0.1 / 76.0).abs() < 1e-9, "{together}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_turn_without_time_is_one_operation_and_the_audit_gets_their_number() {
        let job = Job::self_timed(async |_| Ok(7 * MS)).with_audit(async |operations| {
            ensure!(operations == 3, "{operations} operations");
            Ok(())
        });
        for _ in 0..2 {
            assert!((job.turn(Duration::ZERO).await.unwrap() - 0.007).abs() < 1e-9);
        }
        assert_eq!(job.finish().await.unwrap_err().to_string(), "2 operations");
    }
}
