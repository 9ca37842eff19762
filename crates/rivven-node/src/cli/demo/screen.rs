//! Output of the demo: progress on a terminal, plain lines elsewhere.

use std::{
    collections::BTreeMap,
    fmt,
    io::{self, Write as _},
    mem,
    time::Duration,
};

use comfy_table::{Table, presets::UTF8_BORDERS_ONLY};
use rivven_admin::internal::AssignmentsBody;
use rivven_cluster::NodeId;
use tokio::time::Instant;

use crate::{cli::output::Output, harness::Harness};

/// Clears the current line of a terminal.
const CLEAR: &str = "\r\x1b[K";

#[derive(Debug)]
pub(super) struct Screen<'a> {
    out: &'a mut Output,
    /// True if the last line of the terminal shows the step that is being waited for.
    waiting: bool,
    began: Instant,
}

impl<'a> Screen<'a> {
    pub(super) fn new(out: &'a mut Output) -> Self {
        Self {
            out,
            waiting: false,
            began: Instant::now(),
        }
    }

    pub(super) const fn is_terminal(&self) -> bool {
        self.out.is_terminal()
    }

    /// Shows the current step, on a terminal only: the line is replaced by the result of the step.
    pub(super) fn begin(&mut self, what: impl fmt::Display) {
        self.waiting = self.is_terminal();
        self.update(what);
    }

    /// Replaces the text of the current step.
    pub(super) fn update(&self, what: impl fmt::Display) {
        if self.waiting {
            show(format_args!("{CLEAR}           … {what}"));
        }
    }

    /// Prints a result, with the time since the start of the demo.
    pub(super) fn print(&mut self, text: impl fmt::Display) {
        self.clear();
        let elapsed = self.began.elapsed().as_secs_f64();
        self.out.line(format_args!("{elapsed:>7.2} s  {text}"));
    }

    /// Prints the partitions that each node leads: a table on a terminal, one line elsewhere.
    pub(super) fn leaders(&mut self, assignments: &AssignmentsBody) {
        self.clear();
        let mut led: BTreeMap<Option<NodeId>, Vec<String>> = BTreeMap::new();
        for partition in &assignments.partitions {
            let partitions = led.entry(partition.leader).or_default();
            partitions.push(partition.partition.to_string());
        }
        let name = |node: Option<NodeId>| node.map_or_else(|| "none".into(), |node| format!("node {node}"));
        if self.is_terminal() {
            let mut table = Table::new();
            table.load_style(UTF8_BORDERS_ONLY);
            table.set_header(["leader", "partitions"]);
            for (node, partitions) in led {
                table.add_row([name(node), partitions.join(" ")]);
            }
            self.out.line(table);
        } else {
            let counts = led.iter();
            let counts: Vec<_> = counts
                .map(|(node, list)| format!("{}: {}", name(*node), list.len()))
                .collect();
            self.print(format_args!("leaders by node: {}", counts.join(", ")));
        }
    }

    /// Prints the last log lines of the nodes after a failure.
    pub(super) fn show_logs(&mut self, logs: &str) {
        self.clear();
        show(logs);
    }

    /// Explains how to explore the running cluster.
    pub(super) fn explain_access(&mut self, harness: &Harness) {
        self.clear();
        self.out
            .line("\nThe cluster stays up. Explore it from another terminal:\n");
        for id in harness.ids() {
            if let Ok(node) = harness.node(id) {
                let admin = node.spec().admin;
                self.out
                    .line(format_args!("  node {id}:  rivven-node status --admin {admin}"));
                self.out
                    .line(format_args!("           rivven-node topic list --admin {admin}"));
                self.out
                    .line(format_args!("           tail -f {}", node.spec().log.display()));
            }
        }
        self.out.line("\nPress Ctrl-C to stop it and remove everything.");
    }

    fn clear(&mut self) {
        if mem::take(&mut self.waiting) {
            show(CLEAR);
        }
    }
}

pub(super) fn ms(duration: Duration) -> String {
    format!("{:.0} ms", duration.as_secs_f64() * 1000.0)
}

/// Writes to standard error. The demo continues if that is a closed terminal.
fn show(text: impl fmt::Display) {
    let _ = write!(io::stderr(), "{text}");
}
