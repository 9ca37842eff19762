//! Checks, trims and salvages the [`SegmentStore`] of a stopped node. All functions block.

use std::{
    fs,
    io::{self, ErrorKind},
    ops::Range,
    path::{Path, PathBuf},
};

use rivven_cluster::{TopicId, disk};

use crate::{
    Batch, LogClient, LogStore as _, SegmentStore, error::unusable, protocol::Storage, segments,
    set_aside::Replay,
};

/// Number of bytes that are read at a time while a replica is checked.
const READ_BYTES: usize = 1 << 20;

/// Result of checking one replica.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplicaCheck {
    /// Id of the topic.
    pub topic_id: TopicId,
    /// Number of the partition.
    pub partition: u32,
    /// Offsets of the replica's records. Empty if the replica cannot be opened.
    pub offsets: Range<u64>,
    /// Offsets that cannot be read. A running node fetches them from the other replicas.
    pub damaged: Vec<Range<u64>>,
    /// Offsets of lost records whose loss an operator has accepted.
    pub lost: Vec<Range<u64>>,
    /// Reason why the replica cannot be opened. A running node copies such a replica from the partition's leader, if
    /// there is a leader.
    pub error: Option<String>,
    /// Whether the replica's last records may be missing, for example after damage to the journal.
    ///
    /// Always `false` for a replica that `salvage` has rebuilt. For such a replica, `false` does not prove that it is
    /// complete.
    pub may_lack_end: bool,
}

/// Reads every record of the store in `dir`, and reports the state of each replica. Writes only what a starting node
/// would: it completes interrupted writes, and notes damage of the journal.
///
/// # Errors
/// There is no store, the store is in use, or there is an I/O error other than damaged data.
pub fn check(dir: &Path) -> io::Result<Vec<ReplicaCheck>> {
    let store = open(dir)?;
    let check = |replica: (TopicId, u32)| {
        let mut check = check_replica(&store, replica)?;
        let (topic, partition) = replica;
        let is_salvaged = disk::is_dir(&dir.join(format!("{}-{partition}.damaged", topic.0)));
        check.may_lack_end = check.error.is_none() && !is_salvaged && segments::is_incomplete(dir, replica)?;
        Ok(check)
    };
    store.list()?.into_iter().map(check).collect()
}

/// Size of one replica before and after a [`trim`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplicaTrim {
    /// Id of the topic.
    pub topic_id: TopicId,
    /// Number of the partition.
    pub partition: u32,
    /// Size of the replica before the trim, in bytes.
    pub bytes: u64,
    /// Size of the replica after the trim, in bytes.
    pub kept_bytes: u64,
}

/// Deletes the oldest records of the store in `dir`. Works on a full disk.
///
/// `keep_bytes` returns the size limit of each topic, which acts like its `retention-size`. With [`u64::MAX`], a topic
/// keeps all records.
///
/// Never deletes a record unless its replica knows that the record is committed. Skips replicas that cannot be opened.
///
/// # Errors
/// As [`check`]. Replicas that were trimmed before the error stay trimmed.
pub fn trim(dir: &Path, keep_bytes: impl Fn(TopicId) -> u64) -> io::Result<Vec<ReplicaTrim>> {
    let store = open(dir)?;
    let mut trims = Vec::new();
    // Keep all replicas open until this function returns, because the journal flushes only the batches of open
    // replicas.
    let mut storages = Vec::new();
    for (topic_id, partition) in store.list()? {
        let mut storage = match store.open((topic_id, partition)).and_then(Storage::open) {
            Err(error) if error.kind() == ErrorKind::InvalidData => continue,
            storage => storage?,
        };
        let bytes = storage.summary().bytes;
        if bytes > keep_bytes(topic_id) {
            storage.is_nearly_full = true;
            storage.tidy(keep_bytes(topic_id), 0)?;
        }
        trims.push(ReplicaTrim {
            topic_id,
            partition,
            bytes,
            kept_bytes: storage.summary().bytes,
        });
        storages.push(storage);
    }
    if trims.iter().any(|trim| trim.kept_bytes < trim.bytes) {
        while store.flush()? {}
    }
    drop(storages);
    Ok(trims)
}

