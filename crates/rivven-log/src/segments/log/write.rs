//! Writes of a [`Log`]: their order, and the effect of their failure.

use std::{
    io::{self, ErrorKind},
    sync::Arc,
};

use rivven_cluster::disk::{self, File};
use rivven_types::internal::{ensure_invariant, lock};

use super::{Durability, Log, end_after, failed_before};
use crate::{
    Batch, StoredLog as _,
    segments::{
        dir::Name,
        frame::Prefix,
        index::{self, Hole},
        layout::Layout,
        reader::read_sectors,
        state::State,
    },
};

/// Size of a block of the file system.
const BLOCK_BYTES: u64 = 4 << 10;

impl Log {
    /// Runs an operation that has no effect if the disk is full, so that the replica stays usable. Any other error
    /// stops all writes.
    pub(super) fn refusable(
        &mut self,
        operation: impl FnOnce(&mut Self) -> io::Result<()>,
    ) -> io::Result<()> {
        match operation(self) {
            Err(error) if disk::is_full(&error) => {
                self.note_refusal(&error);
                let path = self.dir.path().display();
                let message = format!("no space for {path}: {error}; free some, or lower the retention");
                Err(io::Error::new(ErrorKind::StorageFull, message))
            }
            other => other.map_err(|error| self.fail(error)),
        }
    }

    /// Changes the layout atomically and durably. `change` returns the files that become obsolete.
    pub(super) fn commit(&mut self, change: impl FnOnce(&mut Layout) -> Vec<Name>) -> io::Result<()> {
        self.sync().map_err(|error| self.fail(error))?;
        self.store()?;
        let obsolete = change(&mut self.layout);
        let dir = &self.dir;
        let state = self.layout.state;
        let done = (state.commit(dir))
            .and_then(|()| dir.remove_all(&obsolete))
            .and_then(|()| state.note(dir));
        done.map_err(|error| self.fail(error))
    }

    /// Creates the files of a replica that has none.
    pub(super) fn store(&mut self) -> io::Result<()> {
        if !self.layout.is_stored {
            self.layout.state.create(&self.dir)?;
            self.layout.is_stored = true;
        }
        Ok(())
    }

    pub(super) fn roll(&mut self) -> io::Result<()> {
        self.sync().map_err(|error| self.fail(error))?;
        self.cut_file()?;
        self.commit(|layout| {
            layout.roll();
            Vec::new()
        })
    }

    /// Frees the bytes behind the last frame.
    pub(super) fn cut_file(&mut self) -> io::Result<()> {
        let state = self.layout.state;
        self.layout.file_bytes = state.active_bytes();
        if state.active_bytes() == 0 {
            return Ok(());
        }
        (self.dir.file(Name::Segment(state.active))?).set_len(state.active_bytes())
    }

    /// Appends batches to the active segment, with one write.
    pub(super) fn write(&mut self, batches: &[Batch]) -> io::Result<()> {
        let old = self.layout.state;
        let continues = end_after(old.end.offset, batches).is_some();
        ensure_invariant(continues, "batches must continue the log without a gap")?;
        let segment = Name::Segment(old.active);
        let (since, file) = match &*lock(&self.durability) {
            Durability::Failed => return Err(failed_before()),
            Durability::Unsynced { since, pinned } => (*since, Arc::clone(&pinned.file)),
            Durability::Synced if old.active_bytes() == 0 => (old.end.position, self.dir.create(segment)?),
            Durability::Synced => (old.end.position, self.dir.file(segment)?),
        };
        let (mut bytes, new) = encode(old, since, batches);
        if new.active_bytes() > self.layout.file_bytes {
            bytes.resize(bytes.len() + padding(&new, since), 0);
        }
        self.write_whole(&file, &bytes)?;
        self.dir.root().hidden_limit.count_written(bytes.len() as u64);
        self.layout.state = new;
        self.layout.file_bytes = (self.layout.file_bytes).max(old.active_bytes() + bytes.len() as u64);
        self.remember(old.end);
        batches.iter().fold(old.end, |start, batch| {
            index::record(&self.dir, old.active, start..start.after(batch));
            start.after(batch)
        });
        if since != old.end.position {
            return Ok(());
        }
        match self.dir.pin(&file) {
            Some(pinned) => *lock(&self.durability) = Durability::Unsynced { since, pinned },
            // The file cannot stay open for a later sync.
            None => self.sync_file(&file, since).map_err(|error| self.fail(error))?,
        }
        Ok(())
    }

