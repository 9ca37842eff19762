//! Configuration text as a tree that records the source position of every value.

use std::{fmt, sync::Arc};

use encoding_rs::UTF_8;
use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_saphyr::{DuplicateKeyPolicy, Spanned, budget::BudgetBreach};

use super::syntax;
use crate::{
    ConfigError, ConfigErrorKind,
    error::origin::{File, Origin},
};

/// Most keys and values in a file, with the copies that aliases make. The settings of 128 nodes need about 400.
pub(crate) const MAX_VALUES: usize = 20_000;

/// Most bytes in all keys and values, with the copies that aliases make.
pub(crate) const MAX_TEXT_BYTES: usize = 4 << 20;

/// Tree of settings from one source.
pub(crate) struct Document {
    pub(crate) root: Node,
}

/// Value and its source position.
#[derive(Clone)]
pub(crate) struct Node {
    pub(crate) origin: Origin,
    pub(crate) content: Content,
}

#[derive(Clone)]
pub(crate) enum Content {
    Null,
    Bool(bool),
    Int(i128),
    Float(f64),
    Text(String),
    /// Text from the environment or a flag; the reader decides its type.
    Untyped(String),
    List(Vec<Node>),
    Map(Vec<Entry>),
}

/// Entry of a mapping: key, position of the key, value.
#[derive(Clone)]
pub(crate) struct Entry {
    pub(crate) key: String,
    pub(crate) origin: Origin,
    pub(crate) node: Node,
}

/// Decodes a file: UTF-8, or UTF-16 after a byte-order mark (YAML 1.2, section 5.2). The error names the bad line.
pub(crate) fn decode(bytes: &[u8]) -> Result<String, String> {
    let (text, encoding, is_malformed) = UTF_8.decode(bytes);
    if is_malformed {
        let before = text.chars().take_while(|c| *c != char::REPLACEMENT_CHARACTER);
        let line = 1 + before.filter(|c| *c == '\n').count();
        return Err(format!(
            "line {line} has a character that is not {}",
            encoding.name()
        ));
    }
    Ok(text.into_owned())
}

impl Document {
    pub(crate) fn parse(text: &str, origin: &str) -> Result<Self, ConfigError> {
        let file = Arc::new(File::new(origin, text));
        // The parser passes duplicate keys through; the reader reports them with both positions.
        let options = serde_saphyr::options! {
            duplicate_keys: DuplicateKeyPolicy::PassThrough,
            with_snippet: false,
            strict_booleans: true,
            // YAML 1.2 reads `0X1F` as a text.
            lowercase_radix_prefixes_only: true,
            budget: serde_saphyr::budget! {
                max_nodes: MAX_VALUES,
                max_total_scalar_bytes: MAX_TEXT_BYTES,
                // Each open anchor keeps a copy of its values.
                max_recorded_anchor_events: 10 * MAX_VALUES,
            },
        };
        // Templates may leave a line `---` at the end; it begins an empty document, which is skipped.
        let documents: Result<Vec<Spanned<Tree>>, _> =
            serde_saphyr::from_multiple_with_options(&file.text, options);
        let mut documents = documents
            .map_err(|error| match exceeded_limit(&error) {
                Some(limit) => syntax::too_large(&error, &file, &limit),
                None => syntax::explain(&error, &file),
            })?
            .into_iter();
        let root = documents.next().map_or_else(
            || Node {
                origin: Origin::Unknown,
                content: Content::Null,
            },
            |tree| located(tree, &file),
        );
        match documents.next() {
            None => Ok(Self { root }),
            Some(second) => {
                let message = "a second configuration starts here, after a line `---`";
                let origin = Origin::at(second.referenced, &file);
                Err(ConfigError::new(ConfigErrorKind::Syntax, origin, message)
                    .help("leave one of them in the file, and remove the line `---`"))
            }
        }
    }

    /// Builds a tree with one setting from an environment variable.
    pub(crate) fn variable(path: &str, name: &str, value: &str) -> Self {
        let origin = Origin::Variable {
            name: name.to_owned(),
            value: value.to_owned(),
        };
        Self::single(path, &origin, unquoted(value))
    }

    /// Builds a tree with one setting from a flag or a call.
    pub(crate) fn flag(path: &str, name: &str, value: &str) -> Self {
        let origin = Origin::Flag {
            name: name.to_owned(),
            value: value.to_owned(),
        };
        Self::single(path, &origin, value)
    }

    fn single(path: &str, origin: &Origin, value: &str) -> Self {
        let leaf = Node {
            origin: origin.clone(),
            content: Content::Untyped(value.to_owned()),
        };
        let root = path.rsplit('.').fold(leaf, |node, key| Node {
            origin: origin.clone(),
            content: Content::Map(vec![Entry {
                key: key.to_owned(),
                origin: origin.clone(),
                node,
            }]),
        });
        Self { root }
    }
}

impl Node {
    pub(super) fn is_quoted(&self) -> bool {
        matches!(&self.origin, Origin::File { file, line, column, .. }
            if file.line(*line).chars().nth(column - 1).is_some_and(|first| ['"', '\''].contains(&first)))
    }

