//! Loads that take turns, so that a change of the machine's speed affects all of them alike.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use anyhow::Result;
use futures_util::{FutureExt as _, future::BoxFuture};
use rivven_cluster::Client;

use crate::bench::load::{self, median};

/// Number and length of the turns.
#[derive(Clone, Copy, Debug)]
pub(super) struct Turns {
    pub(super) rounds: u32,
    /// Length of a turn of calls.
    pub(super) call_time: Duration,
    /// Length of a turn of writes, whose rate varies more.
    pub(super) write_time: Duration,
}

/// Request of a load, which gets its number.
type Request = dyn Fn(u64) -> BoxFuture<'static, Result<()>> + Send + Sync;

/// Callers that each wait for their last request. The requests are numbered from 0, across all turns.
#[derive(Clone)]
pub(super) struct Load {
    in_flight: usize,
    request: Arc<Request>,
    begun: Arc<AtomicU64>,
}

impl Turns {
    /// Median rate of each load, in turns of `time`. A first round only warms up.
    pub(super) async fn rates<const N: usize>(self, time: Duration, loads: [&Load; N]) -> Result<[f64; N]> {
        for load in loads {
            load.rate(time).await?;
        }
        let mut rates = loads.map(|_| Vec::new());
        for round in 0..self.rounds as usize {
            // The order changes, because a load also pays for the snapshots that the one before it has made due.
            let mut order = Vec::from_iter(loads.iter().zip(&mut rates));
            order.rotate_left(round % N);
            for (load, rates) in order {
                rates.push(load.rate(time).await?);
            }
        }
        Ok(rates.map(median))
    }
}

impl Load {
    pub(super) fn new<F>(
        client: &Client,
        in_flight: usize,
        request: impl Fn(Client, u64) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<()>> + Send + 'static,
    {
        let client = client.clone();
        Self {
            in_flight,
            request: Arc::new(move |number| request(client.clone(), number).boxed()),
            begun: Arc::default(),
        }
    }

    /// Number of requests so far. All have succeeded, because a failure ends the benchmark.
    pub(super) fn requests(&self) -> u64 {
        self.begun.load(Relaxed)
    }

    async fn rate(&self, time: Duration) -> Result<f64> {
        let this = self.clone();
        let request = move || (this.request)(this.begun.fetch_add(1, Relaxed));
        Ok(load::run(self.in_flight, time, request).await?.per_second())
    }
}
