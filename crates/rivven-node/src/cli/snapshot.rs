//! `rivven-node snapshot`: saves and verifies backups, and restores them as a new cluster.

mod pipe;
pub(crate) mod recover;
pub(crate) mod source;
pub(crate) mod target;

use std::{
    collections::BTreeMap,
    ffi::OsString,
    fs,
    io::{self, Write as _},
    path::{Path, PathBuf},
};

use clap::{Args, Subcommand};
use rivven_cluster::{
    disk,
    identity::date_text,
    lifecycle::BackupRun,
    offline::{self, BackupReport, MemberEntry, Refounding, Signer},
};
use rivven_types::codes;
use serde::Serialize;
use tempfile::NamedTempFile;

use self::{
    source::SourceArgs,
    target::{EARLIER_AUTHORITY, Target, origin_warning},
};
use super::{
    args::origin::OriginArgs,
    backup::proof::ProofArgs,
    failure::{Failure, not_written},
    output::{Output, printable, progress::Progress},
    paths::{directory, is_standard},
    runtime::block_on,
};

#[derive(Debug, Subcommand)]
pub(crate) enum SnapshotCommand {
    /// Save the keys, states and metadata of a running cluster to a file, and verify the file.
    ///
    /// The file contains all values unencrypted, including recently deleted ones. It contains no TLS files. It also
    /// lacks the records of topics, which `records save` backs up. The cluster keeps running.
    Save {
        /// File to write, or - for standard output.
        file: PathBuf,
        /// Replace an existing file.
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        source: SourceArgs,
    },
    /// Read a whole backup, verify its checksums, and show its contents.
    Verify {
        /// Backup to read, or - for standard input.
        file: PathBuf,
        #[command(flatten)]
        origin: OriginArgs,
    },
    /// Create a NEW cluster of one node from a backup. The new cluster has a different id, so it needs new
    /// certificates, unless you give --keep-certificates.
    ///
    /// Create the certificates with `rivven-node cert init` before you restore, and name the old authority with --ca. After the restore, start the node,
    /// which leads alone. Then start the other nodes with empty data directories and the new certificates, so that they
    /// join. Nodes of the old cluster cannot join.
    ///
    /// If you run the command as root, the restored files get the same owner as the data directory. If that directory
    /// is missing or belongs to root, they get the same owner as the directory of the certificates.
    Restore(RestoreArgs),
}

#[derive(Clone, Debug, Args)]
pub(crate) struct RestoreArgs {
    /// Backup to restore, or - for standard input.
    file: PathBuf,
    /// Configuration file (YAML) of the first node of the new cluster.
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
    /// Directory with the new cluster's ca.pem, and this node's node.pem and node.key. It must be outside the data
    /// directory. Default: the directory that the configuration names.
    #[arg(long, value_name = "DIR")]
    tls_dir: Option<PathBuf>,
    /// Directory for all data of the node. It must be empty or not exist, and may be a mount point. Default:
    /// ./rivven-data/ID.
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Restore in place of the lost cluster, so that all its certificates stay valid.
    #[arg(long)]
    keep_certificates: bool,
    #[command(flatten)]
    proof: ProofArgs,
}

pub(crate) fn run(command: SnapshotCommand, out: &mut Output) -> Result<(), Failure> {
    match command {
        SnapshotCommand::Save { file, source, .. } if is_standard(&file) => pipe::save(&source),
        SnapshotCommand::Save { file, force, source } => save(&file, force, &source, out),
        SnapshotCommand::Verify { file, origin } => {
            let report = pipe::read_backup(&file, pipe::temporary_file, |path| Ok(origin.verify(path)?))?;
            show(&file, &report, out);
            Ok(())
        }
        SnapshotCommand::Restore(args) => restore(args, out),
    }
}

fn save(file: &Path, force: bool, source: &SourceArgs, out: &mut Output) -> Result<(), Failure> {
    let exists = |file: &Path| {
        let cause = format!("{} exists", file.display());
        let remedy = "choose another name, or replace it with --force";
        Failure::new(codes::FILE_EXISTS, cause).with_remedy(remedy)
    };
    if !force && file.exists() {
        return Err(exists(file));
    }
    if file.exists() && !file.is_file() {
        // Renaming a file over a device or a pipe would remove it.
        let cause = format!("{} is not a regular file", file.display());
        let remedy = "name a file to write the backup to, or - for standard output";
        return Err(Failure::new(codes::WRONG_USAGE, cause).with_remedy(remedy));
    }
    source.check_volume(directory(file))?;
    let mut partial = partial_file(file)?;
    let checksum = block_on(async {
        let mut stream = source.open().await?;
        let mut progress = Progress::of_bytes("received", stream.total_bytes);
        while let Some(bytes) = stream.next().await? {
            progress.add(bytes.len());
            partial
                .write_all(&bytes)
                .map_err(|error| not_written(partial.path(), &error))?;
        }
        Ok(stream.checksum)
    })?;
    let synced = partial.as_file().sync_all();
    synced.map_err(|error| not_written(partial.path(), &error))?;
    let report = offline::verify_backup(partial.path(), Signer::Any)?;
    if format!("{:08x}", report.crc32c) != checksum {
        let cause = "the file is valid, but not the one that the node sent";
        return Err(Failure::new(codes::BACKUP_DAMAGED, cause).with_remedy("save it again"));
    }
    if !force && file.exists() {
        return Err(exists(file));
    }
    finish(partial, file)?;
    source.note(file, &BackupRun::of_keys(&report));
    show(file, &report, out);
    Ok(())
}

