//! Tests of transfers on every network: in memory, on loopback, and with faults.

mod network;
mod resume;

use std::{
    assert_matches, io,
    sync::{Arc, Mutex},
    time::Duration,
};

use bytes::Bytes;
use rivven_transport_rpc::{
    FaultLayer, LinkProfile, MAX_CHUNK_BYTES, MAX_TRANSFERS, MAX_WINDOW_BYTES, MemoryNetwork, Offered,
    Outcome, Rejection, Router, TaskGroup, TransferCtx, TransferError, Transport,
};
use rivven_types::NodeId;
use tokio::{
    sync::{Notify, watch},
    time::{Instant, sleep},
};

use super::first_start;
use crate::tests::{
    Events, OnDrop,
    network::{Start, on_both_networks, on_loopback},
    transfers,
};

/// Content in which each byte depends on its position.
pub(super) fn content(len: usize) -> Bytes {
    (0..len).map(|at| u8::try_from(at * 31 % 251).unwrap()).collect()
}

transfers! {
    /// Appends the received bytes to those held; the header selects the behaviour of the receiver.
    Copy = 0x8000, "copy", 64 => 64, Behaviour => u64;
}

/// Behaviour of the receiver of [`Copy`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) enum Behaviour {
    Take,
    /// Takes this many chunks, then stops reading.
    Hang(usize),
    /// Takes everything and never answers.
    NeverAnswer,
    Refuse,
    /// Takes this many chunks and then refuses.
    RefuseAfter(usize),
    /// Takes this many chunks and answers.
    EnoughAfter(usize),
    Panic,
    /// Waits this many milliseconds before each chunk.
    Slow(u64),
    /// Notifies the test after this many chunks, then stops reading.
    NotifyAfter(usize),
}

/// Received bytes, and the ends of the handlers.
#[derive(Clone, Default)]
struct Receiver {
    held: Arc<Mutex<Vec<u8>>>,
    ended: Events,
    reached: Arc<Notify>,
}

impl Receiver {
    fn held(&self) -> Vec<u8> {
        self.held.lock().unwrap().clone()
    }

    fn router(&self) -> Router {
        let router = Router::new();
        let receiver = self.clone();
        router.register_transfer::<Copy, _, _>(move |_, behaviour, offered| {
            let receiver = receiver.clone();
            async move { receiver.take(behaviour, offered).await }
        });
        router
    }

    async fn take(self, behaviour: Behaviour, offered: Offered) -> Result<u64, Rejection> {
        let mut witness = OnDrop(self.ended.clone(), "dropped");
        let refused = Err(Rejection::new("no-room", "the shelf is full"));
        match behaviour {
            Behaviour::Refuse => {
                witness.1 = "refused";
                return refused;
            }
            Behaviour::Panic => panic!("as asked"),
            _ => {}
        }
        let held = self.held.lock().unwrap().len() as u64;
        let mut incoming = offered.accept_from(held).await;
        let mut chunks = 0;
        loop {
            match behaviour {
                Behaviour::Hang(after) if chunks == after => std::future::pending().await,
                Behaviour::RefuseAfter(after) if chunks == after => {
                    witness.1 = "refused";
                    return refused;
                }
                Behaviour::EnoughAfter(after) if chunks == after => break,
                Behaviour::NotifyAfter(after) if chunks == after => {
                    self.reached.notify_one();
                    std::future::pending().await
                }
                Behaviour::Slow(ms) => sleep(Duration::from_millis(ms)).await,
                _ => {}
            }
            let Some(chunk) = incoming.chunk().await? else {
                break;
            };
            assert!(!chunk.is_empty() && chunk.len() <= MAX_CHUNK_BYTES);
            self.held.lock().unwrap().extend_from_slice(&chunk);
            assert_eq!(incoming.offset(), self.held.lock().unwrap().len() as u64);
            chunks += 1;
        }
        if behaviour == Behaviour::NeverAnswer {
            std::future::pending().await
        }
        witness.1 = "ended";
        Ok(incoming.offset())
    }
}

/// Two nodes; the second one receives.
struct Pair {
    one: Transport,
    two: Transport,
    receiver: Receiver,
}

impl Pair {
    fn start(start: Start) -> Self {
        let receiver = Receiver::default();
        let [one, two] = start([Router::new(), receiver.router()]);
        Self { one, two, receiver }
    }
}

