//! [`Mistake`]: what an operator does wrong to files, backups or clocks.

use std::fmt;

use rivven_sim::Volume;

/// Kind of mistake, with a name such as `store-empty-all`, `restore-twice` or `clock-behind`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mistake(pub(super) Kind);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Files(WrongFiles),
    Restore(Restore),
    Clock { is_ahead: bool },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct WrongFiles {
    files: Files,
    pub(super) content: Content,
    pub(super) nodes: Nodes,
    /// Whether the files change under running nodes.
    pub(super) is_live: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Files {
    Data,
    Store,
    Both,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Content {
    Empty,
    Older,
    /// Files of the next node.
    Swapped,
    /// Files of another founding with the same certificates.
    Foreign,
    /// A copy of the running node, which takes turns with it.
    Cloned,
    /// Some files are deleted.
    Partial,
    Unreadable,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Nodes {
    One,
    /// The smallest majority.
    Most,
    All,
}

/// Restore of a backup that is older than the records and than a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Restore {
    Once,
    Twice,
    /// On all nodes at the same time.
    Everywhere,
}

impl Mistake {
    /// Mistakes that the nodes must survive: all but the rollback of all data directories, which nothing remembers.
    #[must_use]
    pub fn survived() -> Vec<Self> {
        let is_survived = |mistake: &Self| !matches!(mistake.0, Kind::Files(wrong) if wrong.has_no_witness());
        Self::all().filter(is_survived).collect()
    }

    /// Mistakes whose names contain one of the texts in a list such as `store-empty,-one`, or all for `any`. `None` if
    /// there is none.
    #[must_use]
    pub fn named(list: &str) -> Option<Vec<Self>> {
        let is_named =
            |mistake: &Self| list == "any" || list.split(',').any(|part| mistake.to_string().contains(part));
        Some(Self::all().filter(is_named).collect::<Vec<_>>()).filter(|named| !named.is_empty())
    }

    fn all() -> impl Iterator<Item = Self> {
        use Content::{Cloned, Empty, Foreign, Older, Partial, Swapped, Unreadable};

        let mut all = Vec::new();
        for is_live in [false, true] {
            for files in [Files::Data, Files::Store, Files::Both] {
                for content in [Empty, Older, Swapped, Foreign, Cloned, Partial, Unreadable] {
                    let on = |nodes| WrongFiles {
                        files,
                        content,
                        nodes,
                        is_live,
                    };
                    all.extend([Nodes::One, Nodes::Most, Nodes::All].map(on));
                }
            }
        }
        // Clones of all nodes are a rollback of all.
        all.retain(|wrong| wrong.content != Cloned || (!wrong.is_live && wrong.nodes != Nodes::All));
        let restores = [Restore::Once, Restore::Twice, Restore::Everywhere].map(Kind::Restore);
        let clocks = [false, true].map(|is_ahead| Kind::Clock { is_ahead });
        all.into_iter()
            .map(Kind::Files)
            .chain(restores)
            .chain(clocks)
            .map(Self)
    }
}

impl WrongFiles {
    pub(super) const fn volumes(self) -> &'static [Volume] {
        match self.files {
            Files::Data => &[Volume::DataDir],
            Files::Store => &[Volume::Program],
            Files::Both => &[Volume::DataDir, Volume::Program],
        }
    }

    /// Number of the nodes that get wrong files.
    pub(super) const fn victims(self, nodes: usize) -> usize {
        match self.nodes {
            Nodes::One => 1,
            Nodes::Most => nodes / 2 + 1,
            Nodes::All => nodes,
        }
    }

    fn has_no_witness(self) -> bool {
        (self.content, self.nodes) == (Content::Older, Nodes::All) && self.files != Files::Store
    }
}

impl fmt::Display for Mistake {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = match self.0 {
            Kind::Files(wrong) => {
                let live = if wrong.is_live { "-live" } else { "" };
                format!("{:?}{live}-{:?}-{:?}", wrong.files, wrong.content, wrong.nodes)
            }
            Kind::Restore(restore) => format!("restore-{restore:?}"),
            Kind::Clock { is_ahead } => format!("clock-{}", if is_ahead { "ahead" } else { "behind" }),
        };
        f.write_str(&name.to_lowercase())
    }
}
