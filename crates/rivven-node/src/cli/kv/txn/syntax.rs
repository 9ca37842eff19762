//! Syntax of the operations and conditions of `kv txn`.
//!
//! A key is a word, or in quotes. A value is the rest of the text, with its spaces. Quotes around it are removed only if
//! the key has quotes too: after a bare key they may belong to the value, as in JSON, so such a text is refused.

use rivven_cluster::keys::{CompareTarget, Comparison, KeyRange, KvCompare, KvOp, LeaseId, Lifetime};
use rivven_types::codes;

use crate::cli::failure::Failure;

/// Maximum number of keys that an operation `list` returns.
const LIST_LIMIT: u32 = 1_000;

/// Number of characters of a wrong text that its error repeats.
const MAX_REPEATED: usize = 80;

const OPERATIONS: Wrong = Wrong {
    cause: "is not an operation",
    remedy: "write \"put KEY VALUE\", \"put-keep-lease KEY VALUE\", \"delete KEY\", \"delete-prefix PREFIX\", \
             \"get KEY\" or \"list PREFIX\", with quotes around a key that has spaces",
};
const CONDITIONS: Wrong = Wrong {
    cause: "is not a condition",
    remedy: "write \"KEY exists\", \"KEY absent\", \"KEY = VALUE\", \"KEY != VALUE\", \"KEY at REVISION\", \
             \"KEY lease ID\", \"PREFIX empty\" or \"PREFIX count < N\" (also =, != and >), \
             with quotes around a key that has spaces",
};
const UNCLEAR_QUOTES: Wrong = Wrong {
    cause: "does not say whether the quotes belong to the value",
    remedy: "to leave them out, put the key in quotes too, as in \"KEY\" \"VALUE\", and to keep them, add --literal",
};
const UNCLEAR_SPACES: Wrong = Wrong {
    cause: "does not say whether the spaces around the value belong to it",
    remedy: "remove them, or put key and value in quotes, as in \"KEY\" \"VALUE\", or add --literal to keep them",
};
const UNCLEAR_LINES: Wrong = Wrong {
    cause: "does not say whether its further lines are operations or belong to the value",
    remedy: "give each operation as an argument of its own, or add --literal for one value",
};
const BAD_QUOTES: Wrong = Wrong {
    cause: "has a quote that is not closed, or text right after it",
    remedy: "write \\\" for a quote within quotes, or add --literal if the quotes belong to the key or value",
};
const BAD_ESCAPE: Wrong = Wrong {
    cause: "has an unknown escape",
    remedy: "write \\\\, \\\", \\n, \\r or \\t, or use single quotes, within which a backslash has no meaning",
};
const ESCAPED_SPACE: Wrong = Wrong {
    cause: "has a backslash before a space",
    remedy: "put a key with spaces in quotes, or add --literal if the key ends with a backslash",
};
const LOOKALIKE: Wrong = Wrong {
    cause: "has a typographic quote, or an unusual space in its key",
    remedy: "type a plain one, or add --literal if it is meant",
};

/// Fault of a text. In an error, the cause follows that text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Wrong {
    cause: &'static str,
    remedy: &'static str,
}

/// Meaning of quotes and spaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Syntax {
    /// Quotes enclose keys and values.
    Quoted,
    /// A single space ends a key, and quotes are characters like others.
    Literal,
}

/// Key at the start of a text.
struct Key<'a> {
    name: String,
    is_quoted: bool,
    /// Text after the space that follows the key; `None` without that space.
    rest: Option<&'a str>,
}

impl Syntax {
    /// Parses one operation per line. Skips empty lines, and comments that begin with `#`.
    pub(super) fn lines(self, text: &str) -> Result<Vec<KvOp>, Failure> {
        // Files that were concatenated have a byte-order mark each.
        let lines = text
            .lines()
            .map(|line| line.trim_start_matches('\u{feff}').trim_start());
        let operations: Vec<KvOp> = (1..)
            .zip(lines)
            .filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
            .map(|(number, line)| {
                let parsed = self.parse_operation(line, true);
                parsed.map_err(|wrong| failure(line, wrong).after(&format!("line {number}: ")))
            })
            .collect::<Result<_, _>>()?;
        // Usually the command that was to write them has failed.
        if operations.is_empty() {
            let cause = "standard input has no operation, and nothing was changed";
            let remedy = "send one operation per line, and check the command that writes them";
            return Err(Failure::new(codes::BAD_OPERATION, cause).with_remedy(remedy));
        }
        Ok(operations)
    }

