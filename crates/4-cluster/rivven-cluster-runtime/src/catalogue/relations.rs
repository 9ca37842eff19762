//! [`Relations`]: how one kind of finding relates to others.

use serde::{Deserialize, Serialize};

use super::{
    entries::{FindingKind, ProblemKind},
    impairs::Impairs,
};

/// Problems that follow from any problem that impairs a node. Each can also follow from those before it.
const SYMPTOMS: [ProblemKind; 8] = [
    ProblemKind::FollowerStalled,
    ProblemKind::FollowerBehind,
    ProblemKind::LeaderStalled,
    ProblemKind::Election,
    ProblemKind::PartitionsLeaderless,
    ProblemKind::PartitionsBelowMinimum,
    ProblemKind::PartitionsUnderReplicated,
    ProblemKind::NodeNotReady,
];

/// Parts of a [`FindingKind`] that relate it to other findings. A node sends them with the findings of its services, so
/// that a node without those services reaches the same verdict.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Relations {
    /// See [`FindingKind::code`].
    pub code: String,
    /// See [`FindingKind::impairs`].
    pub impairs: Impairs,
    /// See [`FindingKind::is_mutual`].
    pub is_mutual: bool,
    explains: Vec<String>,
    follows_from: Vec<String>,
}

impl Relations {
    /// Relations of `kind`.
    pub fn of(kind: impl Into<FindingKind>) -> Self {
        let kind: FindingKind = kind.into();
        let codes = |kinds: &[ProblemKind]| kinds.iter().map(|kind| kind.code().to_owned()).collect();
        Self {
            code: kind.code.to_owned(),
            impairs: kind.impairs,
            is_mutual: kind.is_mutual,
            explains: codes(kind.explains),
            follows_from: codes(kind.follows_from),
        }
    }

    /// Whether `other` needs no remedy of its own if the same node has this finding.
    #[must_use]
    pub fn explains(&self, other: &Self) -> bool {
        let position = |code: &str| SYMPTOMS.iter().position(|symptom| symptom.code() == code);
        let is_symptom = self.impairs != Impairs::Nothing && position(&self.code) < position(&other.code);
        is_symptom || self.explains.contains(&other.code) || other.follows_from.contains(&self.code)
    }
}
