//! `rivven-node backup restore`.

mod cluster;
mod order;
mod series;
mod unpack;

use std::path::PathBuf;

use clap::Args;
use rivven_types::codes;

use self::series::{choose_records, follow_keys};
use super::{
    directory::Directory,
    input::is_stream,
    records::{common::Session, restore as records},
    target::Target,
};
use crate::cli::{
    failure::Failure,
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
    let mut records = args.records;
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
    if is_stream(&records.path) {
        if args.cluster.is_some() {
            let cause = "--cluster chooses among the backups of a directory";
            return Err(
                Failure::new(codes::WRONG_USAGE, cause).with_remedy("leave it out for a file or a pipe")
            );
        }
        return records::run(&records, out);
    }
    let directory = Directory::read(&records.path, args.cluster.as_deref())?;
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
