//! [`DirectoryWriter`]: adds one backup to a directory, and deletes old ones. All methods block.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::TryLockError,
    io::{self, BufWriter, Write},
    num::NonZeroUsize,
    path::Path,
    sync::{Arc, Mutex},
    time::Duration,
};

use rivven_cluster::{
    TopicId,
    disk::{self, File},
    identity::NodeIdentity,
    lifecycle::BackupRun,
};
use rivven_log::Batch;
use rivven_types::internal::lock;
use tokio::time::Instant;

use super::{
    layout::{Heads, Kind, Layout, MODE, ManifestName},
    reader,
    reread::Reread,
    retention::{self, FoundingIds},
};
use crate::{
    error::ArchiveError,
    manifest::{Founding, Manifest, SavedFile, SavedPartition, SavedTopic},
    options::SaveOptions,
    progress::Progress,
    signature::{Chain, Origin, Signed, can_sign},
};

/// When a partition's backup file reaches this size, the partition continues in a new file. The size is limited because
/// expired records are removed from the directory only in whole files.
const FILE_BYTES: u64 = 64 << 20;

/// When a partition's backup file reaches this age, the partition continues in a new file. Only whole files are
/// removed, so a partition with few records would otherwise keep expired records for years.
const FILE_AGE_MS: u64 = 7 * 86_400_000;

/// Size of the write buffer, so that one system call writes many small batches.
const BUFFER_BYTES: usize = 128 << 10;

/// A partition's backup file is synced after this many bytes. An interrupted backup loses the unsynced bytes.
const SYNC_BYTES: usize = 8 << 20;
/// Interval at which a running backup saves its progress in the file `heads`. An interrupted backup loses the progress
/// since the last save.
const HEADS_INTERVAL: Duration = Duration::from_secs(1);

/// Files by which a node's data directory or records directory is recognized. A backup is never written to a directory
/// that contains one of these files.
const NODE_FILES: [&str; 2] = ["identity.json", "owner.json"];

pub(crate) struct DirectoryWriter {
    layout: Layout,
    _lock: File,
    taken_ms: u64,
    keep: Option<NonZeroUsize>,
    /// Space that the Raft log of this process needs on the volume.
    raft_bytes: u64,
    signer: Option<NodeIdentity>,
    /// Whether this run copies the records of files without a digest again, so that its signature covers them.
    replaces_unproven: bool,
    reread: Reread,
    state: Mutex<State>,
}

struct State {
    heads: Heads,
    heads_stored: Instant,
    /// Size of the files that this run has deleted.
    freed_bytes: u64,
    /// Ids of the topics that this run has begun to copy.
    begun: BTreeSet<u64>,
    /// Newest manifest that can be read.
    previous: Option<(ManifestName, Manifest)>,
    /// Damage that this run has found in the files of earlier backups.
    damage: Vec<ArchiveError>,
    /// Foundings whose backups this run may delete.
    own: FoundingIds,
}

