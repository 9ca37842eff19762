//! Tables of the sizes and rates of rebalance plans, and of their progress.

use comfy_table::Table;
use rivven_cluster::partition::{NodeProgress, PlanSizes};
use rivven_types::internal::{size, span};

use super::table;

/// Effect of a plan on each node.
pub(crate) fn planned_nodes(sizes: &PlanSizes) -> Table {
    let mut table = table(["NODE", "SIZE", "CAPACITY", "TRAFFIC PER SECOND"]);
    for node in &sizes.nodes {
        table.add_row([
            node.node.to_string(),
            format!("{} -> {}", size(node.bytes_before), size(node.bytes_after)),
            node.capacity_bytes.map_or_else(|| "-".to_owned(), size),
            format!("{} -> {}", size(node.traffic_before), size(node.traffic_after)),
        ]);
    }
    table
}

/// Cost of a plan, in one line.
pub(crate) fn cost(sizes: &PlanSizes) -> String {
    let copied = format!("copies {}", size(sizes.copied_bytes));
    match sizes.bytes_per_second.zip(sizes.seconds) {
        Some((rate, seconds)) => format!("{copied} at up to {}/s, in {} or more", size(rate), span(seconds)),
        None => copied,
    }
}

/// Table of the nodes that still wait for replicas to be copied to them; `None` if there are no such nodes.
pub(crate) fn copies(nodes: &[NodeProgress]) -> Option<Table> {
    let mut table = table([
        "COPIES TO NODE",
        "REPLICAS",
        "STORED",
        "LEFT",
        "RATE",
        "TIME LEFT",
    ]);
    for node in nodes.iter().filter(|node| node.replicas_left > 0) {
        table.add_row([
            node.node.to_string(),
            node.replicas_left.to_string(),
            size(node.bytes),
            size(node.bytes_left),
            format!("{}/s", size(node.bytes_per_second)),
            node.seconds_left.map_or_else(|| "-".to_owned(), span),
        ]);
    }
    (!table.is_empty()).then_some(table)
}
