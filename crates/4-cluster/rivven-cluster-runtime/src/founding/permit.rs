//! [`Permit`]: the act of an operator without which empty data directories found no cluster.
//!
//! An empty directory does not show whether a cluster is new, or whether a volume is missing. So one of two acts must say
//! that it is new, and each act serves once:
//!
//! - `cert init` puts a permit into each node's TLS directory. Only its lowest id founds with it, so a permit cannot found
//!   two clusters at once. Every node that gets a founding marks its permit as used, in a file of its own that a repeated
//!   copy of the directory leaves in place. One used permit among the founders stops a founding.
//! - `rivven-node found` puts an *order* into the data directory of any founder. It is lost with that directory, and is
//!   removed once the node has a founding. An order overrides used permits.
//!
//! The proposer writes the mark before it accepts its own founding. At first the mark names its data directory, which
//! can thus continue after a crash, while no other directory can use the permit.

use std::{
    collections::BTreeSet,
    io,
    path::{Path, PathBuf},
};

use rivven_transport::{LocalIdentity, identity::FoundingPermit};
use rivven_types::{ClusterId, NodeId};
use serde::{Deserialize, Serialize};

/// Name of the order in a data directory.
pub(crate) const ORDER_FILE: &str = "found.order";

/// Name of the mark of a used permit in a TLS directory.
const USED_FILE: &str = "founding.used";

/// Maximum size of the mark in bytes.
const MAX_MARK_BYTES: u64 = 256;

/// State of a node's permit and order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum PermitState {
    /// An operator has run `rivven-node found` for the data directory.
    Ordered,
    /// The node may propose a founding.
    Usable,
    /// The node has belonged to a cluster, or has proposed one from another data directory.
    Used,
    /// The TLS directory has no readable permit for this cluster.
    Missing,
    /// The permit has ended.
    Expired,
    /// The permit names a lower id.
    OfLowerNode,
    /// The node could not mark the permit as used.
    ReadOnly,
}

impl PermitState {
    /// The state as the rest of a sentence about the node.
    pub(super) const fn describe(self) -> &'static str {
        match self {
            Self::Ordered | Self::Usable => "may found one",
            Self::Used => "has used its permit of `cert init` before",
            Self::Missing => "has no permit of `cert init`",
            Self::Expired => "has a permit of `cert init` that is older than a week",
            Self::OfLowerNode => "is not the lowest id of `cert init`",
            Self::ReadOnly => {
                "cannot mark its permit of `cert init` as used, because its TLS directory is read-only"
            }
        }
    }
}

/// Permit and order of this node. All methods but [`Self::nodes`] block.
#[derive(Debug)]
pub(crate) struct Permit {
    local: LocalIdentity,
    issued: Option<FoundingPermit>,
    tls_dir: PathBuf,
    order: PathBuf,
}

impl Permit {
    pub(crate) fn open(local: LocalIdentity, data_dir: &Path, tls_dir: &Path) -> Self {
        let issued = FoundingPermit::read(tls_dir, local.cluster).unwrap_or_else(|error| {
            tracing::warn!(node_id = local.node, %error, "the permit to found a cluster is ignored");
            None
        });
        Self {
            local,
            issued,
            tls_dir: tls_dir.to_owned(),
            order: data_dir.join(ORDER_FILE),
        }
    }

    /// Ids that were given to `cert init`.
    pub(crate) fn nodes(&self) -> BTreeSet<NodeId> {
        let nodes = self.issued.as_ref().map(FoundingPermit::nodes);
        nodes.cloned().unwrap_or_default()
    }

    pub(crate) fn state(&self) -> PermitState {
        if rivven_disk::exists(&self.order).unwrap_or(false) {
            return PermitState::Ordered;
        }
        let Some(issued) = &self.issued else {
            return PermitState::Missing;
        };
        if self.is_used() {
            PermitState::Used
        } else if issued.nodes().first() != Some(&self.local.node) {
            PermitState::OfLowerNode
        } else if issued.is_expired() {
            PermitState::Expired
        } else if !rivven_disk::is_writable(&self.tls_dir) {
            PermitState::ReadOnly
        } else {
            PermitState::Usable
        }
    }

    /// Durably reserves a usable permit for this data directory.
    pub(crate) fn reserve(&self) -> io::Result<()> {
        match self.state() {
            PermitState::Usable => self.mark(&self.reservation()),
            _ => Ok(()),
        }
    }

    /// Uses up the permit and the order, because this node has a founding. The next start repeats a step that fails.
    pub(crate) fn use_up(&self) {
        let needs_mark = self.issued.is_some() && !self.is_used() && rivven_disk::is_writable(&self.tls_dir);
        let marked = if needs_mark {
            self.mark(&self.used())
        } else {
            Ok(())
        };
        if let Err(error) = rivven_disk::remove(&self.order).and(marked) {
            let node_id = self.local.node;
            tracing::warn!(node_id, %error, "the permit to found a cluster is not marked as used");
        }
    }

