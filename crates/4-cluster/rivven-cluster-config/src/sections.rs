//! [`Sections`]: the parts of a configuration file that belong to the program, beside `cluster`.
//!
//! A section may hold secrets. No error and no `Debug` form shows one of its values.

mod deserializer;
mod fault;
#[cfg(test)]
mod tests;

use std::{collections::BTreeSet, fmt, mem, path::Path};

use serde::de::DeserializeOwned;

use self::{deserializer::Part, fault::Fault};
use crate::{
    ClusterConfig, ConfigError, ConfigErrorKind,
    error::origin::Origin,
    load::{
        read::{duplicate, plain, similar, suggestion, unknown_key},
        read_text,
    },
    yaml::document::{Content, Document, Entry, Node},
};

/// Key of the node's own settings.
const CLUSTER: &str = "cluster";

/// Settings of `cluster` that a wrong indentation can move to the top of a file. Never add one: a program may have a
/// section of that name already.
const RESERVED: [&str; 22] = [
    "admin",
    "advertise_address",
    "audit",
    "backup",
    "bind_address",
    "data_dir",
    "endpoints",
    "gossip",
    "log",
    "max_client_connections",
    "memory_limit_mib",
    "node_id",
    "partitioning",
    "profile",
    "raft",
    "records",
    "role",
    "tcp_clients",
    "tls",
    "tls_dir",
    "weight",
    "zone",
];

/// Keys at the top of a configuration file other than `cluster`, and the environment variables that override them.
#[derive(Clone, Default)]
pub struct Sections {
    entries: Vec<Entry>,
    /// Name of the file, if there is one.
    file: Option<String>,
    variables: Vec<(String, String)>,
    /// Sections that the program has asked for.
    claimed: BTreeSet<String>,
}

impl Sections {
    /// Like [`ClusterConfig::from_yaml_file`], for a file that may have sections.
    ///
    /// # Errors
    /// As [`ClusterConfig::from_yaml_file`].
    pub fn split_file(path: &Path) -> Result<(ClusterConfig, Self), ConfigError> {
        let mut config = ClusterConfig::new(0);
        let sections = Self::split(&read_text(path)?, &path.display().to_string(), &mut config)?;
        Ok((config, sections))
    }

    /// Applies the settings in the YAML `text` to `config`, and returns the sections beside them. `origin` is the file
    /// name to show in errors.
    ///
    /// # Errors
    /// As [`ClusterConfig::from_yaml_str`]. A key that looks like a misspelt or misplaced setting is no section.
    pub fn split(text: &str, origin: &str, config: &mut ClusterConfig) -> Result<Self, ConfigError> {
        let mut document = Document::parse(text, origin)?;
        let mut entries = Vec::new();
        if let Content::Map(all) = &mut document.root.content {
            entries.extend(all.extract_if(.., |entry| !is_reserved(&entry.key)));
        }
        config.overlay(document)?;
        Ok(Self {
            entries,
            file: Some(origin.to_owned()),
            ..Self::default()
        })
    }

    /// Lets environment variables override values: `RIVVEN_SHOP__DATABASE__URL` sets `shop.database.url`.
    pub fn apply_env(&mut self, variables: Vec<(String, String)>) {
        self.variables = variables;
    }

    /// Reads the section `name`. A missing section counts as an empty one.
    ///
    /// # Errors
    /// The name is reserved, or the section does not fit `T`: a key is unknown or missing, or a value is wrong.
    pub fn read<T: DeserializeOwned>(&mut self, name: &str) -> Result<T, ConfigError> {
        let part = self.claim(name)?;
        let origin = part.origin();
        T::deserialize(part).map_err(|fault| self.explain(fault, name, &origin))
    }

    /// Refuses the first section that [`Self::read`] was not asked for, and a variable that misspells one that it was
    /// asked for.
    ///
    /// # Errors
    /// [`ConfigErrorKind::UnknownKey`].
    pub fn refuse_unread(&self) -> Result<(), ConfigError> {
        let unread = self.unread().next().map(|entry| self.unknown(entry));
        unread.or_else(|| self.misspelt_variable()).map_or(Ok(()), Err)
    }

    /// Names of the sections that were read, in alphabetical order.
    #[must_use]
    pub fn read_names(&self) -> Vec<String> {
        Vec::from_iter(self.claimed.iter().cloned())
    }

    /// Names of the sections whose values differ in the file of `other`.
    #[must_use]
    pub fn changed(&self, other: &Self) -> Vec<String> {
        let both = self.entries.iter().chain(&other.entries);
        let changed =
            both.filter(|entry| !has_entry(&self.entries, entry) || !has_entry(&other.entries, entry));
        Vec::from_iter(BTreeSet::from_iter(changed.map(|entry| entry.key.clone())))
    }

    /// Notes that the program has the section `name`, and returns it with its variables applied.
    fn claim(&mut self, name: &str) -> Result<Part, ConfigError> {
        check_name(name)?;
        self.claimed.insert(name.to_owned());
        let mut given = self.entries.iter().filter(|entry| entry.key == name);
        let first = given.next();
        if let Some((first, second)) = first.zip(given.next()) {
            return Err(duplicate(first, second).private());
        }
        let mut node = Node {
            origin: first.map_or(Origin::Unknown, |entry| entry.origin.clone()),
            content: first.map_or(Content::Null, |entry| entry.node.content.clone()),
        };
        let prefix = variable_prefix(name);
        for (variable, value) in &self.variables {
            if let Some(path) = variable.strip_prefix(&prefix) {
                let path = path.replace("__", ".").to_lowercase();
                merge(&mut node, Document::variable(&path, variable, value).root);
            }
        }
        Ok(Part::new(node, name.to_owned()))
    }