    /// Parses an operation, such as `put KEY VALUE`.
    pub(super) fn operation(self, text: &str) -> Result<KvOp, Failure> {
        self.parse_operation(text, false)
            .map_err(|wrong| failure(text, wrong))
    }

    /// Parses a condition, such as `KEY = VALUE`.
    pub(super) fn condition(self, text: &str) -> Result<KvCompare, Failure> {
        self.parse_condition(text).map_err(|wrong| failure(text, wrong))
    }

    fn parse_operation(self, text: &str, is_line: bool) -> Result<KvOp, Wrong> {
        let (verb, rest) = self.word(text.trim_start());
        let key = self.key(rest.ok_or(OPERATIONS)?, OPERATIONS)?;
        let is_alone = key.rest.is_none_or(|rest| rest.trim().is_empty());
        Ok(match verb.to_ascii_lowercase().as_str() {
            verb @ ("put" | "put-keep-lease") => {
                let value = key.rest.ok_or(OPERATIONS)?;
                // Nobody sees the spaces at the end of a line.
                if is_line && self == Self::Quoted && !key.is_quoted && value.trim_end() != value {
                    return Err(UNCLEAR_SPACES);
                }
                let mut further = value.split(['\n', '\r']).skip(1);
                let is_quoted = key.is_quoted && value.trim_start().starts_with(['"', '\'']);
                if self == Self::Quoted
                    && !is_quoted
                    && further.any(|line| self.parse_operation(line, false).is_ok())
                {
                    return Err(UNCLEAR_LINES);
                }
                let value = self.value(value, key.is_quoted)?;
                KvOp::Put {
                    key: key.name,
                    value: value.into(),
                    lifetime: if verb == "put" {
                        Lifetime::Unlimited
                    } else {
                        Lifetime::Keep
                    },
                }
            }
            "delete" if is_alone => KvOp::delete(key.name),
            "get" if is_alone => KvOp::get(key.name),
            "delete-prefix" if is_alone => KvOp::DeleteRange {
                range: KeyRange::prefix(key.name),
            },
            "list" if is_alone => KvOp::Range {
                range: KeyRange::prefix(key.name),
                limit: LIST_LIMIT,
            },
            _ => return Err(OPERATIONS),
        })
    }

    fn parse_condition(self, text: &str) -> Result<KvCompare, Wrong> {
        let Key {
            name,
            is_quoted,
            rest,
        } = self.key(text, CONDITIONS)?;
        let (verb, value) = self.word(rest.ok_or(CONDITIONS)?.trim_start());
        let value = value.unwrap_or_default();
        Ok(match verb.to_ascii_lowercase().as_str() {
            "exists" if value.trim().is_empty() => KvCompare::exists(name),
            "absent" if value.trim().is_empty() => KvCompare::absent(name),
            "=" => KvCompare::value(name, self.value(value, is_quoted)?),
            "!=" => {
                let value = self.value(value, is_quoted)?.into();
                KvCompare::new(name, CompareTarget::Value(Comparison::NotEqual, value))
            }
            "at" => KvCompare::mod_revision(name, value.trim().parse().map_err(|_| CONDITIONS)?),
            "lease" => KvCompare::lease(name, LeaseId(value.trim().parse().map_err(|_| CONDITIONS)?)),
            "empty" if value.trim().is_empty() => KvCompare::prefix_empty(name),
            "count" => KvCompare::new(name, key_count(value).ok_or(CONDITIONS)?),
            _ => return Err(CONDITIONS),
        })
    }

    /// Splits `text` at its first space.
    fn word(self, text: &str) -> (&str, Option<&str>) {
        let split = text.split_once(|char| char == ' ' || (char == '\t' && self == Self::Quoted));
        split.map_or((text, None), |(word, rest)| (word, Some(rest)))
    }

