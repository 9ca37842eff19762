//! Deliveries, failures and repeats in the window of one partition.

use std::time::Duration;

use super::*;

const SECOND: Duration = Duration::from_secs(1);

const fn at(offset: u64) -> Position {
    Position::new(Position::EMPTY.epoch, offset)
}

/// Window over a log without an end, with its own clock.
struct Reading {
    window: Window,
    now: Instant,
}

impl Reading {
    fn new() -> Self {
        let now = Instant::now();
        let window = Window::new(&Checkpoint::at(at(0)), now);
        Self { window, now }
    }

    /// Takes up to `count` deliveries.
    fn batch(&mut self, count: usize) -> Vec<Attempt> {
        let next = || match self.window.wanted(self.now, true)? {
            Wanted { repeat: Some(_), .. } => self.window.repeat(self.now),
            Wanted { from, .. } => Some(self.window.deliver(from.offset, at(from.offset + 1), self.now)),
        };
        std::iter::from_fn(next).take(count).collect()
    }

    /// Takes a batch, and answers each delivery. Returns the offsets, each with its earlier failures.
    fn handle(&mut self, count: usize, answer: impl Fn(u64) -> Answer) -> Vec<(u64, u32)> {
        let batch = self.batch(count);
        for attempt in &batch {
            self.window.answer(*attempt, answer(attempt.offset), || self.now);
        }
        batch
            .iter()
            .map(|attempt| (attempt.offset, attempt.failures))
            .collect()
    }

    /// Hands the partition to another consumer, through the stored offset.
    fn hand_over(&mut self) {
        let offset = self.window.checkpoint().to_offset(self.now);
        assert!(offset.metadata.len() <= 4 << 10);
        self.window = Window::new(&Checkpoint::from_offset(offset, self.now), self.now);
    }
}

fn fails(is_bad: impl Fn(u64) -> bool) -> impl Fn(u64) -> Answer {
    move |offset| {
        if is_bad(offset) {
            Answer::Dropped
        } else {
            Answer::Acknowledged
        }
    }
}

#[test]
fn the_offset_stops_at_the_oldest_record_that_is_not_acknowledged() {
    let mut reading = Reading::new();
    let batch = reading.batch(3);
    reading.window.skip_to(at(9), reading.now);
    let offsets = [2, 0, 1].map(|index| {
        reading
            .window
            .answer(batch[index], Answer::Acknowledged, Instant::now);
        reading.window.checkpoint().position.offset
    });
    assert_eq!(offsets, [0, 1, 9]);
}

#[test]
fn an_answer_from_before_a_seek_has_no_effect() {
    let mut reading = Reading::new();
    let batch = reading.batch(2);
    reading.window.seek(at(0));
    assert!(!reading.window.answer(batch[0], Answer::Dropped, Instant::now));
    reading
        .window
        .answer(batch[1], Answer::Acknowledged, Instant::now);
    assert_eq!(reading.window.checkpoint(), Checkpoint::at(at(0)));
}

#[test]
fn only_the_failed_record_is_repeated_with_growing_pauses() {
    let mut reading = Reading::new();
    let mut repeated_at = Vec::new();
    let mut others = Vec::new();
    for second in 0..100 {
        for (offset, failures) in reading.handle(3, fails(|offset| offset == 1)) {
            match offset {
                1 => repeated_at.push((second, failures)),
                _ => others.push(offset),
            }
        }
        reading.now += SECOND;
    }
    assert_eq!(
        repeated_at,
        [(0, 0), (1, 1), (3, 2), (7, 3), (15, 4), (31, 5), (61, 6), (91, 7)]
    );
    assert!(others.is_sorted_by(|earlier, later| earlier < later) && others.len() == 292);
    assert_eq!(reading.window.checkpoint().position, at(1));
    assert_eq!((reading.window.size(), reading.window.failed().failing()), (0, 1));
}

#[test]
fn a_program_that_drops_the_rest_of_its_batch_sees_no_gap() {
    let mut reading = Reading::new();
    reading.handle(4, fails(|offset| offset >= 1));
    assert!(reading.batch(4).is_empty());
    reading.now += SECOND;
    assert_eq!(reading.handle(2, fails(|_| true)), [(1, 1), (2, 0)]);
    reading.now += SECOND;
    assert!(reading.batch(4).is_empty());
    reading.hand_over();
    reading.now += 2 * SECOND;
    assert_eq!(
        reading.handle(4, fails(|_| false)),
        [(1, 2), (2, 0), (3, 0), (4, 0)]
    );
    assert_eq!(reading.window.checkpoint(), Checkpoint::at(at(5)));
}

#[test]
fn a_failed_last_record_is_passed_once_the_program_acknowledges_a_later_one() {
    let mut reading = Reading::new();
    let first_fails = || fails(|offset| offset == 0);
    reading.handle(1, first_fails());
    reading.now += SECOND;
    assert_eq!(reading.handle(2, first_fails()), [(0, 1), (1, 0)]);
    assert_eq!(reading.handle(1, first_fails()), [(2, 0)]);
}

#[test]
fn the_next_owner_repeats_only_the_failed_records_that_were_stored() {
    let mut reading = Reading::new();
    let postpones_even = |offset| {
        if offset % 2 == 0 {
            Answer::Postponed
        } else {
            Answer::Acknowledged
        }
    };
    reading.handle(2 * MAX_STORED + 4, postpones_even);
    assert_eq!(reading.window.size(), 2);
    reading.now += 10 * SECOND;
    reading.hand_over();
    assert_eq!(reading.window.cursor(), at(512));
    reading.now += SECOND;
    let repeats = reading.batch(MAX_STORED);
    assert!(
        repeats
            .iter()
            .map(|attempt| attempt.offset)
            .eq((0..512).step_by(2))
    );
    assert_eq!(
        (repeats[0].failures, reading.now - repeats[0].since),
        (1, 11 * SECOND)
    );
}

#[test]
fn a_list_that_was_stored_with_another_position_is_ignored() {
    let mut reading = Reading::new();
    reading.handle(9, fails(|offset| offset == 5));
    let stored = reading.window.checkpoint().to_offset(reading.now);
    for length in 0..=stored.metadata.len() {
        let reset = rivven_group::Offset::new(2, stored.metadata.slice(..length));
        assert_eq!(Checkpoint::from_offset(reset, reading.now), Checkpoint::at(at(2)));
    }
}
