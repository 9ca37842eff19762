//! [`Layout`]: the segments of a replica, and the changes to them. No I/O happens here.

use std::ops::Range;

use super::{
    dir::Name,
    frame::{Frame, Point},
    state::State,
};

/// Start and end of a segment.
pub(super) type Segment = Range<Point>;

#[derive(Debug)]
pub(super) struct Layout {
    pub(super) state: State,
    /// Starts of the segments before the active segment. Each segment ends where the next begins, and none is empty.
    pub(super) sealed: Vec<Point>,
    /// Size of the active segment's file, including the zero padding after its frames.
    pub(super) file_bytes: u64,
    /// Whether the replica's state file exists.
    pub(super) is_stored: bool,
}

impl Layout {
    pub(super) fn empty(salt: u64) -> Self {
        let state = State::default();
        Self {
            state: State { salt, ..state },
            sealed: Vec::new(),
            file_bytes: 0,
            is_stored: false,
        }
    }

    /// Seals the active segment, which is not empty.
    pub(super) fn roll(&mut self) {
        self.sealed.push(self.state.active);
        (self.state.active, self.state.newest_ms) = (self.state.end, 0);
        self.file_bytes = 0;
        self.count();
    }

    /// Splits the first segment, which must be sealed, so that a new segment begins at `at`.
    pub(super) fn split_first(&mut self, at: Point) {
        self.sealed.insert(1, at);
        self.count();
    }

    /// Removes the first `count` segments, which are sealed. Returns their files.
    pub(super) fn trim(&mut self, count: usize) -> Vec<Name> {
        let files = self.sealed.drain(..count).flat_map(files_of).collect();
        self.count();
        files
    }

    /// Removes all frames after the frame `last`. Returns the files of the segments that are removed entirely.
    pub(super) fn truncate(&mut self, last: &Frame) -> Vec<Name> {
        let number = self.number_of(last.batch.offset());
        let mut starts = self
            .sealed
            .split_off(number)
            .into_iter()
            .chain([self.state.active]);
        self.state = State {
            active: starts.next().unwrap_or(self.state.active),
            end: last.end,
            newest_ms: last.prefix.newest_ms,
            ..self.state.next_generation()
        };
        self.count();
        starts.flat_map(files_of).collect()
    }

    /// Removes all segments, and continues at `offset`. Returns their files.
    pub(super) fn clear(&mut self, offset: u64) -> Vec<Name> {
        let starts = std::mem::take(&mut self.sealed).into_iter();
        let files = starts.chain([self.state.active]).flat_map(files_of).collect();
        self.state = State {
            has_checkpoint: self.state.has_checkpoint,
            ..self.state.cleared(offset)
        };
        self.file_bytes = 0;
        files
    }

    /// Segment that contains `offset`.
    pub(super) fn segment_of(&self, offset: u64) -> Segment {
        self.segment(self.number_of(offset))
    }

    fn number_of(&self, offset: u64) -> usize {
        if offset >= self.state.active.offset {
            return self.sealed.len();
        }
        let begun = self.sealed.partition_point(|start| start.offset <= offset);
        begun.saturating_sub(1)
    }

    fn segment(&self, number: usize) -> Segment {
        match self.sealed.get(number) {
            Some(&start) => start..*self.sealed.get(number + 1).unwrap_or(&self.state.active),
            None => self.state.active..self.state.end,
        }
    }

    fn count(&mut self) {
        self.state.start = self.segment(0).start;
        self.state.sealed = self.sealed.len() as u64;
    }
}

fn files_of(start: Point) -> [Name; 2] {
    [Name::Segment(start), Name::Index(start)]
}
