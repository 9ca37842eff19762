//! The verdict: a pure function of three counts, and of the bounds in the manual.

use std::path::Path;

use anyhow::{Context as _, Result};
use clap::ValueEnum as _;

use super::figure::{Count, Figure, Tolerance};

pub(crate) const LIMITS: &str = "docs/operating/limits.md";

/// Line before the table of that page whose rows begin with a figure and its bound.
const MARKER: &str = "<!-- census: bounds -->";

/// Figures that may grow with history, and how far.
#[derive(Clone, Debug, Default)]
pub(crate) struct Bounds(Count);

impl Bounds {
    /// Reads the table of [`LIMITS`] in the workspace `root`.
    pub(crate) fn read(root: &Path) -> Result<Self> {
        Self::parse(&std::fs::read_to_string(root.join(LIMITS)).context(LIMITS)?)
    }

    fn parse(page: &str) -> Result<Self> {
        let (_, table) = page
            .split_once(MARKER)
            .with_context(|| format!("{LIMITS} lacks `{MARKER}`"))?;
        let rows = table
            .trim_start()
            .lines()
            .take_while(|line| line.starts_with('|'));
        let mut bounds = Count::default();
        for row in rows.skip(2) {
            let (figure, bound) = parse_row(row).with_context(|| {
                format!(
                    "{LIMITS}: this row must begin with a figure of the census, and a number or MiB: {row}"
                )
            })?;
            bounds.raise(figure, bound);
        }
        Ok(Self(bounds))
    }
}

fn parse_row(row: &str) -> Option<(Figure, u64)> {
    let mut cells = row.split('|').skip(1).map(str::trim);
    let name = cells.next()?;
    let figure = Figure::value_variants()
        .iter()
        .find(|figure| figure.name() == name)?;
    let bound = cells.next()?.replace(',', "");
    let bound = match bound.strip_suffix(" MiB") {
        Some(mib) => mib.parse::<u64>().ok()?.checked_mul(1 << 20)?,
        None => bound.parse().ok()?,
    };
    Some((*figure, bound))
}

/// Counts and bounds against which an older cluster is judged.
#[derive(Clone, Debug)]
pub(crate) struct Census {
    pub(crate) bounds: Bounds,
    pub(crate) new: Count,
    /// Count after N rounds; empty until then.
    pub(crate) young: Count,
}

impl Census {
    /// Figures of `old` that have grown further than they may.
    pub(crate) fn grown(&self, old: &Count) -> Vec<Figure> {
        let is_grown = |(figure, value): &(Figure, u64)| *value > self.allowed(*figure, old);
        old.iter().filter(is_grown).map(|(figure, _)| figure).collect()
    }

    /// All figures with their verdicts, in Markdown.
    pub(crate) fn table(&self, old: &Count) -> String {
        let grown = self.grown(old);
        let mut table = format!(
            "| {:<32} |       New |         N |      10 N |   Allowed | Verdict |\n|---|--:|--:|--:|--:|---|\n",
            "Figure"
        );
        for (figure, value) in old.iter() {
            let verdict = match self.bounds.0.get(figure) {
                _ if grown.contains(&figure) => "GROWS",
                Some(_) => "bounded",
                None => "ok",
            };
            let values = [
                self.new.get(figure),
                self.young.get(figure),
                Some(value),
                Some(self.allowed(figure, old)),
            ];
            let cells = values
                .map(|value| format!("{:>9}", value.unwrap_or(0)))
                .join(" | ");
            table.push_str(&format!("| {:<32} | {cells} | {verdict:<7} |\n", figure.name()));
        }
        table
    }

    /// Highest value that passes.
    fn allowed(&self, figure: Figure, old: &Count) -> u64 {
        if let Some(bound) = self.bounds.0.get(figure) {
            return bound;
        }
        let new = self.new.get(figure).unwrap_or(0);
        match figure.tolerance() {
            Tolerance::New(noise) if figure == Figure::BackupBytes => new + noise + self.bounded_bytes(old),
            Tolerance::New(noise) => new + noise,
            Tolerance::Young { first_use, noise } => {
                let young = self.young.get(figure).unwrap_or(u64::MAX);
                young.clamp(new, new + first_use) + noise
            }
            Tolerance::Cost => 2 * new,
        }
    }

