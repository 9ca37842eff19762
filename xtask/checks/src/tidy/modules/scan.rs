//! Scanner for the imports of a Rust file.

use std::collections::BTreeSet;

/// Words that are followed by the name of an item.
const ITEMS: [&str; 9] = [
    "const",
    "enum",
    "fn",
    "macro_rules",
    "static",
    "struct",
    "trait",
    "type",
    "union",
];

/// Imports and items of a module, without its tests.
#[derive(Debug, Default)]
pub(super) struct Module {
    /// Imports by `use`.
    pub(super) uses: Vec<Use>,
    /// Names of items.
    pub(super) defines: BTreeSet<String>,
    /// Child modules that are compiled for tests only.
    pub(super) tests: BTreeSet<String>,
    /// Paths outside `use`.
    others: Vec<Vec<String>>,
}

/// Import of one name.
#[derive(Debug)]
pub(super) struct Use {
    /// Name in this module, or `*`.
    pub(super) name: String,
    /// Imported path.
    pub(super) path: Vec<String>,
    /// Whether the module itself uses the name, and does not only re-export it.
    used: bool,
}

impl Module {
    /// All paths that the module itself uses.
    pub(super) fn paths(&self) -> impl Iterator<Item = &[String]> {
        let uses = self
            .uses
            .iter()
            .filter(|import| import.used)
            .map(|import| &import.path);
        uses.chain(&self.others).map(Vec::as_slice)
    }
}

/// Reads a file.
pub(super) fn scan(text: &str) -> Module {
    let tokens = tokens(text);
    let mut module = Module::default();
    let mut rest = &tokens[..];
    let mut names = BTreeSet::new();
    let mut children = BTreeSet::new();
    while let Some((token, after)) = rest.split_first() {
        rest = after;
        match (*token, after) {
            ("#", ["[", "cfg", "(", "test", ")", "]", item @ ..]) => {
                if let Some(["mod", name]) = item.windows(2).find(|pair| pair.first() == Some(&"mod")) {
                    module.tests.insert((*name).to_owned());
                }
                rest = after_item(item);
            }
            ("pub", ["use", import @ ..] | ["(", _, ")", "use", import @ ..]) => {
                rest = read_use(import, &[], false, &mut module.uses);
            }
            // A visibility names a module without using it.
            ("pub", ["(", "in", path @ ..]) => {
                rest = path.splitn(2, |token| *token == ")").nth(1).unwrap_or_default();
            }
            // `use<'a>` lists what a type captures.
            ("use", [first, ..]) if *first != "<" => rest = read_use(after, &[], true, &mut module.uses),
            ("mod", [name, ";", after @ ..]) => {
                children.insert(*name);
                rest = after;
            }
            (word, [name, after @ ..]) if ITEMS.contains(&word) => {
                module.defines.insert((*name).to_owned());
                rest = after;
            }
            (first, ["::", ..])
                if matches!(first, "crate" | "self" | "super") || children.contains(first) =>
            {
                let mut path = vec![first.to_owned()];
                while let ["::", name, after @ ..] = rest {
                    path.push((*name).to_owned());
                    rest = after;
                }
                module.others.push(path);
            }
            // A name after `::` or `.` belongs to something else.
            ("::" | ".", [_, after @ ..]) => rest = after,
            (name, _) => {
                names.insert(name);
            }
        }
    }
    for import in &mut module.uses {
        import.used |= names.contains(import.name.as_str());
    }
    module
}

