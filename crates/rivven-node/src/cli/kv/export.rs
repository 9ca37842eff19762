//! `rivven-node kv export`.

use std::path::{Path, PathBuf};

use clap::Args;
use rivven_cluster::{Consistency, advice::shell_quoted, keys::KeyRange, offline};
use rivven_types::codes;

use super::{
    connection::{ConnectArgs, with_kv},
    dump::{Lines, OWN_KEYS},
};
use crate::cli::{
    backup::{directory::Directory, keys::user_keys, proof::ProofArgs, records::restore::time_ms},
    failure::Failure,
    output::{Output, counted, remark},
    runtime::block_on,
};

/// Maximum number of keys that one read fetches.
const PAGE_KEYS: usize = 10_000;

#[derive(Debug, Args)]
pub(crate) struct ExportArgs {
    /// Prefix of the keys to export. Default: all keys, except the cluster's own keys below rivven/.
    #[arg(default_value = "", hide_default_value = true)]
    prefix: String,
    /// Export from this backup instead of a running cluster: a file, or a directory of backups.
    #[arg(long, value_name = "PATH")]
    backup: Option<PathBuf>,
    /// Choose the last backup of the directory from before this time: a date such as 2026-12-24T18:00 (UTC), or an age such
    /// as 2h. Default: the newest.
    #[arg(long, value_name = "TIME", value_parser = time_ms, requires = "backup")]
    until: Option<u64>,
    /// Id of the cluster, or its beginning, if the directory has backups of several.
    #[arg(long, value_name = "ID", requires = "backup")]
    cluster: Option<String>,
    #[command(flatten)]
    proof: ProofArgs,
    #[command(flatten)]
    connection: ConnectArgs,
}

pub(super) fn run(args: &ExportArgs, out: &mut Output) -> Result<(), Failure> {
    if let Some(path) = &args.backup {
        return export_backup(path, args, out);
    }
    let wants_own = args.prefix.starts_with(OWN_KEYS);
    let mut leased = 0_u64;
    let mut lines = Lines::default();
    block_on(with_kv(&args.connection, async |kv| {
        let mut range = KeyRange::prefix(&args.prefix);
        let mut revision = None;
        loop {
            let page = kv
                .page(&range, revision, PAGE_KEYS, Consistency::Linearizable)
                .await?;
            revision = Some(page.revision);
            let entries = page.entries.iter();
            out.together(|out| {
                for (key, entry) in entries.filter(|(key, _)| wants_own || !key.starts_with(OWN_KEYS)) {
                    if entry.lease.is_some() {
                        leased += 1;
                    } else if let Some(line) = lines.push(key, &entry.value) {
                        out.json_line(&line);
                    }
                }
            });
            match page.entries.last() {
                Some((last, _)) if page.more && !out.is_lost() => range = range.after(last),
                Some(_) | None => return Ok(()),
            }
        }
    }))?;
    if let Some(line) = lines.finish() {
        out.json_line(&line);
    }
    if leased > 0 {
        remark(&format!(
            "keys with a lease or a time to live, which are left out: {leased}"
        ));
    }
    Ok(())
}

fn export_backup(path: &Path, args: &ExportArgs, out: &mut Output) -> Result<(), Failure> {
    let (content, lacks) = match path.is_dir() {
        true => {
            let chosen = Directory::read(path, args.cluster.as_deref())?.choose_keys(args.until)?;
            args.proof.check_keys(&chosen.saved.file, &args.connection)?;
            remark(&format!("exporting from {}", chosen.saved.file.display()));
            let lacks = chosen.lacks(Some(&args.prefix));
            (chosen.content, lacks)
        }
        false => {
            args.proof.check_keys(path, &args.connection)?;
            (offline::read_backup(path)?, Vec::new())
        }
    };
    lacks.iter().for_each(|lack| remark(&format!("warning: {lack}")));
    let mut count = 0_u64;
    let mut lines = Lines::default();
    out.together(|out| {
        for (key, value) in user_keys(&content, &args.prefix) {
            if let Some(line) = lines.push(key, value) {
                out.json_line(&line);
            }
            count += 1;
        }
    });
    if let Some(line) = lines.finish() {
        out.json_line(&line);
    }
    if count == 0 {
        let other = lacks.first().map_or_else(
            || "an earlier backup".to_owned(),
            |lack| format!("--backup {}", shell_quoted(&lack.backup.file.to_string_lossy())),
        );
        let cause = format!("the backup has no key that begins with {:?}", args.prefix);
        let remedy = format!("check the prefix, or choose {other}");
        return Err(Failure::new(codes::NOTHING_TO_RESTORE, cause).with_remedy(remedy));
    }
    remark(&format!("exported {}", counted(count, "key")));
    Ok(())
}
