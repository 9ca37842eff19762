//! Catalogue of problems: everything that a node or the health of a cluster can report.
//!
//! [`ProblemKind`] lists the entries. An entry decides the state that a problem causes, the command that resolves it,
//! its weight in the verdict, and the other problems that it explains. `cargo xtask tidy` checks that each entry has a
//! row in `docs/errors.md`, and a test that provokes it and follows its remedy.

pub(super) mod action;
mod entries;
mod entry;
pub(super) mod problem;
pub(super) mod problems;

pub use rivven_types::internal::shell_quoted;

pub(crate) use self::entry::Impairs;
pub use self::{entries::ProblemKind, entry::HealthState};
use crate::{Action, ActionKind, Problem};

pub use self::entry::Command;
pub use self::problems::Problems;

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

impl ProblemKind {
    /// Entry with this code. `None` for a code of a later release, and for that of an error which a node reports as a
    /// problem.
    #[must_use]
    pub fn from_code(code: &str) -> Option<Self> {
        // The partition map refuses another data directory with a code of its own.
        let code = if code == "instance-mismatch" {
            Self::InstanceDiffers.code()
        } else {
            code
        };
        Self::ALL.iter().copied().find(|kind| kind.code() == code)
    }

    /// Stable code in kebab case, listed in `docs/errors.md`.
    #[must_use]
    pub const fn code(self) -> &'static str {
        self.entry().code
    }

    /// State that the problem causes by itself; [`HealthState::Healthy`] if it is only information.
    #[must_use]
    pub const fn state(self) -> HealthState {
        self.entry().state
    }

    /// The problem in a few words.
    #[must_use]
    pub const fn title(self) -> &'static str {
        self.entry().title
    }

    /// Cause in general terms. The message of a problem names the nodes, files and figures.
    #[must_use]
    pub const fn cause(self) -> &'static str {
        self.entry().cause.trim_ascii_start()
    }

    /// Remedy in general terms.
    #[must_use]
    pub const fn remedy(self) -> &'static str {
        self.entry().remedy
    }

    /// Whether `other` needs no remedy of its own if the same node has this problem.
    #[doc(hidden)]
    pub fn explains(self, other: Self) -> bool {
        let position = |kind| SYMPTOMS.iter().position(|symptom| *symptom == kind);
        let entry = self.entry();
        entry.explains.contains(&other)
            || (entry.impairs != Impairs::Nothing && position(self) < position(other))
    }
}

/// Actions that a problem or an error with this code always calls for. Their node and their paths are left open.
pub fn actions_of(code: &str) -> Vec<Action> {
    use ActionKind::{Recover, ResetDataDir, Restart, RestoreBackup, UseOwnDataDir};

    let (first, last_resorts): (&[ActionKind], &[ActionKind]) = match (ProblemKind::from_code(code), code) {
        (Some(kind), _) => (kind.entry().actions, kind.entry().last_resorts),
        (None, "foreign-founding") => (&[UseOwnDataDir], &[]),
        // After the reset, `instance-differs` advises to replace the member.
        (
            None,
            "data-dir-foreign-cluster"
            | "data-dir-foreign-node"
            | "data-dir-identity-damaged"
            | "data-dir-identity-missing"
            | "data-file-unusable"
            | "log-foreign"
            | "log-other-format",
        ) => (&[UseOwnDataDir, ResetDataDir], &[]),
        (None, "log-damaged" | "log-missing") => (&[ResetDataDir], &[Recover, RestoreBackup]),
        (None, "log-io") => (&[Restart], &[]),
        (None, _) => (&[], &[]),
    };
    let first = first.iter().map(|kind| Action::new(*kind));
    let last_resorts = last_resorts
        .iter()
        .map(|kind| Action::new(*kind).as_last_resort());
    first.chain(last_resorts).collect()
}

/// Keeps those of a node's problems that no other one explains.
pub(crate) fn root_causes(mut problems: Vec<Problem>) -> Vec<Problem> {
    // A lost quorum concerns other nodes, and the problems that it explains say why each of them is missing.
    let own = problems.iter().filter_map(Problem::kind);
    let own: Vec<ProblemKind> = own.filter(|kind| *kind != ProblemKind::NoQuorum).collect();
    let is_explained = |kind| own.iter().any(|cause| cause.explains(kind));
    problems.retain(|problem| !problem.kind().is_some_and(is_explained));
    problems
}

#[cfg(test)]
mod tests {
    use super::{ProblemKind::*, *};

    #[test]
    fn each_code_names_one_entry() {
        for kind in ProblemKind::ALL {
            assert_eq!(ProblemKind::from_code(kind.code()), Some(*kind));
            assert!(!kind.remedy().is_empty() && !kind.cause().is_empty(), "{kind:?}");
        }
        assert_eq!(ProblemKind::from_code("of-a-later-release"), None);
    }

    /// A person reads the remedy and the command, so these must offer each command that a program is told to run.
    #[test]
    fn the_texts_of_an_entry_name_the_commands_of_its_actions() {
        for kind in ProblemKind::ALL {
            let texts = format!("{} {:?}", kind.remedy(), kind.entry().command);
            for command in actions_of(kind.code()).iter().filter_map(Action::command) {
                let words = command.split(' ').skip(1);
                let is_verb = |word: &&str| word.bytes().all(|byte| byte.is_ascii_lowercase());
                let verb = Vec::from_iter(words.take_while(is_verb)).join(" ");
                assert!(texts.contains(&verb), "{kind:?} does not name `{verb}`");
            }
        }
    }

    /// Problems in a cycle would hide each other.
    #[test]
    fn no_problem_explains_itself_through_others() {
        let mut left = ProblemKind::ALL.to_vec();
        while !left.is_empty() {
            let is_root = |kind: &ProblemKind| !left.iter().any(|cause| cause.explains(*kind));
            let root = left.iter().position(is_root);
            left.remove(root.unwrap_or_else(|| panic!("a cycle among {left:?}")));
        }
    }

    #[test]
    fn a_node_reports_the_cause_and_not_its_effects() {
        for (raised, reported) in [
            (&[DuplicateNodeId, InstanceDiffers][..], &[InstanceDiffers][..]),
            (&[DuplicateNodeId, InstanceFenced], &[InstanceFenced]),
            (&[CertificateExpired, ClockOff], &[ClockOff]),
            (&[DiskFull, BackupFailed], &[DiskFull, BackupFailed]),
            (&[NoQuorum, MemberUnreachable], &[NoQuorum, MemberUnreachable]),
        ] {
            let problems = |kinds: &[ProblemKind]| kinds.iter().map(|kind| Problem::new(*kind, "")).collect();
            let reported: Vec<Problem> = problems(reported);
            assert_eq!(root_causes(problems(raised)), reported);
        }
    }
}