/// Reads the rest of a `use` declaration, or of one branch in its braces. Returns what follows.
fn read_use<'a>(
    mut rest: &'a [&'a str],
    prefix: &[String],
    used: bool,
    uses: &mut Vec<Use>,
) -> &'a [&'a str] {
    let mut path = prefix.to_vec();
    let mut add = |mut path: Vec<String>, name: Option<&str>| {
        if path.len() > 1 && path.last().is_some_and(|last| last == "self") {
            path.pop();
        }
        let name = name
            .or(path.last().map(String::as_str))
            .unwrap_or_default()
            .to_owned();
        if name == "*" {
            path.pop();
        }
        uses.push(Use { name, path, used });
    };
    loop {
        match rest {
            ["::", after @ ..] => rest = after,
            ["{", after @ ..] => {
                rest = after;
                loop {
                    match rest {
                        ["}", after @ ..] => return after,
                        [",", after @ ..] => rest = after,
                        [] => return rest,
                        _ => rest = read_use(rest, &path, used, uses),
                    }
                }
            }
            ["as", name, after @ ..] => {
                add(path, Some(name));
                return after;
            }
            [";" | "," | "}", ..] | [] => {
                add(path, None);
                return rest;
            }
            [name, after @ ..] => {
                path.push((*name).to_owned());
                rest = after;
            }
        }
    }
}

/// Skips an item, field or statement.
fn after_item<'a>(mut rest: &'a [&'a str]) -> &'a [&'a str] {
    let mut depth = 0_usize;
    let field = matches!(rest, [_, ":", ..] | ["pub", _, ":", ..]);
    while let Some((token, after)) = rest.split_first() {
        match *token {
            "(" | "[" | "{" => depth += 1,
            // The end of what surrounds a last field.
            ")" | "]" | "}" if depth == 0 => return rest,
            ")" | "]" | "}" => depth -= 1,
            _ => {}
        }
        rest = after;
        if depth == 0 && (matches!(*token, ";" | "}") || field && *token == ",") {
            return rest;
        }
    }
    rest
}

/// Splits source text into words, `::` and single characters. Leaves out comments, literals and lifetimes.
fn tokens(text: &str) -> Vec<&str> {
    let word = |c: char| c.is_alphanumeric() || c == '_';
    let mut tokens = Vec::new();
    let mut rest = text.trim_start();
    while let Some(first) = rest.chars().next() {
        let mut len = first.len_utf8();
        if rest.starts_with("//") {
            len = rest.find('\n').unwrap_or(rest.len());
        } else if rest.starts_with("/*") {
            len = end(rest, 2, "*/");
        } else if let Some(hashes) = raw_string(rest) {
            let close = format!("\"{}", "#".repeat(hashes));
            len = end(rest, rest.find('"').unwrap_or(0) + 1, &close);
        } else if first == '"' {
            len = quoted(rest, '"');
        } else if first == '\'' {
            let mut after = rest.chars().skip(1);
            let literal = after.next() == Some('\\') || after.next() == Some('\'');
            let lifetime = rest.get(1..).and_then(|rest| rest.find(|c| !word(c)));
            len = if literal {
                quoted(rest, '\'')
            } else {
                lifetime.map_or(rest.len(), |len| len + 1)
            };
        } else {
            if word(first) {
                len = rest.find(|c| !word(c)).unwrap_or(rest.len());
            } else if rest.starts_with("::") {
                len = 2;
            }
            tokens.extend(rest.get(..len));
        }
        rest = rest.get(len..).unwrap_or_default().trim_start();
    }
    tokens
}

/// Number of `#` before the quote, if a raw string starts here.
fn raw_string(text: &str) -> Option<usize> {
    let text = text.strip_prefix('b').unwrap_or(text).strip_prefix('r')?;
    let rest = text.trim_start_matches('#');
    rest.starts_with('"').then_some(text.len() - rest.len())
}

/// Position after the first `close` that starts at `from` or later.
fn end(text: &str, from: usize, close: &str) -> usize {
    let found = text.get(from..).and_then(|rest| rest.find(close));
    found.map_or(text.len(), |at| from + at + close.len())
}

/// Length of a literal with escapes.
fn quoted(text: &str, quote: char) -> usize {
    let mut chars = text.char_indices().skip(1);
    while let Some((at, found)) = chars.next() {
        if found == quote {
            return at + 1;
        }
        if found == '\\' {
            chars.next();
        }
    }
    text.len()
}
