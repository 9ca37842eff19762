//! `rivven-node gossip-keys rotate`: replaces the gossip key of a running cluster.

use std::time::Duration;

use clap::{Args, Subcommand};
use rivven_admin::internal::{StatusBody, ops};
use rivven_cluster::monitoring::ProblemKind;
use rivven_types::codes;
use tokio::time::{Instant, sleep};

use crate::cli::{
    args::{ChangeArgs, duration},
    failure::Failure,
    output::Output,
    runtime::block_on,
};

/// Pause between two checks of whether the key is in use.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug, Subcommand)]
pub(crate) enum GossipKeysCommand {
    /// Replace the gossip key on all members of a running cluster, for example after a leak.
    Rotate(RotateArgs),
}

#[derive(Clone, Debug, Args)]
pub(crate) struct RotateArgs {
    #[command(flatten)]
    ask: ChangeArgs,
    /// Longest time to wait until the asked node uses the new key. With 0s, the command does not wait.
    ///
    /// If a member does not answer, the change of the key is delayed by up to a minute.
    #[arg(long, value_name = "TIME", default_value = "2m", value_parser = duration)]
    wait: Duration,
}

/// Requests a new key, and waits until the asked node encrypts gossip with it.
pub(crate) fn run(
    GossipKeysCommand::Rotate(args): &GossipKeysCommand,
    out: &mut Output,
) -> Result<(), Failure> {
    block_on(async {
        let mut client = args.ask.client().await?;
        let epoch = client.send(ops::RotateGossipKeys).await?.epoch;
        out.fields(serde_json::json!({ "epoch": epoch, "is_in_use": false }));
        if args.wait.is_zero() {
            out.line(format_args!(
                "key {epoch} is being distributed; it is used once every live member has it"
            ));
            return Ok(());
        }
        let end = Instant::now() + args.wait;
        loop {
            let status = client.send(ops::Status).await?;
            if status.gossip_key_epoch >= Some(epoch) {
                out.fields(serde_json::json!({ "is_in_use": true }));
                out.line(format_args!(
                    "key {epoch} encrypts gossip; the previous key is rejected in a minute"
                ));
                return Ok(());
            }
            if Instant::now() >= end {
                return Err(not_in_use(epoch, args.wait, &status));
            }
            sleep(POLL_INTERVAL).await;
        }
    })
}

/// Timeout error, with the problem that the node reports as the reason if it reports one.
fn not_in_use(epoch: u64, waited: Duration, status: &StatusBody) -> Failure {
    let problem = status
        .problems
        .iter()
        .find(|problem| problem.code == ProblemKind::GossipKeysUnacknowledged.code());
    let remedy = problem.map_or(
        "it is still being distributed: look at `rivven-node status` later, and do not request another one",
        |problem| &problem.message,
    );
    let cause = format!("key {epoch} is not in use after {waited:?}");
    Failure::new(codes::GOSSIP_KEY_NOT_IN_USE, cause).with_remedy(remedy)
}
