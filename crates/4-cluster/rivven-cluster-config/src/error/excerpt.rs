//! Parts of a long text that fit into an error.

use std::borrow::Cow;

/// Most characters of a line of the file that an error shows.
const MAX_LINE: usize = 200;

/// Characters that are shown before the marker in a longer line.
const BEFORE_MARKER: usize = 60;

/// Most characters of a message, a remedy or a value that an error shows.
const MAX_TEXT: usize = 800;

/// Line of a file, or a part of it, with the place of the marker below it.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Excerpt {
    pub(super) text: String,
    /// Characters before the marker.
    pub(super) indent: usize,
    /// Characters of the marker.
    pub(super) width: usize,
}

impl Excerpt {
    /// Marks `width` characters of `line`, from `column` on, which counts from 1. The marker ends with the line.
    pub(super) fn new(line: &str, column: usize, width: usize) -> Self {
        let length = line.chars().count();
        let before = column.saturating_sub(1).min(length);
        let skipped = if length > MAX_LINE {
            before.saturating_sub(BEFORE_MARKER)
        } else {
            0
        };
        let shown = (length - skipped).min(MAX_LINE);
        let mut text = String::new();
        if skipped > 0 {
            text.push('…');
        }
        let indent = text.chars().count() + before - skipped;
        text.extend(line.chars().skip(skipped).take(shown));
        if skipped + shown < length {
            text.push('…');
        }
        Self {
            // A tab counts as one character to the parser, so it is shown as one space.
            text: text.replace('\t', " "),
            indent,
            width: width.min(skipped + shown - before).max(1),
        }
    }
}

/// Leaves out the middle of a `text` that is too long.
pub(super) fn abridged(text: &str) -> Cow<'_, str> {
    let length = text.chars().count();
    if length <= MAX_TEXT {
        return text.into();
    }
    let beginning = text.chars().take(MAX_TEXT / 4);
    let end = text.chars().skip(length - MAX_TEXT / 4);
    Cow::Owned(beginning.chain(['…']).chain(end).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_marker_stays_below_its_word_in_a_line_of_any_length() {
        for (before, after) in [(0, 0), (5, 5), (0, 900), (900, 0), (900, 900)] {
            let line = format!("{}word{}", "é".repeat(before), "ü".repeat(after));
            let Excerpt { text, indent, width } = Excerpt::new(&line, before + 1, 4);
            assert_eq!(String::from_iter(text.chars().skip(indent).take(width)), "word");
            assert!(text.chars().count() <= MAX_LINE + 2, "{text}");
        }
    }

    #[test]
    fn the_marker_ends_with_the_line() {
        assert_eq!(Excerpt::new("a: bc", 4, 50).width, 2);
        let beyond = Excerpt::new("a:", 70_000, 0);
        assert_eq!((beyond.indent, beyond.width), (2, 1));
    }
}
