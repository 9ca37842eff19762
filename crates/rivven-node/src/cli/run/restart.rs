//! Restart of a node into whose data directory a backup was restored while it waited for a cluster.

use std::{
    env, io,
    path::{Path, PathBuf},
};

use rivven_types::codes;

use crate::cli::{data_dir::staged, failure::Failure};

/// Way in which a node has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ending {
    Stopped,
    /// The node must start again, to take a restore over.
    Restored,
}

/// Watches the data directory until the node has joined a cluster.
pub(super) struct RestoreWatch {
    data_dir: Option<PathBuf>,
}

impl RestoreWatch {
    pub(super) fn new(data_dir: &Path) -> Self {
        Self {
            data_dir: Some(data_dir.to_owned()),
        }
    }

    /// Whether a restore waits for this node.
    pub(super) fn poll(&mut self) -> bool {
        self.data_dir.take_if(|dir| staged::is_member(dir));
        self.data_dir.as_deref().is_some_and(staged::is_offered)
    }
}

/// Replaces this process with a new run of the program, because the setup of a program runs only once. The process id stays,
/// so that neither systemd nor a container notices. Returns only if that is impossible.
pub(super) fn again() -> Failure {
    let error = env::current_exe().map_or_else(|error| error, |program| replace_process(&program));
    let cause =
        format!("the node has stopped to take over a restored backup, and cannot restart itself: {error}");
    Failure::new(codes::NODE_FAILED, cause).with_remedy("start it again")
}

fn replace_process(program: &Path) -> io::Error {
    cfg_select! {
        unix => {
            use std::os::unix::process::CommandExt as _;

            let mut args = env::args_os();
            let mut command = std::process::Command::new(program);
            command.arg0(args.next().unwrap_or_default()).args(args).exec()
        }
        _ => {
            io::Error::other(format!("this system cannot replace a process with {}", program.display()))
        }
    }
}
