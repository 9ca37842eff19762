//! [`RecordsSection`]: whether `rivven-node` stores records.

use std::path::PathBuf;

/// Name of the default store, in the data directory.
const STORE: &str = "records";

/// Records and consumer groups of `rivven-node`. The library alone ignores these settings: a program passes its own data
/// plane.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RecordsSection {
    /// Whether the node stores the records of all topics, and serves consumer groups. Default `false`. Equal on all
    /// nodes that hold replicas.
    pub enabled: Option<bool>,
    /// Directory of the records. Default `records` in the data directory.
    pub dir: Option<PathBuf>,
    /// Size of all records of this node from which it refuses appends, in MiB. Default: 90 % of their volume. Reaching it
    /// deletes nothing.
    pub max_size_mib: Option<u64>,
}

impl RecordsSection {
    /// Fills in the default, if records are stored.
    pub(crate) fn effective(&self, data_dir: Option<&PathBuf>) -> Self {
        let default = data_dir
            .filter(|_| self.enabled == Some(true))
            .map(|dir| dir.join(STORE));
        Self {
            dir: self.dir.clone().or(default),
            ..self.clone()
        }
    }
}
