//! [`Window`]: tracks the delivered records of one partition, and the offset that may be committed. Does no I/O.

use std::collections::VecDeque;

use rivven_cluster::Position;

/// Delivered records, beginning with the oldest unacknowledged record.
///
/// After a seek or a rewind, the same record can be delivered again. Each delivery therefore gets its own *serial*
/// number. If the program later acknowledges or drops the earlier delivery, the new delivery is not affected.
#[derive(Debug)]
pub(crate) struct Window {
    /// Position before which all records are acknowledged.
    processed: Position,
    /// One slot for each delivery, in ascending order of serials. The first slot is always unacknowledged, because
    /// acknowledged slots are removed from the front.
    slots: VecDeque<Slot>,
    last_serial: u64,
}

#[derive(Debug)]
struct Slot {
    serial: u64,
    after: Position,
    is_acknowledged: bool,
}

impl Window {
    pub(crate) const fn new(position: Position) -> Self {
        Self {
            processed: position,
            slots: VecDeque::new(),
            last_serial: 0,
        }
    }

    /// Adds a delivery, and returns its serial number. `after` is the position directly after the delivered record.
    pub(crate) fn deliver(&mut self, after: Position) -> u64 {
        self.last_serial += 1;
        self.slots.push_back(Slot {
            serial: self.last_serial,
            after,
            is_acknowledged: false,
        });
        self.last_serial
    }

    pub(crate) fn acknowledge(&mut self, serial: u64) {
        if let Some(slot) = self.find(serial).and_then(|index| self.slots.get_mut(index)) {
            slot.is_acknowledged = true;
        }
        while let Some(first) = self.slots.front().filter(|slot| slot.is_acknowledged) {
            self.processed = first.after;
            self.slots.pop_front();
        }
    }

    /// Forgets the delivery `serial` and all later deliveries, so that their records are delivered again. Returns
    /// `false` if the delivery `serial` is no longer in the window.
    pub(crate) fn rewind(&mut self, serial: u64) -> bool {
        self.find(serial)
            .inspect(|index| self.slots.truncate(*index))
            .is_some()
    }

    /// Moves the read position to `position`, but keeps the unacknowledged deliveries. `position` can be committed only
    /// after those deliveries are acknowledged.
    pub(crate) fn skip_to(&mut self, position: Position) {
        let serial = self.deliver(position);
        self.acknowledge(serial);
    }

    /// Continues at `position`, and forgets all deliveries.
    pub(crate) fn seek(&mut self, position: Position) {
        self.slots.clear();
        self.processed = position;
    }

    pub(crate) const fn processed(&self) -> Position {
        self.processed
    }

    /// Position of the next record to deliver.
    pub(crate) fn cursor(&self) -> Position {
        self.slots.back().map_or(self.processed, |slot| slot.after)
    }

    pub(crate) fn size(&self) -> usize {
        self.slots.len()
    }

    fn find(&self, serial: u64) -> Option<usize> {
        self.slots.binary_search_by_key(&serial, |slot| slot.serial).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(offset: u64) -> Position {
        Position::new(Position::EMPTY.epoch, offset)
    }

    #[test]
    fn the_offset_stops_at_the_oldest_record_that_is_not_acknowledged() {
        let mut window = Window::new(at(0));
        let [first, second, third] = [1, 2, 3].map(|after| window.deliver(at(after)));
        window.skip_to(at(9));
        let offsets = [third, first, second].map(|serial| {
            window.acknowledge(serial);
            window.processed().offset
        });
        assert_eq!(offsets, [0, 1, 9]);
    }

    #[test]
    fn an_answer_to_an_earlier_delivery_of_a_record_has_no_effect() {
        let mut window = Window::new(at(0));
        let [first, second, third] = [1, 2, 3].map(|after| window.deliver(at(after)));
        assert!(window.rewind(second));
        assert_eq!(window.cursor(), at(1));
        let [second_again, third_again] = [2, 3].map(|after| window.deliver(at(after)));
        for serial in [first, second_again, third] {
            window.acknowledge(serial);
        }
        assert_eq!(window.processed(), at(2));
        window.seek(at(0));
        assert!(!window.rewind(third_again));
        assert_eq!(window.cursor(), at(0));
    }
}
