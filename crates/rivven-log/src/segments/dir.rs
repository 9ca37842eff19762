//! [`Dir`]: the files of one replica, and their names.

use std::{
    fmt,
    io::{self, ErrorKind},
    path::{Path, PathBuf},
    sync::{Arc, Mutex, atomic::Ordering::Relaxed},
};

use rivven_cluster::{
    TopicId,
    disk::{self, Ballast, File, Space},
};

use super::{
    frame::Point,
    hidden_limit::HiddenLimit,
    open_files::{OpenFiles, Pinned},
    reserve::Reserve,
};
use crate::store::Key;

/// Mode of all files.
pub(super) const MODE: u32 = 0o600;

/// Suffix of the empty file that marks which replica owns a directory. The file's name begins with the original name of
/// the directory.
const MARK: &str = ".replica";

/// Written to the lock file of a store whose directory was moved away while in use. The node has continued in a new
/// directory, so the moved store lacks later records.
const LEFT_BEHIND: &[u8] = b"incomplete\n";

/// Size of a store's ballast file. Releasing the ballast gives the store room to free space, even after other programs
/// have used up its reserve.
const BALLAST_BYTES: u64 = 4 << 20;

/// Directory of a store, with the resources that its replicas share.
#[derive(Debug)]
pub(super) struct Root {
    path: PathBuf,
    lock: File,
    files: OpenFiles<(Key, Name)>,
    pub(super) reserve: Reserve,
    pub(super) hidden_limit: HiddenLimit,
    /// Held while a segment is split on a nearly full disk, so that concurrent splits do not compete for the free
    /// space.
    pub(super) splitting: Mutex<()>,
}

impl Root {
    pub(super) fn new(path: PathBuf, lock: File) -> Self {
        Self {
            path,
            lock,
            files: OpenFiles::new(disk::max_open_files()),
            reserve: Reserve::default(),
            hidden_limit: HiddenLimit::default(),
            splitting: Mutex::default(),
        }
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Space that the store can use on its disk, if it is known.
    pub(super) fn space(&self) -> Option<Space> {
        let reported = disk::space(&self.path).ok()?;
        let reserve = self.reserve.bytes(reported.size);
        let space = self.hidden_limit.space(&self.path, reported, reserve);
        (self.reserve.has_hidden_limit).store(self.hidden_limit.is_found(), Relaxed);
        Some(space)
    }

    /// Creates the ballast, or restores it after a release, if the disk has room.
    pub(super) fn hold_ballast(&self) {
        if self.check_place().is_ok()
            && let Err(error) = Ballast::of(&self.path).hold(BALLAST_BYTES)
        {
            tracing::debug!(%error, "the store has no ballast");
        }
    }

    /// Releases the ballast if the disk has less free space than the ballast's size. Returns whether space was freed.
    pub(super) fn release_ballast(&self) -> bool {
        self.space().is_some_and(|space| space.free < BALLAST_BYTES) && self.delete_ballast()
    }

    fn delete_ballast(&self) -> bool {
        self.hidden_limit.expire();
        Ballast::of(&self.path).release(0)
    }

    /// Runs a write without which the store cannot go on. If the disk is full, releases the ballast and runs the write
    /// again.
    pub(super) fn write_essential<T>(&self, mut write: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        match write() {
            Err(error) if disk::is_full(&error) && self.delete_ballast() => write(),
            written => written,
        }
    }

    /// Whether the state file or an open segment of a replica is no longer at its path.
    pub(super) fn has_lost_files(&self, replica: Key) -> bool {
        let path = |name: Name| self.path_of(replica).join(name.to_string());
        let open = self
            .files
            .among((replica, Name::State)..=(replica, Name::Segment(Point::MAX)));
        self.check_place().is_err()
            || matches!(disk::exists(&path(Name::State)), Ok(false))
            || open
                .iter()
                .any(|((_, name), file)| matches!(file.is_at(&path(*name)), Ok(false)))
    }

    /// Checks that no other store has replaced this store's directory. Only a restart of the node can verify who owns
    /// such a store.
    pub(super) fn check_place(&self) -> io::Result<()> {
        if self.lock.is_replaced_at(&self.path.join("lock")) {
            let path = self.path.display();
            return Err(io::Error::other(format!(
                "{path} was replaced while it was in use; restart the node"
            )));
        }
        Ok(())
    }

    /// Prepares the store's directory for new files.
    ///
    /// If the directory was moved or unmounted, creates a new directory. It also marks the old directory as incomplete,
    /// through the lock file that is still open there.
    pub(super) fn prepare(&self) -> io::Result<()> {
        self.check_place()?;
        if matches!(self.lock.is_at(&self.path.join("lock")), Ok(false)) {
            let noted = (self.lock.write_all_at(LEFT_BEHIND, 0)).and_then(|()| self.lock.sync_data());
            if let Err(error) = noted {
                tracing::debug!(%error, "cannot mark the former directory of the store");
            }
            disk::create_dir(&self.path)?;
        }
        Ok(())
    }

    /// Marks all replicas as incomplete if this directory was moved away during its last use, while the node continued
    /// in another directory.
    pub(super) fn mark_if_left_behind(&self) -> io::Result<()> {
        if self.lock.size()? != LEFT_BEHIND.len() as u64 {
            return Ok(());
        }
        tracing::warn!(path = %self.path.display(), "the store was away while it was in use, and may lack later records");
        self.write_essential(|| set_all_incomplete(&self.path))?;
        self.write_essential(|| self.lock.set_len(0))?;
        self.lock.sync_data()
    }

    pub(super) fn path_of(&self, (topic, partition): Key) -> PathBuf {
        self.path.join(format!("{}-{partition}", topic.0))
    }

    /// Replicas that have a directory, which may be empty.
    pub(super) fn replicas(&self) -> io::Result<Vec<Key>> {
        let parse = |name: &String| {
            let (topic, partition) = name.split_once('-')?;
            Some((TopicId(topic.parse().ok()?), partition.parse().ok()?))
        };
        Ok(disk::names(&self.path)?.iter().filter_map(parse).collect())
    }
}

impl Drop for Root {
    fn drop(&mut self) {
        drop(self.lock.unlock());
    }
}

/// Name of a file of a replica. A segment is named by its start, so the names alone give the size of every segment but
/// the last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Name {
    State,
    Checkpoint,
    /// Copy of the end of a segment, until it becomes a segment of its own.
    Split,
    Segment(Point),
    Index(Point),
}

