//! Check that the ids of RPC methods are unique. With a duplicate, a node would answer the wrong method.

use std::collections::BTreeMap;

use super::finding::Finding;
use crate::files::Files;

/// Start of a test module. Methods of tests are never registered together with others.
const TESTS: &str = "#[cfg(test)]\nmod tests {";

/// Checks all methods that the crates declare, with `const ID` or in a `methods!` table.
pub(super) fn check(files: &Files) -> Vec<Finding> {
    let mut known = BTreeMap::new();
    let mut findings = Vec::new();
    let sources = files.rust.iter().filter(|(path, _)| {
        let is_test = path
            .components()
            .any(|part| part.as_os_str().to_string_lossy().starts_with("tests"));
        path.starts_with("crates") && !is_test
    });
    for (path, text) in sources {
        for number in numbers(text) {
            if let Some(other) = known.insert(number, path) {
                let path = path.display();
                let other = other.display();
                let text =
                    format!("{path} and {other} declare method 0x{number}; give one of them a free number");
                findings.push(Finding::fatal(text));
            }
        }
    }
    findings
}

/// Hexadecimal ids of the methods that a source declares.
fn numbers(text: &str) -> impl Iterator<Item = &str> {
    let end = text.find(TESTS).unwrap_or(text.len());
    let code = text.get(..end).unwrap_or(text).lines().map(str::trim_start);
    let code = code.filter(|line| !line.starts_with("//"));
    // Transfers have ids of their own.
    let mut is_transfer = false;
    code.filter_map(move |line| {
        if line.starts_with("impl ") {
            is_transfer = line.contains("Transfer for ");
        }
        let (name, value) = line.split_once(" = 0x")?;
        let (number, rest) = value.split_at_checked(4)?;
        let declares = name == "const ID: u16" && rest == ";" || rest.starts_with(", \"");
        (declares && !is_transfer).then_some(number)
    })
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;

    #[test]
    fn two_methods_of_one_number_are_found_however_they_are_declared() {
        let file = |name: &str, text: &str| (PathBuf::from(name), text.to_owned());
        let mut files = Files {
            rust: vec![
                file(
                    "crates/a/src/lib.rs",
                    "    const ID: u16 = 0x0205;\n/// const ID: u16 = 0x0206;\n",
                ),
                file("crates/a/src/tests.rs", "const ID: u16 = 0x0205;\n"),
                file(
                    "crates/b/src/lib.rs",
                    "    Ping = 0x0206, \"ping\", Control;\nconst MAX: u16 = 0x0205;\n",
                ),
            ],
            markdown: Vec::new(),
        };
        assert!(check(&files).is_empty());
        files
            .rust
            .push(file("crates/c/src/lib.rs", "const ID: u16 = 0x0206;\n"));
        let found = check(&files);
        assert!(found.len() == 1 && found[0].text.contains("0x0206"), "{found:?}");
    }
}
