//! [`Reader`]: reads settings from a document and reports errors in it.

use crate::{
    ClusterConfig, ConfigError, ConfigErrorKind,
    error::origin::{Origin, Origins},
    schema::{self, Key, Visit},
    yaml::{
        document::{Content, Document, Entry, Node},
        value::{Mistake, PEER_ADDRESS, Value},
    },
};

/// Settings of release 0.1 that have no effect. They are skipped, so that one file serves for an upgrade and its rollback.
const RETIRED: [&str; 2] = ["cluster.raft.found", "cluster.raft.admit"];

/// Visitor of the schema that assigns the values found in the document.
pub(super) struct Reader {
    frames: Vec<Frame>,
    origins: Origins,
}

/// Mapping that is being read.
struct Frame {
    path: String,
    entries: Vec<Entry>,
    known: Vec<&'static str>,
}

impl Reader {
    pub(super) fn new(document: Document, origins: Origins) -> Self {
        // A root that is not a mapping becomes the value of an impossible key, so that [`Frame::finish`] reports it
        // like any other error.
        let entries = match document.root.content {
            Content::Map(entries) => entries,
            Content::Null => Vec::new(),
            content => vec![Entry {
                key: String::new(),
                origin: document.root.origin.clone(),
                node: Node {
                    origin: document.root.origin,
                    content,
                },
            }],
        };
        let root = Frame {
            path: String::new(),
            entries,
            known: Vec::new(),
        };
        Self {
            frames: vec![root],
            origins,
        }
    }

    /// Reports keys that were not read; returns the sources of the others.
    pub(super) fn finish(mut self) -> Result<Origins, ConfigError> {
        while let Some(frame) = self.frames.pop() {
            frame.finish()?;
        }
        Ok(self.origins)
    }

    fn take(&mut self, key: &'static str) -> Result<Option<Node>, ConfigError> {
        let Some(frame) = self.frames.last_mut() else {
            return Ok(None);
        };
        frame.known.push(key);
        let Some(at) = frame.entries.iter().position(|entry| entry.key == key) else {
            return Ok(None);
        };
        let first = frame.entries.remove(at);
        if let Some(second) = frame.entries.iter().find(|entry| entry.key == key) {
            return Err(duplicate(&first, second));
        }
        Ok(Some(first.node))
    }

    fn path(&self, key: &str) -> String {
        self.frames
            .last()
            .map_or_else(String::new, |frame| frame.child(key))
    }
}

impl Visit for Reader {
    fn field<T: Value>(&mut self, key: Key, value: &mut T) -> Result<(), ConfigError> {
        if let Some(node) = self.take(key.name)? {
            let path = self.path(key.name);
            *value = T::read(&node).map_err(|mistake| mistaken::<T>(&path, &node, mistake))?;
            let item_prefix = format!("{path}[");
            let entry_prefix = format!("{path}.");
            self.origins
                .0
                .retain(|origin, _| !origin.starts_with(&item_prefix) && !origin.starts_with(&entry_prefix));
            for (part, node) in parts(&path, &node) {
                self.origins.0.insert(part, node.origin.clone());
            }
            self.origins.0.insert(path, node.origin);
        }
        Ok(())
    }

    fn section(
        &mut self,
        key: &'static str,
        fields: impl FnOnce(&mut Self) -> Result<(), ConfigError>,
    ) -> Result<(), ConfigError> {
        let path = self.path(key);
        let entries = match self.take(key)? {
            None => Vec::new(),
            Some(node) => match node.content {
                Content::Map(entries) => entries,
                Content::Null => Vec::new(),
                _ => return Err(wrong_type(&path, &node, "a mapping of settings")),
            },
        };
        self.frames.push(Frame {
            path,
            entries,
            known: Vec::new(),
        });
        fields(self)?;
        self.frames.pop().map_or(Ok(()), Frame::finish)
    }
}

impl Frame {
    fn child(&self, key: &str) -> String {
        if self.path.is_empty() {
            key.to_owned()
        } else {
            format!("{}.{key}", self.path)
        }
    }

    /// Reports the first entry that the schema does not know.
    fn finish(self) -> Result<(), ConfigError> {
        let is_unknown = |entry: &&Entry| !RETIRED.contains(&self.child(&entry.key).as_str());
        let Some(entry) = self.entries.iter().find(is_unknown) else {
            return Ok(());
        };
        if entry.key.is_empty() && self.path.is_empty() {
            return Err(wrong_type(
                "the configuration",
                &entry.node,
                "a mapping with the key `cluster`",
            ));
        }
        let help = suggestion(&entry.key, &self.known);
        Err(unknown_key(entry, &self.path, &self.known, help))
    }
}

