//! [`Watch`]: waits until the reply to a query changes.

use std::{fmt, marker::PhantomData, sync::Arc, time::Duration};

use bytes::Bytes;
use tokio::time::{Instant, sleep_until};

use super::{batcher::Batcher, receipt::Receipt, route::Use, type_check::Half};
use crate::{
    error::StateError,
    state::Messages,
    wire::{Freshness, MAX_WAIT, Read, Reading, Replied},
};

/// Minimum interval between two calls of a watch if the reply has not changed.
///
/// A watch uses long polling: the node holds each call until the reply changes. The node holds only a limited number of
/// calls per connection, and answers further calls at once with "unchanged". Without this interval, the watch would
/// repeat such a call in a busy loop.
const MIN_INTERVAL: Duration = Duration::from_millis(250);

/// Subscription to the changing reply of one query, created by [`Replicated::watch`](crate::Replicated::watch).
///
/// The node evaluates the query again after it has applied commands, and sends the reply if it has changed. The watch
/// may skip a reply that is valid only for a moment. A reply never reflects an older state than the reply before it.
pub struct Watch<M> {
    pub(super) batcher: Arc<Batcher>,
    pub(super) timeout: Duration,
    pub(super) query: Result<Bytes, StateError>,
    /// Hash of the last reply that this watch has received. The node compares its current reply with this hash to
    /// detect a change.
    pub(super) known: Option<u64>,
    pub(super) messages: PhantomData<fn() -> M>,
}

impl<M> fmt::Debug for Watch<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Watch").field(&self.batcher.route.name).finish()
    }
}

impl<M: Messages> Watch<M> {
    /// The first call returns the current reply. Each later call waits for a reply that differs from the previous one.
    /// The wait has no time limit, and continues through elections and broken connections.
    ///
    /// Cancel safety: a dropped future loses no change.
    ///
    /// # Errors
    /// The query has failed, or no replica with a quorum has answered within 20 s plus the timeout of the handle. The
    /// watch stays usable.
    pub async fn next(&mut self) -> Result<Receipt<M::Reply>, StateError> {
        let route = &self.batcher.route;
        let request = route.request(Reading {
            freshness: Freshness::Linearizable,
            query: self.query.clone()?,
            known: self.known,
            may_wait: self.known.is_some(),
        });
        let wait = if request.body.may_wait {
            MAX_WAIT
        } else {
            Duration::ZERO
        };
        loop {
            let began = Instant::now();
            let deadline = began + wait + self.timeout;
            let call = route.call::<Read, _>(&request, Use::Typed(Half::Queries), deadline, |_| ());
            match Box::pin(call).await.map_err(StateError::not_done)?.response {
                Replied::New { index, hash, reply } => {
                    self.known = Some(hash);
                    return Receipt::of_reply(&route.name, index, &reply);
                }
                Replied::Unchanged => sleep_until(began + MIN_INTERVAL).await,
            }
        }
    }

    /// Waits for a reply that `is_wanted` accepts, which may be the current one.
    ///
    /// # Errors
    /// Like [`Self::next`].
    pub async fn until(
        &mut self,
        mut is_wanted: impl FnMut(&M::Reply) -> bool,
    ) -> Result<Receipt<M::Reply>, StateError> {
        self.known = None;
        loop {
            let receipt = self.next().await?;
            if is_wanted(&receipt.answer) {
                return Ok(receipt);
            }
        }
    }
}