impl DirectoryWriter {
    /// Locks the backup directory `root`, and creates it if necessary. Fails if the parent directory is missing,
    /// because the parent may be on a disk that is not mounted.
    ///
    /// The writer deletes only the backups of the foundings `own`, and of those that it [adopts](Self::adopt).
    pub(crate) fn open(
        root: &Path,
        taken_ms: u64,
        options: &SaveOptions,
        own: FoundingIds,
    ) -> Result<Self, ArchiveError> {
        let cluster_id = options.cluster_id.as_str();
        let layout = Layout::of(root);
        check_place(root)?;
        disk::create_dir(&layout.batches_dir()).map_err(ArchiveError::io(root))?;
        let lock_file = File::update(&root.join("lock"), MODE).map_err(ArchiveError::io(root))?;
        lock_file.try_lock(false).map_err(|error| match error {
            TryLockError::WouldBlock => ArchiveError::Locked {
                path: root.to_owned(),
            },
            TryLockError::Error(error) => ArchiveError::io(root)(error),
        })?;
        let names = layout.manifests()?;
        let authorities = options.signer.as_ref().map(NodeIdentity::authorities);
        let authorities = authorities.as_ref();
        let origin = |signed: Option<Signed>| match (signed, authorities) {
            (None, _) | (_, None) => Origin::Unsigned,
            (Some(signed), Some(known)) if signed.check_signer(cluster_id, known).is_ok() => Origin::Proven,
            (Some(_), Some(_)) => Origin::Unproven,
        };
        // This run signs what it takes over from earlier ones, so it must not vouch for more than they have proven.
        let mut previous_origin = Origin::Proven;
        let previous = names.iter().rev().find_map(|name| {
            let (mut manifest, signed) = layout.signed_manifest(*name, authorities).ok()?;
            previous_origin = origin(signed);
            for topic in &mut manifest.topics {
                topic.is_unproven |= previous_origin != Origin::Proven;
            }
            Some((*name, manifest))
        });
        let (mut heads, heads_origin) = match layout.heads(authorities) {
            Ok(Some((heads, signed))) => (heads, origin(signed)),
            Ok(None) | Err(ArchiveError::Damaged { .. } | ArchiveError::NotAuthentic { .. }) => {
                let first = || Heads {
                    cluster_id: cluster_id.to_owned(),
                    ..Heads::default()
                };
                let heads = previous
                    .as_ref()
                    .map_or_else(first, |(_, manifest)| heads_of(manifest));
                (heads, previous_origin)
            }
            Err(error) => return Err(error),
        };
        if heads_origin != Origin::Proven {
            let partitions = heads
                .topics
                .values_mut()
                .flat_map(|partitions| partitions.values_mut());
            partitions.for_each(SavedPartition::forget_digests);
        }
        if heads.cluster_id != cluster_id {
            return Err(ArchiveError::OtherCluster {
                path: root.to_owned(),
                cluster_id: heads.cluster_id,
            });
        }
        heads.last_backup = heads.last_backup.max(names.last().map_or(0, |last| last.number));
        let mut writer = Self {
            layout,
            _lock: lock_file,
            taken_ms,
            keep: options.keep,
            raft_bytes: options
                .raft_reserve
                .as_ref()
                .map_or(0, |reserve| reserve.bytes_at(root)),
            signer: options.signer.clone(),
            replaces_unproven: heads_origin == Origin::Unproven,
            reread: Reread::new(heads.bytes(|_| true), options.keep),
            state: Mutex::new(State {
                heads,
                heads_stored: Instant::now(),
                freed_bytes: 0,
                begun: BTreeSet::new(),
                previous,
                damage: Vec::new(),
                own,
            }),
        };
        // Delete old backups before this backup, and not only after it. On a full disk, an operator can then free space
        // by lowering `keep`.
        writer.prune()?;
        writer.replaces_unproven |= writer.can_replace_unproven();
        Ok(writer)
    }

    /// Whether this run signs, and a second copy of the files without a digest takes at most half of the free space.
    /// With less room, a backup without a signature is better than one that fails.
    fn can_replace_unproven(&self) -> bool {
        let bytes = lock(&self.state).heads.bytes(|file| file.sha256.is_none());
        bytes > 0 && self.signer.as_ref().is_some_and(can_sign) && self.has_room(bytes.saturating_mul(2))
    }

    /// Time of the newest topic in the previous backup that `matches`, in milliseconds since 1970.
    pub(crate) fn newest_previous(&self, matches: impl Fn(&SavedTopic) -> bool) -> Option<u64> {
        let state = lock(&self.state);
        let topics = state.previous.iter().flat_map(|(_, manifest)| &manifest.topics);
        topics
            .filter(|topic| matches(topic))
            .map(|topic| topic.taken_ms)
            .max()
    }

    /// Topics of the previous backup.
    pub(crate) fn previous_topics(&self) -> Vec<SavedTopic> {
        let state = lock(&self.state);
        let topics = state.previous.iter().flat_map(|(_, manifest)| &manifest.topics);
        topics.cloned().collect()
    }

    /// Foundings that are not known as own, and have records in a backup that is not set aside. Each is given by its id, and
    /// as its newest backup names it.
    pub(crate) fn unknown_foundings(
        &self,
    ) -> Result<BTreeMap<Option<String>, Option<Founding>>, ArchiveError> {
        let own = lock(&self.state).own.clone();
        let is_unknown = |topic: &SavedTopic| !own.contains(&topic.founding_id());
        let mut unknown = BTreeMap::new();
        for name in self.holders(is_unknown)? {
            let topics = self.layout.manifest(name).unwrap_or_default().topics;
            let topics = topics.into_iter().filter(is_unknown);
            unknown.extend(topics.map(|topic| (topic.founding_id(), topic.founding)));
        }
        Ok(unknown)
    }

