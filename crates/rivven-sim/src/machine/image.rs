//! [`Image`]: a copy of a [`Volume`]. Simulations use it to imitate an operator who puts files in the wrong place.

use std::{
    collections::BTreeMap,
    fmt, io,
    path::{Path, PathBuf},
};

use crate::damage::rescue;

/// Files of a machine that are mounted, copied or lost together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Volume {
    /// Data directory of the node, with its Raft log.
    DataDir,
    /// Directory of the program, [`Node::dir`](crate::Node::dir).
    Program,
}

/// Files of a [`Volume`] at one moment, from [`Host::copy`](crate::Host::copy). The default is an empty volume.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Image(Vec<Tree>);

/// Entries of a directory by name.
type Tree = BTreeMap<String, Entry>;

#[derive(Clone, PartialEq, Eq)]
enum Entry {
    File(Vec<u8>),
    Dir(Tree),
}

impl fmt::Debug for Image {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list()
            .entries(self.0.iter().flat_map(Tree::keys))
            .finish()
    }
}

impl Image {
    /// Reads the directories of a volume.
    pub(crate) fn read(dirs: &[PathBuf]) -> io::Result<Self> {
        let trees = dirs.iter().map(|dir| read(dir));
        trees.collect::<io::Result<_>>().map(Self)
    }

    /// Replaces the content of the directories of a volume, durably.
    pub(crate) fn write(&self, dirs: &[PathBuf]) -> io::Result<()> {
        for (index, dir) in dirs.iter().enumerate() {
            clear(dir, &read(dir)?)?;
            write(dir, self.0.get(index).unwrap_or(&Tree::new()))?;
        }
        Ok(())
    }

    /// Moves the files of all directories of this copy into a single directory. That is the layout on a real machine,
    /// whereas a simulated node keeps its Raft log in a separate directory.
    pub(crate) fn merged(self) -> Self {
        Self(vec![self.0.into_iter().flatten().collect()])
    }

    /// Reverts [`Self::merged`] by moving the files of the Raft log to a separate directory. A simulated node keeps its
    /// Raft log on a separate disk.
    pub(crate) fn split(self, volume: Volume) -> Self {
        let is_log = |(name, _): &(String, Entry)| volume == Volume::DataDir && name.starts_with("log.");
        let (log, rest) = self.0.into_iter().flatten().partition(is_log);
        Self(vec![rest, log])
    }
}

fn read(dir: &Path) -> io::Result<Tree> {
    if !rivven_disk::is_dir(dir) {
        return Ok(Tree::new());
    }
    let entry = |name: String| {
        let path = dir.join(&name);
        let entry = match rivven_disk::is_dir(&path) {
            true => Entry::Dir(read(&path)?),
            false => Entry::File(rescue(&path)?),
        };
        Ok((name, entry))
    };
    rivven_disk::names(dir)?.into_iter().map(entry).collect()
}

fn clear(dir: &Path, tree: &Tree) -> io::Result<()> {
    for (name, entry) in tree {
        let path = dir.join(name);
        match entry {
            Entry::File(_) => rivven_disk::remove(&path)?,
            Entry::Dir(tree) => {
                clear(&path, tree)?;
                rivven_disk::remove_dir(&path)?;
            }
        }
    }
    Ok(())
}

fn write(dir: &Path, tree: &Tree) -> io::Result<()> {
    rivven_disk::create_dir(dir)?;
    for (name, entry) in tree {
        match entry {
            Entry::File(bytes) => {
                let file = rivven_disk::File::create_new(&dir.join(name), 0o600)?;
                file.write_all_at(bytes, 0)?;
                file.sync()?;
            }
            Entry::Dir(tree) => write(&dir.join(name), tree)?,
        }
    }
    rivven_disk::sync_dir(dir)
}

#[cfg(test)]
mod tests {
    use rivven_disk::SimulatedFiles;

    use super::*;

    #[test]
    fn an_image_replaces_all_files_and_survives_a_power_cut() {
        let disk = SimulatedFiles::mount(1);
        let dirs = [disk.path().join("data")];
        let put = |dir: &str, bytes: &[u8]| {
            rivven_disk::create_dir(&dirs[0].join(dir)).unwrap();
            rivven_disk::replace(&dirs[0].join(dir).join("file"), bytes, 0o600).unwrap();
        };
        put("a/b", b"old");
        let old = Image::read(&dirs).unwrap();
        put("a/b", b"new");
        put("c", b"new");
        assert_ne!(Image::read(&dirs).unwrap(), old);
        Image::default().write(&dirs).unwrap();
        disk.cut_power();
        assert_eq!(rivven_disk::names(&dirs[0]).unwrap(), [""; 0]);
        old.write(&dirs).unwrap();
        disk.cut_power();
        assert_eq!(Image::read(&dirs).unwrap(), old);
    }
}