    /// Writes the frames of `batches` over a hole of their size, and syncs them.
    pub(super) fn overwrite(&mut self, hole: &Hole, batches: &[Batch]) -> io::Result<()> {
        self.sync().map_err(|error| self.fail(error))?;
        let end = hole.frames.start;
        let newest_ms = hole.newest_ms;
        let start = self.layout.segment_of(end.offset).start;
        let file = match disk::exists(&self.dir.path_of(Name::Segment(start)))? {
            true => self.dir.file(Name::Segment(start))?,
            false => self.dir.create(Name::Segment(start))?,
        };
        let (bytes, _) = encode(
            State {
                end,
                newest_ms,
                ..self.layout.state
            },
            end.position,
            batches,
        );
        let fits = end.position + bytes.len() as u64 <= hole.frames.end.position;
        ensure_invariant(fits, "a patch must not overwrite intact frames")?;
        write_blocks(&file, &bytes, end.position - start.position)?;
        file.sync_data().map_err(|error| self.fail(error))?;
        if self.layout.state.sealed == self.layout.sealed.len() as u64 {
            return Ok(());
        }
        // The number of segments has changed, because the patched segment now covers a missing segment that followed
        // it. An empty trim recounts the segments.
        self.commit(|layout| layout.trim(0))
    }

    /// Writes `bytes` after the last frame. If a full disk takes only a part, truncates that part, because it may
    /// contain whole frames that recovery would accept.
    fn write_whole(&mut self, file: &File, bytes: &[u8]) -> io::Result<()> {
        let size = self.layout.state.active_bytes();
        let written = file.write_all_at(bytes, size);
        if written.as_ref().is_err_and(disk::is_full) {
            self.layout.file_bytes = size;
            let undone = self.as_unfinished(|| file.set_len(size).and_then(|()| file.sync_data()));
            undone.map_err(|error| self.fail(error))?;
        }
        written
    }

    /// Runs `step` while the state file is marked as unfinished. If the step's sync fails, the mark makes recovery
    /// write the change again.
    pub(super) fn as_unfinished(&self, step: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        self.sync().map_err(|error| self.fail(error))?;
        let state = self.layout.state;
        let unfinished = true;
        State { unfinished, ..state }.note(&self.dir)?;
        step()?;
        state.note(&self.dir)
    }

    /// Syncs the frames from the position `since` on.
    pub(super) fn sync_file(&self, file: &File, since: u64) -> io::Result<()> {
        file.sync_data()?;
        self.layout.state.note(&self.dir)?;
        // Sync the state file with the first frames of a segment. Otherwise recovery would not notice the loss of the
        // segment's whole file.
        if since == self.layout.state.active.position {
            self.dir.file(Name::State)?.sync_data()?;
        }
        Ok(())
    }

    /// Stops all writes to the replica. A `StorageFull` error changes its kind, because that kind would tell the caller
    /// that the replica is still usable.
    pub(super) fn fail(&self, error: io::Error) -> io::Error {
        *lock(&self.durability) = Durability::Failed;
        if disk::is_full(&error) {
            self.note_refusal(&error);
            return io::Error::other(error);
        }
        error
    }

    /// Makes the store look for a hidden limit, if the file system has refused a write. The store's own refusals have
    /// no error number.
    fn note_refusal(&self, error: &io::Error) {
        if error.raw_os_error().is_some() {
            self.dir.root().hidden_limit.expire();
        }
    }
}

/// Overwrites whole blocks in one write. To change only a part of a block, the file system would have to read the
/// block, which fails on a bad sector.
fn write_blocks(file: &File, bytes: &[u8], at: u64) -> io::Result<()> {
    let size = file.size()?;
    let end = at + bytes.len() as u64;
    let read = |from: u64, to: u64| -> io::Result<Vec<u8>> {
        let length = |to: u64| usize::try_from(to.saturating_sub(from)).map_err(io::Error::other);
        let mut kept = vec![0; length(to.min(size))?];
        read_sectors(file, &mut kept, from)?;
        kept.resize(length(to)?, 0);
        Ok(kept)
    };
    let start = at - at % BLOCK_BYTES;
    let before = read(start, at)?;
    let after = read(end, end.next_multiple_of(BLOCK_BYTES).min(size))?;
    file.write_all_at(&[&before, bytes, &after].concat(), start)
}

/// Encodes `batches` as frames. Returns the frames, and the state after their append.
fn encode(mut state: State, synced: u64, batches: &[Batch]) -> (Vec<u8>, State) {
    let size = batches.iter().map(|batch| Prefix::BYTES + batch.bytes().len());
    let mut bytes = Vec::with_capacity(size.sum());
    for batch in batches {
        state.newest_ms = state.newest_ms.max(batch.time_ms());
        let prefix = Prefix {
            generation: state.generation,
            synced,
            newest_ms: state.newest_ms,
        };
        prefix.encode(state.salt, state.end.position, batch, &mut bytes);
        state.end = state.end.after(batch);
    }
    (bytes, state)
}

/// Number of zeroes to write behind frames that extend the file.
///
/// Syncing a file that has grown also writes its metadata. Padding saves the next small appends that cost. The zeroes
/// must be written too, so large syncs get no padding, and small files get little.
fn padding(state: &State, synced: u64) -> usize {
    if state.end.position - synced > 16 << 10 {
        return 0;
    }
    let size = state.active_bytes();
    let padded = (size + (size / 4).min(256 << 10)).next_multiple_of(4 << 10);
    usize::try_from(padded - size).unwrap_or(0)
}
