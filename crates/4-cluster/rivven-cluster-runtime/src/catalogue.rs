//! Catalogue of problems: everything that a node or the health of a cluster can report.
//!
//! [`ProblemKind`] lists the entries. An entry decides the state that a problem causes, the command that resolves it,
//! its weight in the verdict, and the other problems that it explains. A service adds its own as
//! constants of [`FindingKind`].

pub(super) mod action;
mod command;
mod entries;
mod health_state;
mod impairs;
pub(super) mod problem;
pub(super) mod problems;
mod relations;

use rivven_types::codes;
pub use rivven_types::internal::shell_quoted;

pub use self::{
    command::FindingCommand,
    entries::{FindingKind, ProblemKind},
    health_state::HealthState,
    impairs::Impairs,
    problems::Problems,
    relations::Relations,
};
use crate::{Action, ActionKind, Problem};

impl ProblemKind {
    /// Entry with this code. `None` for a code of a later release, and for that of an error which a node reports as a
    /// problem.
    #[must_use]
    pub fn from_code(code: &str) -> Option<Self> {
        // The partition map refuses another data directory with a code of its own.
        let code = if code == codes::INSTANCE_MISMATCH {
            Self::InstanceDiffers.code()
        } else {
            code
        };
        Self::ALL.iter().copied().find(|kind| kind.code() == code)
    }

    /// Stable code in kebab case.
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
        self.entry().cause
    }

    /// Remedy in general terms.
    #[must_use]
    pub const fn remedy(self) -> &'static str {
        self.entry().remedy
    }

    /// Whether `other` needs no remedy of its own if the same node has this problem.
    #[doc(hidden)]
    pub fn explains(self, other: Self) -> bool {
        Relations::of(self).explains(&Relations::of(other))
    }
}

/// Actions that a problem or an error with this code always calls for. Their node and their paths are left open.
pub fn actions_of(code: &str) -> Vec<Action> {
    use ActionKind::{Recover, ResetDataDir, Restart, RestoreBackup, UseOwnDataDir};

    if let Some(kind) = ProblemKind::from_code(code) {
        return kind.entry().steps();
    }
    let (actions, last_resorts): (&'static [ActionKind], &'static [ActionKind]) = match codes::find(code) {
        Some(codes::FOREIGN_FOUNDING) => (&[UseOwnDataDir], &[]),
        // After the reset, `instance-differs` advises to replace the member.
        Some(
            codes::DATA_DIR_FOREIGN_CLUSTER
            | codes::DATA_DIR_FOREIGN_NODE
            | codes::DATA_DIR_IDENTITY_DAMAGED
            | codes::DATA_DIR_IDENTITY_MISSING
            | codes::DATA_FILE_UNUSABLE
            | codes::LOG_FOREIGN
            | codes::LOG_OTHER_FORMAT,
        ) => (&[UseOwnDataDir, ResetDataDir], &[]),
        Some(codes::LOG_DAMAGED | codes::LOG_MISSING) => (&[ResetDataDir], &[Recover, RestoreBackup]),
        Some(codes::LOG_IO) => (&[Restart], &[]),
        _ => (&[], &[]),
    };
    FindingKind {
        actions,
        last_resorts,
        ..FindingKind::DEFAULT
    }
    .steps()
}

/// Kind with this code, among those of the cluster and then those `of_services`.
pub fn kind_of(code: &str, of_services: &[FindingKind]) -> Option<FindingKind> {
    let of_cluster = ProblemKind::from_code(code).map(ProblemKind::entry);
    of_cluster.or_else(|| of_services.iter().find(|kind| kind.code == code).copied())
}

/// Keeps those of a node's problems that no other one explains.
pub(crate) fn root_causes(mut problems: Vec<Problem>, of_services: &[FindingKind]) -> Vec<Problem> {
    let relations = |problem: &Problem| kind_of(&problem.code, of_services).map(Relations::of);
    let mut causes: Vec<Relations> = problems.iter().filter_map(relations).collect();
    // A lost quorum concerns other nodes, and the problems that it explains say why each of them is missing.
    causes.retain(|cause| cause.code != ProblemKind::NoQuorum.code());
    let is_explained = |effect: Relations| causes.iter().any(|cause| cause.explains(&effect));
    problems.retain(|problem| !relations(problem).is_some_and(is_explained));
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
            assert_eq!(root_causes(problems(raised), &[]), reported);
        }
    }
}
