//! Escapes user-supplied text, so that it can neither control the terminal nor reorder the surrounding text.

use std::{fmt::Write as _, path::Path};

/// Whether a terminal acts on `char` instead of showing it. This is true of control characters, line separators, and
/// overrides of the text direction. The left-to-right and right-to-left marks count as printable, because ordinary
/// Arabic and Hebrew text contains them.
pub(crate) fn is_unprintable(char: char) -> bool {
    char.is_control() || matches!(char, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Escapes user-supplied text, so that it fits on one line and cannot control the terminal.
pub(crate) fn printable(text: &str) -> String {
    printable_except(text, &[])
}

/// Path for a line of the output, which would keep its line breaks.
pub(crate) fn shown(path: &Path) -> String {
    printable(&path.to_string_lossy())
}

/// Like [`printable`], but keeps line breaks and tabs.
pub(crate) fn printable_lines(text: &str) -> String {
    printable_except(text, &["\n", "\r\n", "\t"])
}

/// Like [`printable_lines`], but also keeps the colours of [`Style`](super::style::Style).
pub(super) fn printable_styled(text: &str) -> String {
    printable_except(
        text,
        &["\n", "\t", "\x1b[1;31m", "\x1b[1;32m", "\x1b[1;33m", "\x1b[0m"],
    )
}

fn printable_except(text: &str, kept: &[&str]) -> String {
    let mut printable = String::with_capacity(text.len());
    let mut rest = text;
    loop {
        let plain = rest
            .bytes()
            .take_while(|byte| matches!(byte, b' '..=b'~'))
            .count();
        let (plain, others) = rest.split_at(plain);
        printable.push_str(plain);
        let mut chars = others.chars();
        let Some(char) = chars.next() else { break };
        if is_unprintable(char) && !kept.iter().any(|kept| others.starts_with(kept)) {
            printable.extend(char.escape_unicode());
        } else {
            printable.push(char);
        }
        rest = chars.as_str();
    }
    printable
}

/// Escapes the unprintable characters in a JSON text, without changing its value.
///
/// A JSON encoder escapes only the control characters below U+0020, so other unprintable characters may remain. They
/// can occur only inside JSON strings, so it is always valid to escape them.
pub(super) fn printable_json(json: String) -> String {
    let needs_escape = |char: char| char > '~' && is_unprintable(char);
    let is_plain = json.is_ascii() && !json.contains('\x7f');
    if is_plain || !json.contains(needs_escape) {
        return json;
    }
    let mut printable = String::with_capacity(json.len());
    for char in json.chars() {
        if needs_escape(char) {
            // Writing to a string cannot fail.
            let _ = write!(printable, "\\u{:04x}", u32::from(char));
        } else {
            printable.push(char);
        }
    }
    printable
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOSTILE: &str = "é\u{9b}2J\u{9d}\u{7f}\u{202e}\u{2066}\r\x1b[2J";
    const ESCAPED: &str = r"é\u{9b}2J\u{9d}\u{7f}\u{202e}\u{2066}\u{d}\u{1b}[2J";

    #[test]
    fn only_the_named_controls_stay_in_text() {
        for escape in [printable, printable_lines, printable_styled] {
            assert_eq!(escape(HOSTILE), ESCAPED);
        }
        assert_eq!(printable_lines("a\tb\r\n\x1b[0m"), "a\tb\r\n\\u{1b}[0m");
        assert_eq!(
            printable_styled("\x1b[1;32mgood\x1b[0m\n"),
            "\x1b[1;32mgood\x1b[0m\n"
        );
    }

    #[test]
    fn json_keeps_its_value_and_its_lines() {
        let value = serde_json::json!({ HOSTILE: ["\\", format!("\\{HOSTILE}")] });
        let json = printable_json(serde_json::to_string_pretty(&value).unwrap());
        assert!(
            json.contains('\n') && !json.replace('\n', "").contains(is_unprintable),
            "{json}"
        );
        assert_eq!(serde_json::from_str::<serde_json::Value>(&json).unwrap(), value);
    }
}
