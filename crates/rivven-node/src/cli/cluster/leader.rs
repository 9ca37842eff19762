//! `rivven-node leader`: the leader of the Raft group.

use clap::Subcommand;
use rivven_admin::internal::ops;
use rivven_cluster::NodeId;

use crate::cli::{args::ChangeArgs, failure::Failure, output::Output};

#[derive(Debug, Subcommand)]
pub(crate) enum LeaderCommand {
    /// Transfer the leadership of the Raft group to another voter. Writes wait for a moment, but no write is lost.
    Transfer {
        /// Id of the next leader. Default: any other voter that is alive and not drained.
        #[arg(long, value_name = "ID")]
        to: Option<NodeId>,
        #[command(flatten)]
        change: ChangeArgs,
    },
}

pub(crate) fn run(command: &LeaderCommand, out: &mut Output) -> Result<(), Failure> {
    let LeaderCommand::Transfer { to, change } = command;
    let moved = change.ask(async |client| client.send(ops::TransferLeader { to: *to }).await)?;
    let text = format!("node {} leads Raft", moved.to);
    out.done(&moved, text);
    Ok(())
}