    /// Bytes of a backup that the entries of bounded lists explain.
    fn bounded_bytes(&self, old: &Count) -> u64 {
        let bounded = old
            .iter()
            .filter(|(figure, _)| self.bounds.0.get(*figure).is_some());
        bounded
            .map(|(figure, entries)| entries * figure.backup_bytes())
            .sum()
    }
}

#[cfg(test)]
mod tests {
    use super::{
        Figure::{BackupBytes, Certificates, Keys, PutCpu, RaftBytes, Threads},
        *,
    };

    fn bounds(rows: &str) -> Result<Bounds> {
        Bounds::parse(&format!(
            "| keys | 9 |\n{MARKER}\n\n| Kept | Bound |\n|---|---|\n{rows}\n\n| keys | 9 |"
        ))
    }

    /// Verdict on figures with their values when new, at N and at 10 N.
    fn grown(rows: &str, figures: &[(Figure, [u64; 3])]) -> Vec<Figure> {
        let [new, young, old] = [0, 1, 2].map(|age| {
            let mut count = Count::default();
            figures
                .iter()
                .for_each(|(figure, values)| count.add(*figure, values[age]));
            count
        });
        let bounds = bounds(rows).unwrap();
        Census { bounds, new, young }.grown(&old)
    }

    #[test]
    fn every_figure_passes_when_flat_and_fails_when_it_follows_the_rounds() {
        for &figure in Figure::value_variants() {
            assert_eq!(grown("", &[(figure, [7, 7, 7])]), []);
            assert_eq!(grown("", &[(figure, [0, 10_000, 100_000])]), [figure]);
        }
    }

    #[test]
    fn one_key_that_stays_fails_even_if_no_second_follows() {
        assert_eq!(grown("", &[(Keys, [0, 1, 1])]), [Keys]);
    }

    #[test]
    fn growth_that_has_ended_before_n_rounds_is_not_taken_for_first_use() {
        for &figure in Figure::value_variants() {
            assert_eq!(grown("", &[(figure, [30, 1_000_000, 1_000_000])]), [figure]);
        }
    }

    #[test]
    fn first_use_and_noise_are_no_growth() {
        assert_eq!(grown("", &[(Threads, [5, 12, 20]), (PutCpu, [100, 60, 200])]), []);
        assert_eq!(
            grown("", &[(Threads, [5, 12, 21]), (PutCpu, [100, 60, 201])]),
            [Threads, PutCpu]
        );
    }

    #[test]
    fn a_named_figure_may_grow_up_to_its_bound() {
        let rows = "| certificates | 1,000 | text |\n| bytes of Raft | 2 MiB | text |";
        let beyond = |more: u64| {
            [
                (RaftBytes, [0, 9, (2 << 20) + more]),
                (Certificates, [3, 100, 1_000 + more]),
            ]
        };
        assert_eq!(grown(rows, &beyond(0)), []);
        assert_eq!(grown(rows, &beyond(1)), [RaftBytes, Certificates]);
    }

    #[test]
    fn a_backup_may_grow_only_by_the_entries_of_named_lists() {
        let rows = "| certificates | 1,000 |";
        let with = |bytes| [(BackupBytes, [0, 1_000, bytes]), (Certificates, [0, 10, 100])];
        assert_eq!(grown(rows, &with(10_000)), []);
        assert_eq!(grown(rows, &with(30_000)), [BackupBytes]);
        assert_eq!(grown("", &with(10_000)), [BackupBytes, Certificates]);
    }

    #[test]
    fn a_row_needs_a_figure_and_a_number() {
        bounds("| keys | some |").unwrap_err();
        bounds("| locks | 5 |").unwrap_err();
        Bounds::parse("no table").unwrap_err();
        Bounds::parse(include_str!("../../../../docs/operating/limits.md")).unwrap();
    }
}
