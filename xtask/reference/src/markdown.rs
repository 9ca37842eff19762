//! Tables and text in Markdown.

/// Table with the columns `head`.
pub(crate) fn table<const N: usize>(head: [&str; N], rows: impl IntoIterator<Item = [String; N]>) -> String {
    let mut text = format!("| {} |\n|{}\n", head.join(" | "), "---|".repeat(N));
    for row in rows {
        let cells = row.map(|cell| escaped(&cell).replace('|', "\\|").replace('\n', " "));
        text += &format!("| {} |\n", cells.join(" | "));
    }
    text
}

/// `text` with each `<` outside of backticks escaped, which would otherwise begin a tag.
fn escaped(text: &str) -> String {
    let parts = text.split('`').enumerate().map(|(index, part)| {
        let is_code = index % 2 == 1;
        if is_code {
            part.to_owned()
        } else {
            part.replace('<', "&lt;")
        }
    });
    Vec::from_iter(parts).join("`")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cell_cannot_end_its_row_or_begin_a_tag() {
        let text = table(["A"], [["a|b\n<c> `<d>`".to_owned()]]);
        assert_eq!(text, "| A |\n|---|\n| a\\|b &lt;c> `<d>` |\n");
    }
}
