//! [`Departure`]: lets a node that shuts down serve its clients until they can do without it.

use std::{sync::Mutex, time::Duration};

use rivven_types::internal::lock;
use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::{Instant, sleep, timeout},
};

/// Reason why a node that has seen its clients off takes no proposals.
pub(crate) const SHUTTING_DOWN: &str = "the node is shutting down";

/// Longest time for which clients can delay a shutdown.
const MAX_STAY: Duration = Duration::from_secs(10);

/// Longest time for which one request of a client counts. The dials of 8,000 clients are spread over 25 s.
const MAX_REQUESTED_STAY: Duration = Duration::from_secs(30);

/// Time limit for the results of the proposals that this node has accepted.
const PROPOSALS_TIMEOUT: Duration = Duration::from_secs(2);

/// Interval at which a staying node checks whether it is still of use.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Number of permits for requests. Other limits keep far fewer in progress.
const PERMITS: u32 = 1 << 24;

/// Clients and requests that a node waits for before it stops.
#[derive(Debug)]
pub(crate) struct Departure {
    /// Latest time until which a client has asked this node to stay.
    needed_until: Mutex<Option<Instant>>,
    /// Each request with proposals holds a permit. A departure takes them all.
    requests: Semaphore,
}

impl Default for Departure {
    fn default() -> Self {
        Self {
            needed_until: Mutex::default(),
            requests: Semaphore::new(PERMITS as usize),
        }
    }
}

impl Departure {
    /// Records that a client needs this node for `time`.
    pub(crate) fn stay_for(&self, time: Duration) {
        let until = Instant::now() + time.min(MAX_REQUESTED_STAY);
        let mut needed_until = lock(&self.needed_until);
        *needed_until = needed_until.max(Some(until));
    }

    /// Makes a departure wait until the permit is dropped. `None` once this node takes no more requests.
    pub(crate) fn begin_request(&self) -> Option<SemaphorePermit<'_>> {
        self.requests.try_acquire().ok()
    }

    /// Waits while clients ask this node to stay and it `has_leader`. Then refuses further proposals, and waits for the
    /// results of the others. Returns a warning for each wait that has reached its limit.
    pub(crate) async fn run(&self, has_leader: impl Fn() -> bool) -> Vec<String> {
        let mut warnings = Vec::new();
        let is_needed = || lock(&self.needed_until).is_some_and(|until| Instant::now() < until);
        let staying = async {
            while is_needed() && has_leader() {
                sleep(CHECK_INTERVAL).await;
            }
        };
        if timeout(MAX_STAY, staying).await.is_err() {
            warnings.push(format!(
                "some clients have no connection to another node after {MAX_STAY:?}; they pause until they have one"
            ));
        }
        let answered = timeout(PROPOSALS_TIMEOUT, self.requests.acquire_many(PERMITS)).await;
        self.requests.close();
        if answered.is_err() {
            warnings.push(
                "some writes of clients or other nodes have no result yet; their outcome is unknown".into(),
            );
        }
        warnings
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn clients_delay_a_shutdown_only_while_they_ask_and_there_is_a_leader_and_never_beyond_the_limit() {
        let cases = [
            (0, true, 0, 0),
            (2, true, 5, 0),
            (2, false, 0, 0),
            (u32::MAX, true, 10, 1),
        ];
        for (notices, has_leader, seconds, warnings) in cases {
            let departure = Departure::default();
            let asking = async {
                for _ in 0..notices {
                    departure.stay_for(Duration::from_secs(3));
                    sleep(Duration::from_secs(2)).await;
                }
                std::future::pending().await
            };
            let began = Instant::now();
            let warned = tokio::select! {
                biased;
                never = asking => never,
                warned = departure.run(|| has_leader) => warned,
            };
            assert_eq!(
                (began.elapsed().as_secs(), warned.len()),
                (seconds, warnings),
                "{notices}"
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn accepted_proposals_get_their_results_and_later_ones_are_refused() {
        let departure = Departure::default();
        let request = departure.begin_request().unwrap();
        let mut running = pin!(departure.run(|| true));
        timeout(PROPOSALS_TIMEOUT / 2, &mut running).await.unwrap_err();
        assert!(departure.begin_request().is_none());
        drop(request);
        assert!(running.await.is_empty());
        assert!(departure.begin_request().is_none());
    }
}
