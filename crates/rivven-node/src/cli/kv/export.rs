//! `rivven-node kv export`.

use std::io::{self, Write as _};

use clap::Args;
use rivven_cluster::{Consistency, KeyRange};

use super::{
    connection::{ConnectArgs, with_kv},
    dump::{Line, OWN_KEYS},
};
use crate::cli::{failure::Failure, output::Output, runtime::block_on};

/// Maximum number of keys that one read fetches.
const PAGE_KEYS: usize = 1_000;

#[derive(Debug, Args)]
pub(crate) struct ExportArgs {
    /// Prefix of the keys to export. Default: all keys, except the cluster's own keys below rivven/.
    #[arg(default_value = "", hide_default_value = true)]
    prefix: String,
    #[command(flatten)]
    connection: ConnectArgs,
}

pub(super) fn run(args: &ExportArgs, out: &mut Output) -> Result<(), Failure> {
    let wants_own = args.prefix.starts_with(OWN_KEYS);
    let mut leased = 0_u64;
    block_on(with_kv(&args.connection, async |kv| {
        let mut range = KeyRange::prefix(&args.prefix);
        let mut revision = None;
        loop {
            let page = kv
                .page(&range, revision, PAGE_KEYS, Consistency::Linearizable)
                .await?;
            revision = Some(page.revision);
            for (key, entry) in page
                .entries
                .iter()
                .filter(|(key, _)| wants_own || !key.starts_with(OWN_KEYS))
            {
                match entry.lease {
                    Some(_) => leased += 1,
                    None => out.json_line(&Line::new(key, &entry.value)),
                }
            }
            match page.entries.last() {
                Some((last, _)) if page.more && !out.is_lost() => range = range.after(last),
                Some(_) | None => return Ok(()),
            }
        }
    }))?;
    if leased > 0 {
        let _ = writeln!(
            io::stderr(),
            "keys with a lease or a time to live, which are left out: {leased}"
        );
    }
    Ok(())
}
