//! Owners of files on Unix.

use std::{
    collections::BTreeSet,
    fmt,
    fs::{self, File},
    io,
    os::unix::fs::{MetadataExt as _, fchown},
    path::{Path, PathBuf},
};

use nix::unistd::{Gid, Uid, User, getegid, geteuid, setegid, seteuid};
use rivven_cluster::ClusterConfig;
use rivven_types::codes;
use rustix::fs::{CWD, Dir, Mode, OFlags, openat};

use crate::cli::failure::Failure;

/// User and group of a file.
#[derive(Clone, Copy, Debug)]
struct Owner {
    user: u32,
    group: u32,
}

impl Owner {
    /// Owner of `path`, unless that is root or the file is missing.
    fn of(path: &Path) -> Option<Self> {
        let found = fs::metadata(path).ok().filter(|found| found.uid() != 0)?;
        Some(Self {
            user: found.uid(),
            group: found.gid(),
        })
    }

    /// This owner, if the process can act for it. Warns if the process belongs to a third user.
    fn if_root(self, path: &Path) -> Option<Self> {
        if !geteuid().is_root() && geteuid().as_raw() != self.user {
            let path = path.display();
            tracing::warn!(
                "{path} belongs to {self}, who cannot use files of this user; run the command as root or as {self}"
            );
        }
        geteuid().is_root().then_some(self)
    }
}

impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match User::from_uid(Uid::from_raw(self.user)) {
            Ok(Some(user)) => write!(f, "user {}", user.name),
            Ok(None) | Err(_) => write!(f, "user {}", self.user),
        }
    }
}

/// Lets a process of root continue as the owner of a data directory or store, so that even an interrupted command leaves
/// no file that the node cannot read. If the owner cannot reach the directory by this path, the process stays root, and
/// the result gives the files to the owner when it is dropped.
pub(crate) fn become_owner(data_dir: &Path) -> Result<Option<RootFiles>, Failure> {
    let mut files = ["identity.json", "identity.copy", "format"]
        .into_iter()
        .map(|name| data_dir.join(name));
    let owner = files.find_map(|file| Owner::of(&file)).or_else(|| {
        // Another user may not look into the directory.
        Owner::of(data_dir).filter(|_| !geteuid().is_root())
    });
    let Some(owner) = owner.and_then(|owner| owner.if_root(data_dir)) else {
        return Ok(None);
    };
    let group = Gid::from_raw(owner.group);
    let own_group = getegid();
    let change = || {
        #[cfg(not(target_vendor = "apple"))]
        nix::unistd::setgroups(&[group])?;
        setegid(group)?;
        seteuid(Uid::from_raw(owner.user))?;
        if fs::read_dir(data_dir).is_ok() {
            return Ok(None);
        }
        // The service may reach it by another path, such as a volume of a container.
        seteuid(Uid::from_raw(0))?;
        setegid(own_group)?;
        let dir = data_dir.to_owned();
        nix::Result::Ok(Some(RootFiles { dir, owner }))
    };
    change().map_err(|error| {
        let path = data_dir.display();
        let cause = format!("cannot continue as {owner}, who owns {path}: {error}");
        let remedy = "run the command as that user";
        Failure::new(codes::DATA_DIR_NOT_WRITABLE, cause).with_remedy(remedy)
    })
}

/// Gives `dir` and its content to the user `name`, if root runs the command. Returns whether that user exists.
pub(crate) fn give_to_user(dir: &Path, name: &str) -> Result<bool, Failure> {
    let Ok(Some(user)) = User::from_name(name) else {
        return Ok(false);
    };
    let owner = Owner {
        user: user.uid.as_raw(),
        group: user.gid.as_raw(),
    };
    if geteuid().is_root() {
        give(CWD, dir, owner).map_err(|error| dir_not_given(dir, owner, &error))?;
    }
    give_content(dir).map(|()| true)
}

/// Gives the files of root in `dir` to the owner of `dir`, if root runs the command.
pub(crate) fn give_content(dir: &Path) -> Result<(), Failure> {
    let Some(owner) = Owner::of(dir).filter(|_| geteuid().is_root()) else {
        return Ok(());
    };
    let given = entries(dir).iter().try_for_each(|path| give(CWD, path, owner));
    given.map_err(|error| dir_not_given(dir, owner, &error))
}

fn dir_not_given(dir: &Path, owner: Owner, error: &io::Error) -> Failure {
    let cause = format!("cannot give the files in {} to {owner}: {error}", dir.display());
    Failure::new(codes::FILE_NOT_WRITTEN, cause).with_remedy("do that with `chown -R`")
}

/// Files of a node that root may have written, also in an earlier command that was interrupted. Given to their owner on
/// drop.
#[derive(Debug)]
pub(crate) struct RootFiles {
    dir: PathBuf,
    owner: Owner,
}

impl Drop for RootFiles {
    fn drop(&mut self) {
        let Self { dir, owner } = self;
        // The directory may hold files of other programs.
        let is_of_node = |path: &PathBuf| {
            let name = path.file_name().and_then(|name| name.to_str()?.split('.').next());
            matches!(name, Some("audit" | "founding" | "identity" | "lock" | "log"))
        };
        for path in entries(dir).into_iter().filter(is_of_node) {
            if let Err(error) = give(CWD, &path, *owner) {
                tracing::warn!(
                    "cannot give {} to {owner}: {error}; do that with `chown`",
                    path.display()
                );
            }
        }
    }
}

