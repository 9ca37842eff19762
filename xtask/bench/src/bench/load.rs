//! Load generator for any kind of request, and its results.

use std::{
    future::Future,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use anyhow::{Result, bail};
use rivven_transport::TaskGroup;
use tokio::{
    sync::mpsc,
    time::{Instant, interval},
};

/// The warm-up of a load takes the duration of the load divided by this number.
pub(super) const WARM_UP: u32 = 4;

/// Interval at which requests begin at a fixed rate.
const TICK: Duration = Duration::from_millis(1);

/// Most requests that wait at a fixed rate.
const MAX_WAITING: usize = 16_384;

/// Results of a load.
#[derive(Clone, Debug, Default)]
pub(super) struct LoadResults {
    /// Latencies of the requests, sorted.
    times: Vec<Duration>,
    took: Duration,
    /// CPU time in nanoseconds and number of thread sleeps of both processes, including the warm-up.
    cost: Option<(u64, u64)>,
}

impl LoadResults {
    pub(super) fn new(mut times: Vec<Duration>, took: Duration) -> Self {
        times.sort_unstable();
        Self {
            times,
            took,
            cost: None,
        }
    }

    /// Adds the CPU time and the number of thread sleeps.
    pub(super) fn with_cost(mut self, cpu_ns: u64, sleeps: u64) -> Self {
        self.cost = (cpu_ns > 0).then_some((cpu_ns, sleeps));
        self
    }

    /// CPU time in microseconds and number of thread sleeps per request, for both processes together.
    pub(super) fn cost_per_request(&self) -> Option<(f64, f64)> {
        let (cpu_ns, sleeps) = self.cost?;
        let requests = self.requests();
        let as_float = |number: u64| Duration::from_nanos(number).as_secs_f64() * 1e9;
        Some((as_float(cpu_ns) / 1e3 / requests, as_float(sleeps) / requests))
    }

    /// Number of requests, with an estimate for those of the warm-up.
    pub(super) fn requests(&self) -> f64 {
        let whole = (self.took + self.took / WARM_UP).as_secs_f64();
        (self.per_second() * whole).max(1.0)
    }

    pub(super) fn per_second(&self) -> f64 {
        f64::from(u32::try_from(self.times.len()).unwrap_or(u32::MAX)) / self.took.as_secs_f64().max(1e-9)
    }

    /// Latency in microseconds that `percent` of the requests did not exceed.
    pub(super) fn percentile_us(&self, percent: usize) -> f64 {
        let at = (self.times.len() * percent / 100).min(self.times.len().saturating_sub(1));
        self.times
            .get(at)
            .map_or(f64::NAN, |time| time.as_secs_f64() * 1e6)
    }

    pub(super) fn max_us(&self) -> f64 {
        self.times
            .last()
            .map_or(f64::NAN, |time| time.as_secs_f64() * 1e6)
    }
}

/// Middle one of the values; NaN if there are none.
pub(super) fn median(values: impl IntoIterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.into_iter().collect();
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or(f64::NAN)
}

/// Keeps `at_a_time` requests in flight for `duration`, after a warm-up of a quarter of it.
///
/// If the requests of the warm-up outlast that time, as on a slow machine, the load is repeated for longer.
pub(super) async fn run<F, Fut>(at_a_time: usize, duration: Duration, request: F) -> Result<LoadResults>
where
    F: Fn() -> Fut + Clone + Send + 'static,
    Fut: Future<Output = Result<()>> + Send,
{
    run_each(vec![request; at_a_time], duration).await
}

/// Like [`run`], with one request in flight for each of the `clients`.
pub(super) async fn run_each<F, Fut>(clients: Vec<F>, duration: Duration) -> Result<LoadResults>
where
    F: Fn() -> Fut + Clone + Send + 'static,
    Fut: Future<Output = Result<()>> + Send,
{
    for duration in [duration, duration * 8, duration * 64] {
        let times = latencies(clients.clone(), duration).await?;
        if !times.is_empty() {
            return Ok(LoadResults::new(times, duration));
        }
    }
    bail!("not one request was made in {:?}", duration * 64)
}

/// Latencies of the requests that begin after the warm-up.
async fn latencies<F, Fut>(clients: Vec<F>, duration: Duration) -> Result<Vec<Duration>>
where
    F: Fn() -> Fut + Clone + Send + 'static,
    Fut: Future<Output = Result<()>> + Send,
{
    let tasks = TaskGroup::current();
    let from = Instant::now() + duration / WARM_UP;
    let until = from + duration;
    let all = Arc::new(Mutex::new(Vec::new()));
    let workers: Vec<_> = clients
        .into_iter()
        .map(|request| {
            let all = Arc::clone(&all);
            tasks.spawn(async move {
                let mut times = Vec::new();
                loop {
                    let start = Instant::now();
                    if start >= until {
                        break;
                    }
                    request().await?;
                    if start >= from {
                        times.push(start.elapsed());
                    }
                }
                all.lock()
                    .unwrap_or_else(PoisonError::into_inner)
                    .append(&mut times);
                anyhow::Ok(())
            })
        })
        .collect();
    for worker in workers {
        worker.await?.unwrap_or(Ok(()))?;
    }
    Ok(std::mem::take(
        &mut *all.lock().unwrap_or_else(PoisonError::into_inner),
    ))
}

/// Begins `per_second` requests each second for `duration`, after a warm-up of a quarter of it, whatever their answers.
///
/// Returns the requests that succeed within that time, each timed from the moment at which it was due; and the number
/// that fail, or do not begin because [`MAX_WAITING`] wait.
pub(super) async fn at_rate<Fut>(
    per_second: f64,
    duration: Duration,
    request: impl Fn() -> Fut,
) -> (LoadResults, u64)
where
    Fut: Future<Output = Result<()>> + Send + 'static,
{
    let tasks = TaskGroup::current();
    let begun = Instant::now();
    let counted = begun + duration / WARM_UP..begun + duration / WARM_UP + duration;
    let (ended, mut results) = mpsc::unbounded_channel();
    let mut ticks = interval(TICK);
    let mut owed = 0.0;
    let mut times = Vec::new();
    let mut waiting = 0_usize;
    let mut failed = 0;
    while Instant::now() < counted.end {
        let due = ticks.tick().await;
        while let Ok((is_done, due, at)) = results.try_recv() {
            waiting -= 1;
            match is_done {
                true => times.extend(counted.contains(&at).then(|| at - due)),
                false => failed += 1,
            }
        }
        owed += per_second * TICK.as_secs_f64();
        while owed >= 1.0 {
            owed -= 1.0;
            if waiting == MAX_WAITING {
                failed += 1;
                continue;
            }
            waiting += 1;
            let request = request();
            let ended = ended.clone();
            tasks.spawn(async move { ended.send((request.await.is_ok(), due, Instant::now())).ok() });
        }
    }
    drop(ended);
    // Waiting requests would load the next measurement.
    while let Some((is_done, ..)) = results.recv().await {
        failed += u64::from(!is_done);
    }
    (LoadResults::new(times, duration), failed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn requests_that_outlast_the_duration_are_measured() {
        let request = || async {
            tokio::time::sleep(Duration::from_secs(2)).await;
            Ok(())
        };
        let results = run(4, Duration::from_millis(400), request).await.unwrap();
        assert!((1.9e6..2.1e6).contains(&results.max_us()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_at_a_fixed_rate_is_timed_from_when_it_was_due() {
        // The server needs 2 ms for each of 1,000 requests a second.
        let server = Arc::new(tokio::sync::Mutex::new(()));
        let request = || {
            let server = Arc::clone(&server);
            async move {
                let _busy = server.lock().await;
                tokio::time::sleep(Duration::from_millis(2)).await;
                Ok(())
            }
        };
        let (results, failed) = at_rate(1_000.0, Duration::from_secs(4), request).await;
        assert!((490.0..510.0).contains(&results.per_second()));
        assert!(results.max_us() > 2.4e6 && failed == 0);
    }
}
