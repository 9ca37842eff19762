//! Values of constants, read from the source, so that a limit need not be public to appear in the manual.

use anyhow::{Context as _, Result, bail};

use crate::files::{self, File};

type Operation = fn(u64, u64) -> Option<u64>;

/// Operators, from the weakest to the strongest. Those of one level apply from left to right.
const OPERATORS: [&[(&str, Operation)]; 4] = [
    // A pair of bounds counts as its upper bound.
    &[(", ", |_, upper| Some(upper))],
    &[(" << ", |value, bits| value.checked_shl(bits.try_into().ok()?))],
    &[(" + ", u64::checked_add), (" - ", u64::checked_sub)],
    &[(" * ", u64::checked_mul), (" / ", u64::checked_div)],
];

/// Beginnings of a group in parentheses, with its factor. A duration counts in milliseconds.
const GROUPS: [(&str, u64); 4] = [
    ("(", 1),
    ("Duration::from_secs(", 1_000),
    ("Duration::from_mins(", 60_000),
    ("Duration::from_hours(", 3_600_000),
];

/// Rust files of the product.
pub(crate) struct Sources(Vec<File>);

impl Sources {
    pub(crate) fn read() -> Result<Self> {
        let files = files::below("crates")?.into_iter();
        Ok(Self(files.filter(File::is_product).collect()))
    }

    /// Value of `expression`, whose constants are defined in the crate or the file with the name `scope`.
    pub(crate) fn evaluate(&self, scope: &str, expression: &str) -> Result<u64> {
        for level in OPERATORS {
            let uses = level.iter().filter_map(|(sign, operation)| {
                let (left, right) = split_at_last(expression, sign)?;
                Some((left, operation, right))
            });
            if let Some((left, operation, right)) = uses.max_by_key(|(left, ..)| left.len()) {
                let value = operation(self.evaluate(scope, left)?, self.evaluate(scope, right)?);
                return value.with_context(|| format!("`{expression}` overflows"));
            }
        }
        for (start, factor) in GROUPS {
            if let Some(inner) = expression
                .strip_prefix(start)
                .and_then(|rest| rest.strip_suffix(')'))
            {
                return Ok(factor * self.evaluate(scope, inner)?);
            }
        }
        match expression.replace('_', "").parse() {
            Ok(number) => Ok(number),
            Err(_) => self.evaluate(scope, self.definition(scope, expression)?),
        }
    }

    /// Right side of the definition of the constant `name`.
    fn definition(&self, scope: &str, name: &str) -> Result<&str> {
        let start = format!("const {name}: ");
        let in_scope = self
            .0
            .iter()
            .filter(|file| file.path.ancestors().any(|part| part.ends_with(scope)));
        let definitions = in_scope.flat_map(|file| file.text.split(&start).skip(1));
        let values = definitions.filter_map(|rest| Some(rest.split_once('=')?.1.split_once(';')?.0.trim()));
        match Vec::from_iter(values).as_slice() {
            [value] => Ok(value),
            found => bail!(
                "{scope} defines the constant `{name}` {} times, not once",
                found.len()
            ),
        }
    }
}

/// Splits `expression` at the last `sign` outside of parentheses.
fn split_at_last<'a>(expression: &'a str, sign: &str) -> Option<(&'a str, &'a str)> {
    expression.rmatch_indices(sign).find_map(|(at, _)| {
        let (left, right) = expression.split_at(at);
        let is_outside = left.matches('(').count() == left.matches(')').count();
        is_outside.then_some((left, right.strip_prefix(sign)?))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sources() -> Sources {
        let files = [
            (
                "a/src/x.rs",
                "const MAX: usize = 4 << 10;\npub const PART: usize = MAX / 4;",
            ),
            ("a/src/y.rs", "const TWICE: u8 = 1;\nconst TWICE: u8 = 2;"),
            (
                "b/src/x.rs",
                "const MAX: (Duration, Duration) =\n    (Duration::from_secs(1), Duration::from_mins(2));",
            ),
        ];
        Sources(
            files
                .map(|(path, text)| File {
                    path: path.into(),
                    text: text.to_owned(),
                })
                .into(),
        )
    }

    #[test]
    fn an_expression_has_the_value_that_rust_gives_it() {
        for (scope, expression, value) in [
            ("a", "MAX", 4 << 10),
            ("a", "PART * 3 - 1_000 - 2", 1_024 * 3 - 1_000 - 2),
            ("a", "(8 << 20) - (64 << 10)", (8 << 20) - (64 << 10)),
            ("a", "10 / 4 * 3", 6),
            ("b/src/x.rs", "MAX", 120_000),
        ] {
            assert_eq!(
                sources().evaluate(scope, expression).unwrap(),
                value,
                "{expression}"
            );
        }
    }

    #[test]
    fn a_constant_that_is_missing_or_ambiguous_is_an_error() {
        for (scope, name) in [
            ("b", "PART"),
            ("a", "TWICE"),
            ("x.rs", "MAX"),
            ("a", "size_of::<u8>()"),
        ] {
            assert!(sources().evaluate(scope, name).is_err(), "{name}");
        }
    }
}
