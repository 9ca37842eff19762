//! [`Needs`]: the feature level that a command requires.

use super::command::SystemCommand;
use crate::StateMachine;

/// Condition under which the leader may write a command to the log, so that every member understands it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Needs {
    /// Every release understands the command.
    Nothing,
    /// This level of a feature must be finalised.
    Finalized(&'static str, u32),
    /// Every member must support this level of a feature, which the command finalises.
    Supported(String, u32),
}

impl Needs {
    /// Condition for a command of the application.
    pub fn of<S: StateMachine>(command: &S::Command) -> Self {
        S::requires(command).map_or(Self::Nothing, |(feature, level)| Self::Finalized(feature, level))
    }

    /// Condition for a command to the system state.
    pub fn of_system(command: &SystemCommand) -> Self {
        if let SystemCommand::Finalize { feature, level, .. } = command {
            return Self::Supported(feature.clone(), *level);
        }
        Self::Nothing
    }
}
