//! Tags such as `!str`, which set the type of a value in the configurations of releases up to 0.1.4.
//!
//! YAML gives a tag with one `!` no meaning, and the parser ignores it. So such a tag is replaced by the standard one,
//! such as `!!str`, before the text is parsed.

use serde_saphyr::granit_parser::Parser;

/// Names of the standard tags that set a type.
const TYPES: [&str; 9] = [
    "binary",
    "bool",
    "float",
    "int",
    "map",
    "null",
    "seq",
    "str",
    "timestamp",
];

/// Returns `text` with the standard form of each tag that names a type. The text after a syntax error is unchanged.
pub(super) fn with_standard_tags(text: &str) -> String {
    let mut standard = String::with_capacity(text.len());
    let mut copied = 0;
    for (event, span) in Parser::new_from_str(text).map_while(Result::ok) {
        if let Some(name) = event.tag().and_then(|tag| tag.suffix_in_namespace("!"))
            && TYPES.contains(&&*name)
            && let Some(tag) = span.tag_span().and_then(|tag| tag.byte_range())
            && let Some(before) = text.get(copied..tag.start)
        {
            standard.extend([before, "!!", &*name]);
            copied = tag.end;
        }
    }
    standard.push_str(text.get(copied..).unwrap_or_default());
    standard
}
