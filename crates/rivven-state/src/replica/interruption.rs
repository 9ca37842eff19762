//! [`Interruption`]: why a replica has stopped applying commands.

use rivven_cluster::NodeId;

use crate::machine::Failure;

/// Reason why a replica cannot continue to apply commands. The module `mend` recovers from each of these.
#[derive(Clone, Debug)]
pub(super) enum Interruption {
    /// The replica's data is missing on disk, or belongs to another cluster or an earlier state. The string says which.
    NoData(String),
    /// The log no longer has the commands that the replica lacks.
    Gap,
    /// The listed replicas form a majority, and their data differs from the data of this replica.
    Outvoted(Vec<NodeId>),
    /// The data cannot be opened or synced.
    DataFailed(Failure),
    CommandFailed(FailedCommand),
    /// The program is too old to read the commands that the log may contain. The value is the version that the program
    /// needs.
    TooOld(u32),
    /// The program has changed the named type without raising the version of the state.
    OtherType(&'static str),
}

/// Command that has failed even when it was applied on its own, outside a batch.
#[derive(Clone, Debug)]
pub(super) struct FailedCommand {
    pub(super) index: u64,
    pub(super) failure: Failure,
}

impl Interruption {
    /// Error or panic that has caused the interruption, if the program or the disk has failed.
    pub(super) const fn failure(&self) -> Option<&Failure> {
        match self {
            Self::DataFailed(failure) | Self::CommandFailed(FailedCommand { failure, .. }) => Some(failure),
            Self::NoData(_) | Self::Gap | Self::Outvoted(_) | Self::TooOld(_) | Self::OtherType(_) => None,
        }
    }

    /// Index of the command that cannot be applied.
    pub(super) const fn failed_index(&self) -> Option<u64> {
        if let Self::CommandFailed(command) = self {
            Some(command.index)
        } else {
            None
        }
    }

    /// Text for the status and the log of the node.
    pub(super) fn reason(&self) -> String {
        match self {
            Self::NoData(cause) => cause.clone(),
            Self::Gap => "the log no longer has the commands that it lacks".into(),
            Self::Outvoted(majority) => format!("its data differs from that of nodes {majority:?}"),
            Self::DataFailed(failure) | Self::CommandFailed(FailedCommand { failure, .. }) => {
                failure.to_string()
            }
            Self::TooOld(needed) => format!("it needs version {needed}"),
            Self::OtherType(what) => format!("the program has another {what}"),
        }
    }
}
