//! [`Value`]: conversion of a setting from and to text.

use super::document::{Content, Node};

/// Details of a value error beyond "expected …, found …".
#[derive(Default)]
pub(crate) struct Mistake {
    /// Remedy.
    pub(crate) help: Option<String>,
    /// Index of the faulty list item or mapping entry.
    pub(crate) item: Option<usize>,
}

impl Mistake {
    /// A mistake without details.
    pub(super) fn plain() -> Self {
        Self::default()
    }

    pub(super) fn help(help: impl Into<String>) -> Self {
        Self {
            help: Some(help.into()),
            item: None,
        }
    }
}

/// Description of a peer address, for "expected …".
pub(crate) const PEER_ADDRESS: &str = "an address such as \"node2:9093\"";

/// Value as YAML text.
#[derive(PartialEq, Eq)]
pub(crate) enum Written {
    /// Not set: the key is omitted.
    Absent,
    /// Scalar, quoted if necessary.
    Scalar(String),
    /// List of scalars, quoted if necessary.
    List(Vec<String>),
    /// Mapping of keys to scalars, all quoted if necessary.
    Map(Vec<(String, String)>),
}

/// Type of a setting.
pub(crate) trait Value: Sized {
    /// Description of valid values, for "expected …".
    fn expected() -> String;
    fn read(node: &Node) -> Result<Self, Mistake>;
    fn write(&self) -> Written;
}

/// Type with a fixed set of named values.
pub(crate) trait Choice: Copy + PartialEq + 'static {
    /// All values with their names.
    const ALL: &'static [(&'static str, Self)];
}

impl<T: Choice> Value for T {
    fn expected() -> String {
        let names: Vec<String> = T::ALL.iter().map(|(name, _)| format!("`{name}`")).collect();
        match names.split_last() {
            Some((last, others)) => format!("{} or {last}", others.join(", ")),
            None => String::new(),
        }
    }

    fn read(node: &Node) -> Result<Self, Mistake> {
        let name = text(node)?.trim();
        let known = T::ALL.iter().find(|(known, _)| *known == name);
        known.map(|(_, value)| *value).ok_or(Mistake::plain())
    }

    fn write(&self) -> Written {
        let name = T::ALL.iter().find(|(_, value)| value == self);
        name.map_or(Written::Absent, |(name, _)| Written::Scalar((*name).into()))
    }
}

/// Text of `node`, quoted or not.
pub(super) fn text(node: &Node) -> Result<&str, Mistake> {
    match &node.content {
        Content::Text(text) | Content::Untyped(text) => Ok(text),
        _ => Err(Mistake::plain()),
    }
}

/// Text in double quotes, escaped according to YAML 1.2, section 5.7.
pub(super) fn quoted(text: &str) -> String {
    let mut out = String::from("\"");
    for c in text.chars() {
        match c {
            '"' => out.push_str("\\\""),
            '\\' => out.push_str("\\\\"),
            '\n' => out.push_str("\\n"),
            '\t' => out.push_str("\\t"),
            '\r' => out.push_str("\\r"),
            c if c.is_control() => out.push_str(&format!("\\U{:08X}", u32::from(c))),
            c => out.push(c),
        }
    }
    out.push('"');
    out
}