/// Creates the file `target.partial`, which is deleted unless it is finished. Only its owner may read it, because a
/// backup contains all values of the cluster.
fn partial_file(target: &Path) -> Result<NamedTempFile, Failure> {
    let mut path = OsString::from(target);
    path.push(".partial");
    let path = PathBuf::from(path);
    // Always a new file: an existing one may be readable by other users, be a symbolic link, or belong to another
    // process, which then fails to finish it.
    let removed = match fs::remove_file(&path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    };
    let mut new = tempfile::Builder::new();
    new.prefix(path.file_name().unwrap_or_default()).rand_bytes(0);
    let file = removed.and_then(|()| new.tempfile_in(directory(&path)));
    file.map_err(|error| not_written(&path, &error))
}

/// Renames the synced file to `target`, and syncs the directory.
fn finish(partial: NamedTempFile, target: &Path) -> Result<(), Failure> {
    let renamed = partial.persist(target).map_err(|error| error.error);
    let synced = renamed.and_then(|_| disk::sync_dir(directory(target)));
    synced.map_err(|error| not_written(target, &error))
}

fn restore(args: RestoreArgs, out: &mut Output) -> Result<(), Failure> {
    let target = Target::load(args.config, args.tls_dir, args.data_dir, args.keep_certificates)?;
    let create_copy = || file_near(&target.data_dir());
    pipe::read_backup(&args.file, create_copy, |file| {
        target.restore(file, &args.proof.for_node(file, args.keep_certificates)?, out)
    })?;
    out.line("if your program stores partition data: once all nodes have joined, run `rivven-node topic elect --all --reason restore`");
    out.line("if the records are lost too, run `rivven-node records restore DIR --fill` instead");
    Ok(())
}

/// Creates a temporary file on the disk of `data_dir`, which may be the only one that a container can write to.
fn file_near(data_dir: &Path) -> Result<NamedTempFile, Failure> {
    if data_dir.is_dir() {
        return partial_file(&data_dir.join("piped.backup"));
    }
    let data_dir: PathBuf = data_dir.components().collect();
    let parent = directory(&data_dir);
    fs::create_dir_all(parent).map_err(|error| not_written(parent, &error))?;
    let mut name = data_dir.into_os_string();
    name.push(".piped.backup");
    partial_file(Path::new(&name))
}

/// Contents of a backup, for `-o json`.
#[derive(Serialize)]
struct BackupBody<'a> {
    file: String,
    bytes: u64,
    crc32c: String,
    cluster_id: String,
    last_index: u64,
    last_term: u64,
    members: Vec<MemberBody<'a>>,
    levels: &'a BTreeMap<String, u32>,
    sessions: usize,
    /// Size in bytes of each state of `rivven-state`.
    states: &'a BTreeMap<String, u64>,
    /// Size in bytes of the parts of each further service; `null` if the backup lacks them.
    services: &'a BTreeMap<String, Option<u64>>,
    signature: Option<SignatureBody<'a>>,
}

/// Member of a backup or a log, for `-o json`.
#[derive(Serialize)]
struct MemberBody<'a> {
    #[serde(flatten)]
    entry: &'a MemberEntry,
    /// Id of the data directory as text. Scripts may rely on the 16 numbers in `instance`.
    instance_id: Option<String>,
}

fn member_bodies(members: &[MemberEntry]) -> Vec<MemberBody<'_>> {
    let bodies = members.iter().map(|entry| MemberBody {
        entry,
        instance_id: entry.instance.map(|instance| instance.to_string()),
    });
    bodies.collect()
}

#[derive(Serialize)]
struct SignatureBody<'a> {
    signer: &'a str,
    at_s: u64,
    is_trusted: bool,
    is_by_earlier_authority: bool,
}

