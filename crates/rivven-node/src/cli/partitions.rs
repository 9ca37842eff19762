//! `rivven-node rebalance`, `node` and `ring`: placement of partitions.

mod drain;
pub(crate) mod topic;

use std::path::Path;

use clap::{Args, Subcommand};
use comfy_table::Table;
use rivven_admin::internal::{
    ChangedBody, ConfigureBody, Json, Operation, PlanBody, PlanQuery, RebalanceBody, ops,
};
use rivven_cluster::{NodeId, sizes::NodeProgress};

use self::drain::{DrainArgs, ResumeArgs};
use super::{
    args::{AskArgs, ChangeArgs},
    failure::{Failure, not_written},
    output::{Output, shown, sizes, table},
    typed::trimmed,
};

/// Setting that `rebalance rate` changes.
const COPY_RATE: &str = "copy-bytes-per-second";

/// Goal of a rebalance.
#[derive(Clone, Debug, Args)]
pub(crate) struct GoalArgs {
    /// Ids of nodes that are to hold no partitions, separated by commas.
    #[arg(long, value_delimiter = ',', value_name = "ID,…", value_parser = trimmed::<NodeId>)]
    exclude: Vec<NodeId>,
    /// Also move partitions away from nodes that are down.
    #[arg(long)]
    replace_down: bool,
    /// Do not move these topics or partitions, separated by commas. Write a partition as in `orders/3`.
    #[arg(long, value_delimiter = ',', value_name = "TOPIC[/N],…", value_parser = trimmed::<String>)]
    pin: Vec<String>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum RebalanceCommand {
    /// Show the moves of a rebalance and the balance before and after. Changes nothing.
    Plan {
        #[command(flatten)]
        goal: GoalArgs,
        #[command(flatten)]
        ask: AskArgs,
    },
    /// Plan a rebalance and start it. The cluster carries out the moves, and this command does not wait for them.
    Start {
        #[command(flatten)]
        goal: GoalArgs,
        #[command(flatten)]
        change: ChangeArgs,
    },
    /// Move one replica of a partition to another node. This starts a rebalance with only that move.
    Move(MoveArgs),
    /// Limit the rate at which each node sends data to replicas that move or catch up. Applies at once.
    ///
    /// The command changes the setting `copy-bytes-per-second`, which stays in force after the rebalance. A lagging
    /// replica catches up only if this rate is higher than the rate of appends to its partition.
    Rate {
        /// Bytes per second, such as 20MiB or 1500kB. `unlimited` removes the limit, and `auto` restores the default of
        /// 100MiB.
        #[arg(value_parser = whole_size)]
        size: String,
        #[command(flatten)]
        change: ChangeArgs,
    },
    /// Show the progress of the running rebalance, and the size, rate and remaining time of the data that is being
    /// copied.
    Status {
        #[command(flatten)]
        ask: AskArgs,
    },
    /// Pause a rebalance. No further move starts, but the moves that have started are completed.
    Pause(ControlArgs),
    /// Resume a paused rebalance.
    Resume(ControlArgs),
    /// Cancel a rebalance, and return every partition to the replicas that it had before.
    Cancel(ControlArgs),
}

/// Replica to move.
#[derive(Clone, Debug, Args)]
pub(crate) struct MoveArgs {
    /// Partition, such as `orders/3`.
    #[arg(value_name = "TOPIC/N", value_parser = partition_name)]
    partition: String,
    /// Node that has the replica.
    #[arg(long, value_name = "ID", value_parser = trimmed::<NodeId>)]
    from: NodeId,
    /// Node to move the replica to.
    #[arg(long, value_name = "ID", value_parser = trimmed::<NodeId>)]
    to: NodeId,
    /// Show how much data the move would copy, and how long it would take. Changes nothing.
    #[arg(long)]
    plan: bool,
    #[command(flatten)]
    change: ChangeArgs,
}

/// Running rebalance.
#[derive(Clone, Debug, Args)]
pub(crate) struct ControlArgs {
    /// Id of the rebalance.
    id: u64,
    #[command(flatten)]
    change: ChangeArgs,
}

#[derive(Debug, Subcommand)]
pub(crate) enum NodeCommand {
    /// List registered nodes with status, zone, weight, endpoints, and their numbers of replicas and leaders.
    List {
        #[command(flatten)]
        ask: AskArgs,
    },
    /// Move leaders away from a node, so that it can be stopped without an interruption.
    ///
    /// Partition leaders, singleton jobs and the Raft leadership move to other nodes. They stay away until the node
    /// restarts, or until you run `node resume`. The node keeps its replicas. To move the replicas too, set the node's
    /// weight to 0.
    ///
    /// SIGTERM drains a node too. The advantage of this command is that it tells you before the stop whether the stop
    /// is safe. For that judgement, all other nodes that are drained, failing or absent count as already stopped.
    Drain(DrainArgs),
    /// Let a drained node lead again.
    Resume(ResumeArgs),
    /// Set the weight of a node, which determines its share of the partitions.
    ///
    /// Without PERCENT, the node returns to the weight in its configuration. With weight 0, all partitions move away
    /// from the node over time.
    Weight {
        /// Id of the node.
        node: NodeId,
        /// Weight in percent of a normal node: 0 to 10000. Default: the weight in the node's configuration.
        percent: Option<u16>,
        #[command(flatten)]
        change: ChangeArgs,
    },
}

pub(crate) fn rebalance(command: RebalanceCommand, out: &mut Output) -> Result<(), Failure> {
    match command {
        RebalanceCommand::Plan { goal, ask } => {
            let request = ops::PlanRebalance { plan: goal.into() };
            show_plan(&ask.ask(async |client| client.send(request).await)?, out);
        }
        RebalanceCommand::Start { goal, change } => start(goal.into(), &change, out)?,
        RebalanceCommand::Move(MoveArgs {
            partition,
            from,
            to,
            plan,
            change,
        }) => {
            let query = PlanQuery {
                r#move: Some(partition),
                from: Some(from),
                to: Some(to),
                ..PlanQuery::default()
            };
            if !plan {
                return start(query, &change, out);
            }
            let request = ops::PlanRebalance { plan: query };
            show_plan(&change.ask(async |client| client.send(request).await)?, out);
        }
        RebalanceCommand::Rate { size, change } => {
            let size = size.trim_end_matches("/s");
            let value = (size != "auto").then(|| size.to_owned());
            let body = Json::new(&ConfigureBody {
                settings: [(COPY_RATE.to_owned(), value)].into(),
            });
            let changed = change.ask(async |client| client.send(ops::Configure { body }).await)?;
            out.done(&changed, format_args!("{COPY_RATE} is {size}"));
        }
        RebalanceCommand::Status { ask } => {
            let status = ask.ask(async |client| client.send(ops::Rebalance).await)?;
            show_progress(&status, out);
        }
        RebalanceCommand::Pause(args) => control(ops::PauseRebalance { id: args.id }, "pause", &args, out)?,
        RebalanceCommand::Resume(args) => {
            control(ops::ResumeRebalance { id: args.id }, "resume", &args, out)?
        }
        RebalanceCommand::Cancel(args) => {
            control(ops::CancelRebalance { id: args.id }, "cancel", &args, out)?
        }
    }
    Ok(())
}

fn start(query: PlanQuery, change: &ChangeArgs, out: &mut Output) -> Result<(), Failure> {
    let plan = change.ask(async |client| client.send(ops::StartRebalance { plan: query }).await)?;
    show_plan(&plan, out);
    match plan.id {
        _ if out.is_json() => {}
        Some(id) => out.line(format_args!("started rebalance {id}")),
        None if plan.under_way.is_some() => out.line("nothing further is to be moved"),
        None => out.line("nothing is to be moved"),
    }
    Ok(())
}

fn show_plan(plan: &PlanBody, out: &mut Output) {
    if out.json(plan) {
        return;
    }
    out.table(plan_table(plan));
    if let Some(planned) = &plan.sizes {
        out.line("");
        out.table(sizes::planned_nodes(planned));
        out.line(format_args!("\n{}", sizes::cost(planned)));
    }
    if let Some(id) = plan.under_way {
        out.line(format_args!(
            "\nrebalance {id} is under way, and this plan counts its moves as done. No other can start before it \
             ends: see `rivven-node rebalance status`"
        ));
    }
}

fn show_progress(status: &RebalanceBody, out: &mut Output) {
    if out.json(status) {
        return;
    }
    let Some(running) = &status.rebalance else {
        out.line("no rebalance is under way");
        show_copies(&status.nodes, out);
        return;
    };
    let mut table = table([
        "REBALANCE",
        "STATUS",
        "MOVES",
        "QUEUED",
        "ACTIVE",
        "DONE",
        "DROPPED",
    ]);
    let counts = [
        running.moves,
        running.queued,
        running.active,
        running.done,
        running.dropped,
    ];
    let row = [running.id.to_string(), running.status.clone()];
    table.add_row(row.into_iter().chain(counts.map(|count| count.to_string())));
    out.table(table);
    show_copies(&status.nodes, out);
    show_awaited(status, running.id, out);
}

/// Names the nodes that the rebalance `id` waits for, and that receive nothing.
fn show_awaited(status: &RebalanceBody, id: u64, out: &mut Output) {
    let receives = |node| {
        status
            .nodes
            .iter()
            .any(|row| row.node == node && row.bytes_per_second > 0)
    };
    let mut table = table(["WAITS FOR NODE", "STATUS", "MOVES"]);
    for awaited in status.waits_for.iter().filter(|awaited| !receives(awaited.node)) {
        table.add_row([
            awaited.node.to_string(),
            awaited.status.clone(),
            awaited.moves.to_string(),
        ]);
    }
    if table.is_empty() {
        return;
    }
    out.line("");
    out.table(table);
    out.line(format_args!(
        "\nif that lasts, follow `rivven-node status`, or undo the moves with `rivven-node rebalance cancel {id}`"
    ));
}

fn show_copies(nodes: &[NodeProgress], out: &mut Output) {
    if let Some(table) = sizes::copies(nodes) {
        out.line("");
        out.table(table);
    }
}

fn control(
    request: impl Operation<Answer = ChangedBody>,
    action: &str,
    args: &ControlArgs,
    out: &mut Output,
) -> Result<(), Failure> {
    let ControlArgs { id, change } = args;
    let changed = change.ask(async |client| client.send(request).await)?;
    out.done(&changed, format_args!("rebalance {id}: {action} is durable"));
    Ok(())
}

pub(crate) fn node(command: NodeCommand, out: &mut Output) -> Result<(), Failure> {
    match command {
        NodeCommand::Drain(args) => drain::drain(&args, out)?,
        NodeCommand::Resume(args) => drain::resume(&args, out)?,
        NodeCommand::List { ask } => {
            let nodes = ask.ask(async |client| client.send(ops::Nodes::default()).await)?;
            if out.json(&nodes) {
                return Ok(());
            }
            let header = [
                "NODE",
                "STATUS",
                "ZONE",
                "WEIGHT",
                "REPLICAS",
                "LEADERS",
                "ENDPOINTS",
            ];
            let mut table = table(header);
            if out.is_wide() {
                table.set_header(header.iter().chain(&["ADDRESS", "DATA DIRECTORY", "STARTS"]));
            }
            for node in nodes.nodes {
                let endpoints = node.endpoints.iter().map(|(name, addr)| format!("{name}={addr}"));
                let mut row = vec![
                    node.node_id.to_string(),
                    node.status,
                    node.zone.unwrap_or_else(|| "-".into()),
                    node.weight.to_string(),
                    node.replicas.to_string(),
                    node.leaders.to_string(),
                    endpoints.collect::<Vec<_>>().join(" "),
                ];
                if out.is_wide() {
                    row.extend([node.address, node.instance_id, node.boot_epoch.to_string()]);
                }
                table.add_row(row);
            }
            out.table(table);
        }
        NodeCommand::Weight {
            node,
            percent,
            change,
        } => {
            let changed = change.ask(async |client| match percent {
                Some(percent) => client.send(ops::SetWeight { id: node, percent }).await,
                None => client.send(ops::ResetWeight { id: node }).await,
            })?;
            match percent {
                Some(percent) => out.done(&changed, format_args!("node {node} has the weight {percent}")),
                None => out.done(
                    &changed,
                    format_args!("node {node} has the weight of its configuration"),
                ),
            }
        }
    }
    Ok(())
}

pub(crate) fn ring(svg: Option<&Path>, ask: &AskArgs, out: &mut Output) -> Result<(), Failure> {
    let (ring, picture) = ask.ask(async |client| {
        Ok((
            client.send(ops::Ring).await?,
            client.send_raw(ops::RingSvg).await?,
        ))
    })?;
    if let Some(file) = svg {
        std::fs::write(file, picture).map_err(|error| not_written(file, &error))?;
    }
    if out.json(&ring) {
        return Ok(());
    }
    if let Some(file) = svg {
        out.line(format_args!("drawn to {}", shown(file)));
    }
    let mut table = table(["NODE", "WEIGHT", "SHARE"]);
    for node in ring.nodes {
        let share = format!("{:.2} %", 100.0 * node.share);
        table.add_row([node.name, node.weight.to_string(), share]);
    }
    out.table(table);
    out.line(format_args!(
        "{} virtual nodes, hash specification {}, fingerprint {}",
        ring.virtual_nodes, ring.spec, ring.fingerprint
    ));
    Ok(())
}

fn partition_name(text: &str) -> Result<String, &'static str> {
    match text.trim().split_once('/') {
        Some((topic, number)) if !topic.is_empty() && number.parse::<u32>().is_ok() => {
            Ok(text.trim().to_owned())
        }
        _ => Err("write a topic and the number of one of its partitions, such as orders/3"),
    }
}

