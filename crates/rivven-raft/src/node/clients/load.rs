//! Load of each client on this node: its rate of requests, and what it has in flight. Not replicated.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use rivven_kv::Refusal;
use rivven_raft_client::{ClientLimits, limits::ProposalLimits};
use rivven_types::{codes, internal::lock};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Instant, sleep, timeout_at},
};

use crate::state::readers::session::over_quota;

/// Bytes of a request or an answer that count as one further request.
const BYTES_PER_REQUEST: usize = 4 << 10;

/// Time whose requests a client may send at once after a pause.
const BURST: Duration = Duration::from_secs(1);

/// Longest time for which answers make a client wait.
const MAX_DEBT: Duration = Duration::from_hours(1);

/// Longest time that a proposal keeps for its write, when it waits for its turn at the client's rate.
const MAX_WRITE_TIME: Duration = Duration::from_millis(500);

/// One client may have this fraction of all proposals in flight, so that others always find room.
const SHARES: usize = 4;

/// Maximum number of requests of one client that Raft handles at a time. It bounds how long the writes of other clients
/// wait, and is enough for the full speed of a single one.
const IN_RAFT: u32 = 1_024;

/// Maximum number of clients that are counted separately. Further ones share the limits of one.
const MAX_CLIENTS: usize = 10_000;

/// Loads by the name of the client. Idle clients are forgotten.
#[derive(Debug, Default)]
pub(crate) struct ClientLoads(Mutex<Loads>);

type Loads = BTreeMap<Arc<str>, Load>;

#[derive(Debug)]
struct Load {
    /// Time at which all requests so far have had their turn at the client's rate.
    served_at: Instant,
    /// Permits for proposals in Raft; [`IN_RAFT`] in all.
    in_raft: Arc<Semaphore>,
    proposals: usize,
    bytes: usize,
    watches: usize,
}

impl Load {
    fn new(now: Instant) -> Self {
        Self {
            served_at: now,
            in_raft: Arc::new(Semaphore::new(IN_RAFT as usize)),
            proposals: 0,
            bytes: 0,
            watches: 0,
        }
    }

    fn is_idle(&self, now: Instant) -> bool {
        self.proposals == 0 && self.watches == 0 && self.served_at <= now
    }

    /// Time until requests of this cost have their turn (generic cell rate algorithm). `None`, without any change, if
    /// they would have to wait until after `deadline`.
    fn take_turn(
        &mut self,
        cost: usize,
        per_second: u32,
        now: Instant,
        deadline: Instant,
    ) -> Option<Duration> {
        let served_at = self.served_at.max(now) + time_of(cost, per_second);
        let wait = served_at.saturating_duration_since(now + BURST);
        if !wait.is_zero() && now + wait > deadline {
            return None;
        }
        self.served_at = served_at;
        Some(wait)
    }
}

/// Time that requests of this cost take at a rate.
fn time_of(cost: usize, per_second: u32) -> Duration {
    BURST / per_second.max(1) * u32::try_from(cost).unwrap_or(u32::MAX)
}

/// Proposals or a watch of a client, counted until this is dropped.
#[derive(Debug)]
pub(crate) struct InFlight<'a> {
    loads: &'a ClientLoads,
    client: Arc<str>,
    proposals: usize,
    bytes: usize,
    watches: usize,
    in_raft: Option<OwnedSemaphorePermit>,
    /// Time that the proposals have taken of the client's rate.
    charged: Duration,
}

impl InFlight<'_> {
    /// Ends proposals that have reached no leader. They cost nothing, or their repetitions would use up the client's
    /// rate.
    pub(crate) fn refund(self) {
        if let Some(load) = self.loads.lock().get_mut(&self.client) {
            load.served_at = load.served_at.checked_sub(self.charged).unwrap_or(load.served_at);
        }
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        let mut loads = self.loads.lock();
        if let Some(load) = loads.get_mut(&self.client) {
            load.proposals -= self.proposals;
            load.bytes -= self.bytes;
            load.watches -= self.watches;
            if load.is_idle(Instant::now()) {
                loads.remove(&self.client);
            }
        }
    }
}

