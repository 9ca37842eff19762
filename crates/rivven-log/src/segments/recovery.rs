//! [`recover`]: finds the end of a replica, and completes what a crash has interrupted.
//!
//! Recovery reads the file names, the state file, and the bytes after the end that the state records. It writes only if
//! there is something to repair, and never writes to a damaged replica.

use std::io::{self, ErrorKind};

use rivven_cluster::disk::{self, File};

use super::{
    dir::{self, Dir, Name},
    frame::{Point, Prefix},
    layout::Layout,
    reader::{MAX_READ_BYTES, Reader},
    state::State,
};

pub(super) fn recover(dir: &Dir, salt: u64) -> io::Result<Layout> {
    let names = dir.names()?;
    if names.is_empty() {
        // The last sync of a deletion may have failed.
        if disk::is_dir(dir.path()) {
            dir::renew_names(dir.path())?;
        }
        return Ok(Layout::empty(salt));
    }
    let noted = State::load(dir)?;
    let mut layout = Layout {
        state: noted,
        sealed: sealed_segments(dir, &noted, &names)?,
        file_bytes: 0,
        is_stored: true,
    };
    let mut is_torn = false;
    if noted.active_bytes() > 0 || names.contains(&Name::Segment(noted.active)) {
        layout.file_bytes = check_size(dir, noted.active, noted.end)?;
        read_tail(dir, &mut layout)?;
        is_torn = check_rest(dir, &layout)?;
    }
    let obsolete: Vec<_> = names.into_iter().filter(|name| !owns(&noted, *name)).collect();
    if noted.unfinished || is_torn || layout.state.end != noted.end || !obsolete.is_empty() {
        repair(dir, &mut layout, noted.end, &obsolete)?;
    }
    Ok(layout)
}

fn owns(state: &State, name: Name) -> bool {
    match name {
        Name::State => true,
        Name::Split => false,
        Name::Checkpoint => state.has_checkpoint,
        Name::Segment(start) | Name::Index(start) => {
            start == state.active || (state.start.position..state.active.position).contains(&start.position)
        }
    }
}

/// Starts of the sealed segments.
///
/// A missing first segment is still listed. A missing later segment counts as part of the segment before it. In both
/// cases, reads of the missing records report damage.
fn sealed_segments(dir: &Dir, state: &State, names: &[Name]) -> io::Result<Vec<Point>> {
    let mut sealed = Vec::new();
    for &name in names {
        let Name::Segment(start) = name else { continue };
        // Only a truncation leaves segments after the active segment, and the state stays unfinished until they are
        // removed.
        if start.position > state.active.position && !state.unfinished {
            return Err(dir.damage(Name::State, 0, format!("it is older than {name}")));
        }
        if start != state.active && owns(state, name) {
            sealed.push(start);
        }
    }
    if *sealed.first().unwrap_or(&state.active) != state.start {
        sealed.insert(0, state.start);
    }
    let starts = sealed.iter().chain([&state.active]);
    if !starts.is_sorted_by(|a, b| a.offset < b.offset && a.position < b.position) {
        return Err(dir.damage(Name::State, 0, "the names of the segments do not match it"));
    }
    Ok(sealed)
}

/// Checks that the file of a segment reaches `end`, and returns its size.
fn check_size(dir: &Dir, start: Point, end: Point) -> io::Result<u64> {
    let size = dir.file(Name::Segment(start))?.size()?;
    let missing = end.position.saturating_sub(start.position + size);
    if missing > 0 {
        let cause = format!("{missing} synced bytes are missing, of this file or of a segment after it");
        return Err(dir.damage(Name::Segment(start), size, cause));
    }
    Ok(size)
}

/// Moves the end over all intact frames that were appended after the state was written.
fn read_tail(dir: &Dir, layout: &mut Layout) -> io::Result<()> {
    let state = &mut layout.state;
    let file_end = Point {
        offset: u64::MAX,
        position: state.active.position + layout.file_bytes,
    };
    let mut reader = Reader::new(dir, state.salt, &(state.active..file_end), state.end, 64 << 10)?;
    loop {
        match reader.next() {
            Ok(frame) if frame.prefix.generation == state.generation => {
                (state.end, state.newest_ms) = (frame.end, frame.prefix.newest_ms);
            }
            Err(error) if error.kind() != ErrorKind::InvalidData => return Err(error),
            Ok(_) | Err(_) => return Ok(()),
        }
    }
}

/// Returns whether anything but zeroes follows the last intact frame.
///
/// A power cut may keep any subset of the unsynced frames, so an intact frame after a gap does not prove damage. But
/// each frame records how far the replica was synced. If that position lies beyond the last intact frame, synced bytes
/// are damaged, and this function returns an error.
fn check_rest(dir: &Dir, layout: &Layout) -> io::Result<bool> {
    let state = &layout.state;
    let name = Name::Segment(state.active);
    let file = dir.file(name)?;
    let mut is_torn = false;
    for at in (state.active_bytes()..layout.file_bytes).step_by(MAX_READ_BYTES) {
        // Chunks overlap, so that each prefix lies entirely within one chunk.
        let chunk = read(
            &file,
            at,
            layout.file_bytes,
            MAX_READ_BYTES + Prefix::CHECKED_BYTES,
        );
        let chunk = chunk.map_err(|error| match disk::is_unreadable(&error) {
            true => dir.damage(name, at, error),
            false => error,
        })?;
        if chunk == vec![0; chunk.len()] {
            continue;
        }
        is_torn = true;
        let places = (state.active.position + at..).zip(chunk.windows(Prefix::CHECKED_BYTES));
        let mut prefixes = places.filter_map(|(position, bytes)| Prefix::decode(state.salt, position, bytes));
        if prefixes.any(|(of, _)| of.generation == state.generation && of.synced > state.end.position) {
            return Err(dir.damage(
                name,
                state.active_bytes(),
                "a frame that was synced is not intact",
            ));
        }
    }
    Ok(is_torn)
}

/// Makes the recovered frames durable, and removes torn bytes and obsolete files.
///
/// Rewrites the frames from `synced` on, the state and the file names, because after a failed sync they may exist only
/// in the page cache.
fn repair(dir: &Dir, layout: &mut Layout, synced: Point, obsolete: &[Name]) -> io::Result<()> {
    layout.state = layout.state.next_generation();
    layout.state.unfinished = false;
    let state = layout.state;
    let size = layout.state.active_bytes();
    let segment = Name::Segment(state.active);
    if synced != state.end {
        let file = dir.file(segment)?;
        for at in (synced.position - state.active.position..size).step_by(MAX_READ_BYTES) {
            file.write_all_at(&read(&file, at, size, MAX_READ_BYTES)?, at)?;
        }
        file.sync_data()?;
    }
    // The file names must be durable before the state that refers to them.
    dir::renew_names(dir.path())?;
    state.commit(dir)?;
    if layout.file_bytes > size {
        dir.file(segment)?.set_len(size)?;
        layout.file_bytes = size;
    }
    dir.remove_all(obsolete)?;
    state.note(dir)
}

fn read(file: &File, at: u64, end: u64, most: usize) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; usize::try_from(end - at).map_or(most, |left| left.min(most))];
    file.read_exact_at(&mut bytes, at)?;
    Ok(bytes)
}
