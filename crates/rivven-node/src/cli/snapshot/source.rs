//! Options of `snapshot save` that choose the node to ask, and the consistency of the backup.

use std::time::Duration;

use clap::Args;

use crate::{
    cli::{args::ChangeArgs, failure::Failure},
    client::SnapshotStream,
};

/// Timeout for the node's first answer. It is longer than the node's own timeout of 600 s for a snapshot. A slow
/// snapshot therefore times out on the node first, and the node can report the cause.
const SNAPSHOT_TIME: Duration = Duration::from_secs(630);

#[derive(Debug, Args)]
pub(crate) struct SourceArgs {
    /// Save the asked node's own copy of the data, which needs no quorum. The backup may lack acknowledged writes.
    #[arg(long)]
    stale: bool,
    /// Leave out your program's replicated states. Use this to back up the keys if a state cannot be saved.
    #[arg(long)]
    without_states: bool,
    #[command(flatten)]
    ask: ChangeArgs,
}

impl SourceArgs {
    /// Starts to receive the backup.
    pub(super) async fn open(&self) -> Result<SnapshotStream, Failure> {
        let client = self.ask.client().await?.with_timeout(SNAPSHOT_TIME);
        Ok(match self.stale {
            _ if self.without_states => client.snapshot_without_states(self.stale).await?,
            true => client.stale_snapshot().await?,
            false => client.snapshot().await?,
        })
    }
}
