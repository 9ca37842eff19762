//! Conversion of numbers, texts, paths, addresses and roles from and to text.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    str::FromStr,
};

use rivven_raft::membership::{MemberRole, Replace};
use rivven_types::PeerAddr;

use super::{
    document::{Content, Entry, Node, items, unquoted},
    remedies::{free_text, not_bindable, written_as},
    value::{Choice, Mistake, PEER_ADDRESS, Value, Written, quoted, text},
};

macro_rules! whole_numbers {
    ($($kind:ty),*) => {$(
        impl Value for $kind {
            fn expected() -> String {
                format!("a whole number from 0 to {}", Self::MAX)
            }

            fn read(node: &Node) -> Result<Self, Mistake> {
                match &node.content {
                    Content::Int(value) => Self::try_from(*value).map_err(|_| Mistake::plain()),
                    Content::Untyped(text) => text.trim().parse().map_err(|_| Mistake::plain()),
                    Content::Text(text) if text.trim().parse::<Self>().is_ok() => {
                        Err(Mistake::help("remove the quotes"))
                    }
                    // The YAML parser reads numbers with a leading zero as floats.
                    Content::Float(value) => Err(written_as::<Self>(&value.to_string())),
                    Content::Text(text) => Err(written_as::<Self>(text.trim_end_matches("ms"))),
                    _ => Err(Mistake::plain()),
                }
            }

            fn write(&self) -> Written {
                Written::Scalar(self.to_string())
            }
        }
    )*};
}

whole_numbers!(u16, u32, u64);

impl Value for bool {
    fn expected() -> String {
        "`true` or `false`".into()
    }

    fn read(node: &Node) -> Result<Self, Mistake> {
        match &node.content {
            Content::Bool(value) => Ok(*value),
            Content::Untyped(text) => {
                let text = text.trim().to_ascii_lowercase();
                text.parse().map_err(|_| Mistake::plain())
            }
            Content::Text(text) if text.parse::<Self>().is_ok() => Err(Mistake::help("remove the quotes")),
            _ => Err(Mistake::plain()),
        }
    }

    fn write(&self) -> Written {
        Written::Scalar(self.to_string())
    }
}

impl Value for String {
    fn expected() -> String {
        "text".into()
    }

    fn read(node: &Node) -> Result<Self, Mistake> {
        free_text(node).map(str::to_owned)
    }

    fn write(&self) -> Written {
        Written::Scalar(quoted(self))
    }
}

impl Value for PathBuf {
    fn expected() -> String {
        "a path".into()
    }

    fn read(node: &Node) -> Result<Self, Mistake> {
        match free_text(node)? {
            // The comment would silently become part of the path.
            text if node.has_comment_in_value() => Err(Mistake::help(format!(
                "`#` begins no comment in a variable; write {}",
                text.split(" #").next().unwrap_or(text).trim_end()
            ))),
            text if text
                .get(1..)
                .is_some_and(|path| path.starts_with(':') && path.contains(char::is_control)) =>
            {
                Err(Mistake::help(
                    "in double quotes `\\` begins an escape; write the path in single quotes",
                ))
            }
            text => Ok(text.into()),
        }
    }

    fn write(&self) -> Written {
        Written::Scalar(quoted(&self.to_string_lossy()))
    }
}

impl Value for PeerAddr {
    fn expected() -> String {
        PEER_ADDRESS.into()
    }

    fn read(node: &Node) -> Result<Self, Mistake> {
        parsed(node)
    }

    fn write(&self) -> Written {
        Written::Scalar(quoted(&self.to_string()))
    }
}

impl Value for SocketAddr {
    fn expected() -> String {
        "an IP address and a port such as \"0.0.0.0:9093\"".into()
    }

    fn read(node: &Node) -> Result<Self, Mistake> {
        if let Content::Int(port) = node.content {
            return Err(not_bindable(&port.to_string()));
        }
        let text = text(node)?.trim();
        text.parse().map_err(|_| not_bindable(text))
    }

    fn write(&self) -> Written {
        Written::Scalar(quoted(&self.to_string()))
    }
}

impl Value for IpAddr {
    fn expected() -> String {
        "an IP address such as \"0.0.0.0\"".into()
    }

    fn read(node: &Node) -> Result<Self, Mistake> {
        let text = text(node)?.trim();
        text.parse().map_err(|_| match text.parse::<SocketAddr>() {
            Ok(addr) => Mistake::help(format!(
                "write \"{}\"; the port has a setting of its own",
                addr.ip()
            )),
            Err(_) => Mistake::plain(),
        })
    }