    /// Parses the key at the start of `text`. An empty one is `missing`: as a prefix it would stand for all keys.
    fn key(self, text: &str, missing: Wrong) -> Result<Key<'_>, Wrong> {
        let text = text.trim_start();
        let is_quoted = self == Self::Quoted && text.starts_with(['"', '\'']);
        let (name, rest) = if is_quoted {
            let (name, rest) = unquote(text)?;
            match self.word(rest) {
                ("", rest) => (name, rest),
                _ => return Err(BAD_QUOTES),
            }
        } else {
            let (name, rest) = self.word(text);
            if self == Self::Quoted && (is_typographic(name) || name.contains(char::is_whitespace)) {
                return Err(LOOKALIKE);
            }
            if self == Self::Quoted && name.ends_with('\\') && rest.is_some() {
                return Err(ESCAPED_SPACE);
            }
            (name.to_owned(), rest)
        };
        match name.is_empty() {
            true => Err(missing),
            false => Ok(Key {
                name,
                is_quoted,
                rest,
            }),
        }
    }

    fn value(self, text: &str, has_quoted_key: bool) -> Result<String, Wrong> {
        let trimmed = text.trim();
        let quoted = trimmed.starts_with(['"', '\'']).then(|| unquote(trimmed));
        match (self, has_quoted_key, quoted) {
            (Self::Literal, ..) => Ok(text.to_owned()),
            (_, true, Some(Ok((value, "")))) => Ok(value),
            (_, true, Some(Ok(_))) => Err(BAD_QUOTES),
            (_, true, Some(Err(wrong))) => Err(wrong),
            (_, true, None) => Ok(trimmed.to_owned()),
            (_, false, Some(_)) if trimmed.len() > 1 && trimmed.chars().next() == trimmed.chars().last() => {
                Err(UNCLEAR_QUOTES)
            }
            // A script with Windows line endings leaves a carriage return at the end of its last argument.
            _ if text.starts_with(char::is_whitespace) || text.ends_with('\r') => Err(UNCLEAR_SPACES),
            _ => Ok(text.to_owned()),
        }
    }
}

/// Parses the rest of a condition `PREFIX count`, such as `< 3`.
fn key_count(text: &str) -> Option<CompareTarget> {
    let signs = [
        ("=", Comparison::Equal),
        ("!=", Comparison::NotEqual),
        ("<", Comparison::Less),
        (">", Comparison::Greater),
    ];
    signs.into_iter().find_map(|(sign, how)| {
        let count = text.trim().strip_prefix(sign)?.trim_start().parse().ok()?;
        Some(CompareTarget::KeyCount(how, count))
    })
}

/// Whether `text` begins with a quote that word processors put in place of a plain one.
fn is_typographic(text: &str) -> bool {
    text.starts_with(['“', '”', '„', '‘', '’', '«'])
}

/// Content of the quotes with which `text` begins, and the text after them. Only double quotes have escapes.
fn unquote(text: &str) -> Result<(String, &str), Wrong> {
    let mut chars = text.chars();
    let quote = chars.next();
    let mut content = String::new();
    loop {
        content.push(match chars.next().ok_or(BAD_QUOTES)? {
            char if Some(char) == quote => return Ok((content, chars.as_str())),
            '\\' if quote == Some('"') => match chars.next().ok_or(BAD_QUOTES)? {
                char @ ('\\' | '"') => char,
                'n' => '\n',
                'r' => '\r',
                't' => '\t',
                _ => return Err(BAD_ESCAPE),
            },
            char => char,
        });
    }
}