    /// Counts the backups of the foundings `ids` as own, and deletes those beyond the limit.
    pub(crate) fn adopt(&self, ids: FoundingIds) -> Result<(), ArchiveError> {
        lock(&self.state).own.extend(ids);
        self.prune()
    }

    /// Sets the backups of the foundings `ids` aside.
    pub(crate) fn keep_foundings(&self, ids: &FoundingIds) -> Result<(), ArchiveError> {
        for name in self.holders(|topic| ids.contains(&topic.founding_id()))? {
            let kept = self.set_aside(name)?;
            if let Some((previous, _)) = &mut lock(&self.state).previous
                && *previous == name
            {
                *previous = kept;
            }
        }
        Ok(())
    }

    fn holders(
        &self,
        is_foreign: impl Fn(&SavedTopic) -> bool,
    ) -> Result<BTreeSet<ManifestName>, ArchiveError> {
        let names = self.layout.manifests()?;
        Ok(retention::holders(&names, is_foreign, |name| {
            self.layout.manifest(name)
        }))
    }

    /// Returns the offsets and files that earlier backups have saved for a partition.
    pub(crate) fn head(&self, topic: TopicId, partition: u32) -> Option<SavedPartition> {
        lock(&self.state)
            .heads
            .topics
            .get(&topic.0)?
            .get(&partition)
            .cloned()
    }

    /// Protects the last backup from deletion. Call it if that backup has records that the cluster has since lost.
    pub(crate) fn keep_previous(&self) -> Result<(), ArchiveError> {
        let mut state = lock(&self.state);
        let Some((name, _)) = state
            .previous
            .as_mut()
            .filter(|(name, _)| name.kind != Kind::OtherHistory)
        else {
            return Ok(());
        };
        *name = self.set_aside(*name)?;
        Ok(())
    }

    /// If the last backup is protected, also protects all others from after `known_s`, the time of the last backup that the
    /// cluster knows. They are of the same lost history, and may have records that the last one lacks.
    pub(crate) fn keep_unknown(&self, known_s: Option<u64>) -> Result<(), ArchiveError> {
        if self.kept_previous().is_none() {
            return Ok(());
        }
        let is_unknown = |topic: &SavedTopic| Some(topic.taken_ms / 1_000) > known_s;
        for name in self.layout.manifests()? {
            let manifest = self.layout.manifest(name).unwrap_or_default();
            if name.kind != Kind::OtherHistory && manifest.topics.iter().any(is_unknown) {
                self.set_aside(name)?;
            }
        }
        Ok(())
    }

    fn set_aside(&self, name: ManifestName) -> Result<ManifestName, ArchiveError> {
        let kept = ManifestName {
            kind: Kind::OtherHistory,
            ..name
        };
        let path = self.layout.manifest_path(kept);
        disk::rename(&self.layout.manifest_path(name), &path).map_err(ArchiveError::io(&path))?;
        tracing::warn!(file = %path.display(), "an earlier backup has records that the cluster lacks; it is kept until you delete it");
        Ok(kept)
    }

    /// Forgets where a partition continues. Call it after [`Self::keep_previous`]. Otherwise a partition that keeps
    /// failing would protect one more backup with each run.
    pub(crate) fn forget_head(&self, topic: TopicId, partition: u32) {
        if let Some(partitions) = lock(&self.state).heads.topics.get_mut(&topic.0) {
            partitions.remove(&partition);
        }
    }

    /// Number of the last backup, if [`Self::keep_previous`] has protected it from deletion.
    pub(crate) fn kept_previous(&self) -> Option<u64> {
        let name = lock(&self.state).previous.as_ref()?.0;
        (name.kind == Kind::OtherHistory).then_some(name.number)
    }

    /// Returns a writer that saves the records of a partition, beginning at the offset `start`.
    ///
    /// `head` lists the files that earlier backups have written for this partition. The writer appends to those files
    /// if they contain the record at `start`, and if it finds none of them damaged. Otherwise the writer starts new
    /// files.
    pub(crate) fn partition(
        self: Arc<Self>,
        topic: TopicId,
        number: u32,
        head: Option<SavedPartition>,
        start: u64,
    ) -> PartitionWriter {
        lock(&self.state).begun.insert(topic.0);
        let head = head.filter(|head| head.offsets.contains(&start)).map(|mut head| {
            head.offsets.start = start;
            head.files.retain(|file| file.offsets.end > start);
            head
        });
        let is_replaced = |file: &SavedFile| self.replaces_unproven && file.sha256.is_none();
        let mut head = head.filter(|head| !head.files.iter().any(is_replaced));
        if let Some(Err(error)) = head.as_mut().map(|head| self.check(head)) {
            tracing::warn!(error = ?error.to_string(), "the records of a damaged backup are copied again");
            lock(&self.state).damage.push(error);
            head = None;
        }
        PartitionWriter {
            saved: head.unwrap_or(SavedPartition::empty_at(start)),
            directory: self,
            topic,
            number,
            output: None,
            unsynced_bytes: 0,
        }
    }

