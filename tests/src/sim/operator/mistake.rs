//! [`Mistake`]: which files of how many nodes an operator replaces, and by what.

use std::fmt;

use rivven_sim::Volume;

/// Names of the mistakes that the nodes are known not to survive. `docs/design/simulation.md` gives the reasons.
const NOT_SURVIVED: &[&str] = &["data-older-all", "both-older-all"];

/// Kind of mistake. Its name has the files, their new content and the nodes: `store-empty-all`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mistake {
    files: Files,
    pub(super) content: Content,
    nodes: Nodes,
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
    OtherNode,
    OtherCluster,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Nodes {
    One,
    /// The smallest majority.
    Most,
    All,
}

impl Mistake {
    /// Mistakes that the nodes must survive.
    #[must_use]
    pub fn survived() -> Vec<Self> {
        let is_survived = |mistake: &Self| !NOT_SURVIVED.contains(&mistake.to_string().as_str());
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

    fn all() -> impl Iterator<Item = Self> {
        let contents = [
            Content::Empty,
            Content::Older,
            Content::OtherNode,
            Content::OtherCluster,
        ];
        let of = |files, content| {
            [Nodes::One, Nodes::Most, Nodes::All].map(|nodes| Self {
                files,
                content,
                nodes,
            })
        };
        let files = [Files::Data, Files::Store, Files::Both].into_iter();
        files.flat_map(move |files| contents.into_iter().flat_map(move |content| of(files, content)))
    }
}

impl fmt::Display for Mistake {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let content = match self.content {
            Content::Empty => "empty",
            Content::Older => "older",
            Content::OtherNode => "swapped",
            Content::OtherCluster => "foreign",
        };
        f.write_str(&format!("{:?}-{content}-{:?}", self.files, self.nodes).to_lowercase())
    }
}
