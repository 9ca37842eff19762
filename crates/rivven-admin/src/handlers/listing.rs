//! Transfer of listings, within limits of number and time.
//!
//! A listing holds its snapshot of the state while it is sent. A task owns the snapshot, because the body of a stalled
//! reader is never polled and so could not release it.

use std::{convert::Infallible, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::{StatusCode, body::Frame};
use rivven_cluster::transport::{FairLimit, FairPermit, FairShare};
use rivven_types::codes;
use tokio::{sync::mpsc, task::JoinSet, time::timeout};

use super::{Api, Call};
use crate::{
    error::{Answer, ApiError, Body, JSON, plain},
    pieces::{Pieces, Step, Writer, cut_off},
    server::WRITE_TIMEOUT,
};

/// Maximum number of listings of more than one piece that a node sends at once.
const MAX_LISTINGS: usize = 64;

/// While all are sent, a newcomer takes the place of one whose reader has taken nothing for half a second. A caller
/// that has its share replaces its own after five seconds.
const SHARE: FairShare = FairShare {
    permits: MAX_LISTINGS,
    per_source: MAX_LISTINGS / 4 * 3,
    protected: Duration::from_millis(500),
};

/// Longest wait for a permit. Shorter than the default time limit of `rivven-node`.
const PERMIT_TIMEOUT: Duration = Duration::from_secs(8);

/// Longest time for which one listing is sent.
const LISTING_TIMEOUT: Duration = Duration::from_mins(10);

/// Last bytes of a listing. An error can be answered only before the first piece.
type Written = Result<Bytes, ApiError>;

/// Limit of the long listings of one node, by the name of the caller.
pub(crate) fn limit() -> FairLimit<String> {
    FairLimit::new(SHARE)
}

/// Answers with the JSON that `write` writes.
pub(super) async fn listing<F>(call: Call, write: impl FnOnce(Arc<Api>, Writer) -> F + Clone) -> Answer
where
    F: Future<Output = Written> + Send + 'static,
{
    let caller = call.caller();
    let api = call.api;
    send(api.listings.clone(), caller, move |out| write(api, out)).await
}

/// Answers with the JSON that `write` writes. A short listing needs no permit, and is sent with its length.
///
/// Calls `write` again after a wait for a permit, so that waiting requests hold no snapshot.
pub(super) async fn send<F>(
    limit: FairLimit<String>,
    caller: String,
    write: impl FnOnce(Writer) -> F + Clone,
) -> Answer
where
    F: Future<Output = Written> + Send + 'static,
{
    let mut awaited = None;
    loop {
        let mut pieces = Pieces::new(write.clone());
        let first = match pieces.next().await {
            Some(Step::Piece(first)) => first,
            Some(Step::Done(whole)) => return Ok(plain(StatusCode::OK, JSON, whole?)),
            None => return Ok(plain(StatusCode::OK, JSON, "")),
        };
        if let Some(permit) = awaited.or_else(|| limit.try_acquire(caller.clone())) {
            return Ok(plain(StatusCode::OK, JSON, "").map(|_| body(first, pieces, permit)));
        }
        drop((first, pieces));
        let permit = timeout(PERMIT_TIMEOUT, limit.acquire(caller.clone())).await;
        awaited = Some(permit.map_err(|_| too_many())?);
    }
}

/// Body with the pieces of a listing. Dropping it ends the task that writes them.
fn body(first: Bytes, pieces: Pieces<Written>, permit: FairPermit) -> Body {
    let (sender, receiver) = mpsc::channel(1);
    let mut task = JoinSet::new();
    task.spawn(async move {
        tokio::select! {
            biased;
            () = permit.revoked() => {}
            _ = timeout(LISTING_TIMEOUT, forward(pieces, sender, &permit)) => {}
        }
    });
    let rest = stream::unfold(Some((receiver, task)), |running| async {
        let (mut receiver, task) = running?;
        Some(match receiver.recv().await {
            Some(Step::Piece(piece)) => (Frame::data(piece), Some((receiver, task))),
            Some(Step::Done(Ok(last))) => (Frame::data(last), None),
            Some(Step::Done(Err(_))) | None => (cut_off(), None),
        })
    });
    let frames = stream::iter([Frame::data(first)]).chain(rest);
    StreamBody::new(frames.map(Ok::<_, Infallible>)).boxed_unsync()
}

/// Writes pieces as fast as the reader takes them, until it stalls.
async fn forward(mut pieces: Pieces<Written>, sender: mpsc::Sender<Step<Written>>, permit: &FairPermit) {
    while let Some(step) = pieces.next().await {
        if sender.send_timeout(step, WRITE_TIMEOUT).await.is_err() {
            return;
        }
        // Restarts the time for which the permit is protected.
        permit.set_idle(true);
    }
}

fn too_many() -> ApiError {
    ApiError::new(
        codes::TOO_MANY_LISTINGS,
        format!(
            "this node sends at most {MAX_LISTINGS} long listings at once, {} to one caller (fixed limits), and none \
             ended within {PERMIT_TIMEOUT:?}",
            SHARE.per_source
        ),
        "repeat the request, ask another node, or request a short page with ?limit=",
    )
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio::time::{Instant, sleep};

    use super::*;
    use crate::pieces::PIECE_BYTES;

    /// Stands for a snapshot, and counts the pieces that were written from it.
    type Snapshot = Arc<AtomicUsize>;

    async fn ask(limit: &FairLimit<String>, snapshot: &Snapshot, pieces: usize) -> Result<Body, ApiError> {
        let snapshot = Arc::clone(snapshot);
        let answer = send(limit.clone(), String::new(), async move |mut out: Writer| {
            for _ in 0..pieces {
                snapshot.fetch_add(1, Ordering::Relaxed);
                out.text(".".repeat(PIECE_BYTES));
                out.send_if_full().await;
            }
            out.text("end");
            Ok(out.finish())
        });
        Ok(answer.await?.into_body())
    }

    async fn is_cut_off(body: Body) -> bool {
        body.collect().await.unwrap().trailers().is_some()
    }

    #[tokio::test(start_paused = true)]
    async fn a_stalled_reader_costs_a_few_pieces_and_is_cut_off() {
        let limit = limit();
        let snapshot = Snapshot::default();
        let body = ask(&limit, &snapshot, 100).await.unwrap();
        sleep(WRITE_TIMEOUT / 2).await;
        assert!(snapshot.load(Ordering::Relaxed) <= 3);
        assert_eq!((Arc::strong_count(&snapshot), limit.in_use()), (2, 1));
        sleep(WRITE_TIMEOUT).await;
        assert_eq!((Arc::strong_count(&snapshot), limit.in_use()), (1, 0));
        assert!(is_cut_off(body).await);
        assert!(!is_cut_off(ask(&limit, &snapshot, 100).await.unwrap()).await);
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_reader_is_cut_off_after_the_time_of_a_listing() {
        let limit = limit();
        let snapshot = Snapshot::default();
        let start = Instant::now();
        let mut body = ask(&limit, &snapshot, 100).await.unwrap();
        while body.frame().await.unwrap().unwrap().is_data() {
            sleep(WRITE_TIMEOUT / 2).await;
        }
        assert!(start.elapsed() >= LISTING_TIMEOUT);
        assert_eq!(Arc::strong_count(&snapshot), 1);
    }

    /// Reaches the limit "long listings of one caller on one node".
    #[tokio::test(start_paused = true)]
    async fn a_newcomer_replaces_a_stalled_reader_and_no_active_one() {
        let limit = limit();
        let snapshot = Snapshot::default();
        let mut bodies = Vec::new();
        for _ in 0..SHARE.per_source {
            bodies.push(ask(&limit, &snapshot, 100).await.unwrap());
        }
        assert!(
            ask(&limit, &snapshot, 0).await.is_ok(),
            "a short one needs no permit"
        );
        let reading = async {
            for _ in 0..10 {
                for body in &mut bodies {
                    assert!(body.frame().await.unwrap().unwrap().is_data());
                }
                sleep(Duration::from_secs(1)).await;
            }
        };
        let (refused, ()) = tokio::join!(ask(&limit, &snapshot, 2), reading);
        assert_eq!(refused.unwrap_err().body().code, "too-many-listings");

        assert!(!is_cut_off(ask(&limit, &snapshot, 2).await.unwrap()).await);
        let mut cut = 0;
        for body in bodies {
            cut += usize::from(is_cut_off(body).await);
        }
        assert_eq!(cut, 1);
    }
}
