//! Benchmark results, as a table and as JSON lines.

use std::{collections::BTreeMap, fs::File, io::Write as _, path::PathBuf};

use anyhow::{Context as _, Result};

/// Options of every benchmark.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct CommonArgs {
    /// Take less than a minute, only to check that everything works.
    #[arg(long)]
    pub(super) quick: bool,
    /// Write one JSON line per result to this file.
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
}

/// Single result.
#[derive(Debug, serde::Serialize)]
pub(super) struct Figure {
    bench: &'static str,
    case: String,
    metric: &'static str,
    value: f64,
    unit: &'static str,
    reference: BTreeMap<&'static str, f64>,
    ratio: BTreeMap<&'static str, f64>,
    /// Cause of a failed measurement.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

impl Figure {
    /// Comparison with the references.
    fn beside(&self) -> String {
        let each = self
            .reference
            .iter()
            .map(|(name, base)| match self.ratio.get(name) {
                Some(ratio) => format!("{ratio:.2} x {name} ({})", number(*base)),
                None => format!("{name} (0)"),
            });
        each.collect::<Vec<_>>().join(", ")
    }
}

/// Results of a benchmark, which are printed at once and kept for the output file.
#[derive(Debug)]
pub(super) struct Report {
    bench: &'static str,
    figures: Vec<Figure>,
    /// Whether only failures are printed.
    is_silent: bool,
}

impl Report {
    /// Creates an empty report of the benchmark `bench`.
    pub(super) const fn new(bench: &'static str) -> Self {
        Self {
            bench,
            figures: Vec::new(),
            is_silent: false,
        }
    }

    /// The same for a benchmark that prints its results itself.
    pub(super) const fn silent(bench: &'static str) -> Self {
        let mut report = Self::new(bench);
        report.is_silent = true;
        report
    }

    /// Adds a result, and compares it with those of the references in the same run.
    pub(super) fn add(
        &mut self,
        case: impl Into<String>,
        metric: &'static str,
        (value, unit): (f64, &'static str),
        references: &[(&'static str, f64)],
    ) {
        // References without a positive result are left out. A count, which has no unit, may also be zero.
        let shown =
            |(_, base): &&(&str, f64)| base.is_finite() && (*base > 0.0 || (*base == 0.0 && unit.is_empty()));
        let references: Vec<_> = references.iter().filter(shown).copied().collect();
        let figure = Figure {
            bench: self.bench,
            case: case.into(),
            metric,
            value,
            unit,
            reference: references.iter().copied().collect(),
            ratio: references
                .iter()
                .filter(|(_, base)| *base > 0.0)
                .map(|(name, base)| (*name, value / base))
                .collect(),
            error: None,
        };
        if !self.is_silent {
            println!(
                "{:<48}{:<12}{:>10} {:<8} {}",
                figure.case,
                figure.metric,
                number(figure.value),
                figure.unit,
                figure.beside()
            );
        }
        self.figures.push(figure);
    }

    /// Adds a failure as the result of `case`.
    pub(super) fn add_failure(&mut self, case: String, error: &anyhow::Error) {
        let error = format!("{error:#}");
        println!("{case:<47} failed: {error}");
        self.figures.push(Figure {
            bench: self.bench,
            case,
            metric: "failed",
            value: 1.0,
            unit: "",
            reference: BTreeMap::new(),
            ratio: BTreeMap::new(),
            error: Some(error),
        });
    }

    /// All results as a Markdown table.
    pub(super) fn markdown(&self) -> String {
        let mut table =
            String::from("| Case | Metric | Value | Beside its references |\n|---|---|---|---|\n");
        for figure in &self.figures {
            let value = format!("{} {}", number(figure.value), figure.unit);
            let row = [&figure.case, figure.metric, value.trim_end(), &figure.beside()].join(" | ");
            table.extend(["| ", &row, " |\n"]);
        }
        table
    }

    /// Writes one JSON line per result to the file that `args` name, if any.
    pub(super) fn write(&self, args: &CommonArgs) -> Result<()> {
        let Some(path) = &args.json else { return Ok(()) };
        let mut file = File::create(path).with_context(|| format!("cannot write {}", path.display()))?;
        for figure in &self.figures {
            writeln!(file, "{}", serde_json::to_string(figure)?)?;
        }
        println!("written: {}", path.display());
        Ok(())
    }
}

/// Formats a number with three significant digits.
pub(super) fn number(value: f64) -> String {
    match value.abs() {
        size if size >= 100.0 => format!("{value:.0}"),
        size if size >= 10.0 => format!("{value:.1}"),
        _ => format!("{value:.2}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_has_the_promised_fields() {
        let mut report = Report::new("rpc");
        report.add("128 B, 1 in flight", "rate", (50.0, "1/s"), &[("raw tcp", 100.0)]);
        let expected = concat!(
            r#"{"bench":"rpc","case":"128 B, 1 in flight","metric":"rate","value":50.0,"unit":"1/s","#,
            r#""reference":{"raw tcp":100.0},"ratio":{"raw tcp":0.5}}"#
        );
        assert_eq!(serde_json::to_string(&report.figures[0]).unwrap(), expected);
    }

    #[test]
    fn a_count_of_zero_is_a_reference_without_a_ratio() {
        let mut report = Report::new("scale");
        report.add("leader-kill", "lost locks", (68.0, ""), &[("etcd", 0.0)]);
        assert_eq!(report.figures[0].beside(), "etcd (0)");
        assert!(report.figures[0].ratio.is_empty());
    }

    #[test]
    fn a_table_for_a_page_has_a_row_per_figure() {
        let mut report = Report::new("rpc");
        report.add("128 B, 1 in flight", "rate", (50.0, "1/s"), &[("raw tcp", 100.0)]);
        report.add("128 B, 1 in flight", "sleeps", (1.25, ""), &[]);
        let expected = concat!(
            "| Case | Metric | Value | Beside its references |\n|---|---|---|---|\n",
            "| 128 B, 1 in flight | rate | 50.0 1/s | 0.50 x raw tcp (100) |\n",
            "| 128 B, 1 in flight | sleeps | 1.25 |  |\n",
        );
        assert_eq!(report.markdown(), expected);
    }
}
