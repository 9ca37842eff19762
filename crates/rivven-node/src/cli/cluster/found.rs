//! `rivven-node found`: lets waiting nodes found a new cluster.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use clap::Args;
use rivven_cluster::{disk, offline};
use rivven_types::codes;
use tokio::time::{sleep, timeout};

use crate::cli::{args::duration, failure::Failure, output::Output, runtime::block_on};

/// Interval at which the command looks at the data directory.
const INTERVAL: Duration = Duration::from_millis(100);

/// File that a node writes to its data directory when it first starts.
const IDENTITY_FILE: &str = "identity.json";

/// File that a node writes to its data directory when it founds or joins a cluster.
const FOUNDING_FILE: &str = "founding.json";

/// Let nodes with empty data directories found a new, empty cluster. Run it once, on the machine of one founder.
///
/// Nodes with fresh, writable certificate directories of `cert init` need no such command. If the node belongs to a
/// cluster, or finds one, the command changes nothing.
///
/// Never put this command into a script that starts the node. The nodes would then found a second cluster whenever their
/// volumes are missing.
#[derive(Clone, Debug, Args)]
pub(crate) struct FoundArgs {
    /// Data directory of the running node.
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// Longest time to wait for the node, and then for the other founders.
    #[arg(long, value_name = "TIME", default_value = "1m", value_parser = duration)]
    wait: Duration,
}

pub(crate) fn run(FoundArgs { data_dir, wait }: &FoundArgs, out: &mut Output) -> Result<(), Failure> {
    let dir = data_dir.display();
    // An order in a mistyped directory would lie in wait for a node that starts there by mistake.
    let identity = data_dir.join(IDENTITY_FILE);
    if !disk::exists(&identity)? {
        out.line(format_args!(
            "no node has started in {dir} yet; waiting up to {wait:?} for one"
        ));
    }
    if !appears(&identity, *wait)? {
        let cause = format!("no node has started in {dir}");
        let remedy = "start the node, or name its data directory";
        return Err(Failure::new(codes::NOT_FOUNDED, cause).with_remedy(remedy));
    }
    let founding = data_dir.join(FOUNDING_FILE);
    let was_member = disk::exists(&founding)?;
    if !was_member {
        offline::order_founding(data_dir)?;
        out.line(format_args!("waiting up to {wait:?} for the founders to agree"));
    }
    if !appears(&founding, *wait)? {
        let cause = format!("the node in {dir} has no cluster yet");
        let remedy =
            "it founds one as soon as all founders run, and `rivven-node status` shows what it waits for";
        return Err(Failure::new(codes::NOT_FOUNDED, cause).with_remedy(remedy));
    }
    out.fields(serde_json::json!({ "was_member": was_member }));
    out.line(match was_member {
        true => "the node belongs to a cluster already; nothing was changed",
        false => "the node belongs to a cluster",
    });
    Ok(())
}

/// Waits up to `wait` for a file, and returns whether it exists.
fn appears(file: &Path, wait: Duration) -> Result<bool, Failure> {
    let exists = async {
        while !disk::exists(file)? {
            sleep(INTERVAL).await;
        }
        Ok(true)
    };
    block_on(async { timeout(wait, exists).await.unwrap_or(Ok(false)) })
}
