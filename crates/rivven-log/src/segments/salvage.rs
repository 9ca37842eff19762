//! Salvages a replica that cannot be opened: copies its intact batches into a new replica, at the same byte positions.
//!
//! Each damaged batch leaves a hole of the same size, so a running node can still fetch the batch from another replica.

use std::io;

use rivven_cluster::{LeaderEpoch, TopicId, disk};

use super::{
    SegmentStore,
    dir::Name,
    frame::{Point, Prefix},
    log::MAX_CHECKPOINT_BYTES,
    scan,
    state::{self, State},
};
use crate::{Batch, LogStore as _};

impl SegmentStore {
    /// Rebuilds `replica` in this store from the replica's intact batches in the source store `of`. Returns the
    /// replica's checkpoint in the source store, or no bytes if that checkpoint is damaged.
    pub(crate) fn salvage(&self, replica: (TopicId, u32), of: &Self) -> io::Result<Vec<u8>> {
        let from = &of.root.path_of(replica);
        self.delete(replica)?;
        let dir = self.dir_of(replica);
        let salt = self.salt;
        let mut state = State {
            salt,
            ..State::default()
        };
        state.create(&dir)?;
        let mut starts = Vec::<Point>::new();
        let mut epoch = LeaderEpoch(0);
        let mut files = scan::starts(from)?.into_iter();
        let mut journaled = of.journal.batches(replica);
        loop {
            let (start, frames) = match files.next() {
                Some(start) => (start, scan::frames(from, start)?),
                None => match next_run(&mut journaled, state.end, starts.last()) {
                    Some(run) => run,
                    None => break,
                },
            };
            let is_next = starts.last().is_none_or(|last| is_before(*last, start));
            if !is_next || !may_follow(state.end, start) && state.end != Point::default() {
                continue;
            }
            starts.push(start);
            let segment = Salvaged::of(frames, start, salt, &mut epoch);
            let file = dir.create(Name::Segment(start))?;
            file.write_all_at(&segment.bytes, 0)?;
            file.sync_data()?;
            if segment.end != start {
                state.start = starts.first().copied().unwrap_or(start);
                state.sealed = starts.len() as u64 - 1;
                (state.active, state.end, state.newest_ms) = (start, segment.end, segment.newest_ms);
            }
        }
        // Leave the `unfinished` flag set in the state file. When the replica is opened, recovery then removes any
        // segments after the last batch.
        state.commit(&dir)?;
        let checkpoint = disk::read(
            &from.join(Name::Checkpoint.to_string()),
            MAX_CHECKPOINT_BYTES as u64 + 5,
        );
        let checkpoint = checkpoint.unwrap_or_default();
        Ok(state::unseal(&checkpoint).unwrap_or_default().to_vec())
    }
}

/// Builds one segment from `batches`. Skips the batches before `end`, and then takes batches for as long as their
/// offsets are consecutive. Removes them from `batches`, and returns the start and the frames of the segment.
///
/// Records may be missing between `end` and the segment. Their size in bytes is unknown, so the batches of another
/// replica will not fit exactly into the hole.
fn next_run(
    batches: &mut Vec<Batch>,
    end: Point,
    last: Option<&Point>,
) -> Option<(Point, Vec<(Point, Batch)>)> {
    batches.retain(|batch| batch.offset() >= end.offset);
    let offset = batches.first()?.offset();
    let position = match offset == end.offset {
        true => end.position,
        false => last.map_or(0, |last| last.position).max(end.position) + Batch::MAX_BYTES as u64,
    };
    let start = Point { offset, position };
    let mut at = start;
    let mut frames = Vec::new();
    for batch in batches.iter() {
        if batch.offset() != at.offset {
            break;
        }
        frames.push((at, batch.clone()));
        at = at.after(batch);
    }
    batches.drain(..frames.len());
    Some((start, frames))
}

/// Content of a salvaged segment.
struct Salvaged {
    bytes: Vec<u8>,
    end: Point,
    newest_ms: u64,
}

impl Salvaged {
    /// Encodes `frames` as a segment. Skips frames that are out of order, and fills the gaps with zeroes. `epoch`
    /// tracks the epoch of the last encoded batch.
    fn of(frames: Vec<(Point, Batch)>, start: Point, salt: u64, epoch: &mut LeaderEpoch) -> Self {
        let mut bytes = Vec::new();
        let mut end = start;
        let mut newest_ms = 0;
        for (at, batch) in frames {
            if !may_follow(end, at) || batch.header().epoch < *epoch {
                continue;
            }
            newest_ms = batch.time_ms().max(newest_ms);
            let prefix = Prefix {
                generation: 0,
                synced: at.position,
                newest_ms,
            };
            bytes.resize(usize::try_from(at.position - start.position).unwrap_or(0), 0);
            prefix.encode(salt, at.position, &batch, &mut bytes);
            (end, *epoch) = (at.after(&batch), batch.header().epoch);
        }
        Self {
            bytes,
            end,
            newest_ms,
        }
    }
}

/// Whether a frame at `next` can follow a frame that ends at `end`, either directly or after a hole.
fn may_follow(end: Point, next: Point) -> bool {
    end == next || is_before(end, next)
}

const fn is_before(one: Point, other: Point) -> bool {
    one.offset < other.offset && one.position < other.position
}