/// Refuses a fraction. The cluster checks the rest.
fn whole_size(text: &str) -> Result<String, &'static str> {
    match text.contains(['.', ',']) {
        true => Err("write a whole number, with a smaller unit if needed: 1536KiB for 1.5MiB"),
        false => Ok(text.trim().to_owned()),
    }
}

impl From<GoalArgs> for PlanQuery {
    fn from(goal: GoalArgs) -> Self {
        Self {
            exclude: goal.exclude,
            pin: goal.pin,
            replace_down: goal.replace_down,
            ..Self::default()
        }
    }
}

fn plan_table(plan: &PlanBody) -> Table {
    let mut table = table([
        "PARTITIONS",
        "COPIES",
        "AT LEAST",
        "LEADERS MOVED",
        "STUCK",
        "REPLICAS MAX/MEAN",
        "LEADERS MAX/MEAN",
    ]);
    let spread = |(before, after): (f64, f64)| format!("{before:.3} -> {after:.3}");
    table.add_row([
        plan.partitions.to_string(),
        plan.replica_moves.to_string(),
        plan.lower_bound.to_string(),
        plan.leader_moves.to_string(),
        plan.stuck.to_string(),
        spread(plan.replicas_max_over_mean),
        spread(plan.leaders_max_over_mean),
    ]);
    table
}
