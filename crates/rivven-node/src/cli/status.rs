//! `rivven-node status`: health of the whole cluster, from any node that answers.

pub(crate) mod debug;
pub(crate) mod doctor;
mod health;
mod node;
pub(crate) mod streams;
#[cfg(test)]
mod tests;
pub(crate) mod text;

use std::{collections::BTreeMap, time::Duration};

use clap::Args;
use rivven_admin::internal::{HealthBody, ops};
use rivven_cluster::HealthState;
use serde::Serialize;
use tokio::time::sleep;

use super::{
    args::{AskArgs, server::UsedContext},
    failure::Failure,
    output::Output,
    runtime::block_on,
};
use crate::client::ClientError;

/// Interval at which `--watch` asks again.
const WATCH_INTERVAL: Duration = Duration::from_secs(1);

/// Arguments of `status`.
#[derive(Clone, Debug, Args)]
pub(crate) struct StatusArgs {
    /// Show only the asked node: its identity, Raft state and problems, and the members that it knows.
    #[arg(long)]
    node: bool,
    /// Ask again every second until Ctrl-C. On a terminal, the status is redrawn. Otherwise it is printed again
    /// whenever it changes.
    #[arg(long, conflicts_with = "node")]
    watch: bool,
    #[command(flatten)]
    ask: AskArgs,
}

/// Answer with the name of the saved context, for `-o json`.
#[derive(Serialize)]
struct InContext<'a, T> {
    #[serde(flatten)]
    answer: &'a T,
    #[serde(skip_serializing_if = "Option::is_none")]
    context: Option<&'a str>,
}

impl<'a, T> InContext<'a, T> {
    fn new(answer: &'a T, context: Option<&'a UsedContext>) -> Self {
        let context = context.map(|context| context.name.as_str());
        Self { answer, context }
    }
}

/// Adds a last line that names the saved context.
fn with_context(text: String, context: Option<&UsedContext>) -> String {
    match context {
        Some(context) => format!("{text}\n\n{context}"),
        None => text,
    }
}

pub(crate) fn run(args: &StatusArgs, out: &mut Output) -> Result<(), Failure> {
    if args.node {
        return show_node(args, out);
    }
    if args.watch {
        return block_on(watch(args, out));
    }
    let health = args.ask.ask(async |client| client.send(ops::Health).await)?;
    let context = args.ask.context();
    if !out.json(&InContext::new(&health, context.as_ref())) {
        out.line(with_context(health::text(&health, out), context.as_ref()));
    }
    match health.state {
        HealthState::Healthy => Ok(()),
        HealthState::Degraded | HealthState::Unhealthy => Err(Failure::of_command(1)),
    }
}

fn show_node(args: &StatusArgs, out: &mut Output) -> Result<(), Failure> {
    let (status, members) = args.ask.ask(async |client| {
        Ok((
            client.send(ops::Status).await?,
            client.send(ops::Members::default()).await?,
        ))
    })?;
    let context = args.ask.context();
    if !out.json(&InContext::new(&status, context.as_ref())) {
        node::show(&status, &members, out);
        if let Some(context) = context {
            out.line(format_args!("\n{context}"));
        }
    }
    Ok(())
}

/// Shows the health until the reader of the output is gone. Ctrl-C ends the process.
async fn watch(args: &StatusArgs, out: &mut Output) -> Result<(), Failure> {
    let mut client = args.ask.client()?;
    let mut last = None;
    let context = args.ask.context();
    let text = |answer: &_, out: &Output| with_context(answer_text(answer, out), context.as_ref());
    while !out.is_lost() {
        let answer = client.send(ops::Health).await;
        let lasting = answer.as_ref().map(health::lasting).map_err(ToString::to_string);
        let has_changed = last.as_ref() != Some(&lasting);
        last = Some(lasting);
        match &answer {
            Ok(health) if out.is_json() && has_changed => {
                out.json_line(&InContext::new(health, context.as_ref()))
            }
            Err(error) if out.is_json() && has_changed => {
                out.json_line(&BTreeMap::from([("error", error.to_string())]));
            }
            _ if out.is_json() => {}
            _ if out.is_terminal() => out.frame(&text(&answer, out)),
            _ if has_changed => out.line(format_args!("{}\n", text(&answer, out))),
            _ => {}
        }
        sleep(WATCH_INTERVAL).await;
    }
    client.close().await;
    Ok(())
}

fn answer_text(answer: &Result<HealthBody, ClientError>, out: &Output) -> String {
    match answer {
        Ok(health) => health::text(health, out),
        Err(error) => format!("UNKNOWN · {error}"),
    }
}
