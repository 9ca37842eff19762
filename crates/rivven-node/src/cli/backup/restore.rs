//! `rivven-node backup restore`.

mod cluster;
mod order;
mod series;
mod unpack;

use std::path::{Path, PathBuf};

use clap::Args;
use rivven_types::{codes, internal::ShellCommand};

use self::series::{choose_records, follow_keys};
use super::{
    directory::Directory,
    input::is_stream,
    records::{common::Session, restore as records},
    target::Target,
};
use crate::cli::{
    data_dir::staged,
    failure::Failure,
    home::Home,
    output::{Output, remark},
};

/// Restore a lost cluster, or topics of a running one. Shows its plan first, and overwrites nothing.
///
/// With --config, the command restores everything into one node that has no data. That node may be stopped, or run and wait
/// for a cluster. The other nodes join it, and the cluster then loads its records by itself. All certificates stay valid. If
/// the node has a certificate of another authority, a new cluster is created, and --ca names the old authority. PATH may also
/// be a tar archive of a directory of backups.
///
/// Without --config, the command restores topics into the running cluster, which needs an operator certificate.
#[derive(Debug, Args)]
#[group(id = "backup-restore")]
pub(crate) struct RestoreArgs {
    #[command(flatten)]
    records: records::RestoreArgs,
    /// Configuration file (YAML) of the node into which a lost cluster is restored. --tls-dir then names its certificates.
    #[arg(
        long,
        value_name = "FILE",
        conflicts_with_all = ["topics", "backup", "name", "replication_factor", "groups", "skip_existing"]
    )]
    config: Option<PathBuf>,
    /// Data directory of that node. Default: the one that the configuration names.
    #[arg(long, value_name = "DIR", requires = "config")]
    data_dir: Option<PathBuf>,
    /// Fail if the node has a certificate of another authority, and so create no new cluster.
    #[arg(long, requires = "config", hide_short_help = true)]
    keep_certificates: bool,
    /// Backup of keys to restore, from `backup list`. Default: the newest, or the last one before --until.
    #[arg(long, value_name = "FILE", requires = "config")]
    keys: Option<PathBuf>,
    /// Id of the cluster to restore, or its beginning, if the directory has backups of several.
    #[arg(long, value_name = "ID")]
    cluster: Option<String>,
}

pub(super) fn run(args: RestoreArgs, out: &mut Output) -> Result<(), Failure> {
    let records = args.records;
    if let Some(config) = args.config {
        let tls_dir = records.connection.server().tls_dir;
        let target = Target::load(config, tls_dir, args.data_dir, args.keep_certificates)?;
        let request = cluster::Request {
            records: &records,
            keys: args.keys.as_deref(),
            cluster: args.cluster.as_deref(),
        };
        return cluster::run(&target, &request, out);
    }
    let is_whole = records.topics.is_empty() && records.target.is_default();
    let path = records.path.clone();
    restore_topics(records, args.cluster.as_deref(), out).map_err(|failure| {
        let advice = Home::find().ok().filter(|_| is_whole).and_then(|home| {
            let data_dir = home.config().ok()?.data_dir?;
            whole_restore_advice(&path, &home.config_file(), &data_dir)
        });
        match advice {
            Some(advice) => failure.and_remedy(advice),
            None => failure,
        }
    })
}

/// Remedy on a host whose node has no cluster. The command does not take that node's file by itself, because the node may
/// only wait to join, and a restore would then create a second cluster.
fn whole_restore_advice(path: &Path, config: &Path, data_dir: &Path) -> Option<String> {
    let command = ShellCommand::new("rivven-node backup restore")
        .operand(path.display())
        .option("--config", config.display());
    (!staged::is_member(data_dir)).then(|| {
        format!("the node of this host belongs to no cluster. If the whole cluster is lost, run `{command}`")
    })
}

/// Restores into the running cluster.
fn restore_topics(
    mut records: records::RestoreArgs,
    cluster: Option<&str>,
    out: &mut Output,
) -> Result<(), Failure> {
    if is_stream(&records.path) {
        if cluster.is_some() {
            let cause = "--cluster chooses among the backups of a directory";
            return Err(
                Failure::new(codes::WRONG_USAGE, cause).with_remedy("leave it out for a file or a pipe")
            );
        }
        return records::run(&records, out);
    }
    let directory = Directory::read(&records.path, cluster)?;
    let follow = async |session: &mut Session| follow_keys(session, &directory, &records).await;
    if let Some((dir, number)) = Session::run(&records.connection, follow)? {
        remark(&format!(
            "the restored keys belong to backup {number} in {}; later backups are of another history",
            dir.display()
        ));
        records.path = dir;
        records.backup = Some(number);
    } else {
        let choose = async |session: &mut Session| choose_records(session, directory, &records).await;
        (records.path, records.other_dirs) = Session::run(&records.connection, choose)?;
    }
    records::run(&records, out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_host_without_a_cluster_is_advised_to_restore_everything() {
        let dir = tempfile::tempdir().unwrap();
        let advice = || whole_restore_advice(Path::new("saved"), Path::new("node.yaml"), dir.path());
        let command = "`rivven-node backup restore saved --config node.yaml`";
        assert!(advice().unwrap().ends_with(command));
        std::fs::write(dir.path().join("log.redb"), "").unwrap();
        assert_eq!(advice(), None);
    }
}