    fn write(&self) -> Written {
        Written::Scalar(quoted(&self.to_string()))
    }
}

impl Choice for MemberRole {
    const ALL: &'static [(&'static str, Self)] = &[
        ("auto", Self::Auto),
        ("voter", Self::Voter),
        ("observer", Self::Observer),
    ];
}

impl Choice for Replace {
    const ALL: &'static [(&'static str, Self)] = &[("refuse", Self::Refuse), ("auto", Self::Auto)];
}

impl<T: Value> Value for Option<T> {
    fn expected() -> String {
        T::expected()
    }

    fn read(node: &Node) -> Result<Self, Mistake> {
        match node.content {
            Content::Null => Ok(None),
            _ => T::read(node).map(Some),
        }
    }

    fn write(&self) -> Written {
        self.as_ref().map_or(Written::Absent, T::write)
    }
}

impl Value for Vec<PeerAddr> {
    fn expected() -> String {
        "a list of addresses such as [\"node2:9093\", \"node3:9093\"]".into()
    }

    fn read(node: &Node) -> Result<Self, Mistake> {
        match &node.content {
            Content::Null => Ok(Self::new()),
            Content::List(items) => {
                let item = |(at, node)| {
                    parsed(node).map_err(|mistake| Mistake {
                        item: Some(at),
                        ..mistake
                    })
                };
                items.iter().enumerate().map(item).collect()
            }
            Content::Untyped(text) => items(text, '[', ']')
                .flat_map(str::split_whitespace)
                .map(|item| parse(unquoted(item)))
                .collect(),
            Content::Text(text) => {
                let addresses = items(text, '[', ']').flat_map(str::split_whitespace).map(quoted);
                let addresses: Vec<_> = addresses.collect();
                Err(Mistake::help(format!("write a list: [{}]", addresses.join(", "))))
            }
            _ => Err(Mistake::plain()),
        }
    }

    fn write(&self) -> Written {
        Written::List(self.iter().map(|addr| quoted(&addr.to_string())).collect())
    }
}

impl Value for BTreeMap<String, PeerAddr> {
    fn expected() -> String {
        "a mapping of names to addresses such as {client: \"node1.example.org:9092\"}".into()
    }

    fn read(node: &Node) -> Result<Self, Mistake> {
        match &node.content {
            Content::Null => Ok(Self::new()),
            Content::Map(entries) => {
                let mut map = Self::new();
                for (at, entry) in entries.iter().enumerate() {
                    let added = named(&mut map, entry);
                    added.map_err(|mistake| Mistake {
                        item: Some(at),
                        ..mistake
                    })?;
                }
                Ok(map)
            }
            Content::Untyped(text) => {
                // JSON and YAML separate name and address by a colon, the simple form by an equals sign.
                let between = if text.trim_start().starts_with('{') {
                    ':'
                } else {
                    '='
                };
                let pair = |item: &str| match item.split_once(between) {
                    Some((name, addr)) => Ok((unquoted(name).to_owned(), parse(unquoted(addr))?)),
                    None => Err(Mistake::help("write name=host:port, with a comma between two")),
                };
                items(text, '{', '}').map(pair).collect()
            }
            _ => Err(Mistake::plain()),
        }
    }

    fn write(&self) -> Written {
        let entries = self
            .iter()
            .map(|(name, addr)| (quoted(name), quoted(&addr.to_string())));
        Written::Map(entries.collect())
    }
}

/// Adds the address of `entry` to `map`.
fn named(map: &mut BTreeMap<String, PeerAddr>, entry: &Entry) -> Result<(), Mistake> {
    match map.insert(entry.key.clone(), parsed(&entry.node)?) {
        None => Ok(()),
        Some(_) => Err(Mistake::help("this name is given twice; remove one of the two")),
    }
}

fn parsed<T: FromStr<Err: std::fmt::Display>>(node: &Node) -> Result<T, Mistake> {
    if let Content::Map(entries) = &node.content
        && let [Entry { key, node, .. }] = entries.as_slice()
        && let Content::Int(port) = node.content
    {
        let address = quoted(&format!("{key}:{port}"));
        return Err(Mistake::help(format!("write {address}, without a space in it")));
    }
    parse(text(node)?.trim())
}

fn parse<T: FromStr<Err: std::fmt::Display>>(text: &str) -> Result<T, Mistake> {
    text.parse()
        .map_err(|error: T::Err| Mistake::help(error.to_string()))
}