fn failure(text: &str, wrong: Wrong) -> Failure {
    let begin: String = text.chars().take(MAX_REPEATED).collect();
    let rest = if begin.len() < text.len() { "…" } else { "" };
    let cause = format!("`{begin}{rest}` {}", wrong.cause);
    Failure::new(codes::BAD_OPERATION, cause).with_remedy(wrong.remedy)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operations_are_read_as_they_are_meant_or_refused() {
        let put = |key, value: &str| Ok(KvOp::put(key, value.to_owned()));
        for (text, expected) in [
            ("put a b c ", put("a", "b c ")),
            ("put a ", put("a", "")),
            (r"put my\ key v", Err(ESCAPED_SPACE)),
            ("put a b\r", Err(UNCLEAR_SPACES)),
            ("PUT\ta\t-5", put("a", "-5")),
            (r#"put a {"b": "c"}"#, put("a", r#"{"b": "c"}"#)),
            (r#"put  "my key"  "a \"b\"\n" "#, put("my key", "a \"b\"\n")),
            (r"put 'my key' 'C:\new'", put("my key", r"C:\new")),
            ("put 'my key' two words", put("my key", "two words")),
            ("put it's 'tis", put("it's", "'tis")),
            ("delete 'a b'", Ok(KvOp::delete("a b"))),
            ("get a ", Ok(KvOp::get("a"))),
            (r#"put a "b""#, Err(UNCLEAR_QUOTES)),
            ("put a 1\nput b 2", Err(UNCLEAR_LINES)),
            ("put a two\nlines", put("a", "two\nlines")),
            ("put a  b", Err(UNCLEAR_SPACES)),
            (r#"put "a b"#, Err(BAD_QUOTES)),
            (r#"put "a"b c"#, Err(BAD_QUOTES)),
            (r#"put "a" "b" "c""#, Err(BAD_QUOTES)),
            (r#"put "a" "C:\dir""#, Err(BAD_ESCAPE)),
            ("put “my key” b", Err(LOOKALIKE)),
            ("put a\u{a0}b c", Err(LOOKALIKE)),
            ("delete-prefix ''", Err(OPERATIONS)),
            ("put a", Err(OPERATIONS)),
            ("delete a b", Err(OPERATIONS)),
            ("delete ", Err(OPERATIONS)),
            ("rename a b", Err(OPERATIONS)),
            ("", Err(OPERATIONS)),
        ] {
            assert_eq!(Syntax::Quoted.parse_operation(text, false), expected, "{text}");
        }
        assert_eq!(
            Syntax::Literal.parse_operation(r#"put "a  "b" "#, true),
            put("\"a", " \"b\" ")
        );
    }

    #[test]
    fn a_wrong_line_is_named_by_its_number() {
        let lines = Syntax::Quoted.lines("# two keys\n\n put a 1\n\u{feff}get b\n");
        assert_eq!(lines, Ok(vec![KvOp::put("a", "1"), KvOp::get("b")]));
        let wrong = Syntax::Quoted.lines("get a\n\nput a 1 \n").unwrap_err();
        assert_eq!(wrong, failure("put a 1 ", UNCLEAR_SPACES).after("line 3: "));
    }

    #[test]
    fn input_without_an_operation_is_refused() {
        for text in ["", " \n\n", "\u{feff}", "# nothing\n"] {
            let refused = Syntax::Quoted.lines(text).unwrap_err();
            assert_eq!(refused.code(), "bad-operation", "{text:?}");
        }
    }

    #[test]
    fn conditions_name_a_key_and_what_holds() {
        for (text, expected) in [
            ("a exists", Some(KvCompare::exists("a"))),
            ("'a b' absent", Some(KvCompare::absent("a b"))),
            ("a = b c", Some(KvCompare::value("a", "b c"))),
            (r#""a" = "b c""#, Some(KvCompare::value("a", "b c"))),
            ("a at 7", Some(KvCompare::mod_revision("a", 7))),
            (r#"a != "b""#, None),
            ("a lease 7", Some(KvCompare::lease("a", LeaseId(7)))),
            ("a/ empty", Some(KvCompare::prefix_empty("a/"))),
            ("a/ count =0", Some(KvCompare::prefix_empty("a/"))),
            ("a/ count > 0", Some(KvCompare::prefix_not_empty("a/"))),
            ("a/ count <= 3", None),
            ("a/ count 3", None),
            ("'' empty", None),
            ("a at x", None),
            ("a exists now", None),
            ("a", None),
        ] {
            assert_eq!(Syntax::Quoted.condition(text).ok(), expected, "{text}");
        }
    }
}