    /// Error for a `fault` in the section `name`, which begins at `origin`.
    fn explain(&self, fault: Fault, name: &str, origin: &Origin) -> ConfigError {
        let error = fault.located(name, origin).private();
        if *origin != Origin::Unknown {
            return error;
        }
        if let Some(misspelt) = self.unread().find(|entry| similar(&entry.key, &[name]).is_some()) {
            return self.unknown(misspelt);
        }
        if let Some(misspelt) = self.misspelt_variable() {
            return misspelt;
        }
        let file = self.file.as_deref().unwrap_or("a configuration file");
        let prefix = variable_prefix(name);
        error.help(format!(
            "add the section `{name}` to {file}, or set variables that begin with {prefix}"
        ))
    }

    /// Error for the first variable whose section resembles one of the program's. Others may be meant for another program.
    fn misspelt_variable(&self) -> Option<ConfigError> {
        let known = Vec::from_iter(self.claimed.iter().map(String::as_str));
        self.variables.iter().find_map(|(name, _)| {
            let (section, _) = name.strip_prefix("RIVVEN_")?.split_once("__")?;
            let is_its = |known: &&str| name.starts_with(&variable_prefix(known));
            if is_its(&CLUSTER) || known.iter().any(is_its) {
                return None;
            }
            let help = similar(section, &known)?;
            let origin = Origin::Variable {
                name: name.clone(),
                value: String::new(),
            };
            let message = format!("unknown section `{}`", section.to_lowercase());
            let error = ConfigError::new(ConfigErrorKind::UnknownKey, origin, message);
            Some(error.help(help).private())
        })
    }

    fn unread(&self) -> impl Iterator<Item = &Entry> {
        self.entries
            .iter()
            .filter(|entry| !self.claimed.contains(&entry.key))
    }

    fn unknown(&self, entry: &Entry) -> ConfigError {
        let mut known = vec![CLUSTER];
        known.extend(self.claimed.iter().map(String::as_str));
        let other_program = "if it is the section of another program, run this command with that program";
        let help = suggestion(&entry.key, &known).unwrap_or_else(|| other_program.to_owned());
        unknown_key(entry, "", &known, Some(help)).private()
    }
}

impl fmt::Debug for Sections {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list()
            .entries(self.entries.iter().map(|entry| &entry.key))
            .finish()
    }
}

/// Whether `key` at the top of a file is `cluster`, or could be a mistake for it or for one of its settings.
fn is_reserved(key: &str) -> bool {
    key.is_empty() || key.contains('.') || similar(key, &[CLUSTER]).is_some() || RESERVED.contains(&key)
}

fn check_name(name: &str) -> Result<(), ConfigError> {
    let is_allowed = |char: char| char.is_ascii_alphanumeric() || matches!(char, '_' | '-');
    let cause = if name.is_empty() || !name.chars().all(is_allowed) {
        "a name consists of letters, digits, `_` and `-`"
    } else if is_reserved(name) {
        "it would be mistaken for a setting of the node"
    } else {
        return Ok(());
    };
    let message = format!("the program cannot name its section {name:?}: {cause}");
    let error = ConfigError::new(ConfigErrorKind::InvalidValue, Origin::Unknown, message);
    Err(error.help("choose another name, such as that of the program"))
}

fn variable_prefix(section: &str) -> String {
    format!("RIVVEN_{}__", section.replace('-', "_").to_uppercase())
}

/// Overrides a part of `node` with `change`, the tree of one variable.
fn merge(node: &mut Node, mut change: Node) {
    let (Content::Map(entries), Content::Map(changes)) = (&mut node.content, &mut change.content) else {
        *node = change;
        return;
    };
    for change in mem::take(changes) {
        // The name of a variable cannot spell `maxItems` or `max-items`.
        match entries
            .iter_mut()
            .find(|entry| plain(&entry.key) == plain(&change.key))
        {
            Some(entry) => merge(&mut entry.node, change.node),
            None => entries.push(change),
        }
    }
}

fn has_entry(entries: &[Entry], wanted: &Entry) -> bool {
    let is_it = |entry: &Entry| entry.key == wanted.key && has_same_value(&entry.node, &wanted.node);
    entries.iter().any(is_it)
}

/// Compares two values, whatever their positions.
fn has_same_value(one: &Node, other: &Node) -> bool {
    match (&one.content, &other.content) {
        (Content::Null, Content::Null) => true,
        (Content::Bool(one), Content::Bool(other)) => one == other,
        (Content::Int(one), Content::Int(other)) => one == other,
        (Content::Float(one), Content::Float(other)) => one.to_bits() == other.to_bits(),
        (Content::Text(one), Content::Text(other)) => one == other,
        (Content::List(one), Content::List(other)) => {
            one.len() == other.len()
                && one
                    .iter()
                    .zip(other)
                    .all(|(one, other)| has_same_value(one, other))
        }
        (Content::Map(one), Content::Map(other)) => {
            one.len() == other.len() && one.iter().all(|entry| has_entry(other, entry))
        }
        _ => false,
    }
}
