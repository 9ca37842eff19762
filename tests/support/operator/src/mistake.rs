//! [`Mistake`]: all that an operator does wrong, or lets happen, and the names of these.

use std::fmt;

/// Mistake with a name such as `store-empty-all-stopped-found`, `restore-twice` or `exhaust-descriptors-one`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mistake(pub(crate) Kind);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Files(WrongFiles),
    /// A copy of a running node starts on another machine.
    Clone,
    /// All nodes start with empty data directories, and found a cluster. Then one gets its own back.
    FoundedAgain,
    Restore(Restore),
    /// The clocks of two nodes step by these hours.
    Clocks([i64; 2]),
    Exhaustion(Exhaustion),
}

/// Wrong content in directories of nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WrongFiles {
    pub(crate) volumes: &'static [Volume],
    pub(crate) content: Content,
    pub(crate) nodes: Nodes,
    /// Whether the files change under running nodes, which restart later.
    pub(crate) is_running: bool,
    pub(crate) original: Original,
}

/// Directory of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Volume {
    /// Data directory.
    Data,
    /// Store of records.
    Store,
}

/// Content of a directory after the mistake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Content {
    /// No files.
    Empty,
    /// Earlier copy of the running node.
    Older,
    /// Directory of the next node.
    OtherNode,
    /// Directory of a cluster with another certificate authority.
    OtherCluster,
    /// Directory of a cluster with the same certificates.
    OtherFounding,
    /// Copy of the running node, which then takes turns with its original.
    Cloned,
    /// One or two files are deleted.
    PartlyDeleted,
    /// Reads of a block of one or two files fail with `EIO`.
    Unreadable,
}

/// Nodes that a mistake concerns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Nodes {
    One,
    /// The smallest majority.
    Most,
    All,
}

/// Fate of the right directories.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Original {
    Gone,
    /// The operator finds them when an action asks for them.
    Found,
    /// Those of one node return after the cluster was repaired without them.
    Late,
    /// The operator puts them back unasked.
    Reverted,
}

/// Restore of a backup that is older than the records and than a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Restore {
    Once,
    /// Again, after the first restore has served clients.
    Twice,
    /// On all nodes at the same time.
    Everywhere,
}

/// Resource that runs out, and the caller that takes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Exhaustion {
    DiskByRecords,
    DiskByState,
    /// Another program takes every free byte.
    DiskByProgram(Nodes),
    /// The process can open no further file.
    Descriptors(Nodes),
    MemoryByKeys,
    /// Hundreds of callers ask for large records and replies, and do not read them.
    MemoryByStalledReaders,
    GreedyRecords,
    GreedyGroups,
    GreedyState,
}

const ALL_NODES: [Nodes; 3] = [Nodes::One, Nodes::Most, Nodes::All];

/// Steps of a wrong clock, in hours. Records are kept for one.
const CLOCK_STEPS: [i64; 4] = [2, 13, 72, 30 * 24];

impl Mistake {
    /// Mistakes with files, backups and clocks that the nodes must survive, by kind. Those of one kind differ only in
    /// their time, in the fate of the right files, or in the step of a clock.
    #[must_use]
    pub fn kinds() -> Vec<Vec<Self>> {
        let mut kinds = Self::with_undetectable();
        kinds.retain(|variants| !variants.iter().any(|mistake| mistake.has_no_witness()));
        kinds
    }

    /// Mistakes that let a resource run out. Each needs a cluster of its own.
    #[must_use]
    pub fn exhaustions() -> Vec<Self> {
        let mut all = vec![Exhaustion::DiskByRecords, Exhaustion::DiskByState];
        all.extend(ALL_NODES.map(Exhaustion::DiskByProgram));
        all.extend(ALL_NODES.map(Exhaustion::Descriptors));
        all.extend([
            Exhaustion::MemoryByKeys,
            Exhaustion::MemoryByStalledReaders,
            Exhaustion::GreedyRecords,
            Exhaustion::GreedyGroups,
            Exhaustion::GreedyState,
        ]);
        all.into_iter().map(Kind::Exhaustion).map(Self).collect()
    }

