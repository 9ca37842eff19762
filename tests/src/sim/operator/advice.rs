//! [`Step`]: what a finding or an error tells an operator to do, read from its text. Pure.

use rivven_cluster::NodeId;

/// Action of an operator.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Step {
    Restart(NodeId),
    /// Gives the nodes the files back that they had, if these still exist.
    BringBack,
    EmptyData(NodeId),
    EmptyStore(NodeId),
    /// Empties the data directories of the nodes of other foundings.
    EmptyUnwanted,
    /// Removes a file or directory of a store.
    Remove(NodeId, String),
    Replace(NodeId),
    /// Replaces a node that has the last copy of a partition.
    ForceReplace(NodeId),
    SetClock(NodeId),
    SaveBackup(NodeId),
    Replay(NodeId, String),
    Salvage(NodeId),
    Elect {
        accepts_loss: bool,
    },
    /// Changes a setting of the topic: `NAME=VALUE`.
    Set(String),
    SetReplicas(u16),
    /// Restarts a node that serves records from deleted files.
    GiveUpOpenFiles(NodeId),
    Recover(NodeId),
    RecoverLongest,
    Restore,
}

impl Step {
    /// Whether the advice offers it only for data that is gone for good.
    pub(super) const fn is_last_resort(&self) -> bool {
        matches!(
            self,
            Self::Elect { accepts_loss: true }
                | Self::ForceReplace(_)
                | Self::Set(_)
                | Self::GiveUpOpenFiles(_)
                | Self::Recover(_)
                | Self::RecoverLongest
                | Self::Restore
        )
    }
}

/// Turns the node that a text is about, and the word behind a phrase, into a step.
type Reading = fn(NodeId, &str) -> Option<Step>;

const PHRASES: &[(&[&str], Reading)] = &[
    (
        &[
            "rivven-node run",
            "estart the node",
            "restart its program",
            "restart the program",
        ],
        |node, _| Some(Step::Restart(node)),
    ),
    (
        &[
            "old directory",
            "newest copy",
            "its storage",
            "its own storage",
            "for good",
            "that replaced this one",
            "its own data directory",
            "earlier directories back",
            "bring back the newer",
        ],
        |_, _| Some(Step::BringBack),
    ),
    (&["rivven-node reset", "empty data directory"], |node, _| {
        Some(Step::EmptyData(node))
    }),
    (&["storage, or with an empty"], |node, _| {
        Some(Step::EmptyStore(node))
    }),
    (&["move their data directories away"], |_, _| {
        Some(Step::EmptyUnwanted)
    }),
    (&["`rm ", "`rm -r "], |node, path| {
        (path != "-r").then(|| Step::Remove(node, path.into()))
    }),
    (&["member replace"], |node, id| {
        Some(Step::Replace(id.parse().unwrap_or(node)))
    }),
    (&["keep the partition data of node"], |_, id| {
        id.parse().ok().map(Step::ForceReplace)
    }),
    (&["timedatectl"], |node, _| Some(Step::SetClock(node))),
    (&["snapshot save", "save a backup"], |node, _| {
        Some(Step::SaveBackup(node))
    }),
    (&["store replay"], |node, path| {
        Some(Step::Replay(node, path.into()))
    }),
    (&["store salvage", "salvage it"], |node, _| {
        Some(Step::Salvage(node))
    }),
    (&["topic elect"], |_, topic| {
        Some(Step::Elect {
            accepts_loss: topic != "--all",
        })
    }),
    (&["--set"], |_, setting| Some(Step::Set(setting.into()))),
    (&["--replication-factor"], |_, count| {
        count.parse().ok().map(Step::SetReplicas)
    }),
    (&["good: stop node"], |_, id| id.parse().ok().map(Step::Recover)),
    (&["only then start the node again"], |node, _| {
        Some(Step::GiveUpOpenFiles(node))
    }),
    (&["longest log", "what is readable by"], |_, _| {
        Some(Step::RecoverLongest)
    }),
    (&["recover` here"], |node, _| Some(Step::Recover(node))),
    (
        &["restore a backup", "restore the backup", "and restore it"],
        |_, _| Some(Step::Restore),
    ),
];

/// Steps that `text` names for these nodes, in its order.
pub(super) fn steps(text: &str, nodes: &[NodeId]) -> Vec<Step> {
    // This operator wants all nodes back.
    let text = text
        .split("Only if it is to stay this small")
        .next()
        .unwrap_or_default();
    let mut found = Vec::new();
    for (phrases, reading) in PHRASES {
        for (at, phrase) in phrases.iter().flat_map(|phrase| text.match_indices(phrase)) {
            let word = text[at + phrase.len()..].trim_start().split([' ', '`']).next();
            let word = word.unwrap_or_default().trim_end_matches([',', '.']);
            found.extend(nodes.iter().filter_map(|node| Some((at, reading(*node, word)?))));
        }
    }
    found.sort();
    found.dedup();
    found.into_iter().map(|(_, step)| step).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_come_in_the_order_of_the_text_and_with_its_arguments() {
        let text =
            "run `rivven-node reset`, and `rivven-node member replace 3`. If lost for good: stop node 1, and";
        assert_eq!(
            steps(text, &[2]),
            [
                Step::EmptyData(2),
                Step::Replace(3),
                Step::BringBack,
                Step::Recover(1)
            ]
        );
        assert_eq!(
            steps("`topic change t --set x=0:1-2,0:5-6`.", &[1, 2]),
            [Step::Set("x=0:1-2,0:5-6".into())]
        );
        assert_eq!(steps("wait a moment", &[1]), []);
    }
}
