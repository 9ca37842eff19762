//! `rivven-node node drain` and `resume`: moves leaders away from a node, so that it can be stopped.

use std::time::Duration;

use clap::Args;
use hyper::StatusCode;
use rivven_admin::internal::{DrainBody, ops};
use rivven_cluster::NodeId;
use rivven_types::codes;
use tokio::time::Instant;

use crate::{
    cli::{
        args::{ChangeArgs, duration},
        failure::Failure,
        output::Output,
        runtime::block_on,
    },
    client::{AdminClient, ClientError},
};

/// Time that the asked node waits before each answer, so that progress is shown.
const STEP: Duration = Duration::from_secs(3);

/// Time limit of an answer, in addition to [`STEP`].
const ANSWER_TIME: Duration = Duration::from_secs(15);

/// Limit of `--timeout`, a day: longer times may be beyond the range of the clock.
const LONGEST_WAIT: Duration = Duration::from_hours(24);

#[derive(Clone, Debug, Args)]
pub(crate) struct DrainArgs {
    /// Id of the node to drain.
    #[arg(value_name = "ID")]
    node: NodeId,
    /// Wait until the node can be stopped without an interruption. Exit code 1 if that takes too long.
    #[arg(long)]
    wait: bool,
    /// Longest time to wait with --wait, up to 1d.
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = duration)]
    timeout: Duration,
    #[command(flatten)]
    change: ChangeArgs,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct ResumeArgs {
    /// Id of the drained node.
    #[arg(value_name = "ID")]
    node: NodeId,
    #[command(flatten)]
    change: ChangeArgs,
}

pub(crate) fn drain(args: &DrainArgs, out: &mut Output) -> Result<(), Failure> {
    let node = args.node;
    let deadline = Instant::now() + args.timeout.min(LONGEST_WAIT);
    let drained = block_on(async {
        let mut client = args.change.client().await?.with_timeout(STEP + ANSWER_TIME);
        let mut body = client
            .send(ops::Drain {
                id: node,
                wait_ms: None,
            })
            .await?;
        let mut shown = Vec::new();
        while args.wait && !body.safe_to_stop && Instant::now() < deadline && !out.is_lost() {
            if shown != body.waits && !out.is_json() {
                show_waits(&body, out);
                shown.clone_from(&body.waits);
            }
            body = next(&mut client, node, deadline).await?;
        }
        Ok(body)
    })?;
    if drained.safe_to_stop {
        let text = format!(
            "safe to stop: node {node} leads nothing, until it restarts or `rivven-node node resume {node}`"
        );
        out.done(&drained, text);
        return Ok(());
    }
    if args.wait {
        let waits: Vec<_> = drained.waits.iter().map(|wait| wait.text.as_str()).collect();
        let cause = format!(
            "node {node} cannot be stopped without an interruption yet: {}",
            waits.join(", and ")
        );
        let remedy =
            format!("it stays drained, so repeat the command, or run `rivven-node node resume {node}`");
        return Err(Failure::new(codes::NOT_SAFE_TO_STOP, cause).with_remedy(remedy));
    }
    if out.json(&drained) {
        return Ok(());
    }
    show_waits(&drained, out);
    out.line(format_args!(
        "node {node} is being drained; `rivven-node node drain {node} --wait` returns once it is safe to stop"
    ));
    Ok(())
}

/// Next state of the node. Elections, and a restart of the asked node's leader, are waited out.
async fn next(client: &mut AdminClient, node: NodeId, deadline: Instant) -> Result<DrainBody, ClientError> {
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        let wait_ms = u64::try_from(STEP.min(left).as_millis()).ok();
        match client.send(ops::Drain { id: node, wait_ms }).await {
            Err(ClientError::Refused { status, .. })
                if status == StatusCode::SERVICE_UNAVAILABLE && !left.is_zero() =>
            {
                tokio::time::sleep(STEP.min(left)).await;
            }
            answer => return answer,
        }
    }
}

fn show_waits(body: &DrainBody, out: &mut Output) {
    for wait in &body.waits {
        out.line(format_args!("waits    {}", wait.text));
    }
}

pub(crate) fn resume(args: &ResumeArgs, out: &mut Output) -> Result<(), Failure> {
    let node = args.node;
    let resumed = args
        .change
        .ask(async |client| client.send(ops::Resume { id: node }).await)?;
    let text = format!("node {node} may lead again; the controller moves leaders back over time");
    out.done(&resumed, text);
    Ok(())
}
