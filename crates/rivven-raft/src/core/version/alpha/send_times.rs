//! Keeps the core from taking the answer to an earlier request as a recent sign of the follower.
//!
//! The core matches answers by log index: an answer up to an index counts for all requests up to that index. A commit
//! notice (a request without entries) has the same index as the request before it, so the core takes the answer to that
//! request as an answer to the notice too. It must not conclude that the follower confirmed its leadership when the
//! notice was sent, and answer reads on that basis. So the core reads an earlier time when it records the notice.

use std::{cell::Cell, future::poll_fn};

use futures_util::{Stream, StreamExt as _};
use openraft::raft::AppendEntriesRequest;
use tokio::time::Instant;

use crate::{runtime::clock::NodeInstant, types::TypeConfig};

thread_local! {
    /// Time that the core reads while [`SendTimes::next_request`] polls it.
    static NOW: Cell<Option<Instant>> = const { Cell::new(None) };
}

#[derive(Debug, Default)]
pub(crate) struct SendTimes {
    /// Arrival of the oldest unanswered request up to the newest index.
    since: Option<Instant>,
}

impl SendTimes {
    pub(crate) async fn next_request(
        &mut self,
        requests: &mut (impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin),
        is_unanswered: bool,
    ) -> Option<AppendEntriesRequest<TypeConfig>> {
        let recorded = self.since.filter(|_| is_unanswered);
        let request = poll_fn(|context| {
            let before = NOW.replace(recorded);
            let polled = requests.poll_next_unpin(context);
            NOW.set(before);
            polled
        });
        let request = request.await?;
        if !request.entries.is_empty() || !is_unanswered {
            self.since = Some(Instant::now());
        }
        Some(request)
    }
}

impl openraft_rt::Instant for NodeInstant {
    fn now() -> Self {
        Self::from_tokio(NOW.get().unwrap_or_else(Instant::now))
    }
}