fn in_memory(network: &MemoryNetwork) -> Pair {
    let receiver = Receiver::default();
    Pair {
        one: network.join(first_start(1), Router::new()).unwrap(),
        two: network.join(first_start(2), receiver.router()).unwrap(),
        receiver,
    }
}

on_both_networks! {
    transfers_have_the_documented_outcomes
    a_slow_receiver_slows_down_the_sender
    a_transfer_dropped_by_the_sender_ends_its_handler
    the_number_of_transfers_to_a_peer_is_limited_at_both_ends
}

fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

/// Sends `bytes` in pieces of `piece` bytes.
async fn send(
    from: &Transport,
    behaviour: Behaviour,
    bytes: &Bytes,
    piece: usize,
    ctx: TransferCtx,
) -> Result<u64, TransferError> {
    let source = |offset| {
        let start = usize::try_from(offset).unwrap();
        let end = (start + piece).min(bytes.len());
        let piece = bytes.slice(start..end);
        async move { io::Result::Ok(piece) }
    };
    from.send_stream::<Copy, _, _>(2, &behaviour, source, ctx).await
}

async fn transfers_have_the_documented_outcomes(start: Start) {
    check(&Pair::start(start), ms(1_000)).await;
}

/// Checks the outcome of each behaviour. A transfer must make progress far within `idle`.
async fn check(pair: &Pair, idle: Duration) {
    let Pair { one, receiver, .. } = pair;
    let ctx = || TransferCtx::new().idle_timeout(idle).finish_timeout(idle);
    let whole = content(3 * MAX_CHUNK_BYTES + 7);
    let (progress, seen) = watch::channel(0);

    // Pieces larger than a chunk are split.
    let sent = send(
        one,
        Behaviour::Take,
        &whole,
        whole.len(),
        ctx().progress(progress),
    )
    .await;
    assert_eq!(sent.unwrap(), whole.len() as u64);
    assert!(receiver.held() == whole);
    assert_eq!(*seen.borrow(), whole.len() as u64);

    // The receiver has everything already, so no bytes are sent.
    assert_eq!(
        send(one, Behaviour::Take, &whole, 1000, ctx()).await.unwrap(),
        whole.len() as u64
    );

    let empty = content(0);
    receiver.held.lock().unwrap().clear();
    assert_eq!(send(one, Behaviour::Take, &empty, 1, ctx()).await.unwrap(), 0);

    let check = async |behaviour, code: &str, outcome| {
        receiver.held.lock().unwrap().clear();
        receiver.ended.clear();
        let error = send(one, behaviour, &whole, MAX_CHUNK_BYTES, ctx())
            .await
            .unwrap_err();
        assert_eq!((error.code(), error.outcome()), (code, outcome), "{error}");
    };
    check(Behaviour::Refuse, "no-room", Outcome::Unknown).await;
    check(Behaviour::RefuseAfter(2), "no-room", Outcome::Unknown).await;
    receiver.ended.wait_for(&["refused"]).await;
    check(Behaviour::Panic, "maybe-executed", Outcome::Unknown).await;
    check(Behaviour::Hang(0), "transfer-stalled", Outcome::NotDone).await;
    check(Behaviour::NeverAnswer, "maybe-executed", Outcome::Unknown).await;
    receiver.ended.wait_for(&["dropped"]).await;

    receiver.held.lock().unwrap().clear();
    let enough = send(one, Behaviour::EnoughAfter(2), &whole, 100, ctx())
        .await
        .unwrap();
    assert_eq!((enough, receiver.held().len()), (200, 200));

    receiver.ended.clear();
    let source = |offset| async move {
        if offset < 1_000 {
            Ok(content(300))
        } else {
            Err(io::Error::other("bad disk"))
        }
    };
    let failed = one
        .send_stream::<Copy, _, _>(2, &Behaviour::Take, source, ctx())
        .await
        .unwrap_err();
    assert_eq!(
        (failed.code(), failed.outcome()),
        ("transfer-source-failed", Outcome::NotDone)
    );
    receiver.ended.wait_for(&["dropped"]).await;
}

