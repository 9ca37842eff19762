//! Text for people: wrapped lines, durations.

use rivven_types::internal::span;

use crate::cli::output::printable;

/// Wraps `text` into lines of at most `width` characters, each after `indent` spaces. Longer words stay whole,
/// and so does a command between backticks, so that it can be copied or searched for.
pub(crate) fn wrapped(text: &str, indent: usize, width: usize) -> String {
    let mut lines: Vec<String> = Vec::new();
    let mut is_quoted = false;
    let words = text.split(|character: char| {
        is_quoted ^= character == '`';
        character.is_whitespace() && !is_quoted
    });
    for word in words.filter(|word| !word.is_empty()).map(printable) {
        match lines.last_mut() {
            Some(line) if line.chars().count() + 1 + word.chars().count() <= width => {
                line.push(' ');
                line.push_str(&word);
            }
            _ => lines.push(format!("{:indent$}{word}", "")),
        }
    }
    lines.join("\n")
}

/// Time until `end_s`, in days, hours or minutes.
pub(super) fn left(end_s: u64, now_s: u64) -> String {
    match end_s.saturating_sub(now_s) {
        0 => "expired".to_owned(),
        seconds @ 1..120 => format!("{} min", seconds / 60),
        seconds => span(seconds),
    }
}

/// Time since `then_s`, in days, hours or minutes.
pub(crate) fn ago(then_s: u64, now_s: u64) -> String {
    // The clock of another node may be ahead.
    format!("{} ago", left(now_s.max(then_s.saturating_add(1)), then_s))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_wrapped_at_words() {
        assert_eq!(wrapped("run `add node 4` now", 0, 12), "run\n`add node 4`\nnow");
        assert_eq!(
            wrapped("a bb  ccc dddddddd e", 2, 8),
            "  a bb\n  ccc\n  dddddddd\n  e"
        );
    }

    #[test]
    fn durations_have_one_unit() {
        let lefts = [left(9, 10), left(3_700, 100), left(90_000, 0), left(864_000, 0)];
        assert_eq!(lefts, ["expired", "60 min", "25 h", "10 days"]);
    }
}
