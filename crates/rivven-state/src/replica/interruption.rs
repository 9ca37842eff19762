//! [`Interruption`]: why a replica has stopped applying commands.

use rivven_cluster::NodeId;

use crate::machine::Failure;

/// Reason why a replica cannot go on. The module `mend` has the way out of each.
#[derive(Clone, Debug)]
pub(super) enum Interruption {
    /// The replica has no data of this state, for this reason.
    NoData(String),
    /// The log no longer has the commands that the replica lacks.
    Gap,
    /// These replicas agree on other data.
    Outvoted(Vec<NodeId>),
    /// The data cannot be opened or synced.
    DataFailed(Failure),
    CommandFailed(FailedCommand),
    /// Commands may have this version, which the program cannot read.
    TooOld(u32),
    /// The program has changed this type without raising its version.
    OtherType(&'static str),
}

/// Command that has failed when it was applied alone.
#[derive(Clone, Debug)]
pub(super) struct FailedCommand {
    pub(super) index: u64,
    pub(super) failure: Failure,
}

impl Interruption {
    /// Error or panic of the program or of the disk.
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
