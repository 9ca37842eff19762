//! `rivven-node reset`: lets a node start as with an empty data directory, without deleting a file.

use std::{
    fs::{self, TryLockError},
    io,
    path::{Path, PathBuf},
};

use clap::Args;
use rivven_cluster::{disk, monitoring::unix_ms, raft::storage::NodeDirError};

use crate::cli::{
    failure::{Failure, not_written},
    output::Output,
};

/// Name prefix of the directory into which a reset moves the node's identity, Raft log and states.
const FORMER: &str = "former-";

/// Directory with the files of a restore that no node has taken over yet.
pub(super) const RESTORED: &str = "restored";

/// Files and directories that tie a data directory to its cluster. A reset moves them aside in this order. An entry
/// `NAME` also covers every `NAME.SUFFIX`.
///
/// The order ensures that a node cannot start from a half-reset directory. A node refuses to start if it has no
/// identity, but still has a Raft log or `founding.*` files (which record how the cluster was formed). So the identity
/// files move first, and the Raft log and the `founding.*` files move last.
const HISTORY: [&str; 21] = [
    RESTORED,
    "identity.json",
    "identity.copy",
    rivven_backup::LOAD_DIR,
    "snapshots",
    "states",
    "state-starts",
    "starts",
    "replicas",
    "holdings",
    "gossip.keys",
    "gossip.sha256",
    "gossip.peers",
    "quic.key",
    "found.order",
    "log.progress",
    "log.journal",
    "founding.next.json",
    "founding.copy",
    "founding.json",
    "log.redb",
];

/// Reset a stopped node, so that it joins the cluster again as if it had lost its disk.
///
/// The command moves the node's identity, Raft log and replicated states to `former-TIME` in the data directory. It
/// deletes no data. Records, certificates, the audit log and files of other programs stay where they are.
///
/// If you run the command as root, it switches to the user who owns the data directory.
#[derive(Clone, Debug, Args)]
pub(crate) struct ResetArgs {
    /// Data directory of the node.
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
}

pub(crate) fn run(ResetArgs { data_dir }: &ResetArgs, out: &mut Output) -> Result<(), Failure> {
    let refused = |error: NodeDirError| Failure::of(&error);
    let failed = |error: io::Error| not_written(data_dir, &error);
    let path = data_dir.clone();
    let all = match disk::names(data_dir) {
        Ok(all) => all,
        Err(source) if source.kind() == io::ErrorKind::NotFound => Vec::new(),
        Err(source) => return Err(refused(NodeDirError::NotReadable { path, source })),
    };
    let names = history_among(&all);
    if names.is_empty() {
        return Err(refused(NodeDirError::Empty { path }));
    }
    let _root_files = super::owner::become_owner(data_dir)?;
    // Lock the lock file directly, instead of opening the data directory as a node would. Opening the directory fails
    // if the node's identity file is damaged.
    let lock = disk::File::update(&data_dir.join("lock"), 0o600).map_err(failed)?;
    match lock.try_lock(false) {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => return Err(refused(NodeDirError::Locked { path })),
        Err(TryLockError::Error(error)) => return Err(failed(error)),
    }
    // Delete the ballast file, which only reserves disk space, because creating the new directory needs a free block.
    // The node creates the ballast again when there is room.
    disk::Ballast::of(data_dir).release(0);
    let former = data_dir.join(format!("{FORMER}{}", unix_ms()));
    move_all(&names, data_dir, &former).map_err(failed)?;
    let mut earlier = Vec::from_iter(all.iter().filter(|name| name.starts_with(FORMER)).cloned());
    earlier.sort();
    let mut text = format!(
        "the identity, the log and the states are in {}; the records have stayed. Start the node under the same id. Keep \
         that directory while it may have writes that the cluster lacks",
        former.display()
    );
    if !earlier.is_empty() {
        text += &format!(
            ". Earlier resets have left {}, which nothing deletes",
            earlier.join(", ")
        );
    }
    out.done(&serde_json::json!({ "former": former, "earlier": earlier }), text);
    Ok(())
}

/// Makes room for the files of a restore. Needs the lock of the directory.
pub(super) fn set_aside_history(data_dir: &Path) -> io::Result<()> {
    let mut names = history_among(&disk::names(data_dir)?);
    names.retain(|name| name != RESTORED);
    match names.is_empty() {
        true => Ok(()),
        false => move_all(&names, data_dir, &data_dir.join(format!("{FORMER}{}", unix_ms()))),
    }
}

/// Returns the entries of `names` that a reset moves aside, in the order in which they are moved.
fn history_among(names: &[String]) -> Vec<String> {
    let forms_of = |known: &'static str| {
        names.iter().filter(move |name| {
            let rest = name.strip_prefix(known);
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
        })
    };
    HISTORY.into_iter().flat_map(forms_of).cloned().collect()
}

fn move_all(names: &[String], from: &Path, to: &Path) -> io::Result<()> {
    disk::create_dir(to)?;
    for name in names {
        fs::rename(from.join(name), to.join(name))?;
        disk::sync_dir(to)?;
        disk::sync_dir(from)?;
    }
    Ok(())
}
