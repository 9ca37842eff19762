//! The mistakes, and their names.

use std::fmt;

/// Mistake of an operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mistake {
    Files(WrongFiles),
    /// A copy of a running node starts on another host.
    Clone,
    /// All nodes start with empty data directories and may found a cluster. Then the real ones return in turn.
    FoundedAgain,
    /// A backup is restored beside newer records.
    RestoreOnce,
    /// The same backup is restored again after the first restore has served clients.
    RestoreTwice,
    /// A backup is restored on every node.
    RestoreEverywhere,
    /// The clocks of two running nodes step by these hours.
    Clocks([i64; 2]),
}

/// Wrong content in directories of nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct WrongFiles {
    pub(super) volumes: &'static [Volume],
    pub(super) content: Content,
    /// Number of nodes, of three.
    pub(super) nodes: usize,
    /// The files change under running nodes, which restart later.
    pub(super) is_running: bool,
    pub(super) original: Original,
}

/// Directory of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Volume {
    /// Data directory.
    Data,
    /// Store of records.
    Store,
}

/// Content of a directory after the mistake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Content {
    Empty,
    /// Copy from before the node's latest start.
    Older,
    OtherNode,
    /// Directory of a cluster with another certificate authority.
    OtherCluster,
    /// Directory of a cluster with the same certificates.
    OtherFounding,
    /// Two files are deleted.
    PartlyDeleted,
    /// Reads of the first block of two files fail with `EIO`.
    Unreadable,
}

/// Fate of the right directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Original {
    Gone,
    /// The operator finds it when a message asks for it.
    Found,
    /// It returns on one node after the cluster was repaired without it.
    Late,
}

impl Volume {
    pub(super) const BOTH: [Self; 2] = [Self::Data, Self::Store];

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Data => "data",
            Self::Store => crate::cluster_test::nemesis::node::STORE,
        }
    }
}

impl Mistake {
    /// All mistakes. Those of a kind differ only in their time and in the fate of the original.
    pub(super) fn kinds() -> Vec<Vec<Self>> {
        use Content::{Empty, Older, OtherCluster, OtherFounding, OtherNode, PartlyDeleted, Unreadable};
        let mut kinds = Vec::new();
        for content in [
            Empty,
            Older,
            OtherNode,
            OtherCluster,
            OtherFounding,
            PartlyDeleted,
            Unreadable,
        ] {
            for volumes in [&[Volume::Data][..], &[Volume::Store], &Volume::BOTH] {
                kinds.extend((1..=3).map(|nodes| variants(volumes, content, nodes)));
            }
        }
        let restores = [Self::RestoreOnce, Self::RestoreTwice, Self::RestoreEverywhere];
        let clocks = [[-2, 0], [72, 0], [-72, 2]].map(Self::Clocks);
        let others = [Self::Clone, Self::FoundedAgain]
            .into_iter()
            .chain(restores)
            .chain(clocks);
        kinds.extend(others.map(|mistake| vec![mistake]));
        kinds.retain(|variants| !variants.is_empty());
        kinds
    }
}

fn variants(volumes: &'static [Volume], content: Content, nodes: usize) -> Vec<Mistake> {
    use Original::{Found, Gone, Late};
    let originals: &[Original] = match content {
        // No node remembers the right history, so none can detect these (docs/operating/founding.md).
        Content::Older | Content::OtherFounding if nodes == 3 && volumes.contains(&Volume::Data) => &[],
        Content::Empty => &[Gone, Found, Late],
        Content::Older => &[Gone, Found],
        _ if volumes.len() > 1 => &[],
        // The nodes have each other's directories, so none is gone.
        Content::OtherNode if nodes == 3 => &[Found],
        Content::OtherNode | Content::OtherCluster | Content::OtherFounding => &[Gone, Found],
        Content::PartlyDeleted | Content::Unreadable => &[Gone],
    };
    let times = originals
        .iter()
        .flat_map(|original| [(false, *original), (true, *original)]);
    let files = |(is_running, original)| WrongFiles {
        volumes,
        content,
        nodes,
        is_running,
        original,
    };
    times.map(files).map(Mistake::Files).collect()
}

impl fmt::Display for Mistake {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Files(files) => files.fmt(f),
            Self::Clone => f.write_str("clone"),
            Self::FoundedAgain => f.write_str("founded-again"),
            Self::RestoreOnce => f.write_str("restore-once"),
            Self::RestoreTwice => f.write_str("restore-twice"),
            Self::RestoreEverywhere => f.write_str("restore-everywhere"),
            Self::Clocks([first, 0]) => write!(f, "clock{first:+}h"),
            Self::Clocks([first, second]) => write!(f, "clocks{first:+}h{second:+}h"),
        }
    }
}

impl fmt::Display for WrongFiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let volume = match self.volumes {
            [one] => one.name(),
            _ => "both",
        };
        let content = match self.content {
            Content::Empty => "empty",
            Content::Older => "older",
            Content::OtherNode => "other-node",
            Content::OtherCluster => "other-cluster",
            Content::OtherFounding => "other-founding",
            Content::PartlyDeleted => "partly-deleted",
            Content::Unreadable => "unreadable",
        };
        let nodes = match self.nodes {
            1 => "one",
            2 => "most",
            _ => "all",
        };
        let time = if self.is_running { "running" } else { "stopped" };
        let original = match self.original {
            Original::Gone => "gone",
            Original::Found => "found",
            Original::Late => "late",
        };
        write!(f, "{volume}-{content}-{nodes}-{time}-{original}")
    }
}