    /// Reads the files of `head` whose turn it is, and the one to which this run may append. Counts the run.
    fn check(&self, head: &mut SavedPartition) -> Result<(), ArchiveError> {
        let runs = head.runs;
        head.runs = runs.wrapping_add(1);
        for (index, file) in head.files.iter().enumerate() {
            let may_grow = index + 1 == head.files.len() && self.takes_batches(file);
            if may_grow || self.reread.is_due(file, runs) || !self.layout.is_whole(file) {
                let topic = self.topic_name(file.topic);
                reader::check(&self.layout, &topic, file, &Progress::default())
                    .map_err(|damage| damage.error)?;
            }
        }
        Ok(())
    }

    /// Name of a topic in the previous backup, or else its id.
    fn topic_name(&self, id: TopicId) -> String {
        let state = lock(&self.state);
        let mut topics = state.previous.iter().flat_map(|(_, manifest)| &manifest.topics);
        let topic = topics.find(|topic| topic.id == id);
        topic.map_or_else(|| id.0.to_string(), |topic| topic.info.name.clone())
    }

    /// Whether `file` is neither too old nor too large for more batches.
    const fn takes_batches(&self, file: &SavedFile) -> bool {
        file.created_ms.abs_diff(self.taken_ms) < FILE_AGE_MS && file.bytes < FILE_BYTES
    }

    /// Returns the damage that this run has found in the files of earlier backups.
    pub(crate) fn take_damage(&self) -> Vec<ArchiveError> {
        std::mem::take(&mut lock(&self.state).damage)
    }

    /// Completes a backup of `topics` by writing its manifest, and returns the number of the new backup.
    ///
    /// A topic that is in the previous backup but not in `topics` can be carried over unchanged into the new manifest.
    /// `is_carried` decides this by the topic's name.
    pub(crate) fn finish(
        &self,
        mut topics: Vec<SavedTopic>,
        is_carried: impl Fn(&str) -> bool,
        kind: Kind,
    ) -> Result<u64, ArchiveError> {
        let mut state = lock(&self.state);
        let names: BTreeSet<String> = topics.iter().map(|topic| topic.info.name.clone()).collect();
        let earlier = state.previous.iter().flat_map(|(_, manifest)| &manifest.topics);
        topics.extend(
            earlier
                .filter(|topic| !names.contains(&topic.info.name) && is_carried(&topic.info.name))
                .cloned(),
        );
        topics.sort_by(|one, other| one.info.name.cmp(&other.info.name));
        let manifest = Manifest {
            cluster_id: state.heads.cluster_id.clone(),
            topics,
        };
        let number = state.heads.last_backup.saturating_add(1);
        self.sync_names()?;
        self.layout
            .store_manifest(ManifestName { number, kind }, &manifest, self.signer.as_ref())?;
        if kind == Kind::Complete {
            state.heads = heads_of(&manifest);
        } else {
            // Keep the progress of the topics that have failed, but release the files of deleted topics.
            let mut live = state.begun.clone();
            live.extend(manifest.topics.iter().map(|topic| topic.id.0));
            state.heads.topics.retain(|id, _| live.contains(id));
        }
        state.heads.last_backup = number;
        self.layout.store_heads(&state.heads, self.signer.as_ref())?;
        drop(state);
        self.prune()?;
        Ok(number)
    }

    /// Saves the progress in the file `heads`, so that the next run continues after the records that are synced.
    pub(crate) fn store_heads(&self) -> Result<(), ArchiveError> {
        let mut state = lock(&self.state);
        self.sync_names()?;
        self.layout.store_heads(&state.heads, self.signer.as_ref())?;
        state.heads_stored = Instant::now();
        Ok(())
    }

    fn sync_names(&self) -> Result<(), ArchiveError> {
        let dir = self.layout.batches_dir();
        disk::sync_dir(&dir).map_err(ArchiveError::io(&dir))
    }

