//! Layout of a table that need not fit a terminal, in a small part of the time that `comfy_table` takes.

/// Width above which the library wraps a column. One long value would otherwise pad all rows without a limit.
const MAX_WIDTH: usize = u16::MAX as usize - 2;

/// Text of the [table](super::table) of `rows`, whose cells are printable. `None` if the [`width`] of a cell is unknown or
/// above [`MAX_WIDTH`].
pub(super) fn laid_out<const N: usize>(rows: &[[String; N]]) -> Option<String> {
    let mut widths = [1; N];
    for row in rows {
        for (widest, cell) in widths.iter_mut().zip(row) {
            *widest = width(cell)?.max(*widest);
        }
    }
    let widest = widths.into_iter().max().filter(|widest| *widest <= MAX_WIDTH)?;
    let spaces = " ".repeat(widest + 1);
    let mut text = String::new();
    for row in rows {
        text.push_str(if text.is_empty() { "" } else { "\n" });
        for (widest, cell) in widths.iter().zip(row) {
            text.extend([" ", cell.as_str(), spaces.get(..=widest - width(cell)?)?]);
        }
    }
    Some(text)
}

/// Columns of a text in ASCII, which may have been shortened with an ellipsis.
fn width(cell: &str) -> Option<usize> {
    if cell.is_ascii() {
        return Some(cell.len());
    }
    let (before, after) = cell.split_once('…')?;
    (before.is_ascii() && after.is_ascii()).then(|| before.len() + 1 + after.len())
}

#[cfg(test)]
mod tests {
    use super::{super::table, *};

    #[test]
    fn the_text_is_that_of_the_library() {
        let rows = [["KEY", "", "N"], ["a long… key", "", "1"], ["", "", "100"]];
        let rows = rows.map(|row| row.map(String::from));
        let mut expected = table([]);
        expected.add_rows(rows.clone());
        assert_eq!(laid_out(&rows), Some(expected.to_string()));
        assert_eq!(laid_out(&[["漢".to_owned()]]), None);
    }
}
