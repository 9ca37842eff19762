//! [`PartQueue`]: the parts of one call, on their way to the caller.
//!
//! Frames may be lost, repeated or overtaken here, but parts may not. So a frame carries only the number of its part, and
//! its arrival delivers all parts up to that number, as a retransmission would.

use std::{collections::VecDeque, sync::Mutex};

use bytes::Bytes;
use rivven_types::internal::lock;

use crate::call::parts::PartReceiver;

/// Parts of one call.
pub(super) struct PartQueue {
    receiver: PartReceiver,
    under_way: Mutex<UnderWay>,
}

#[derive(Default)]
struct UnderWay {
    parts: VecDeque<Bytes>,
    /// Number of parts that have arrived.
    arrived: usize,
}

impl PartQueue {
    pub(super) fn new(receiver: PartReceiver) -> Self {
        Self {
            receiver,
            under_way: Mutex::default(),
        }
    }

    /// Adds a part, and returns its number. The first has the number 1.
    pub(super) fn push(&self, part: Bytes) -> usize {
        let mut under_way = lock(&self.under_way);
        under_way.parts.push_back(part);
        under_way.arrived + under_way.parts.len()
    }

    /// Delivers the parts up to `number` that have not arrived yet.
    pub(super) fn deliver_up_to(&self, number: usize) {
        let mut under_way = lock(&self.under_way);
        while under_way.arrived < number
            && let Some(part) = under_way.parts.pop_front()
        {
            under_way.arrived += 1;
            self.receiver.receive(part);
        }
    }

    /// Bytes of the parts that have not arrived yet.
    pub(super) fn bytes(&self) -> usize {
        lock(&self.under_way).parts.iter().map(Bytes::len).sum()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use super::*;

    #[test]
    fn parts_arrive_once_and_in_order_however_their_frames_do() {
        let (sender, received) = channel();
        let queue = PartQueue::new(PartReceiver::new(move |part| sender.send(part).unwrap()));
        let numbers = ["a", "b", "c"].map(|part| queue.push(part.into()));
        assert_eq!(numbers, [1, 2, 3]);
        for number in [2, 1, 2] {
            queue.deliver_up_to(number);
        }
        assert_eq!(received.try_iter().collect::<Vec<_>>(), ["a", "b"]);
        assert_eq!(queue.bytes(), 1);
    }
}