/// Error for `entry` of the mapping at `path`, which has only the keys `known`.
pub(crate) fn unknown_key(entry: &Entry, path: &str, known: &[&str], help: Option<String>) -> ConfigError {
    let within = if path.is_empty() {
        "at the top of the file".to_owned()
    } else {
        format!("in `{path}`")
    };
    let message = format!("unknown key `{}` {within}", entry.key);
    let error = ConfigError::new(ConfigErrorKind::UnknownKey, entry.origin.clone(), message);
    match help {
        Some(help) => error.help(help),
        None => error,
    }
    .help(format!("known keys here: {}", known.join(", ")))
}

pub(crate) fn duplicate(first: &Entry, second: &Entry) -> ConfigError {
    let message = format!("`{}` is given twice", first.key);
    let error = ConfigError::new(ConfigErrorKind::DuplicateKey, second.origin.clone(), message);
    match &first.origin {
        Origin::File { line, column, .. } => error.help(format!(
            "it is given at {line}:{column} already; remove one of the two"
        )),
        Origin::Unknown | Origin::Variable { .. } | Origin::Flag { .. } => {
            error.help("remove one of the two")
        }
    }
}

/// Items of a list or entries of a mapping, each with its path; empty for scalars.
fn parts<'a>(path: &str, node: &'a Node) -> Vec<(String, &'a Node)> {
    match &node.content {
        Content::List(items) => {
            let items = items.iter().enumerate();
            items.map(|(at, item)| (format!("{path}[{at}]"), item)).collect()
        }
        Content::Map(entries) => {
            let entries = entries.iter();
            entries
                .map(|entry| (format!("{path}.{}", entry.key), &entry.node))
                .collect()
        }
        _ => Vec::new(),
    }
}

/// Converts a mistake into an error that points at the faulty item if the value is a list or a mapping.
fn mistaken<T: Value>(path: &str, node: &Node, mistake: Mistake) -> ConfigError {
    let part = mistake.item.and_then(|at| parts(path, node).into_iter().nth(at));
    let error = match part {
        Some((path, part)) => wrong_type(&path, part, PEER_ADDRESS),
        None => wrong_type(path, node, &T::expected()),
    };
    match mistake.help {
        Some(help) => error.help(help),
        None => error,
    }
}

fn wrong_type(path: &str, node: &Node, expected: &str) -> ConfigError {
    let message = format!("`{path}`: expected {expected}, found {}", node.describe());
    ConfigError::new(ConfigErrorKind::WrongType, node.origin.clone(), message)
}

/// Spelling of a key in which `nodeID`, `node-id` and `node_id` are the same.
pub(crate) fn plain(key: &str) -> String {
    key.replace(['_', '-'], "").to_lowercase()
}

/// Suggests the key among `known` whose spelling is similar to that of `key`.
pub(crate) fn similar(key: &str, known: &[&str]) -> Option<String> {
    // At most a third of the letters may differ.
    let allowed = (key.len() / 3).max(1);
    let key = plain(key);
    let (distance, name) = known
        .iter()
        // A comparison takes the product of the lengths, and a far longer key resembles no name.
        .filter(|name| key.len() <= 4 * name.len())
        .map(|name| (strsim::damerau_levenshtein(&key, &plain(name)), name))
        .min()?;
    (distance <= allowed).then(|| format!("did you mean `{name}`?"))
}

/// Suggests the known key that was probably meant: a similar spelling here, or the same name in another section.
pub(crate) fn suggestion(key: &str, known: &[&str]) -> Option<String> {
    if let Some(help) = similar(key, known) {
        return Some(help);
    }
    // Some files use the whole path as one key: `raft.peers`.
    let keys: Vec<&str> = key.split('.').collect();
    let settings = schema::settings(&ClusterConfig::new(0));
    let (section, name) = settings.iter().find_map(|(path, _)| {
        let at = path.windows(keys.len()).position(|part| part == keys);
        let at = at.filter(|at| *at > 0)?;
        let (name, section) = path.get(..at + keys.len())?.split_last()?;
        Some((section.join("."), name))
    })?;
    Some(format!("`{name}` belongs in `{section}`"))
}