    /// Mistakes whose names contain `text`, including those that no node can detect. An exhaustion is among them only if
    /// no other mistake is.
    #[must_use]
    pub fn named(text: &str) -> Vec<Self> {
        let is_named = |mistake: &Self| mistake.to_string().contains(text);
        let mut named = Self::with_undetectable().concat();
        named.retain(is_named);
        if named.is_empty() {
            named.extend(Self::exhaustions().into_iter().filter(is_named));
        }
        named
    }

    /// Content of the wrong directories, if the mistake is one with files.
    #[must_use]
    pub const fn content(self) -> Option<Content> {
        match self.0 {
            Kind::Files(wrong) => Some(wrong.content),
            _ => None,
        }
    }

    /// Whether both directories of a node get wrong files.
    #[must_use]
    pub const fn concerns_both_volumes(self) -> bool {
        matches!(self.0, Kind::Files(wrong) if wrong.volumes.len() > 1)
    }

    /// Whether clocks are set.
    #[must_use]
    pub const fn steps_clocks(self) -> bool {
        matches!(self.0, Kind::Clocks(_))
    }

    /// Whether a resource runs out, so that the nodes need limits and all services.
    #[must_use]
    pub const fn is_exhaustion(self) -> bool {
        matches!(self.0, Kind::Exhaustion(_))
    }

    /// Whether only real processes can show it: a second process with one node id, files that stay in use after they were
    /// moved, or a client that does not read.
    #[must_use]
    pub fn needs_processes(self) -> bool {
        match self.0 {
            Kind::Files(wrong) => wrong.is_running && wrong.original != Original::Gone,
            Kind::Clone | Kind::Exhaustion(Exhaustion::MemoryByStalledReaders) => true,
            Kind::FoundedAgain | Kind::Restore(_) | Kind::Clocks(_) | Kind::Exhaustion(_) => false,
        }
    }

    fn with_undetectable() -> Vec<Vec<Self>> {
        use Content::{
            Cloned, Empty, Older, OtherCluster, OtherFounding, OtherNode, PartlyDeleted, Unreadable,
        };

        let mut kinds = Vec::new();
        for content in [
            Empty,
            Older,
            OtherNode,
            OtherCluster,
            OtherFounding,
            Cloned,
            PartlyDeleted,
            Unreadable,
        ] {
            for volumes in [&[Volume::Data][..], &[Volume::Store], &Volume::BOTH] {
                kinds.extend(ALL_NODES.map(|nodes| variants(volumes, content, nodes)));
            }
        }
        kinds.extend([vec![Kind::Clone], vec![Kind::FoundedAgain]]);
        kinds.extend(
            [Restore::Once, Restore::Twice, Restore::Everywhere].map(|restore| vec![Kind::Restore(restore)]),
        );
        for sign in [-1, 1] {
            kinds.push(CLOCK_STEPS.map(|hours| Kind::Clocks([sign * hours, 0])).to_vec());
        }
        kinds.push(vec![Kind::Clocks([-72, 2])]);
        kinds.retain(|variants| !variants.is_empty());
        let wrap = |variants: Vec<Kind>| variants.into_iter().map(Self).collect();
        kinds.into_iter().map(wrap).collect()
    }

    /// No node remembers the right history after a rollback of all data directories.
    fn has_no_witness(self) -> bool {
        matches!(self.0, Kind::Files(wrong)
            if wrong.content == Content::Older && wrong.nodes == Nodes::All && wrong.volumes.contains(&Volume::Data))
    }
}

fn variants(volumes: &'static [Volume], content: Content, nodes: Nodes) -> Vec<Kind> {
    use Original::{Found, Gone, Late, Reverted};

    let originals: &[Original] = match content {
        // Clones of all nodes are a rollback of all.
        Content::Cloned if nodes == Nodes::All => &[],
        Content::Cloned => &[Reverted],
        Content::PartlyDeleted | Content::Unreadable => &[Gone],
        Content::Empty
        | Content::Older
        | Content::OtherNode
        | Content::OtherCluster
        | Content::OtherFounding => &[Gone, Found, Late, Reverted],
    };
    let mut all = Vec::new();
    for &original in originals {
        let at_time = |is_running| {
            Kind::Files(WrongFiles {
                volumes,
                content,
                nodes,
                is_running,
                original,
            })
        };
        all.push(at_time(false));
        all.extend((original != Reverted).then(|| at_time(true)));
    }
    all
}