/// Rebuilds a replica that cannot be opened, from the intact batches in its files. Returns the state of the rebuilt
/// replica, and the directory to which the former files were moved. Needs disk space for a second copy of the replica,
/// and memory for two segments.
///
/// Damaged batches are not repaired. A running node later fetches them from other replicas, or reports them.
///
/// The rebuilt replica may lack its last records without any sign of the loss. So until it has copied its data from
/// another node, it becomes leader only if an operator elects it. This restriction does not apply if the node recorded
/// the replica's end offset during a clean shutdown.
///
/// # Errors
/// As [`check`]; [`ErrorKind::InvalidInput`] if the replica can be opened. The former files are kept.
pub fn salvage(dir: &Path, replica: (TopicId, u32)) -> io::Result<(ReplicaCheck, PathBuf)> {
    let store = open(dir)?;
    let (topic, partition) = replica;
    let name = format!("{}-{partition}", topic.0);
    let place = dir.join(&name);
    let work = dir.join("salvage");
    let former = dir.join(format!("{name}.damaged"));
    if check_replica(&store, replica)?.error.is_none() {
        let message = format!(
            "{} needs no salvage: it is missing, or can be opened",
            place.display()
        );
        return Err(io::Error::new(ErrorKind::InvalidInput, message));
    }
    if disk::exists(&former)? {
        let cause = format!("{} is left from an earlier salvage", former.display());
        return Err(unusable(ErrorKind::AlreadyExists, cause, "move it away"));
    }
    // The replica may have no directory yet, if all its batches are in the journal.
    disk::create_dir(&place)?;
    let copy = SegmentStore::open(&work)?;
    let checkpoint = copy.salvage(replica, &store)?;
    Storage::salvage(copy.open(replica)?, &checkpoint)?;
    drop(copy);
    disk::create_dir(&work.join(&name))?;
    segments::set_incomplete(dir, replica, true)?;
    disk::rename(&place, &former)?;
    disk::rename(&work.join(&name), &place)?;
    fs::remove_dir_all(&work)?;
    Ok((check_replica(&store, replica)?, former))
}

/// Reads the records in the directory of one replica, such as `records/7-3`, and appends them to the partition of
/// `topic` that has the same number. Returns the number of records.
///
/// Use this function to bring back a partition that is missing after the cluster was restored. The node that owns the
/// directory may be running, and the files are kept. Needs memory for one segment.
///
/// It is safe to repeat the call: it appends only the records that are still missing. You can also continue with
/// another node's copy of the replica, if both copies begin at the same offset.
///
/// # Errors
/// - `replica_dir` is not the directory of a replica, or cannot be read.
/// - The replica may lack records, and `skips_holes` is `false`.
/// - A request fails with a [`LogError`](crate::LogError).
///
/// Records that were appended before the error stay appended.
pub async fn replay(
    replica_dir: &Path,
    client: &LogClient,
    topic: &str,
    skips_holes: bool,
) -> io::Result<u64> {
    let invalid = |fact| {
        io::Error::new(
            ErrorKind::InvalidInput,
            format!("{} {fact}", replica_dir.display()),
        )
    };
    let name = replica_dir
        .file_name()
        .and_then(|name| name.to_str()?.split_once('-'));
    let replica = name.and_then(|(id, partition)| Some((id.parse().ok()?, partition.parse().ok()?)));
    let (id, partition) =
        replica.ok_or_else(|| invalid("is not the directory of a replica, such as records/7-3"))?;
    let log = client
        .partition(topic, partition)
        .await
        .map_err(io::Error::other)?;
    if log.topic_id() == TopicId(id) {
        return Err(invalid("is a replica of this very partition; name another topic"));
    }
    let lacks = |what: String| {
        let message = format!(
            "{} {what}; the records before them are appended. Continue with the copy of another node, or with \
             --accept-loss if none has them",
            replica_dir.display()
        );
        skips_holes
            .then_some(())
            .ok_or_else(|| io::Error::new(ErrorKind::InvalidData, message))
    };
    let lacks_offsets = |start: u64, end: u64| lacks(format!("lacks the offsets {start} to {}", end - 1));
    // Read the journal before the segments, because a running node moves batches from the journal to the segments.
    let journaled = segments::journaled(
        replica_dir.parent().unwrap_or(replica_dir),
        (TopicId(id), partition),
    )?;
    let (mut next, end) = segments::extent(replica_dir)?;
    let mut replay = Replay::new(&log, &[id]);
    for batches in segments::scan(replica_dir)?.chain([Ok(journaled)]) {
        for batch in batches?.iter().filter(|batch| !batch.is_placeholder()) {
            if batch.offset() > next {
                lacks_offsets(next, batch.offset())?;
            }
            if batch.offset() >= next {
                replay.append(batch).await?;
                next = batch.end();
            }
        }
    }
    match end {
        Some(end) if end > next => lacks_offsets(next, end)?,
        Some(_) => {}
        None => lacks(format!(
            "has no readable file `state`, and may lack offsets from {next} on"
        ))?,
    }
    Ok(replay.records)
}