#[tokio::test(start_paused = true)]
async fn transfers_over_a_lossy_link_have_the_documented_outcomes() {
    let profile = LinkProfile {
        delay: ms(5),
        jitter: ms(5),
        loss: 0.05,
        reorder: 0.1,
        ..LinkProfile::default()
    };
    let network = MemoryNetwork::seeded(7);
    network.default_link(profile);
    check(&in_memory(&network), ms(5_000)).await;
    assert!(network.stats().lost > 0);
}

async fn a_slow_receiver_slows_down_the_sender(start: Start) {
    let pair = Pair::start(start);
    let asked = Mutex::new(0);
    let piece = content(MAX_CHUNK_BYTES);
    let source = async |offset| {
        *asked.lock().unwrap() = offset;
        io::Result::Ok(piece.clone())
    };
    let stops = Behaviour::Hang(1);
    let ctx = TransferCtx::new().idle_timeout(ms(500));
    let error = pair
        .one
        .send_stream::<Copy, _, _>(2, &stops, source, ctx)
        .await
        .unwrap_err();
    let TransferError::Interrupted { held, .. } = error else {
        panic!("{error}")
    };
    let lead = *asked.lock().unwrap() - held;
    assert!(lead > 0 && lead <= MAX_WINDOW_BYTES, "{lead}");
}

#[tokio::test(start_paused = true)]
async fn a_slow_transfer_does_not_count_as_stalled_while_it_makes_progress() {
    let pair = in_memory(&MemoryNetwork::new());
    let whole = content(40 * MAX_CHUNK_BYTES);
    let began = Instant::now();
    let ctx = TransferCtx::new().idle_timeout(ms(2_500));
    let sent = send(&pair.one, Behaviour::Slow(1_000), &whole, MAX_CHUNK_BYTES, ctx).await;
    assert_eq!(sent.unwrap(), whole.len() as u64);
    assert_eq!(began.elapsed(), ms(41_000));
}

#[tokio::test(start_paused = true)]
async fn a_deadline_ends_a_transfer_despite_progress() {
    let pair = in_memory(&MemoryNetwork::new());
    let whole = content(40 * MAX_CHUNK_BYTES);
    let began = Instant::now();
    let ctx = TransferCtx::new().deadline(began + ms(5_500));
    let sent = send(&pair.one, Behaviour::Slow(1_000), &whole, MAX_CHUNK_BYTES, ctx).await;
    let error = sent.unwrap_err();
    assert_eq!((error.code(), began.elapsed()), ("transfer-deadline", ms(5_500)));
    assert_matches!(error, TransferError::Interrupted { held, .. } if held == 4 * MAX_CHUNK_BYTES as u64);
}

async fn a_transfer_dropped_by_the_sender_ends_its_handler(start: Start) {
    let pair = Pair::start(start);
    let whole = content(MAX_CHUNK_BYTES);
    let sending = send(&pair.one, Behaviour::Hang(1), &whole, 100, TransferCtx::new());
    assert!(tokio::time::timeout(ms(300), sending).await.is_err());
    pair.receiver.ended.wait_for(&["dropped"]).await;
}

async fn the_number_of_transfers_to_a_peer_is_limited_at_both_ends(start: Start) {
    let pair = Pair::start(start);
    let tasks = TaskGroup::current();
    let whole = content(10);
    for _ in 0..MAX_TRANSFERS {
        let transport = pair.one.clone();
        let whole = whole.clone();
        tasks.spawn(async move {
            let ctx = TransferCtx::new().idle_timeout(ms(60_000));
            send(&transport, Behaviour::Hang(0), &whole, 100, ctx).await
        });
    }
    sleep(ms(200)).await;
    let began = Instant::now();
    let ctx = || TransferCtx::new().idle_timeout(ms(700));
    let error = send(&pair.one, Behaviour::Take, &whole, 100, ctx())
        .await
        .unwrap_err();
    assert_eq!((error.code(), error.outcome()), ("overloaded", Outcome::NotDone));
    assert!(began.elapsed() >= ms(700));
    // The receiver refuses a sender that does not limit its transfers.
    let uncounted = FaultLayer::seeded(1).wrap(pair.one.clone());
    let error = send(&uncounted, Behaviour::Take, &whole, 100, ctx())
        .await
        .unwrap_err();
    assert_eq!(error.code(), "too-many-transfers");
    tasks.abort();
    sleep(ms(200)).await;
    assert!(send(&pair.one, Behaviour::Take, &whole, 100, ctx()).await.is_ok());
}
