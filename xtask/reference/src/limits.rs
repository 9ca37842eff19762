//! Tables of limits. Their rows are in `limits/`, with a placeholder `{UNIT SCOPE EXPRESSION}` for each figure.
//!
//! The unit is `count`, `bytes` or `time`. The scope is the crate or the file that defines the constants of the
//! expression, or `setting` for the default of a setting of the cluster.

use anyhow::{Context as _, Result, bail};
use rivven_settings::Key;

use crate::constants::Sources;

/// Limits beyond which a request is refused.
pub(crate) const ENFORCED: &str = include_str!("limits/enforced.txt");

const TABLES: [(&str, &str); 3] = [
    ("limits", ENFORCED),
    ("limits-of-inputs", include_str!("limits/inputs.txt")),
    ("limits-without-errors", include_str!("limits/bounds.txt")),
];

/// Units, each with its multiple of the smallest, from the largest down.
const BYTES: &[(&str, u64)] = &[
    (" GiB", 1 << 30),
    (" MiB", 1 << 20),
    (" KiB", 1 << 10),
    (" bytes", 1),
];
const TIME: &[(&str, u64)] = &[
    (" days", 86_400_000),
    (" h", 3_600_000),
    (" s", 1_000),
    (" ms", 1),
];
const COUNT: &[(&str, u64)] = &[("", 1)];

/// All tables, with their names.
pub(crate) fn tables() -> Result<Vec<(String, String)>> {
    let sources = Sources::read()?;
    let tables = TABLES.map(|(name, rows)| Ok((name.to_owned(), filled(rows, &sources)?)));
    tables.into_iter().collect()
}

fn filled(mut rows: &str, sources: &Sources) -> Result<String> {
    let mut text = String::new();
    while let Some((before, rest)) = rows.split_once('{') {
        let (placeholder, after) = rest.split_once('}').context("a placeholder has no end")?;
        text += before;
        text += &figure(placeholder, sources).with_context(|| format!("cannot fill {{{placeholder}}}"))?;
        rows = after;
    }
    Ok(text + rows)
}

fn figure(placeholder: &str, sources: &Sources) -> Result<String> {
    let (unit, source) = placeholder.split_once(' ').context("it has no scope")?;
    let value = match source.split_once(' ').context("it has no expression")? {
        ("setting", name) => {
            let key = Key::ALL.iter().find(|key| key.name == name);
            key.context("there is no such setting")?.default.parse()?
        }
        (scope, expression) => sources.evaluate(scope, expression)?,
    };
    let units = match unit {
        "count" => COUNT,
        "bytes" => BYTES,
        "time" => TIME,
        _ => bail!("there is no unit `{unit}`"),
    };
    let exact = units.iter().find(|(_, size)| value.is_multiple_of(*size));
    let (name, size) = exact.context("no unit fits")?;
    Ok(with_commas(value / size) + name)
}

fn with_commas(number: u64) -> String {
    match number {
        ..1_000 => number.to_string(),
        _ => format!("{},{:03}", with_commas(number / 1_000), number % 1_000),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_figure_has_its_constant() {
        let tables = tables().unwrap();
        assert!(tables[0].1.contains("| key | 4 KiB |"), "{}", tables[0].1);
        assert!(
            tables[0].1.contains("| partitions | 1,000,000 |"),
            "{}",
            tables[0].1
        );
    }
}