    /// Deletes the backups beyond the limit `keep`, as [`retention`] decides. Then deletes the batch files that are no
    /// longer needed. A batch file is needed if it is listed in a manifest, or in the progress file `heads`.
    fn prune(&self) -> Result<(), ArchiveError> {
        if let Some(keep) = self.keep {
            let names = self.layout.manifests()?;
            let own = lock(&self.state).own.clone();
            let foreign = self.holders(|topic| !own.contains(&topic.founding_id()))?;
            let mut surplus = retention::surplus(&names, keep, |name| self.layout.manifest(name));
            surplus.retain(|name| !foreign.contains(name));
            for name in surplus {
                let path = self.layout.manifest_path(name);
                disk::remove(&path).map_err(ArchiveError::io(&path))?;
            }
        }
        let mut needed = BTreeSet::new();
        let mut is_any_damaged = false;
        for name in self.layout.manifests()? {
            match self.layout.manifest(name) {
                Ok(manifest) => needed.extend(
                    manifest
                        .topics
                        .iter()
                        .flat_map(SavedTopic::files)
                        .map(SavedFile::name),
                ),
                Err(_) => is_any_damaged = true,
            }
        }
        // While a manifest is damaged, delete no batch files. An operator may replace that manifest with an intact
        // copy, which may refer to any of the files.
        if is_any_damaged {
            return Ok(());
        }
        for partitions in lock(&self.state).heads.topics.values() {
            needed.extend(
                partitions
                    .values()
                    .flat_map(|head| &head.files)
                    .map(SavedFile::name),
            );
        }
        let dir = self.layout.batches_dir();
        let remove_others = || {
            // Sync the deletions of manifests first. Otherwise a deleted manifest could reappear after a crash, when
            // its batch files are already gone.
            disk::sync_dir(&self.layout.root)?;
            let names = disk::names(&dir)?;
            let mut others = names
                .iter()
                .filter(|name| name.ends_with(".batches") && !needed.contains(*name));
            others.try_for_each(|name| {
                let path = dir.join(name);
                let size = File::open(&path).and_then(|file| file.size());
                lock(&self.state).freed_bytes += size.unwrap_or_default();
                disk::remove(&path)
            })
        };
        remove_others().map_err(ArchiveError::io(&dir))
    }

    /// Describes the room in the directory after a run that has written `written_bytes`.
    pub(crate) fn measure(&self, run: &mut BackupRun, written_bytes: u64) {
        let names = self.layout.manifests().unwrap_or_default();
        let versions = names
            .iter()
            .filter(|name| name.kind != Kind::OtherHistory)
            .count();
        run.written_bytes = Some(written_bytes);
        run.growth_bytes = written_bytes.saturating_sub(lock(&self.state).freed_bytes);
        run.versions_left = self.keep.map_or(0, |keep| keep.get().saturating_sub(versions)) as u64;
    }

    fn has_room(&self, bytes: u64) -> bool {
        let free = BackupRun::free_bytes_in(&self.layout.root);
        free.is_none_or(|free| free >= self.raft_bytes.saturating_add(bytes))
    }

    fn check_room(&self, bytes: usize) -> io::Result<()> {
        if self.has_room(bytes as u64) {
            return Ok(());
        }
        let cause = "the disk is full, but for the space that a backup leaves free: a tenth, or 2 GiB";
        Err(io::Error::new(io::ErrorKind::StorageFull, cause))
    }
}

fn check_place(root: &Path) -> Result<(), ArchiveError> {
    if let Some(parent) = root
        .parent()
        .filter(|parent| !parent.as_os_str().is_empty() && !disk::is_dir(parent))
    {
        let missing = io::Error::new(io::ErrorKind::NotFound, "there is no such directory");
        return Err(ArchiveError::io(parent)(missing));
    }
    if NODE_FILES
        .iter()
        .any(|name| disk::exists(&root.join(name)).unwrap_or(false))
    {
        return Err(ArchiveError::OfNode {
            path: root.to_owned(),
        });
    }
    Ok(())
}

fn heads_of(manifest: &Manifest) -> Heads {
    let partitions = |topic: &SavedTopic| {
        let mut partitions = topic.partitions.clone();
        if topic.is_unproven {
            partitions.iter_mut().for_each(SavedPartition::forget_digests);
        }
        (topic.id.0, (0..).zip(partitions).collect())
    };
    Heads {
        cluster_id: manifest.cluster_id.clone(),
        last_backup: 0,
        topics: manifest.topics.iter().map(partitions).collect(),
    }
}

