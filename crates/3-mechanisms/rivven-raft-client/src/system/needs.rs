//! [`Needs`]: the feature level that a command requires.

use super::{RIVVEN_FEATURE, command::SystemCommand, membership::MemberCommand};
use crate::StateMachine;

/// Condition under which the leader may write a command to the log, so that every member understands it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Needs {
    /// Every release understands the command.
    Nothing,
    /// The cluster must have finalised this level of the named feature.
    Finalized(&'static str, u32),
    /// The command finalises this level of the named feature, so every member must support the level.
    Supported(String, u32),
}

impl Needs {
    /// Returns the feature level that a command of the application requires.
    pub fn of<S: StateMachine>(command: &S::Command) -> Self {
        S::requires(command).map_or(Self::Nothing, |(feature, level)| Self::Finalized(feature, level))
    }

    /// Returns the feature level that a system command requires.
    pub fn of_system(command: &SystemCommand) -> Self {
        match command {
            SystemCommand::Finalize { feature, level, .. } => Self::Supported(feature.clone(), *level),
            SystemCommand::OpenNamedSession { .. } => {
                Self::Finalized(RIVVEN_FEATURE, SystemCommand::NAMED_SESSIONS_LEVEL)
            }
            SystemCommand::Member(MemberCommand::Name { .. }) => {
                Self::Finalized(RIVVEN_FEATURE, MemberCommand::NAMES_LEVEL)
            }
            SystemCommand::Tick { .. }
            | SystemCommand::OpenSession { .. }
            | SystemCommand::RenewSession { .. }
            | SystemCommand::CloseSession { .. }
            | SystemCommand::Member(_)
            | SystemCommand::Refound(_) => Self::Nothing,
        }
    }
}