fn open(dir: &Path) -> io::Result<SegmentStore> {
    if !disk::exists(&dir.join("lock"))? && !disk::exists(&dir.join("format"))? {
        let message = format!(
            "{} is no store of records: it lacks the file `format`",
            dir.display()
        );
        return Err(io::Error::new(ErrorKind::NotFound, message));
    }
    SegmentStore::open(dir)
}

fn check_replica(store: &SegmentStore, replica: (TopicId, u32)) -> io::Result<ReplicaCheck> {
    let is_damage = |error: &io::Error| error.kind() == ErrorKind::InvalidData;
    let (topic_id, partition) = replica;
    let mut check = ReplicaCheck {
        topic_id,
        partition,
        offsets: 0..0,
        damaged: Vec::new(),
        lost: Vec::new(),
        error: None,
        may_lack_end: false,
    };
    let storage = match store.open(replica).and_then(Storage::open) {
        Err(error) if is_damage(&error) => {
            check.error = Some(error.to_string());
            return Ok(check);
        }
        storage => storage?,
    };
    check.offsets = storage.summary().start..storage.summary().last.offset;
    let mut offset = check.offsets.start;
    while offset < check.offsets.end {
        let end = match storage.read(offset, READ_BYTES) {
            Err(error) if is_damage(&error) => {
                let end = storage.damage_at(offset)?.end;
                check.damaged.push(offset..end);
                end
            }
            batches => {
                let batches = batches?;
                let lost = batches.iter().filter(|batch| batch.is_placeholder());
                check.lost.extend(lost.map(|batch| batch.offset()..batch.end()));
                batches.last().map_or(offset, Batch::end)
            }
        };
        offset = end.max(offset + 1);
    }
    Ok(check)
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use rivven_cluster::LeaderEpoch;

    use super::*;
    use crate::{Sequence, batch::put_record, protocol::Proposal};

    const REPLICA: (TopicId, u32) = (TopicId(7), 3);

    /// Store with nine records of 1 kB, three in each segment and epoch, and a checkpoint. Returns its files too.
    fn store() -> (tempfile::TempDir, Vec<PathBuf>) {
        let dir = tempfile::tempdir().unwrap();
        let store = SegmentStore::open(dir.path()).unwrap().with_segment_bytes(3_000);
        let mut storage = Storage::open(store.open(REPLICA).unwrap()).unwrap();
        for number in 0..9 {
            storage.enter(LeaderEpoch(1 + number / 3));
            let mut body = BytesMut::new();
            put_record(&mut body, &[b'x'; 1_000]);
            let sequence = Sequence { producer: 1, number };
            let body = body.freeze();
            storage
                .accept(
                    &[Proposal {
                        sequence,
                        count: 1,
                        body,
                        repeat_age_ms: None,
                    }],
                    1,
                )
                .unwrap();
            storage.sync().unwrap();
        }
        storage.tidy(u64::MAX, 0).unwrap();
        let files = fs::read_dir(dir.path().join("7-3")).unwrap();
        let mut files: Vec<_> = files.map(|file| file.unwrap().path()).collect();
        files.retain(|file| !file.ends_with("7-3.replica"));
        files.sort();
        (dir, files)
    }

    fn flip(file: &Path, at: usize) {
        let mut bytes = fs::read(file).unwrap();
        bytes[at] ^= 1;
        fs::write(file, bytes).unwrap();
    }

    #[test]
    fn a_check_lists_holes_and_derives_a_damaged_checkpoint_again() {
        let (dir, files) = store();
        flip(&files[1], 1_500);
        flip(&files[2], 1_500);
        flip(&dir.path().join("7-3/checkpoint"), 3);
        let found = check(dir.path()).unwrap().remove(0);
        assert_eq!(
            (found.offsets, found.damaged, found.error),
            (0..9, vec![4..5, 7..8], None)
        );
        assert_eq!(
            salvage(dir.path(), REPLICA).unwrap_err().kind(),
            ErrorKind::InvalidInput
        );
        assert_eq!(
            check(&dir.path().join("typo")).unwrap_err().kind(),
            ErrorKind::NotFound
        );
    }

    #[test]
    fn a_salvage_keeps_every_intact_record_at_its_offset_and_the_former_files() {
        let (dir, files) = store();
        fs::remove_file(dir.path().join("7-3/state")).unwrap();
        flip(&files[0], 30);
        flip(&files[1], 1_500);
        flip(&files[2], 1_500);
        assert!(
            check(dir.path()).unwrap()[0]
                .error
                .as_ref()
                .unwrap()
                .contains("state")
        );
        let (found, former) = salvage(dir.path(), REPLICA).unwrap();
        assert_eq!(check(dir.path()).unwrap(), std::slice::from_ref(&found));
        assert_eq!(
            (found.offsets, found.damaged, found.lost),
            (0..9, vec![0..1, 4..5, 7..8], vec![])
        );
        assert_eq!(fs::read_dir(former).unwrap().count(), 5);
    }

    #[test]
    fn the_holes_of_a_salvaged_replica_take_the_batches_of_another() {
        // Each segment has another epoch, which only the checkpoint knows for a hole at its edge.
        for (file, at) in [(0, 30), (1, 30), (1, 2_500)] {
            let (dir, files) = store();
            let storage = || Storage::open(open(dir.path()).unwrap().open(REPLICA).unwrap()).unwrap();
            let all = |storage: &Storage| Vec::from_iter((0..9).flat_map(|at| storage.read(at, 0).unwrap()));
            let intact = all(&storage());
            fs::remove_file(dir.path().join("7-3/state")).unwrap();
            flip(&files[file], at);
            let hole = salvage(dir.path(), REPLICA).unwrap().0.damaged.remove(0);
            let mut storage = storage();
            let first = usize::try_from(hole.start).unwrap();
            assert!(storage.patch(hole.start, &intact[first..]).unwrap(), "{hole:?}");
            assert_eq!(all(&storage), intact);
        }
    }

    #[test]
    fn a_salvage_needs_neither_a_checkpoint_nor_every_segment() {
        let (dir, files) = store();
        for lost in [&files[1], &files[3], &files[4]] {
            fs::remove_file(lost).unwrap();
        }
        flip(&files[0], 30);
        let found = salvage(dir.path(), REPLICA).unwrap().0;
        assert_eq!((found.offsets, found.damaged), (0..9, vec![0..1, 3..6]));
    }
}
