//! [`FindingKind`]: the description of one kind of finding, and its [`Relations`] to others.

use serde::{Deserialize, Serialize};

use crate::{Action, ActionKind, HealthState, ProblemKind};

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

/// Kind of a finding. [`ProblemKind`] names those of the cluster, and a service declares its own as constants.
///
/// ```
/// use rivven_cluster::{HealthState, services::{FindingKind, ServiceFinding}};
///
/// const STUCK: FindingKind = FindingKind {
///     code: "outbox-stuck",
///     title: "its outbox is stuck",
///     cause: "The mail server has accepted nothing for a minute.",
///     remedy: "start the mail server",
///     ..FindingKind::DEFAULT
/// };
/// assert_eq!(ServiceFinding::of(STUCK, "7 mails wait").state, HealthState::Degraded);
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FindingKind {
    /// Stable code in kebab case.
    pub code: &'static str,
    /// State that the finding causes by itself; [`HealthState::Healthy`] if it is only a note.
    pub state: HealthState,
    /// The finding in a few words.
    pub title: &'static str,
    /// Cause in general terms.
    pub cause: &'static str,
    /// Remedy in general terms.
    pub remedy: &'static str,
    /// Command that resolves the finding, or shows more of it.
    pub command: FindingCommand,
    /// Steps of the remedy, in their order.
    pub actions: &'static [ActionKind],
    /// Further steps, which may give up data.
    pub last_resorts: &'static [ActionKind],
    /// Work that the node cannot be relied on for meanwhile.
    pub impairs: Impairs,
    /// Problems of the same node that this finding causes.
    pub explains: &'static [ProblemKind],
    /// Problems of the same node that cause this finding.
    pub follows_from: &'static [ProblemKind],
    /// Whether all nodes that report the finding describe the same fault, so that it is shown once.
    pub is_mutual: bool,
}

impl FindingKind {
    /// Values for the fields that a kind leaves out. It degrades the cluster, and is unrelated to other findings.
    pub const DEFAULT: Self = Self {
        code: "",
        state: HealthState::Degraded,
        title: "",
        cause: "",
        remedy: "",
        command: FindingCommand::Anywhere("rivven-node status"),
        actions: &[],
        last_resorts: &[],
        impairs: Impairs::Nothing,
        explains: &[],
        follows_from: &[],
        is_mutual: false,
    };

    /// The actions and then the last resorts. Their node and their paths are left open.
    #[must_use]
    pub fn steps(&self) -> Vec<Action> {
        let first = self.actions.iter().map(|kind| Action::new(*kind));
        let last_resorts = self.last_resorts.iter();
        let last_resorts = last_resorts.map(|kind| Action::new(*kind).as_last_resort());
        first.chain(last_resorts).collect()
    }
}

impl From<ProblemKind> for FindingKind {
    fn from(kind: ProblemKind) -> Self {
        kind.entry()
    }
}

/// Command that resolves a finding, or shows more of it. `{node}` stands for the id of the node concerned. In the
/// commands of a [`ProblemKind`], `{data_dir}`, `{audit_dir}`, `{backup_dir}` and `{ca_key}` stand for its paths.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FindingCommand {
    /// Command that works on any machine.
    Anywhere(&'static str),
    /// Runs on the machine of the node concerned.
    OnNode(&'static str),
    /// Runs on the machine with the key of the certificate authority.
    OnAuthority(&'static str),
}

/// Work that a node with a finding cannot be relied on for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Impairs {
    /// The node can do all its work.
    #[default]
    Nothing,
    /// The node cannot stand in for one that fails, as a voter or as a replica.
    Voting,
    /// The partitions that the node leads accept no writes.
    Leading,
    /// Both of the above. An unknown value of a later release is read as this one.
    #[serde(other)]
    Both,
}

impl Impairs {
    /// Whether the node cannot stand in for one that fails.
    #[must_use]
    pub const fn voting(self) -> bool {
        matches!(self, Self::Voting | Self::Both)
    }

    /// Whether the partitions that the node leads accept no writes.
    #[must_use]
    pub const fn leading(self) -> bool {
        matches!(self, Self::Leading | Self::Both)
    }
}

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
