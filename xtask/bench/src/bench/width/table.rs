//! [`Table`]: prints each row with its ratios, and counts the comparisons with peers.

use anyhow::Result;
use clap::ValueEnum as _;

use super::{
    row::{Column, Interface, Row},
    system::Peer,
};
use crate::bench::report::{CommonArgs, Report, number};

/// Ratio that half of all comparisons should reach.
const GOAL: f64 = 2.0;

pub(super) struct Table {
    report: Report,
    /// Ratio and description of each comparison with a peer.
    comparisons: Vec<(f64, String)>,
    failures: usize,
}

/// Seconds for each operation, of the cells of a row that have a result.
struct Figures<'a> {
    row: &'a Row,
    seconds: Vec<(Column, f64)>,
}

impl Table {
    /// Prints the head of the table.
    pub(super) fn new() -> Self {
        let interfaces = Interface::value_variants().iter();
        let interfaces = interfaces.map(|interface| interface.name().to_owned());
        println!("{}", line(["Feature", "Size", "Ours"], interfaces, "Reference"));
        println!("{}|", "|---".repeat(4 + Interface::value_variants().len()));
        Self {
            report: Report::silent("width"),
            comparisons: Vec::new(),
            failures: 0,
        }
    }

    pub(super) fn add(&mut self, row: &Row, results: Vec<(Column, Result<f64>)>) {
        let mut figures = Figures {
            row,
            seconds: Vec::new(),
        };
        for (column, result) in results {
            match result {
                Ok(seconds) => figures.seconds.push((column, seconds)),
                Err(error) => {
                    self.failures += 1;
                    self.report.add_failure(figures.case(column), &error);
                }
            }
        }
        println!("{}", figures.line());
        for interface in Interface::value_variants() {
            self.record(&figures, *interface);
        }
    }

    /// Prints the counts, and writes the file of results. Returns the number of cells that have failed.
    pub(super) fn finish(mut self, args: &CommonArgs) -> Result<usize> {
        println!("\n{}", self.summary());
        self.report.write(args)?;
        Ok(self.failures)
    }

    fn record(&mut self, figures: &Figures<'_>, interface: Interface) {
        let column = Column::Ours(interface);
        let Some(ours) = figures.of(column) else { return };
        let case = figures.case(column);
        let shown = figures.references(interface).into_iter();
        let mut rates = Vec::from_iter(shown.map(|(column, seconds)| (figures.name(column), 1.0 / seconds)));
        if let Some((Column::Peer(peer), best)) = figures.best(interface) {
            rates.push(("best peer", 1.0 / best));
            let beside = format!(
                "{} beside {} {}",
                figures.show(ours),
                peer.name(),
                figures.show(best)
            );
            self.comparisons.push((best / ours, format!("{case}: {beside}")));
        }
        self.report.add(case, "rate", (1.0 / ours, "1/s"), &rates);
    }

    fn summary(&mut self) -> String {
        self.comparisons.sort_by(|one, other| one.0.total_cmp(&other.0));
        let at_goal = self
            .comparisons
            .iter()
            .filter(|(ratio, _)| *ratio >= GOAL)
            .count();
        let behind = Vec::from_iter(self.comparisons.iter().filter(|(ratio, _)| *ratio < 1.0));
        let mut text = format!(
            "{} comparisons with a peer: {at_goal} at {GOAL:.1} or more, {} below 1.0",
            self.comparisons.len(),
            behind.len()
        );
        for (ratio, description) in behind {
            text += &format!("\n{ratio:.2}  {description}");
        }
        text
    }
}