impl Volume {
    /// Both directories of a node.
    pub const BOTH: [Self; 2] = [Self::Data, Self::Store];

    /// Name in the name of a mistake.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Data => "data",
            Self::Store => "store",
        }
    }
}

impl Content {
    /// Whether the directory keeps its own files, some of which are damaged.
    pub(crate) const fn is_damage(self) -> bool {
        matches!(self, Self::PartlyDeleted | Self::Unreadable)
    }

    const fn name(self) -> &'static str {
        match self {
            Self::Empty => "empty",
            Self::Older => "older",
            Self::OtherNode => "other-node",
            Self::OtherCluster => "other-cluster",
            Self::OtherFounding => "other-founding",
            Self::Cloned => "cloned",
            Self::PartlyDeleted => "partly-deleted",
            Self::Unreadable => "unreadable",
        }
    }
}

impl Nodes {
    /// Their number in a cluster of `all`.
    pub(crate) const fn among(self, all: usize) -> usize {
        match self {
            Self::One => 1,
            Self::Most => all / 2 + 1,
            Self::All => all,
        }
    }

    const fn name(self) -> &'static str {
        match self {
            Self::One => "one",
            Self::Most => "most",
            Self::All => "all",
        }
    }
}

impl WrongFiles {
    const fn volume_name(self) -> &'static str {
        match self.volumes {
            [one] => one.name(),
            _ => "both",
        }
    }
}

impl fmt::Display for Mistake {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Kind::Files(wrong) => wrong.fmt(f),
            Kind::Clone => f.write_str("clone"),
            Kind::FoundedAgain => f.write_str("founded-again"),
            Kind::Restore(Restore::Once) => f.write_str("restore-once"),
            Kind::Restore(Restore::Twice) => f.write_str("restore-twice"),
            Kind::Restore(Restore::Everywhere) => f.write_str("restore-everywhere"),
            Kind::Clocks([first, 0]) => write!(f, "clock{first:+}h"),
            Kind::Clocks([first, second]) => write!(f, "clocks{first:+}h{second:+}h"),
            Kind::Exhaustion(exhaustion) => exhaustion.fmt(f),
        }
    }
}

impl fmt::Display for WrongFiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let volume = self.volume_name();
        let content = self.content.name();
        let nodes = self.nodes.name();
        let time = if self.is_running { "running" } else { "stopped" };
        let original = match self.original {
            Original::Gone => "gone",
            Original::Found => "found",
            Original::Late => "late",
            Original::Reverted => "reverted",
        };
        write!(f, "{volume}-{content}-{nodes}-{time}-{original}")
    }
}

impl fmt::Display for Exhaustion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::DiskByRecords => f.write_str("exhaust-disk-by-records"),
            Self::DiskByState => f.write_str("exhaust-disk-by-state"),
            Self::DiskByProgram(nodes) => write!(f, "exhaust-disk-by-program-{}", nodes.name()),
            Self::Descriptors(nodes) => write!(f, "exhaust-descriptors-{}", nodes.name()),
            Self::MemoryByKeys => f.write_str("exhaust-memory-by-keys"),
            Self::MemoryByStalledReaders => f.write_str("exhaust-memory-by-stalled-readers"),
            Self::GreedyRecords => f.write_str("greedy-records"),
            Self::GreedyGroups => f.write_str("greedy-groups"),
            Self::GreedyState => f.write_str("greedy-state"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(text: &str) -> Vec<String> {
        Mistake::named(text).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn a_mistake_is_found_by_a_part_of_its_name() {
        let running = "data-other-founding-most-running-gone".to_owned();
        assert_eq!(names(&running), std::slice::from_ref(&running));
        assert!(names("data-other-founding-most").contains(&running));
        assert_eq!(
            names("clock+"),
            ["clock+2h", "clock+13h", "clock+72h", "clock+720h"]
        );
        assert_eq!(names("descriptors-one"), ["exhaust-descriptors-one"]);
        assert!(names("-one").iter().all(|name| !name.starts_with("exhaust")));
    }

    #[test]
    fn the_rollback_of_all_data_directories_runs_only_by_name() {
        let rollback = Mistake::named("data-older-all-stopped-gone");
        assert_eq!(rollback.len(), 1);
        assert!(!Mistake::kinds().concat().contains(&rollback[0]));
    }
}
