//! Application messages to all members: gossiped a limited number of times, with lower priority than member updates.

use alloc::{
    boxed::Box,
    collections::{BTreeSet, VecDeque},
};

use rivven_types::{BootEpoch, NodeId, explain};
use serde::{Deserialize, Serialize};

/// Upper limit for a message, in bytes.
pub const MAX_BROADCAST_LEN: usize = 512;

/// Upper limit for the messages being gossiped at once.
pub const MAX_BROADCASTS: usize = 64;

/// Number of message ids remembered to detect duplicates.
const MAX_SEEN: usize = 1_024;

/// Unique id of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct BroadcastId {
    pub(crate) origin: NodeId,
    pub(crate) boot_epoch: BootEpoch,
    pub(crate) counter: u32,
}

/// Error of [`Swim::broadcast`](crate::Swim::broadcast). Nothing was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum BroadcastError {
    /// The message is longer than [`MAX_BROADCAST_LEN`] bytes. Send a reference to it, or split it.
    TooLong(usize),
    /// [`MAX_BROADCASTS`] messages are being gossiped. Retry after a few gossip rounds.
    Busy,
}

explain! {
    impl BroadcastError -> &'static str {
        Self::TooLong(len) => GOSSIP_BROADCAST_TOO_LONG("the message has {len} bytes")
            remedy("at most {MAX_BROADCAST_LEN} fit"),
        Self::Busy => GOSSIP_BROADCAST_BUSY("{MAX_BROADCASTS} messages are being gossiped")
            remedy("try again in a second"),
    }
}

impl core::error::Error for BroadcastError {}

#[derive(Clone, Debug)]
struct Message {
    id: BroadcastId,
    sent: u32,
    body: Box<[u8]>,
}

/// Messages being gossiped, and ids of earlier messages.
#[derive(Clone, Debug, Default)]
pub(crate) struct Broadcasts {
    queue: VecDeque<Message>,
    seen: BTreeSet<BroadcastId>,
    order: VecDeque<BroadcastId>,
}

impl Broadcasts {
    /// Returns whether another own message can be accepted.
    pub(crate) fn has_space(&self) -> bool {
        self.queue.len() < MAX_BROADCASTS
    }

    /// Adds a message. Returns false for a duplicate. If the queue is full, the most often sent message is dropped.
    pub(crate) fn add(&mut self, id: BroadcastId, body: &[u8]) -> bool {
        if !self.seen.insert(id) {
            return false;
        }
        self.order.push_back(id);
        if self.order.len() > MAX_SEEN
            && let Some(oldest) = self.order.pop_front()
        {
            self.seen.remove(&oldest);
        }
        if !self.has_space() {
            let most_sent = self
                .queue
                .iter()
                .enumerate()
                .max_by_key(|(_, message)| message.sent);
            if let Some(at) = most_sent.map(|(at, _)| at) {
                self.queue.remove(at);
            }
        }
        let body = body.into();
        self.queue.push_front(Message { id, sent: 0, body });
        true
    }

    /// Passes each message to `take`, newest first. Counts a transmission if `take` returns true.
    pub(crate) fn send(&mut self, limit: u32, mut take: impl FnMut(BroadcastId, &[u8]) -> bool) {
        for message in &mut self.queue {
            if take(message.id, &message.body) {
                message.sent += 1;
            }
        }
        self.queue.retain(|message| message.sent < limit);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Returns whether all collections are within their limits.
    #[cfg(any(test, feature = "sim"))]
    pub(crate) fn is_bounded(&self) -> bool {
        self.queue.len() <= MAX_BROADCASTS && self.seen.len() <= MAX_SEEN && self.order.len() <= MAX_SEEN
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn id(counter: u32) -> BroadcastId {
        BroadcastId {
            origin: 1,
            boot_epoch: BootEpoch(1),
            counter,
        }
    }

    #[test]
    fn each_message_is_new_once_and_told_a_limited_number_of_times() {
        let mut broadcasts = Broadcasts::default();
        assert!(broadcasts.add(id(1), b"one") && !broadcasts.add(id(1), b"one"));
        broadcasts.send(2, |_, body| body == b"one");
        assert!(!broadcasts.is_empty());
        broadcasts.send(2, |_, _| true);
        assert!(broadcasts.is_empty() && !broadcasts.add(id(1), b"one"));
    }

    #[test]
    fn without_room_the_most_told_gives_way_and_memory_stays_bounded() {
        let mut broadcasts = Broadcasts::default();
        for counter in 0..5_000 {
            broadcasts.add(id(counter), b"x");
            broadcasts.send(1_000, |_, _| true);
            assert!(broadcasts.is_bounded());
        }
        let mut kept = 0;
        broadcasts.send(1_000, |id, _| {
            kept += 1;
            assert!(id.counter >= 4_900);
            false
        });
        assert_eq!(kept, MAX_BROADCASTS);
    }
}
