//! [`Origin`]: source of a setting, shown in errors about it.

use std::{collections::BTreeMap, fmt, sync::Arc};

use serde_saphyr::Location;

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Origin {
    /// No specific source.
    Unknown,
    /// File position: line and column count characters from 1.
    File {
        file: Arc<File>,
        line: usize,
        column: usize,
        /// Characters of the value, which may go on in further lines.
        width: usize,
    },
    /// Environment variable.
    Variable { name: String, value: String },
    /// Command-line flag or call of [`ClusterConfig::set`](super::ClusterConfig::set).
    Flag { name: String, value: String },
}

impl Origin {
    pub(crate) fn at(location: Location, file: &Arc<File>) -> Self {
        let number = |value: u64| usize::try_from(value).unwrap_or(usize::MAX);
        let line = number(location.line());
        let column = number(location.column());
        if line == 0 {
            return Self::Unknown;
        }
        let width = number(location.span().len());
        let file = Arc::clone(file);
        Self::File {
            file,
            line,
            column,
            width,
        }
    }
}

#[derive(PartialEq)]
pub(crate) struct File {
    pub(crate) name: String,
    pub(crate) text: String,
    /// Offset of the first byte of each line.
    line_starts: Vec<usize>,
}

/// Leaves out the text, which may hold the secrets of a program's section.
impl fmt::Debug for File {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("File").field(&self.name).finish()
    }
}

impl File {
    pub(crate) fn new(name: &str, text: &str) -> Self {
        let after_breaks = text.match_indices('\n').map(|(at, _)| at + 1);
        Self {
            name: name.to_owned(),
            text: text.to_owned(),
            line_starts: std::iter::once(0).chain(after_breaks).collect(),
        }
    }

    /// Line `number`, counted from 1; empty if the file is shorter.
    pub(crate) fn line(&self, number: usize) -> &str {
        let start = self.line_starts.get(number.saturating_sub(1));
        let rest = start.and_then(|start| self.text.get(*start..));
        rest.and_then(|rest| rest.lines().next()).unwrap_or("")
    }
}

/// Source of each setting by its full path.
#[derive(Clone, Debug, Default)]
pub(crate) struct Origins(pub(crate) BTreeMap<String, Origin>);

/// Configurations with the same values are equal, whatever their sources.
impl PartialEq for Origins {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Origins {
    pub(crate) fn origin(&self, path: &str) -> Origin {
        let list = path.split_once('[').map_or(path, |(list, _)| list);
        // An error about a missing or invalid entry points at the mapping.
        let mapping = path.rsplit_once('.').map_or(path, |(mapping, _)| mapping);
        let origin = self.0.get(path).or_else(|| self.0.get(list));
        let origin = origin.or_else(|| self.0.get(mapping));
        origin.cloned().unwrap_or(Origin::Unknown)
    }
}