    /// Description for messages of the form "expected …, found …".
    pub(crate) fn describe(&self) -> String {
        match (&self.content, &self.origin) {
            // Numbers are shown as written: 1.0 and 01 are both the number 1.
            (
                Content::Float(_),
                Origin::File {
                    file,
                    line,
                    column,
                    width,
                },
            ) => {
                let written: String = file.line(*line).chars().skip(column - 1).take(*width).collect();
                format!("the number {written}")
            }
            _ => self.content.describe(),
        }
    }

    /// Whether the value comes from a variable and seems to end in a comment.
    pub(super) fn has_comment_in_value(&self) -> bool {
        matches!(&self.origin, Origin::Variable { value, .. } if value.contains(" #"))
    }
}

impl Content {
    fn describe(&self) -> String {
        match self {
            Self::Null => "nothing".into(),
            Self::Bool(value) => format!("`{value}`"),
            Self::Int(value) => format!("the number {value}"),
            Self::Float(value) => format!("the number {value}"),
            Self::Text(text) | Self::Untyped(text) => format!("the text {text:?}"),
            Self::List(_) => "a list".into(),
            Self::Map(_) => "a mapping".into(),
        }
    }
}

/// Items of a comma-separated list; `open` and `close` may enclose it.
pub(crate) fn items(text: &str, open: char, close: char) -> impl Iterator<Item = &str> {
    let text = text.trim();
    let inner = text.strip_prefix(open).and_then(|text| text.strip_suffix(close));
    let items = inner.unwrap_or(text).split(',').map(str::trim);
    items.filter(|item| !item.is_empty())
}

/// Strips white space and one pair of quotes, which env files may leave in values.
pub(crate) fn unquoted(text: &str) -> &str {
    let text = text.trim();
    let inner = |quote: char| text.strip_prefix(quote)?.strip_suffix(quote);
    match inner('"').or_else(|| inner('\'')) {
        // In a list, the quotes at both ends belong to the first and last item.
        Some(inner) if !inner.contains(['"', '\'']) => inner,
        _ => text,
    }
}

/// Limit at which the parser has stopped, if it is one of this module.
fn exceeded_limit(error: &serde_saphyr::Error) -> Option<String> {
    let serde_saphyr::Error::Budget { breach, .. } = error.original_error() else {
        return None;
    };
    match breach {
        BudgetBreach::Nodes { .. } => Some(format!("{MAX_VALUES} keys and values")),
        BudgetBreach::ScalarBytes { .. } => Some(format!("{MAX_TEXT_BYTES} bytes of text")),
        _ => None,
    }
}

fn located(tree: Spanned<Tree>, file: &Arc<File>) -> Node {
    let content = match tree.value {
        Tree::Null => Content::Null,
        Tree::Bool(value) => Content::Bool(value),
        Tree::Int(value) => Content::Int(value),
        Tree::Float(value) => Content::Float(value),
        Tree::Text(text) => Content::Text(text),
        Tree::List(items) => Content::List(items.into_iter().map(|item| located(item, file)).collect()),
        Tree::Map(entries) => {
            let entry = |(key, value): (Spanned<String>, Spanned<Tree>)| Entry {
                origin: Origin::at(key.referenced, file),
                key: key.value,
                node: located(value, file),
            };
            Content::Map(entries.into_iter().map(entry).collect())
        }
    };
    Node {
        origin: Origin::at(tree.referenced, file),
        content,
    }
}

/// Parsed YAML before source positions are converted; mirrors [`Content`].
enum Tree {
    Null,
    Bool(bool),
    Int(i128),
    Float(f64),
    Text(String),
    List(Vec<Spanned<Self>>),
    Map(Vec<(Spanned<String>, Spanned<Self>)>),
}

impl<'de> Deserialize<'de> for Tree {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(TreeVisitor)
    }
}

struct TreeVisitor;

impl<'de> Visitor<'de> for TreeVisitor {
    type Value = Tree;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a YAML value")
    }

    fn visit_unit<E>(self) -> Result<Tree, E> {
        Ok(Tree::Null)
    }

    fn visit_none<E>(self) -> Result<Tree, E> {
        Ok(Tree::Null)
    }

    fn visit_some<D: Deserializer<'de>>(self, deserializer: D) -> Result<Tree, D::Error> {
        Tree::deserialize(deserializer)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Tree, E> {
        Ok(Tree::Bool(value))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Tree, E> {
        Ok(Tree::Int(value.into()))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Tree, E> {
        Ok(Tree::Int(value.into()))
    }

    fn visit_i128<E>(self, value: i128) -> Result<Tree, E> {
        Ok(Tree::Int(value))
    }

    fn visit_f64<E>(self, value: f64) -> Result<Tree, E> {
        Ok(Tree::Float(value))
    }

    fn visit_str<E>(self, text: &str) -> Result<Tree, E> {
        Ok(Tree::Text(text.to_owned()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Tree, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = seq.next_element()? {
            items.push(item);
        }
        Ok(Tree::List(items))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Tree, A::Error> {
        let mut entries = Vec::new();
        while let Some(entry) = map.next_entry()? {
            entries.push(entry);
        }
        Ok(Tree::Map(entries))
    }
}