/// Appends the batches of one partition to its files. An error consumes the writer, because a failed sync may have lost
/// writes.
pub(crate) struct PartitionWriter {
    directory: Arc<DirectoryWriter>,
    topic: TopicId,
    number: u32,
    pub(crate) saved: SavedPartition,
    /// The partition's last file. It is open only while it has unsynced writes.
    output: Option<File>,
    unsynced_bytes: usize,
}

impl PartitionWriter {
    pub(crate) fn append(mut self, batches: &[Batch]) -> Result<Self, ArchiveError> {
        let bytes = batches.iter().map(|batch| batch.bytes().len()).sum();
        if let Err(error) = self.directory.check_room(bytes) {
            // Sync the batches written so far, so that the next run continues after them.
            return Err(ArchiveError::io(&self.sync()?.directory.layout.root)(error));
        }
        if let Some(last) = batches.last() {
            self.write(batches, last)
                .map_err(ArchiveError::io(&self.directory.layout.root))?;
        }
        self.unsynced_bytes += bytes;
        match self.unsynced_bytes >= SYNC_BYTES {
            true => self.sync(),
            false => Ok(self),
        }
    }

    pub(crate) fn sync(mut self) -> Result<Self, ArchiveError> {
        if let Some(output) = self.output.take() {
            output
                .sync()
                .map_err(ArchiveError::io(&self.directory.layout.root))?;
        }
        self.unsynced_bytes = 0;
        let mut state = lock(&self.directory.state);
        state
            .heads
            .topics
            .entry(self.topic.0)
            .or_default()
            .insert(self.number, self.saved.clone());
        let is_due = state.heads_stored.elapsed() >= HEADS_INTERVAL;
        drop(state);
        if is_due {
            self.directory.store_heads()?;
        }
        Ok(self)
    }

    fn write(&mut self, batches: &[Batch], last: &Batch) -> io::Result<()> {
        let output = match self.output.take().or_else(|| self.reopen()) {
            Some(output) => output,
            None => self.create()?,
        };
        if let Some(file) = self.saved.files.last_mut() {
            let mut buffer = BufWriter::with_capacity(
                BUFFER_BYTES,
                FileEnd {
                    output: &output,
                    file,
                },
            );
            batches
                .iter()
                .try_for_each(|batch| buffer.write_all(batch.bytes()))?;
            let FileEnd { file, .. } = buffer.into_inner().map_err(io::IntoInnerError::into_error)?;
            file.offsets.end = last.end();
            file.sha256 = file.sha256.as_deref().and_then(Chain::parse).map(|mut chain| {
                batches.iter().for_each(|batch| chain.add(batch.bytes()));
                chain.text()
            });
        }
        self.saved.offsets.end = last.end();
        self.saved.epoch = last.epoch();
        self.saved.time_ms = last.time_ms();
        self.output = Some(output);
        Ok(())
    }

    /// Reopens the partition's last file for appending. Returns `None` if the file is too old or too large to take more
    /// batches.
    ///
    /// Also returns `None` if the file's size differs from the recorded size. Extra bytes may belong to another backup,
    /// and must not be overwritten.
    fn reopen(&self) -> Option<File> {
        let file = self.saved.files.last()?;
        let output = File::change(&self.directory.layout.file_path(file)).ok()?;
        (self.directory.takes_batches(file) && output.size().ok()? == file.bytes).then_some(output)
    }

    fn create(&mut self) -> io::Result<File> {
        let end = self.saved.offsets.end;
        let mut file = SavedFile {
            topic: self.topic,
            partition: self.number,
            offsets: end..end,
            created_ms: self.directory.taken_ms,
            bytes: 0,
            crc32c: 0,
            sha256: Some(Chain::default().text()),
        };
        let output = File::create_new(&self.directory.layout.file_path(&file), MODE)?;
        let header = file.header();
        output.write_all_at(&header, 0)?;
        file.bytes = header.len() as u64;
        file.crc32c = crc32c::crc32c(&header);
        self.saved.files.push(file);
        Ok(output)
    }
}

/// Appends to a backup file, and keeps its recorded size and checksum up to date.
struct FileEnd<'a> {
    output: &'a File,
    file: &'a mut SavedFile,
}

impl Write for FileEnd<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.output.write_all_at(bytes, self.file.bytes)?;
        self.file.bytes += bytes.len() as u64;
        self.file.crc32c = crc32c::crc32c_append(self.file.crc32c, bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