impl Figures<'_> {
    fn of(&self, column: Column) -> Option<f64> {
        let found = self.seconds.iter().find(|(other, _)| *other == column);
        found.map(|(_, seconds)| *seconds)
    }

    fn references(&self, interface: Interface) -> Vec<(Column, f64)> {
        let is_reference =
            |column: Column| matches!(column, Column::Peer(_)) || column == Column::Base(interface);
        let all = self.seconds.iter().copied();
        all.filter(|(column, _)| is_reference(*column)).collect()
    }

    /// Fastest reference that is as durable as we are.
    fn best(&self, interface: Interface) -> Option<(Column, f64)> {
        let references = self.references(interface).into_iter();
        let durable = references.filter(|(column, _)| *column != Column::Peer(Peer::JetStreamUnsynced));
        durable.min_by(|one, other| one.1.total_cmp(&other.1))
    }

    /// A cell has its ratio, or its figure if there is no reference. "Ours" is TCP, or else the first interface.
    fn line(&self) -> String {
        let interfaces = Interface::value_variants().iter().copied();
        let cell = |interface| match (self.of(Column::Ours(interface)), self.best(interface)) {
            (Some(ours), Some((_, best))) => number(best / ours),
            (Some(ours), None) => self.show(ours),
            (None, _) => String::new(),
        };
        let mut candidates = [Interface::Tcp].into_iter().chain(interfaces.clone());
        let shown = candidates.find(|interface| self.of(Column::Ours(*interface)).is_some());
        let shown = shown.unwrap_or(Interface::Tcp);
        let ours = self.of(Column::Ours(shown)).map(|seconds| self.show(seconds));
        let unsynced = Column::Peer(Peer::JetStreamUnsynced);
        let unsynced = self.of(unsynced).map(|seconds| (unsynced, seconds));
        let references = self.best(shown).into_iter().chain(unsynced);
        let references =
            references.map(|(column, seconds)| format!("{} {}", self.name(column), self.show(seconds)));
        line(
            [
                &self.row.feature.to_string(),
                self.row.size,
                &ours.unwrap_or_default(),
            ],
            interfaces.map(cell),
            &Vec::from_iter(references).join("; "),
        )
    }

    fn case(&self, column: Column) -> String {
        format!("{}, {}, {}", self.row.feature, self.row.size, self.name(column))
    }

    const fn name(&self, column: Column) -> &'static str {
        match column {
            Column::Ours(interface) => interface.name(),
            Column::Base(_) => self.row.base,
            Column::Peer(peer) => peer.name(),
        }
    }

    fn show(&self, seconds: f64) -> String {
        match seconds {
            _ if self.row.has_several_callers() => format!("{:.0}/s", 1.0 / seconds),
            ..1e-3 => format!("{} µs", number(seconds * 1e6)),
            ..1.0 => format!("{} ms", number(seconds * 1e3)),
            _ => format!("{} s", number(seconds)),
        }
    }
}

/// Line of a table in Markdown.
fn line([feature, size, ours]: [&str; 3], cells: impl Iterator<Item = String>, reference: &str) -> String {
    let cells = Vec::from_iter(cells.map(|cell| format!("{cell:>9}"))).join(" | ");
    format!("| {feature:<14} | {size:<16} | {ours:>9} | {cells} | {reference} |")
}

#[cfg(test)]
mod tests {
    use anyhow::anyhow;

    use super::*;
    use crate::bench::width::row::Feature;

    #[test]
    fn only_the_best_peer_that_syncs_counts() {
        let mut table = Table::new();
        let ours = |interface, seconds| (Column::Ours(interface), Ok(seconds));
        let peer = |peer, seconds| (Column::Peer(peer), Ok(seconds));
        let appends = vec![
            ours(Interface::Embedded, 0.001),
            ours(Interface::Tcp, 0.004),
            ours(Interface::Http, 0.008),
            (Column::Ours(Interface::Quic), Err(anyhow!("refused"))),
            peer(Peer::Etcd, 0.003),
            peer(Peer::JetStream, 0.002),
            peer(Peer::JetStreamUnsynced, 0.0001),
        ];
        table.add(&Row::new(Feature::Append, "1 caller"), appends);
        let beside_our_own = vec![ours(Interface::Tcp, 0.5), (Column::Base(Interface::Tcp), Ok(0.1))];
        table.add(&Row::new(Feature::Entity, "1 caller"), beside_our_own);
        let expected = "3 comparisons with a peer: 1 at 2.0 or more, 2 below 1.0\n\
            0.25  append, 1 caller, HTTP: 8.00 ms beside JetStream 2.00 ms\n\
            0.50  append, 1 caller, TCP: 4.00 ms beside JetStream 2.00 ms";
        assert_eq!(table.summary(), expected);
        assert_eq!(table.failures, 1);
    }
}