/// Gives the files that a restore by root creates to the user of the service. The restore itself stays root, to read a
/// backup that only root may read.
#[derive(Debug)]
pub(crate) struct Handover {
    owner: Option<Owner>,
    /// Directories in which the restore creates files, with their earlier content.
    dirs: Vec<(PathBuf, BTreeSet<PathBuf>)>,
    /// Paths that did not exist.
    missing: Vec<PathBuf>,
}

impl Handover {
    /// Notes the files that exist. The user of the service is the owner of the data directory, else of the certificates.
    pub(crate) fn before_restore(config: &ClusterConfig) -> Self {
        let dirs: Vec<PathBuf> = [&config.data_dir, &config.tls_dir]
            .into_iter()
            .flatten()
            .cloned()
            .collect();
        let owner = dirs.iter().find_map(|dir| Some((Owner::of(dir)?, dir)));
        let paths = dirs.iter().chain(&config.audit.file);
        let missing = paths.filter_map(|path| path.ancestors().take_while(|path| is_missing(path)).last());
        Self {
            owner: owner.and_then(|(owner, dir)| owner.if_root(dir)),
            missing: missing.map(Path::to_owned).collect(),
            dirs: dirs.into_iter().map(|dir| (dir.clone(), entries(&dir))).collect(),
        }
    }

    /// Whether `path` belongs to the user of the service. Also true if that is not known to differ from this process's user.
    pub(crate) fn is_of_service(&self, path: &Path) -> bool {
        self.owner
            .is_none_or(|service| Owner::of(path).is_some_and(|found| found.user == service.user))
    }

    /// Changes the owner of a new directory and its content, which a running node is about to see.
    pub(crate) fn give_now(&self, dir: &Path) -> Result<(), Failure> {
        let Some(owner) = self.owner else {
            return Ok(());
        };
        give(CWD, dir, owner).map_err(|error| not_given(owner, &error))
    }

    /// Changes the owner of all new files, and returns it.
    pub(crate) fn finish(self) -> Result<Option<String>, Failure> {
        let Some(owner) = self.owner else {
            return Ok(None);
        };
        let mut new: BTreeSet<PathBuf> = self
            .missing
            .into_iter()
            .filter(|path| !is_missing(path))
            .collect();
        for (dir, before) in &self.dirs {
            // A repeated restore replaces the files of the interrupted one, under the same names.
            let inside = dir.join("restore.partial");
            let is_replaced = before.contains(&inside) && is_missing(&inside);
            let is_new =
                |path: &PathBuf| !before.contains(path) || (is_replaced && !path.ends_with("lost+found"));
            new.extend(entries(dir).into_iter().filter(is_new));
        }
        // The node must be able to create files in a mount point that root has just mounted.
        let restored = self
            .dirs
            .first()
            .map(|(dir, _)| dir)
            .filter(|dir| new.contains(&dir.join("identity.json")));
        let given = new
            .iter()
            .try_for_each(|path| give(CWD, path, owner))
            .and_then(|()| match restored {
                Some(dir) if Owner::of(dir).is_none() => {
                    std::os::unix::fs::chown(dir, Some(owner.user), None)
                }
                Some(_) | None => Ok(()),
            });
        given.map_err(|error| not_given(owner, &error))?;
        Ok(Some(owner.to_string()))
    }
}

fn not_given(owner: Owner, error: &io::Error) -> Failure {
    let cause = format!("cannot give the restored files to {owner}: {error}");
    Failure::new(codes::DATA_DIR_NOT_WRITABLE, cause).with_remedy("do that with `chown -R`")
}

fn is_missing(path: &Path) -> bool {
    !path.as_os_str().is_empty() && path.symlink_metadata().is_err()
}

fn entries(dir: &Path) -> BTreeSet<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.map(|entry| entry.path()).collect()
}

/// Gives a file of root, or a directory with its content, to `owner`. Follows no link, because `owner` could have
/// placed one to a file of the system.
fn give(parent: impl std::os::fd::AsFd, name: impl rustix::path::Arg, owner: Owner) -> io::Result<()> {
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = match openat(parent, name, flags, Mode::empty()) {
        // A running node may have removed the file.
        Err(rustix::io::Errno::LOOP | rustix::io::Errno::NOENT) => return Ok(()),
        opened => File::from(opened?),
    };
    let found = file.metadata()?;
    if found.uid() != 0 || !(found.is_dir() || (found.is_file() && found.nlink() == 1)) {
        return Ok(());
    }
    if found.is_dir() {
        for entry in Dir::read_from(&file)? {
            let entry = entry?;
            if ![c".", c".."].contains(&entry.file_name()) {
                give(std::os::fd::AsFd::as_fd(&file), entry.file_name(), owner)?;
            }
        }
    }
    fchown(&file, Some(owner.user), Some(owner.group))?;
    file.sync_all()
}
