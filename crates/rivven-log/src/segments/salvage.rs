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
    /// Rebuilds `replica` in this store by copying its intact batches from another store, `of`. Returns the content of
    /// the replica's checkpoint file in `of`. The result is empty if that file is missing or damaged.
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
        // `commit` sets the flag `unfinished` in the state file, which normally marks an interrupted change. Leave the
        // flag set on purpose. When the new replica is first opened, recovery then removes any segment files that come
        // after the last batch.
        state.commit(&dir)?;
        let checkpoint = disk::read(
            &from.join(Name::Checkpoint.to_string()),
            MAX_CHECKPOINT_BYTES as u64 + 5,
        );
        let checkpoint = checkpoint.unwrap_or_default();
        Ok(state::unseal(&checkpoint).unwrap_or_default().to_vec())
    }
}

/// Takes the next run of batches with consecutive offsets out of `batches`, to form one new segment. Returns the start
/// of that segment and its frames. `end` is the end of the data salvaged so far; batches that begin before it are
/// discarded.
///
/// If records are missing between `end` and the run, leaves a hole for them before the segment. Their size is unknown,
/// so the size of the hole is a guess. If those records are later fetched from another replica, they will not fill the
/// hole exactly.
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
    /// Encodes `frames` as the bytes of a segment file, with zeroes in the gaps between frames. Skips any frame whose
    /// offset, position or leader epoch is out of order. `epoch` holds the leader epoch of the last batch encoded so
    /// far, and is updated.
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

/// Whether a frame that begins at `next` can come after a frame that ends at `end`. Either the two points are equal, or
/// `next` has both a higher offset and a higher byte position, because frames are missing in between.
fn may_follow(end: Point, next: Point) -> bool {
    end == next || is_before(end, next)
}

const fn is_before(one: Point, other: Point) -> bool {
    one.offset < other.offset && one.position < other.position
}