fn show(file: &Path, report: &BackupReport, out: &mut Output) {
    let body = BackupBody {
        file: file.display().to_string(),
        bytes: report.bytes,
        crc32c: format!("{:08x}", report.crc32c),
        cluster_id: report.cluster.to_string(),
        last_index: report.last.index,
        last_term: report.last.term,
        members: member_bodies(&report.members),
        levels: &report.levels,
        sessions: report.sessions,
        states: &report.states,
        services: &report.services,
        signature: report.signature.as_ref().map(|signature| SignatureBody {
            signer: &signature.signer,
            at_s: signature.at_s,
            is_trusted: signature.is_trusted,
            is_by_earlier_authority: signature.is_by_earlier_authority,
        }),
    };
    if out.json(&body) {
        return;
    }
    out.line(format_args!("backup    {}", printable(&file.to_string_lossy())));
    out.line(format_args!(
        "bytes     {}, CRC32C {:08x}, all checked",
        report.bytes, report.crc32c
    ));
    out.line(format_args!("cluster   {}", report.cluster));
    if let Some(signature) = &report.signature {
        let signer = &signature.signer;
        let date = date_text(signature.at_s);
        out.line(format_args!("signed    by {signer}, {date}"));
    }
    match origin_warning(report.signature.as_ref()) {
        Some(EARLIER_AUTHORITY) => out.line(format_args!("origin    proven, but {EARLIER_AUTHORITY}")),
        Some(warning) => out.line(format_args!("origin    unproven: {warning}")),
        None => out.line("origin    proven: the authority has certified the node that signed it"),
    }
    out.line(format_args!("last      {}", report.last));
    if let Some(digest) = report.digest {
        out.line(format_args!("digest    {digest}"));
    }
    for member in &report.members {
        out.line(format_args!("member    {}", describe_member(member)));
    }
    for (feature, level) in &report.levels {
        out.line(format_args!("level     {feature} {level}"));
    }
    for (name, bytes) in &report.states {
        out.line(format_args!("state     {name}, {bytes} bytes"));
    }
    for (name, bytes) in &report.services {
        match bytes {
            Some(bytes) => out.line(format_args!("service   {name}, {bytes} bytes")),
            None => out.line(format_args!("service   {name} is MISSING from this backup")),
        }
    }
    out.line(format_args!("sessions  {}", report.sessions));
    for done in &report.refoundings {
        let Refounding {
            cause, at_ms, node, ..
        } = done;
        let cause = cause.as_str();
        out.line(format_args!(
            "before    {cause} with node {node} at {at_ms} ms of 1970"
        ));
    }
}

/// One line about a member of the backup.
pub(crate) fn describe_member(member: &MemberEntry) -> String {
    let votes = if member.votes { "votes" } else { "learns" };
    let disk = member
        .instance
        .map_or_else(|| "not known".to_owned(), |instance| instance.to_string());
    format!(
        "node {} {votes}, at {}, data directory {disk}",
        member.node, member.addr
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(dir: &Path) -> Vec<String> {
        let entries = fs::read_dir(dir).unwrap();
        let mut names: Vec<_> = entries
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect();
        names.sort();
        names
    }

    #[test]
    fn a_file_in_the_making_has_its_name_when_it_is_finished_and_else_leaves_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let target = dir.path().join("backup");
        drop(partial_file(&target).unwrap());
        assert_eq!(names(dir.path()), Vec::<String>::new());
        let mut partial = partial_file(&target).unwrap();
        partial.write_all(b"all of it").unwrap();
        finish(partial, &target).unwrap();
        assert_eq!(names(dir.path()), ["backup"]);
        assert_eq!(fs::read(&target).unwrap(), b"all of it");
    }

    /// A backup contains all values unencrypted.
    #[cfg(unix)]
    #[test]
    fn what_lies_in_the_way_of_a_backup_neither_opens_it_to_others_nor_is_written_to() {
        use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};
        let dir = tempfile::tempdir().unwrap();
        let target = dir.path().join("backup");
        let partial = dir.path().join("backup.partial");
        fs::write(&partial, "of a killed process").unwrap();
        fs::set_permissions(&partial, fs::Permissions::from_mode(0o644)).unwrap();
        finish(partial_file(&target).unwrap(), &target).unwrap();
        assert_eq!(fs::metadata(&target).unwrap().mode() & 0o777, 0o600);
        assert_eq!(fs::read(&target).unwrap(), b"");

        let others = dir.path().join("others");
        fs::write(&others, "theirs").unwrap();
        symlink(&others, &partial).unwrap();
        let mut made = partial_file(&target).unwrap();
        made.write_all(b"values").unwrap();
        finish(made, &target).unwrap();
        assert_eq!(fs::read(&others).unwrap(), b"theirs");
        assert_eq!(fs::read(&target).unwrap(), b"values");
    }

    #[test]
    fn two_that_are_written_at_a_time_never_end_up_in_one_file() {
        let dir = tempfile::tempdir().unwrap();
        let target = dir.path().join("backup");
        let mut first = partial_file(&target).unwrap();
        first.write_all(b"first, and whole").unwrap();
        let mut second = partial_file(&target).unwrap();
        second.write_all(b"second").unwrap();
        finish(second, &target).unwrap();
        first.write_all(b", and more").unwrap();
        assert!(finish(first, &target).is_err());
        assert_eq!(fs::read(&target).unwrap(), b"second");
    }
}
