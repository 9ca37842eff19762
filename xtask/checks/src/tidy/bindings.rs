//! Check that a `let` does not pack several bindings into a tuple, as `let (a, b) = (x, y);` does.
//!
//! Two forms need the tuple, and are accepted: a match (`if let`, `while let`, `let … else`), and a swap, in which
//! every value reads a name that another part of the pattern binds.

use super::finding::Finding;
use crate::files::Files;

/// Checks every Rust file, and the snippets of the manual.
pub(super) fn check(files: &Files) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (path, text) in files.rust.iter().chain(&files.markdown) {
        let path = path.display();
        for line in packed_lines(text) {
            findings.push(Finding::fatal(format!(
                "{path}:{line}: this `let` packs several bindings into a tuple; write one `let` for each"
            )));
        }
    }
    findings
}

/// Numbers of the lines at which a packed `let` begins.
fn packed_lines(text: &str) -> Vec<usize> {
    let begins_statement = |at: usize| {
        let line_start = text[..at].rfind('\n').map_or(0, |newline| newline + 1);
        // Examples in doc comments count too.
        text[line_start..at].chars().all(|c| " /!#".contains(c))
    };
    text.match_indices("let (")
        .map(|(at, _)| at)
        .filter(|at| begins_statement(*at) && is_packed(&text[at + "let ".len()..]))
        .map(|at| text[..at].matches('\n').count() + 1)
        .collect()
}

/// Whether `statement`, the text after a `let`, binds a tuple pattern to a tuple expression without need.
fn is_packed(statement: &str) -> bool {
    let Some(pattern) = Tuple::parse(statement) else {
        return false;
    };
    let Some((_annotation, expression)) = pattern.rest.split_once('=') else {
        return false;
    };
    let Some(values) = Tuple::parse(expression.trim_start()) else {
        return false;
    };
    values.elements.len() > 1 && values.rest.starts_with(';') && !is_swap(&pattern, &values)
}

fn is_swap(pattern: &Tuple<'_>, values: &Tuple<'_>) -> bool {
    let is_bound_elsewhere = |name: &str, position: usize| {
        let mut parts = pattern.elements.iter().enumerate();
        parts.any(|(other, part)| other != position && words(part).any(|word| word == name))
    };
    let mut values = values.elements.iter().enumerate();
    values.all(|(position, value)| words(value).any(|name| is_bound_elsewhere(name, position)))
}

fn words(code: &str) -> impl Iterator<Item = &str> {
    code.split(|c: char| !c.is_alphanumeric() && c != '_')
        .filter(|word| !word.is_empty() && *word != "mut")
}

/// Parenthesised list at the start of some code.
struct Tuple<'a> {
    elements: Vec<&'a str>,
    /// Code after the closing parenthesis.
    rest: &'a str,
}

impl<'a> Tuple<'a> {
    fn parse(code: &'a str) -> Option<Self> {
        let inner = code.strip_prefix('(')?;
        let mut elements = Vec::new();
        let mut element_start = 0;
        let mut depth = 0_usize;
        let mut is_in_string = false;
        let mut characters = inner.char_indices();
        while let Some((at, character)) = characters.next() {
            match character {
                '\\' => _ = characters.next(),
                '"' => is_in_string = !is_in_string,
                _ if is_in_string => {}
                '(' | '[' | '{' => depth += 1,
                ')' | ']' | '}' if depth > 0 => depth -= 1,
                ',' | ')' if depth == 0 => {
                    let element = inner[element_start..at].trim();
                    if !element.is_empty() {
                        elements.push(element);
                    }
                    element_start = at + 1;
                    if character == ')' {
                        let rest = &inner[element_start..];
                        return Some(Self { elements, rest });
                    }
                }
                _ => {}
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packed_bindings_are_found_in_every_layout() {
        for packed in [
            "let (a, b) = (x, y);",
            "    let (mut a, b): (u8, u8) = (f(1, 2), \")\");",
            "let (a, b) = (\n    x,\n    y,\n);",
            "let (a, b) =\n    (x, y);",
            "/// let (a, b) = (x, y);",
            "let (a, b) = (a.len(), a.first());",
        ] {
            assert_eq!(packed_lines(&format!("//! File.\n{packed}\n")), [2], "{packed}");
        }
    }

    #[test]
    fn matches_swaps_and_returned_tuples_are_accepted() {
        for plain in [
            "let (a, b) = (b, a + b);",
            "let (Some(a), Some(b)) = (x, y) else { return };",
            "if let (true, Some(b)) = (x, y) {}",
            "let (a, b) = channel();",
            "let (a, b) = (0..9).unzip();",
            "let (a, b) = (x, y).min(z);",
        ] {
            assert_eq!(packed_lines(plain), [0; 0], "{plain}");
        }
    }
}
