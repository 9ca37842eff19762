//! [`RecordsSection`]: whether `rivven-node` stores records.

use std::path::PathBuf;

/// Name of the subdirectory of the data directory in which records are stored by default.
const STORE: &str = "records";

/// Settings for the records and consumer groups of `rivven-node` and of programs that are built on it. `Cluster::start`
/// ignores these settings, because its caller supplies its own storage for partitions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RecordsSection {
    /// Whether the node stores the records of all topics, and serves consumer groups. Default `false`. The value must
    /// be the same on all nodes that hold replicas.
    pub enabled: Option<bool>,
    /// Directory of the records. Default `records` in the data directory.
    pub dir: Option<PathBuf>,
    /// Limit on the total size of this node's records, in MiB. At the limit, the node refuses appends, but deletes
    /// nothing. Default: 90 % of the volume that holds the records.
    pub max_size_mib: Option<u64>,
}

impl RecordsSection {
    /// Returns these settings with the default of `dir` filled in, if the node stores records.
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
