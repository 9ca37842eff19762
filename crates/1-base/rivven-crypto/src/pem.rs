//! PEM encoding of keys and certificates (RFC 7468) that leaves no copies of secrets in memory.

use data_encoding::BASE64;
use zeroize::Zeroizing;

/// Characters per line (RFC 7468, section 2).
const LINE: usize = 64;

/// Start and end of each boundary line.
const DASHES: &str = "-----";

/// Encodes a certificate, DER, as PEM.
#[must_use]
pub fn certificate_pem(der: &[u8]) -> String {
    encode("CERTIFICATE", der).to_string()
}

/// Encodes `der` as PEM with the given label.
pub(crate) fn encode(label: &str, der: &[u8]) -> Zeroizing<String> {
    // Allocate the full length at once: growing the buffer would leave an unwiped copy in memory.
    let body = BASE64.encode_len(der.len());
    let mut text = Zeroizing::new(String::with_capacity(body + body / LINE + 2 * label.len() + 48));
    text.push_str("-----BEGIN ");
    text.push_str(label);
    text.push_str("-----\n");
    for line in der.chunks(LINE / 4 * 3) {
        BASE64.encode_append(line, &mut text);
        text.push('\n');
    }
    text.push_str("-----END ");
    text.push_str(label);
    text.push_str("-----\n");
    text
}

/// Puts each section boundary in `text` on a line of its own, where parsers expect it.
///
/// Boundaries can be elsewhere if files without a final line break were joined, if lines are indented, or if a shell or
/// variable has replaced line breaks with spaces or `\n`.
#[must_use]
pub fn boundaries_on_lines(text: &str) -> Zeroizing<String> {
    // Allocate the full length at once, so that no unwiped copy is left: each boundary gets two additional line breaks.
    let len = text.len() + 2 * text.matches(DASHES).count() + 2;
    let mut lines = Zeroizing::new(String::with_capacity(len));
    let mut rest = text;
    while !rest.is_empty() {
        let boundary = ["-----BEGIN ", "-----END "]
            .iter()
            .filter_map(|mark| rest.find(mark))
            .min()
            .unwrap_or(rest.len());
        let (before, from) = rest.split_at(boundary);
        for line in before.split("\\n") {
            lines.push_str(line);
            lines.push('\n');
        }
        let label = from.get(DASHES.len()..).and_then(|label| label.find(DASHES));
        let end = label.map_or(from.len(), |end| end + 2 * DASHES.len());
        let (boundary, after) = from.split_at(end);
        lines.push_str(boundary);
        lines.push('\n');
        rest = after;
    }
    lines
}

#[cfg(test)]
mod tests {
    /// RFC 4648, section 10.
    #[test]
    fn every_length_is_padded_as_specified() {
        for (input, body) in [
            ("", ""),
            ("f", "Zg==\n"),
            ("fo", "Zm8=\n"),
            ("foo", "Zm9v\n"),
            ("foobar", "Zm9vYmFy\n"),
        ] {
            let expected = format!("-----BEGIN X-----\n{body}-----END X-----\n");
            assert_eq!(*super::encode("X", input.as_bytes()), expected);
        }
    }

    #[test]
    fn boundaries_are_found_wherever_they_stand() {
        let section = |label: &str| format!("-----BEGIN {label}-----\nAAAA\n-----END {label}-----");
        let joined = format!("\u{feff}# one{}{}", section("A"), section("B C"));
        let spaced = joined.replace('\n', " ");
        let escaped = joined.replace('\n', "\\n");
        for text in [&joined, &spaced, &escaped] {
            let lines = super::boundaries_on_lines(text);
            let lines: Vec<_> = lines
                .lines()
                .map(str::trim)
                .filter(|line| !line.is_empty())
                .collect();
            assert_eq!(
                lines[1..],
                [
                    "-----BEGIN A-----",
                    "AAAA",
                    "-----END A-----",
                    "-----BEGIN B C-----",
                    "AAAA",
                    "-----END B C-----"
                ]
            );
        }
        for odd in ["", "-----BEGIN ", "-----BEGIN é", "-----END X----", "----------"] {
            assert_eq!(super::boundaries_on_lines(odd).trim(), odd.trim());
        }
    }
}
