//! [`Damage`]: what a failing disk does to a file.

use std::{
    io::{self, ErrorKind},
    path::{Path, PathBuf},
};

use rivven_disk::File;

use crate::rng::Chance;

/// Size of a page in bytes.
const PAGE: usize = 4_096;

/// Kind of damage to a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Damage {
    /// One bit is inverted.
    FlippedBit,
    /// A page of 4 KiB reads as zeroes.
    ZeroedPage,
    /// The end of the file is missing.
    CutFile,
    /// The file is missing.
    DeletedFile,
    /// Reads of a page of 4 KiB fail with `EIO`, as at a bad sector.
    UnreadablePage,
}

impl Damage {
    /// Kinds that random faults draw from.
    pub(crate) const ALL: [Self; 4] = [
        Self::FlippedBit,
        Self::ZeroedPage,
        Self::CutFile,
        Self::DeletedFile,
    ];

    /// Damages a random file in one of `dirs` durably, and returns the place. Pages of zeroes are spared: most of a
    /// log's files is such reserved space.
    pub(crate) fn apply(
        self,
        dirs: &[PathBuf],
        chance: &mut Chance,
        make_unreadable: impl Fn(&Path, u64) -> io::Result<()>,
    ) -> io::Result<String> {
        let mut files = Vec::new();
        for dir in dirs {
            let names = rivven_disk::names(dir).unwrap_or_default();
            files.extend(names.into_iter().map(|name| (dir, name)));
        }
        chance.shuffle(&mut files);
        for (dir, name) in files {
            let path = dir.join(&name);
            let bytes = match rescue(&path) {
                Err(error) if error.kind() == ErrorKind::IsADirectory => continue,
                bytes => bytes?,
            };
            let pages = (0_u64..).step_by(PAGE).zip(bytes.chunks(PAGE));
            let used: Vec<_> = pages.filter(|(_, page)| *page != [0; PAGE]).collect();
            let Some(&(start, page)) = chance.pick(&used) else {
                continue;
            };
            let file = File::change(&path)?;
            let at = start + chance.below(page.len() as u64);
            match self {
                Self::FlippedBit => {
                    let mut byte = [0];
                    file.read_exact_at(&mut byte, at)?;
                    file.write_all_at(&byte.map(|byte| byte ^ 1 << chance.below(8)), at)?;
                }
                Self::ZeroedPage => file.write_all_at(&vec![0; page.len()], start)?,
                Self::CutFile => file.set_len(at)?,
                Self::DeletedFile => rivven_disk::remove(&path)?,
                Self::UnreadablePage => make_unreadable(&path, at)?,
            }
            file.sync()?;
            rivven_disk::sync_dir(dir)?;
            return Ok(format!("{name} at byte {at} of {}", bytes.len()));
        }
        Err(io::Error::other("it has written none yet"))
    }
}

/// Content of a file, with zeroes for the pages that cannot be read, as a rescue tool copies it.
pub(crate) fn rescue(path: &Path) -> io::Result<Vec<u8>> {
    let file = File::open(path)?;
    let mut bytes = vec![0; usize::try_from(file.size()?).map_err(io::Error::other)?];
    for (at, page) in (0..).step_by(PAGE).zip(bytes.chunks_mut(PAGE)) {
        match file.read_exact_at(page, at) {
            Err(error) if rivven_disk::is_unreadable(&error) => page.fill(0),
            read => read?,
        }
    }
    Ok(bytes)
}

/// Writes the cache of all files in `dirs` to their disk, as the kernel does after a process was killed.
pub(crate) fn write_back(dirs: &[PathBuf]) {
    for dir in dirs {
        for name in rivven_disk::names(dir).unwrap_or_default() {
            // Fails for a directory, and if the power fails first.
            drop(File::change(&dir.join(name)).and_then(|file| file.sync()));
        }
    }
}

#[cfg(test)]
mod tests {
    use rivven_disk::SimulatedFiles;

    use super::*;

    #[test]
    fn every_damage_changes_used_bytes_and_survives_a_power_cut() {
        let intact = [vec![0; 8 * PAGE], vec![7; PAGE], vec![0; 8 * PAGE]].concat();
        let used = 8 * PAGE..9 * PAGE;
        for (seed, damage) in (0..).zip(Damage::ALL.into_iter().chain([Damage::UnreadablePage])) {
            let disk = SimulatedFiles::mount(seed);
            let dirs = [disk.path().to_path_buf()];
            let path = disk.path().join("log");
            let mut chance = Chance::new(seed, 0);
            let make_unreadable = |path: &Path, at| disk.make_unreadable(path, at);
            damage.apply(&dirs, &mut chance, make_unreadable).unwrap_err();
            rivven_disk::replace(&path, &intact, 0o600).unwrap();
            damage.apply(&dirs, &mut chance, make_unreadable).unwrap();
            disk.cut_power();
            let left = rivven_disk::read(&path, u64::MAX).unwrap_or_default();
            assert!(left.get(used.clone()) != intact.get(used.clone()), "{damage:?}");
        }
    }
}
