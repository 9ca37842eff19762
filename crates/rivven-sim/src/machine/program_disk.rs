//! [`ProgramDisk`]: the files of a program, which only its running process can change.
//!
//! A simulation cannot stop the tasks of `tokio::spawn`, nor tell whose they are. The disk therefore recognises a
//! process by its paths: the directory of the n-th boot is spelled with `/.` n times. All spellings are equal as paths.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

use rivven_disk::SimulatedFiles;
use rivven_types::{NodeId, internal::lock};
use tokio::task;

use crate::environment::{Environment, panics::REFUSED};

/// Name of the program's directory.
const DIR: &str = "program";

/// Simulated disk of a program. It covers a real directory, which receives the files of `std::fs`.
#[derive(Debug)]
pub(crate) struct ProgramDisk {
    node: NodeId,
    files: SimulatedFiles,
    writers: Arc<Mutex<Writers>>,
}

/// Tasks that may write.
#[derive(Debug, Default)]
struct Writers {
    /// Boot of the process; `None` while the power is off.
    boot: Option<u64>,
    paused: bool,
    /// Whether the scenario is refused too, because it runs code of the program.
    refuses_all: bool,
}

impl ProgramDisk {
    pub(crate) fn new(environment: &Environment, node: NodeId, seed: u64) -> Self {
        let root = environment.scratch.join(format!("node-{node}"));
        if let Err(error) = fs::create_dir_all(root.join(DIR)) {
            environment.violation(format_args!("node {node} has no temporary directory: {error}"));
        }
        let files = SimulatedFiles::mount_at(root.clone(), seed);
        let writers: Arc<Mutex<Writers>> = Arc::default();
        let known = Arc::clone(&writers);
        let scenario = Arc::clone(&environment.scenario);
        files.guard_writes(move |path| {
            let is_scenario = task::try_id().is_some_and(|task| scenario.get() == Some(&task));
            let refusal = lock(&known).refusal(boot_of(&root, path), is_scenario);
            refusal.map_or(Ok(()), |why| {
                Err(io::Error::other(format!("node {node} {why}, so {REFUSED}")))
            })
        });
        Self { node, files, writers }
    }

    /// Admits the process of this boot, and returns its directory.
    pub(crate) fn boot(&self, boot: u64) -> PathBuf {
        *lock(&self.writers) = Writers {
            boot: Some(boot),
            ..Writers::default()
        };
        dir_of(self.files.path(), boot)
    }

    /// Directory of the program, as the scenario uses it.
    pub(crate) fn dir(&self) -> PathBuf {
        self.files.path().join(DIR)
    }

    pub(crate) const fn files(&self) -> &SimulatedFiles {
        &self.files
    }

    pub(crate) fn set_paused(&self, paused: bool) {
        lock(&self.writers).paused = paused;
    }

    pub(crate) fn cut_power(&self) {
        lock(&self.writers).boot = None;
        self.files.cut_power();
    }

    /// Runs code of a process that has ended, such as its destructors, on the caller's task.
    pub(crate) fn refusing_all(&self, code: impl FnOnce()) {
        lock(&self.writers).refuses_all = true;
        code();
        lock(&self.writers).refuses_all = false;
    }

    /// Explanation of the files that the program has written with `std::fs`, if there are any.
    pub(crate) fn real_files(&self) -> Option<String> {
        let entries = fs::read_dir(self.dir()).ok()?;
        let name = entries.flatten().map(|entry| entry.file_name()).min()?;
        Some(format!(
            "node {} has written `{}` with `std::fs`, past the simulated disk: `rivven_disk` does not see it, and no \
             power cut can be simulated for it; write it with `rivven_disk`, which also works on real disks",
            self.node,
            name.display()
        ))
    }
}

impl Writers {
    /// Reason why a task may not write through a path of the boot `of`.
    fn refusal(&self, of: Option<u64>, is_scenario: bool) -> Option<&'static str> {
        match self.boot {
            _ if is_scenario && !self.refuses_all => None,
            None => Some("has lost its power"),
            Some(boot) if of.is_some_and(|of| of != boot) => {
                Some("has restarted since it gave out this path")
            }
            Some(_) => self.paused.then_some("is paused"),
        }
    }
}

fn dir_of(root: &Path, boot: u64) -> PathBuf {
    let mut dir = root.as_os_str().to_owned();
    (0..boot).for_each(|_| dir.push("/."));
    PathBuf::from(dir).join(DIR)
}

/// Boot whose directory `path` begins with; `None` if the program has normalised the path.
fn boot_of(root: &Path, path: &Path) -> Option<u64> {
    let below = path.to_str()?.strip_prefix(root.to_str()?)?;
    let marks = below.split('/').skip(1).take_while(|part| *part == ".").count();
    (marks > 0).then_some(marks as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_directories_of_all_boots_are_equal_and_can_be_told_apart() {
        let root = Path::new("/scratch/.hidden/node-1");
        assert_eq!(dir_of(root, 1), dir_of(root, 12));
        let file = dir_of(root, 12).join("logs/./0");
        assert_eq!(boot_of(root, &file), Some(12));
        assert_eq!(boot_of(root, file.parent().unwrap()), Some(12));
        assert_eq!(boot_of(root, &file.components().collect::<PathBuf>()), None);
    }
}