    /// Whether the mark forbids the use of the permit, as an unreadable or damaged one does.
    fn is_used(&self) -> bool {
        match rivven_disk::read(&self.tls_dir.join(USED_FILE), MAX_MARK_BYTES) {
            Ok(mark) => mark != self.reservation().as_bytes() && !self.is_of_other_cluster(&mark),
            Err(error) => error.kind() != io::ErrorKind::NotFound,
        }
    }

    /// Whether `mark` is left from certificates that those of a new `cert init` have replaced.
    fn is_of_other_cluster(&self, mark: &[u8]) -> bool {
        let text = String::from_utf8_lossy(mark);
        let cluster = text.split(' ').next().and_then(|id| id.parse::<ClusterId>().ok());
        cluster.is_some_and(|cluster| self.local.cluster != cluster)
    }

    fn reservation(&self) -> String {
        format!("{} reserved by {}\n", self.local.cluster, self.local.instance)
    }

    fn used(&self) -> String {
        format!("{} used\n", self.local.cluster)
    }

    fn mark(&self, text: &str) -> io::Result<()> {
        rivven_disk::replace(&self.tls_dir.join(USED_FILE), text.as_bytes(), 0o644)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use rivven_transport::identity::write_cluster;
    use rivven_types::{BootEpoch, InstanceId};
    use tempfile::TempDir;

    use super::*;
    use crate::offline::order_founding;

    /// Output of `cert init` for the nodes 1 and 2.
    struct Site(TempDir, ClusterId);

    impl Site {
        fn new() -> Self {
            let dir = tempfile::tempdir().unwrap();
            let cluster = write_cluster(dir.path(), &[1, 2]).unwrap();
            Self(dir, cluster)
        }

        fn path(&self, name: &str) -> PathBuf {
            self.0.path().join(name)
        }

        /// Permit of `node` when it starts in the data directory with the number `disk`.
        fn start(&self, node: NodeId, disk: u8) -> Permit {
            let local = LocalIdentity {
                cluster: self.1,
                node,
                instance: InstanceId::from_bytes([disk; 16]),
                boot_epoch: BootEpoch(1),
            };
            Permit::open(
                local,
                &self.path(&format!("data-{disk}")),
                &self.path(&format!("node-{node}")),
            )
        }
    }

    #[test]
    fn after_a_crash_only_the_same_data_directory_can_go_on_to_found() {
        let site = Site::new();
        site.start(1, 1).reserve().unwrap();
        assert_eq!(site.start(1, 1).state(), PermitState::Usable);
        assert_eq!(site.start(1, 9).state(), PermitState::Used);
        // A copy of the directory from before the founding must not found again.
        site.start(1, 1).use_up();
        assert_eq!(site.start(1, 1).state(), PermitState::Used);
    }

    #[test]
    fn a_repeated_copy_revives_no_permit_but_new_certificates_bring_their_own() {
        let site = Site::new();
        let file = "node-1/founding.permit";
        let original = fs::read(site.path(file)).unwrap();
        site.start(1, 1).use_up();
        fs::write(site.path(file), original).unwrap();
        assert_eq!(site.start(1, 9).state(), PermitState::Used);
        let next = Site::new();
        let mark = "node-1/founding.used";
        fs::copy(site.path(mark), next.path(mark)).unwrap();
        assert_eq!(next.start(1, 9).state(), PermitState::Usable);
        fs::write(next.path(mark), "").unwrap();
        assert_eq!(next.start(1, 9).state(), PermitState::Used);
    }

    #[test]
    fn a_permit_serves_only_its_lowest_id_for_a_limited_time() {
        let site = Site::new();
        assert_eq!(site.start(2, 2).state(), PermitState::OfLowerNode);
        let file = site.path("node-1/founding.permit");
        fs::write(&file, format!("nodes 1,2\nexpires 1\ncluster {}\n", site.1)).unwrap();
        assert_eq!(site.start(1, 1).state(), PermitState::Expired);
        fs::write(&file, "nodes 1").unwrap();
        assert_eq!(site.start(1, 1).state(), PermitState::Missing);
    }

    #[test]
    fn an_order_serves_its_own_data_directory_once() {
        let site = Site::new();
        site.start(2, 2).use_up();
        order_founding(&site.path("data-9")).unwrap();
        assert_eq!(site.start(2, 8).state(), PermitState::Used);
        assert_eq!(site.start(2, 9).state(), PermitState::Ordered);
        site.start(2, 9).use_up();
        assert_eq!(site.start(2, 9).state(), PermitState::Used);
    }
}
