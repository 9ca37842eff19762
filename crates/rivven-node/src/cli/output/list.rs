//! JSON of a result whose list is written entry by entry, with the same bytes as if it were written whole.

use std::io::{self, Write as _};

use serde::Serialize;

use super::{Output, as_json, escape::printable_json};

impl Output {
    /// Writes a page of a result. `result` is the result with its only list empty, and `entries` continue that list
    /// after `before` others. The fields before the list are written with the first page, the others with the last.
    pub(crate) fn json_page<T: Serialize>(
        &mut self,
        result: &impl Serialize,
        (before, entries): (usize, impl Iterator<Item = T>),
        is_last: bool,
    ) {
        self.is_answered = true;
        let text = page(result, (before, entries), is_last, self.terminal).map_err(io::Error::from);
        self.write(|stdout| stdout.write_all(text?.as_bytes()));
    }
}

/// Text of a page. Only the last one may be empty.
fn page<T: Serialize>(
    result: &impl Serialize,
    (mut count, entries): (usize, impl Iterator<Item = T>),
    is_last: bool,
    for_people: bool,
) -> serde_json::Result<String> {
    let whole = as_json(result, &[], for_people)?;
    let (head, tail) = whole.split_once("[]").unwrap_or((&whole, ""));
    let mut text = if count == 0 {
        format!("{head}[")
    } else {
        String::new()
    };
    for entry in entries {
        text.extend((count > 0).then_some(','));
        count += 1;
        if for_people {
            let entry = serde_json::to_string_pretty(&entry)?;
            text.extend(entry.lines().flat_map(|line| ["\n    ", line]));
        } else {
            text.push_str(&serde_json::to_string(&entry)?);
        }
    }
    if is_last {
        let indent = if for_people && count > 0 { "\n  " } else { "" };
        text.extend([indent, "]", tail, "\n"]);
    }
    Ok(printable_json(text))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn pages_add_up_to_the_whole() {
        let entry = |key: usize| json!({"key": format!("[]\n\u{9b}{key}")});
        let result = |count| json!({"a": 1, "entries": Vec::from_iter((0..count).map(entry)), "more": false});
        for for_people in [false, true] {
            let page = |from, to, is_last| {
                page(&result(0), (from, (from..to).map(entry)), is_last, for_people).unwrap()
            };
            let whole = |count| as_json(&result(count), &[], for_people).unwrap() + "\n";
            assert_eq!(page(0, 0, true), whole(0));
            assert_eq!([page(0, 2, false), page(2, 3, true)].concat(), whole(3));
        }
    }
}