impl ClientLoads {
    /// Counts proposals of a client, and waits until they have their turn at its rate.
    ///
    /// # Errors
    /// The client has too many in flight, or sends so many that their turn comes after `deadline`.
    pub(crate) async fn propose(
        &self,
        client: &str,
        (count, bytes): (usize, usize),
        per_second: u32,
        deadline: Instant,
    ) -> Result<InFlight<'_>, Refusal> {
        let in_flight = self.begin(client, |load| {
            let fits = load.proposals + count <= ProposalLimits::MAX_COUNT / SHARES
                && load.bytes + bytes <= ProposalLimits::MAX_BYTES / SHARES;
            fits.then_some((count, bytes, 0))
        });
        let mut in_flight = in_flight.ok_or_else(|| {
            let message = format!(
                "{client} has {} proposals or {} MiB in flight on this node, a fixed limit; wait for some of them",
                ProposalLimits::MAX_COUNT / SHARES,
                (ProposalLimits::MAX_BYTES / SHARES) >> 20
            );
            Refusal::new(codes::REQUEST_QUOTA, message)
        })?;
        let cost = count + bytes / BYTES_PER_REQUEST;
        // A proposal that had its turn just before its deadline would end with an unknown outcome.
        let time_left = deadline.saturating_duration_since(Instant::now());
        let last_turn = deadline - (time_left / 4).min(MAX_WRITE_TIME);
        self.pace(client, cost, per_second, last_turn).await?;
        in_flight.charged = time_of(cost, per_second);
        let permits = Arc::clone(&load_of(&mut self.lock(), client, Instant::now()).in_raft);
        let cost = u32::try_from(cost).unwrap_or(IN_RAFT).min(IN_RAFT);
        let permit = timeout_at(deadline, permits.acquire_many_owned(cost)).await;
        // The semaphore is never closed.
        in_flight.in_raft = permit.ok().and_then(Result::ok);
        if in_flight.in_raft.is_none() {
            let message = format!("earlier proposals of {client} to this node are not done yet; send fewer");
            return Err(Refusal::new(codes::REQUEST_QUOTA, message));
        }
        Ok(in_flight)
    }

    /// Counts a watch of a client.
    ///
    /// # Errors
    /// The client has `most` on this node already.
    pub(crate) fn watch(&self, client: &str, most: usize) -> Result<InFlight<'_>, Refusal> {
        let watch = self.begin(client, |load| (load.watches < most).then_some((0, 0, 1)));
        watch.ok_or_else(|| over_quota(client, most))
    }

    /// Waits until a request of a client has its turn at the client's rate.
    ///
    /// # Errors
    /// Its turn comes after `deadline`.
    pub(crate) async fn pace(
        &self,
        client: &str,
        cost: usize,
        per_second: u32,
        deadline: Instant,
    ) -> Result<(), Refusal> {
        let now = Instant::now();
        let wait = {
            let mut loads = self.lock();
            load_of(&mut loads, client, now).take_turn(cost, per_second, now, deadline)
        };
        match wait {
            Some(Duration::ZERO) => {}
            Some(wait) => sleep(wait).await,
            None => {
                let message = format!(
                    "{client} sends more than {per_second} requests per second to this node, where {} KiB count as one; send \
                     fewer, or ask an operator to raise `client-requests-per-second`",
                    BYTES_PER_REQUEST >> 10
                );
                return Err(Refusal::new(codes::REQUEST_QUOTA, message));
            }
        }
        Ok(())
    }

    /// Counts a read of a client, which is a watch if it waits for a change, and waits until it has its turn.
    ///
    /// # Errors
    /// The client exceeds one of its `limits`.
    pub(crate) async fn read(
        &self,
        client: &str,
        waits: bool,
        limits: &ClientLimits,
        deadline: Instant,
    ) -> Result<Option<InFlight<'_>>, Refusal> {
        let watch = waits.then(|| self.watch(client, limits.watches)).transpose()?;
        self.pace(client, 1, limits.requests_per_second, deadline).await?;
        Ok(watch)
    }

    /// Counts an answer of this many bytes. Returns the time for which the next request of the client waits.
    pub(crate) fn charge(&self, client: &str, bytes: usize, per_second: u32) -> Duration {
        let cost = bytes / BYTES_PER_REQUEST;
        let now = Instant::now();
        if bytes == 0 {
            let served_at = self.lock().get(client).map_or(now, |load| load.served_at);
            return served_at.saturating_duration_since(now + BURST);
        }
        // Most answers are small, and need no lock.
        if cost == 0 {
            return Duration::ZERO;
        }
        let wait = load_of(&mut self.lock(), client, now).take_turn(cost, per_second, now, now + MAX_DEBT);
        wait.unwrap_or(MAX_DEBT)
    }

    /// Adds what `grant` returns, numbers of proposals, bytes and watches, to the load of a client.
    fn begin(
        &self,
        client: &str,
        grant: impl FnOnce(&Load) -> Option<(usize, usize, usize)>,
    ) -> Option<InFlight<'_>> {
        let mut loads = self.lock();
        let load = load_of(&mut loads, client, Instant::now());
        let (proposals, bytes, watches) = grant(load)?;
        load.proposals += proposals;
        load.bytes += bytes;
        load.watches += watches;
        let client = counted_as(&loads, client);
        drop(loads);
        Some(InFlight {
            loads: self,
            client,
            proposals,
            bytes,
            watches,
            in_raft: None,
            charged: Duration::ZERO,
        })
    }

    fn lock(&self) -> MutexGuard<'_, Loads> {
        // No critical section can leave the loads inconsistent.
        lock(&self.0)
    }
}

