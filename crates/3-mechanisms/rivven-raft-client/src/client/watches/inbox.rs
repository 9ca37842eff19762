//! [`Inbox`]: what has arrived for one request of a watch, until its reader takes it.

use std::{mem, sync::Mutex};

use rivven_kv::{KvAnswer, KvEvent, Refusal};
use rivven_types::internal::lock;
use tokio::sync::Notify;

/// Reply that ends a request for changes.
#[derive(Clone, Debug)]
pub(crate) enum Reply {
    /// Result of the request.
    Answered(Result<KvAnswer, Refusal>),
    /// The node serves no watches, so the watch must send a query.
    Unsupported,
}

/// Result of [`Inbox::receive`].
#[derive(Debug)]
pub(crate) enum Received {
    /// All changes before the revision `next`. The request continues.
    Pushed {
        /// At least one change.
        events: Vec<KvEvent>,
        /// Revision to continue from.
        next: u64,
    },
    /// The request has ended.
    Last(Reply),
}

/// Mailbox with one reader. The node limits what it pushes for one request.
#[derive(Debug, Default)]
pub(crate) struct Inbox {
    unread: Mutex<Unread>,
    arrived: Notify,
}

#[derive(Debug, Default)]
struct Unread {
    events: Vec<KvEvent>,
    /// All changes before this revision have arrived.
    next: u64,
    reply: Option<Reply>,
}

impl Inbox {
    /// Adds the changes before the revision `next`. Without changes the reader is not woken: it looks when its wait ends.
    pub(super) fn push(&self, events: Vec<KvEvent>, next: u64) {
        let has_changes = !events.is_empty();
        let mut unread = lock(&self.unread);
        match unread.events.is_empty() {
            true => unread.events = events,
            false => unread.events.extend(events),
        }
        unread.next = next;
        drop(unread);
        if has_changes {
            self.arrived.notify_one();
        }
    }

    /// Ends the request.
    pub(super) fn end(&self, reply: Reply) {
        lock(&self.unread).reply = Some(reply);
        self.arrived.notify_one();
    }

    /// Waits for changes, and after the last ones for the reply. Cancel safe.
    pub(crate) async fn receive(&self) -> Received {
        loop {
            if let Some(received) = self.take() {
                return received;
            }
            self.arrived.notified().await;
        }
    }

    /// Revision before which the reader has taken all changes. `None` while some are unread.
    pub(crate) fn read_before(&self) -> Option<u64> {
        let unread = lock(&self.unread);
        unread.events.is_empty().then_some(unread.next)
    }

    fn take(&self) -> Option<Received> {
        let mut unread = lock(&self.unread);
        if unread.events.is_empty() {
            return unread.reply.take().map(Received::Last);
        }
        Some(Received::Pushed {
            events: mem::take(&mut unread.events),
            next: unread.next,
        })
    }
}
