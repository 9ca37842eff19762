//! Load generator for any kind of request, and its results.

use std::{
    future::Future,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use anyhow::{Result, bail};
use rivven_transport::TaskGroup;
use tokio::time::Instant;

/// The warm-up of a load takes the duration of the load divided by this number.
pub(super) const WARM_UP: u32 = 4;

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

/// Keeps `at_a_time` requests in flight for `duration`, after a warm-up of a quarter of it.
///
/// If the requests of the warm-up outlast that time, as on a slow machine, the load is repeated for longer.
pub(super) async fn run<F, Fut>(at_a_time: usize, duration: Duration, request: F) -> Result<LoadResults>
where
    F: Fn() -> Fut + Clone + Send + 'static,
    Fut: Future<Output = Result<()>> + Send,
{
    for duration in [duration, duration * 8, duration * 64] {
        let times = latencies(at_a_time, duration, request.clone()).await?;
        if !times.is_empty() {
            return Ok(LoadResults::new(times, duration));
        }
    }
    bail!("not one request was made in {:?}", duration * 64)
}

/// Latencies of the requests that begin after the warm-up.
async fn latencies<F, Fut>(at_a_time: usize, duration: Duration, request: F) -> Result<Vec<Duration>>
where
    F: Fn() -> Fut + Clone + Send + 'static,
    Fut: Future<Output = Result<()>> + Send,
{
    let tasks = TaskGroup::current();
    let from = Instant::now() + duration / WARM_UP;
    let until = from + duration;
    let all = Arc::new(Mutex::new(Vec::new()));
    let workers: Vec<_> = (0..at_a_time)
        .map(|_| {
            let (request, all) = (request.clone(), Arc::clone(&all));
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
}