/// Name under which a client is counted.
fn counted_as(loads: &Loads, client: &str) -> Arc<str> {
    match loads.get_key_value(client) {
        Some((known, _)) => Arc::clone(known),
        None if loads.len() < MAX_CLIENTS => client.into(),
        None => "".into(),
    }
}

fn load_of<'a>(loads: &'a mut Loads, client: &str, now: Instant) -> &'a mut Load {
    if loads.len() >= MAX_CLIENTS && !loads.contains_key(client) {
        loads.retain(|_, load| !load.is_idle(now));
    }
    let client = counted_as(loads, client);
    loads.entry(client).or_insert_with(|| Load::new(now))
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn requests_beyond_the_rate_wait_for_their_turn() {
        let now = Instant::now();
        let mut load = Load::new(now);
        let late = now + Duration::from_secs(60);
        let ms = Duration::from_millis;
        // The first second's worth has its turn at once, then one request every 10 ms.
        for (after_ms, cost, expected_ms) in
            [(0, 100, 0), (0, 1, 10), (0, 9, 100), (50, 1, 60), (2_000, 100, 0)]
        {
            let wait = load.take_turn(cost, 100, now + ms(after_ms), late);
            assert_eq!(wait, Some(ms(expected_ms)), "{cost} after {after_ms} ms");
        }
        assert_eq!(load.take_turn(100, 100, now + ms(2_000), now + ms(2_999)), None);
        assert_eq!(
            load.take_turn(1, 100, now + ms(2_000), late),
            Some(ms(10)),
            "the refused ones cost nothing"
        );
        let over_deadline = load.take_turn(1, 100, late, now);
        assert_eq!(
            over_deadline,
            Some(ms(0)),
            "a request that need not wait is within the rate"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_proposal_is_refused_if_its_turn_leaves_no_time_for_the_write() {
        for (count, is_admitted) in [(240, true), (290, false)] {
            let loads = ClientLoads::default();
            let deadline = Instant::now() + Duration::from_secs(2);
            let admitted = loads.propose("a", (count, 0), 100, deadline).await;
            assert_eq!(admitted.is_ok(), is_admitted, "{count}");
        }
    }

    /// Reaches the limit "waiting proposals of one client on one node".
    #[tokio::test(start_paused = true)]
    async fn a_client_with_its_share_in_flight_leaves_room_for_others() {
        let loads = ClientLoads::default();
        let deadline = Instant::now() + Duration::from_secs(5);
        let most = ProposalLimits::MAX_COUNT / SHARES;
        let propose = |client, count, bytes| loads.propose(client, (count, bytes), u32::MAX, deadline);
        let all = propose("a", most, 0).await.unwrap();
        assert_eq!(propose("a", 1, 0).await.unwrap_err().code, "request-quota");
        propose("b", 1, ProposalLimits::MAX_BYTES / SHARES).await.unwrap();
        assert_eq!(
            propose("b", 1, ProposalLimits::MAX_BYTES).await.unwrap_err().code,
            "request-quota"
        );
        drop(all);
        // Raft handles only some of them at a time, and the others have their turn in order.
        let some = propose("a", IN_RAFT as usize - 1, 0).await.unwrap();
        let mut waiting = Box::pin(propose("a", 2, 0));
        assert!((&mut waiting).now_or_never().is_none());
        assert!(propose("a", 1, 0).now_or_never().is_none(), "it came later");
        propose("b", 1, 0).await.unwrap();
        drop(some);
        waiting.await.unwrap();
        let watch = loads.watch("a", 1).unwrap();
        assert_eq!(loads.watch("a", 1).unwrap_err().code, "watch-quota");
        drop(watch);
        loads.watch("a", 1).unwrap();
        tokio::time::advance(Duration::from_secs(2)).await;
        drop(loads.watch("a", 1).unwrap());
        drop(loads.watch("b", 1).unwrap());
        assert!(loads.lock().is_empty(), "idle clients are forgotten");
        let pace = |cost| loads.pace("a", cost, 1, deadline).now_or_never();
        assert_eq!((pace(1), pace(1)), (Some(Ok(())), None));
    }
}
