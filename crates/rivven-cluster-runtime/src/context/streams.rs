//! [`Streams`]: the rates at which clients append.

use std::{collections::BTreeMap, sync::Mutex, time::Duration};

use rivven_transport_rpc::internal::lock;
use tokio::time::Instant;

/// Time for which a client may append ahead of its rate.
const BURST: Duration = Duration::from_secs(1);

/// Number of clients from which those that owe nothing are forgotten.
const MAX_IDLE_CLIENTS: usize = 1_024;

/// State that the calls and the routes for appends share.
#[derive(Debug, Default)]
pub struct Streams {
    /// Time until which each client has used up its rate.
    used_until: Mutex<BTreeMap<String, Instant>>,
}

impl Streams {
    /// Counts an append against the `rate` of `client`, in bytes per second, unless that is used up.
    pub fn admit(&self, client: &str, bytes: u64, rate: u64) -> bool {
        let now = Instant::now();
        let mut clients = lock(&self.used_until);
        if clients.len() >= MAX_IDLE_CLIENTS && !clients.contains_key(client) {
            clients.retain(|_, until| *until > now);
        }
        let until = clients.entry(client.to_owned()).or_insert(now);
        let is_admitted = *until < now + BURST;
        if is_admitted {
            *until = now.max(*until) + Duration::from_micros(bytes.saturating_mul(1_000_000) / rate.max(1));
        }
        is_admitted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn each_client_gets_its_rate_and_a_refused_append_costs_nothing() {
        let streams = Streams::default();
        let admitted = |client| (0..100).filter(|_| streams.admit(client, 100, 1_000)).count();
        assert_eq!([admitted("a"), admitted("a"), admitted("b")], [10, 0, 10]);
        tokio::time::advance(Duration::from_millis(500)).await;
        assert_eq!(admitted("a"), 5);
    }
}
