//! [`FoundingPermit`]: the file with which `cert init` lets its nodes found one cluster.

use std::{collections::BTreeSet, io, path::Path, time::Duration};

use rivven_types::{ClusterId, NodeId};

use crate::clock::WallClock;

/// Name of the permit in a node's TLS directory.
pub(super) const PERMIT_FILE: &str = "founding.permit";

/// Time in which a permit can be used. It limits the harm of a copy that was made before the use.
const LIFE: Duration = Duration::from_hours(7 * 24);

/// Maximum size of the file in bytes: enough for the longest ids of the most nodes.
const MAX_BYTES: u64 = 256 << 10;

/// Permit to found a cluster, with the nodes that the operator has named for it.
///
/// [`write_cluster`](super::write_cluster) puts one into the directory of each node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FoundingPermit {
    cluster: ClusterId,
    /// End of the permit, in seconds since 1 January 1970.
    expires_s: u64,
    nodes: BTreeSet<NodeId>,
}

impl FoundingPermit {
    pub(super) fn new(cluster: ClusterId, nodes: &[NodeId]) -> Self {
        Self {
            cluster,
            expires_s: WallClock::now().as_secs().saturating_add(LIFE.as_secs()),
            nodes: nodes.iter().copied().collect(),
        }
    }

    /// Reads the permit in `tls_dir`. Returns `None` if there is none for `cluster`.
    ///
    /// # Errors
    /// The file is unreadable or damaged.
    pub fn read(tls_dir: &Path, cluster: ClusterId) -> io::Result<Option<Self>> {
        let bytes = match rivven_disk::read(&tls_dir.join(PERMIT_FILE), MAX_BYTES) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            bytes => bytes?,
        };
        let permit = str::from_utf8(&bytes).ok().and_then(Self::parse);
        let permit = permit.ok_or_else(|| io::Error::other(format!("{PERMIT_FILE} is damaged")))?;
        Ok(Some(permit).filter(|permit| permit.cluster == cluster))
    }

    /// Ids that were given to `cert init`.
    #[must_use]
    pub const fn nodes(&self) -> &BTreeSet<NodeId> {
        &self.nodes
    }

    /// Whether the permit has ended by the clock of this machine.
    #[must_use]
    pub fn is_expired(&self) -> bool {
        WallClock::now().as_secs() >= self.expires_s
    }

    /// Content of the file. The ids are not last, so that a truncated file cannot name another node.
    pub(super) fn to_text(&self) -> String {
        let nodes: Vec<String> = self.nodes.iter().map(ToString::to_string).collect();
        let nodes = nodes.join(",");
        format!(
            "nodes {nodes}\nexpires {}\ncluster {}\n",
            self.expires_s, self.cluster
        )
    }

    fn parse(text: &str) -> Option<Self> {
        let mut lines = text.lines();
        let mut value = |name: &str| lines.next()?.strip_prefix(name)?.strip_prefix(' ');
        let nodes = value("nodes")?.split(',').map(|node| node.parse::<NodeId>().ok());
        Some(Self {
            nodes: nodes.collect::<Option<_>>()?,
            expires_s: value("expires")?.parse().ok()?,
            cluster: value("cluster")?.parse().ok()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::{issue_node, write_cluster};

    #[test]
    fn only_the_nodes_of_a_new_cluster_get_a_permit() {
        let dir = tempfile::tempdir().unwrap();
        let cluster = write_cluster(dir.path(), &[7, 3]).unwrap();
        issue_node(dir.path(), 9).unwrap();
        let read = |node: &str, cluster| FoundingPermit::read(&dir.path().join(node), cluster).unwrap();
        let permit = read("node-7", cluster).unwrap();
        assert_eq!(permit.nodes(), &[3, 7].into());
        assert!(!permit.is_expired());
        assert_eq!(read("node-9", cluster), None);
        assert_eq!(read("node-7", ClusterId::from_bytes([1; 16])), None);
    }

    #[test]
    fn a_truncated_permit_is_none() {
        let permit = FoundingPermit::new(ClusterId::from_bytes([1; 16]), &[1, 23]);
        let text = permit.to_text();
        assert_eq!(FoundingPermit::parse(&text), Some(permit));
        for end in 0..text.trim_end().len() {
            assert_eq!(FoundingPermit::parse(&text[..end]), None, "cut at {end}");
        }
    }
}