impl Name {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let Some((start, extension)) = text.split_once('.') else {
            let names = [Self::State, Self::Checkpoint, Self::Split];
            return names.into_iter().find(|name| name.to_string() == text);
        };
        let (offset, position) = start.split_once('-')?;
        let start = Point {
            offset: offset.parse().ok()?,
            position: position.parse().ok()?,
        };
        match extension {
            "log" => Some(Self::Segment(start)),
            "index" => Some(Self::Index(start)),
            _ => None,
        }
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::State => f.write_str("state"),
            Self::Checkpoint => f.write_str("checkpoint"),
            Self::Split => f.write_str("split"),
            Self::Segment(start) => write!(f, "{:020}-{:020}.log", start.offset, start.position),
            Self::Index(start) => write!(f, "{:020}-{:020}.index", start.offset, start.position),
        }
    }
}

/// Directory of one replica, which need not exist.
#[derive(Debug)]
pub(super) struct Dir {
    root: Arc<Root>,
    replica: Key,
    path: PathBuf,
}

impl Dir {
    pub(super) fn new(root: Arc<Root>, replica: Key) -> Self {
        let path = root.path_of(replica);
        Self { root, replica, path }
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn root(&self) -> &Arc<Root> {
        &self.root
    }

    pub(super) fn path_of(&self, name: Name) -> PathBuf {
        self.path.join(name.to_string())
    }

    /// Checks that paths still lead to the files of this store.
    pub(super) fn check_place(&self) -> io::Result<()> {
        self.root.check_place()
    }

    /// Creates the directory, unless it exists.
    pub(super) fn prepare(&self) -> io::Result<()> {
        self.root.prepare()?;
        disk::create_dir(&self.path)
    }

    /// Marks the directory as owned by this replica. The next sync of the directory makes the mark durable.
    pub(super) fn mark(&self) -> io::Result<()> {
        let (topic, partition) = self.replica;
        let name = format!("{}-{partition}{MARK}", topic.0);
        File::update(&self.path.join(name), MODE).map(drop)
    }

    /// Checks that the directory is not a renamed or copied directory of another replica. Returns whether it has a
    /// mark.
    pub(super) fn check_mark(&self) -> io::Result<bool> {
        // An error can be ignored here, because the caller lists the directory again.
        let names = disk::names(&self.path).unwrap_or_default();
        let mut marks = names.iter().filter_map(|name| name.strip_suffix(MARK));
        match marks.clone().find(|mark| !self.path.ends_with(mark)) {
            None => Ok(marks.next().is_some()),
            Some(other) => Err(io::Error::other(format!(
                "{} has the files of replica {other}; move them away, and put back its own if they exist",
                self.path.display()
            ))),
        }
    }

    /// Lists the replica's files in sorted order. Skips temporary files and unknown names.
    pub(super) fn names(&self) -> io::Result<Vec<Name>> {
        self.check_place()?;
        let texts = match disk::names(&self.path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            texts => texts?,
        };
        let mut names: Vec<_> = texts.iter().filter_map(|text| Name::parse(text)).collect();
        names.sort_unstable();
        Ok(names)
    }

    /// Opens a file to read and write it. A missing index is created; any other missing file is damage.
    pub(super) fn file(&self, name: Name) -> io::Result<Arc<File>> {
        self.root.files.get((self.replica, name), || {
            self.check_place()?;
            match name {
                Name::Index(_) => File::update(&self.path_of(name), MODE),
                Name::State | Name::Checkpoint | Name::Split | Name::Segment(_) => {
                    File::change(&self.path_of(name)).map_err(|error| self.missing(name, error))
                }
            }
        })
    }

    /// Reads up to `most` bytes of a file that must exist.
    pub(super) fn read(&self, name: Name, most: u64) -> io::Result<Vec<u8>> {
        disk::read(&self.path_of(name), most).map_err(|error| self.missing(name, error))
    }

    /// Creates an empty file with a durable name. An existing file is replaced, because its name may not be durable.
    pub(super) fn create(&self, name: Name) -> io::Result<Arc<File>> {
        self.remove(name)?;
        let create = || File::create_new(&self.path_of(name), MODE);
        let file = self.root.files.get((self.replica, name), create)?;
        disk::sync_dir(&self.path)?;
        Ok(file)
    }

    /// Durably removes the files in `names`. Missing files are ignored.
    pub(super) fn remove_all(&self, names: &[Name]) -> io::Result<()> {
        if names.is_empty() {
            return Ok(());
        }
        names.iter().try_for_each(|name| self.remove(*name))?;
        disk::sync_dir(&self.path)
    }

    /// Durably removes all files of the replica. The state file is removed last.
    pub(super) fn delete(&self) -> io::Result<()> {
        self.check_place()?;
        self.close_files();
        let names = match disk::names(&self.path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            names => names?,
        };
        for name in names.iter().filter(|name| Name::parse(name) != Some(Name::State)) {
            disk::remove(&self.path.join(name))?;
        }
        renew_names(&self.path)?;
        self.remove_all(&[Name::State])?;
        // An empty directory is equivalent to a missing directory, so an error does no harm.
        drop(disk::remove_dir(&self.path));
        Ok(())
    }

    /// Keeps a written file open until it is synced. Returns `None` if too many files are pinned already.
    pub(super) fn pin(&self, file: &Arc<File>) -> Option<Pinned> {
        self.root.files.pin(file)
    }

    /// Checks that the disk has room for `bytes` above its reserve.
    pub(super) fn claim(&self, bytes: u64) -> io::Result<()> {
        self.root.reserve.claim(bytes, || self.root.space())
    }

    pub(super) fn damage(&self, name: Name, at: u64, cause: impl fmt::Display) -> io::Error {
        let path = self.path_of(name);
        let message = format!("{} is damaged at byte {at}: {cause}", path.display());
        io::Error::new(ErrorKind::InvalidData, message)
    }

    /// Removes a file if it exists. The removal is not synced, so the file may reappear after a power cut.
    pub(super) fn remove(&self, name: Name) -> io::Result<()> {
        self.check_place()?;
        let key = (self.replica, name);
        self.root.files.close(key..=key);
        disk::remove(&self.path_of(name))
    }

    fn missing(&self, name: Name, error: io::Error) -> io::Error {
        if error.kind() == ErrorKind::NotFound {
            return self.damage(name, 0, "the file is missing");
        }
        if disk::is_unreadable(&error) {
            return self.damage(name, 0, error);
        }
        io::Error::new(error.kind(), format!("{}: {error}", self.path_of(name).display()))
    }

    fn close_files(&self) {
        let first = Name::State;
        let last = Name::Index(Point::MAX);
        (self.root.files).close((self.replica, first)..=(self.replica, last));
    }
}

impl Drop for Dir {
    fn drop(&mut self) {
        self.close_files();
    }
}

/// Writes or removes the mark that tells the next start of the node that a replica may have lost its end.
pub(crate) fn set_incomplete(dir: &Path, (topic, partition): Key, is_so: bool) -> io::Result<()> {
    let mark = dir.join(format!("{}-{partition}.incomplete", topic.0));
    if is_so {
        disk::replace(&mark, b"", MODE)
    } else {
        disk::remove(&mark)
    }
}

/// Marks all replicas of a store as possibly incomplete, including replicas that have no files left.
pub(super) fn set_all_incomplete(dir: &Path) -> io::Result<()> {
    disk::replace(&dir.join("all.incomplete"), b"", MODE)
}

/// Whether a replica is marked as possibly incomplete, by its own mark or by the mark for the whole store.
pub(crate) fn is_incomplete(dir: &Path, (topic, partition): Key) -> io::Result<bool> {
    let has_mark = |name: &str| disk::exists(&dir.join(format!("{name}.incomplete")));
    Ok(has_mark("all")? || has_mark(&format!("{}-{partition}", topic.0))?)
}

/// Calls [`disk::renew_names`], which needs free space. On a full disk, falls back to a plain sync of the directory,
/// because otherwise no file could be removed.
pub(super) fn renew_names(dir: &Path) -> io::Result<()> {
    match disk::renew_names(dir) {
        Err(error) if disk::is_full(&error) => disk::sync_dir(dir),
        other => other,
    }
}

/// Ignores the error of a full disk, for a write that is not essential.
pub(super) fn unless_full(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if disk::is_full(&error) => Ok(()),
        other => other,
    }
}
