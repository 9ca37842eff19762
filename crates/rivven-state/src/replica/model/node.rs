//! [`Node`]: the process and the disk of one member.

use rivven_cluster::NodeId;

use super::{
    log::{GENERATION, Position},
    program::{Data, OLD},
};
use crate::{
    machine::Failure,
    replica::interruption::Interruption,
    wire::{DataOrigin, Digest, LastHash, LogState, Report},
};

/// Role of a node in the Raft group of the state. In the cluster's own Raft group, every node is a voter.
#[derive(Clone, Copy, Debug, Hash, PartialEq)]
pub(super) enum Role {
    Voter,
    Learner,
    Removed,
}

/// The kinds of [`Interruption`] from which a replica recovers by copying the data of another replica.
#[derive(Clone, Debug, Hash, PartialEq)]
pub(super) enum Need {
    NoData,
    Gap,
    Outvoted(Vec<NodeId>),
    /// The stored data has a later version than the program.
    Unreadable,
}

impl Need {
    pub(super) fn to_interruption(&self) -> Interruption {
        match self {
            Self::NoData => Interruption::NoData(String::new()),
            Self::Gap => Interruption::Gap,
            Self::Outvoted(majority) => Interruption::Outvoted(majority.clone()),
            Self::Unreadable => Interruption::DataFailed(Failure::new("unreadable")),
        }
    }
}

/// Node from which a replica has chosen to copy the data.
#[derive(Clone, Copy, Debug, Hash, PartialEq)]
pub(super) struct ChosenSource {
    pub(super) source: NodeId,
    /// Where the data of the source node came from. The source reported this before it sent the data.
    pub(super) origin: Option<DataOrigin>,
}

#[derive(Clone, Debug, Hash, PartialEq)]
pub(super) enum Activity {
    Down,
    Applying,
    Refilling {
        need: Need,
        request: Option<ChosenSource>,
    },
    /// The replica has stopped, because its program is older than the version that the cluster uses, or than the
    /// version of a command.
    Stopped,
}

/// Comparison in progress: the replica has hashed its data, but has not yet checked its hash against the others.
#[derive(Clone, Copy, Debug, Hash, PartialEq)]
pub(super) struct OpenComparison {
    pub(super) own: Digest,
    /// Whether the hash was computed during an upgrade: the node already ran the new program, but as far as it knew,
    /// the cluster still used the old version.
    pub(super) is_alignment: bool,
    /// Whether the replica has sent its data to another replica since it computed the hash.
    pub(super) has_sent_image: bool,
    /// Whether a fault had changed the hashed data. Only the model's invariant checks read this field.
    pub(super) had_drifted: bool,
}

#[derive(Clone, Debug, Hash, PartialEq)]
pub(super) struct Node {
    /// Version of the program.
    pub(super) version: u32,
    /// Version in use, as this node knows it from the part of the cluster's log that it has applied.
    pub(super) version_in_use: u32,
    /// Whether the node was rolled back to the old program after the new version came into use. Only the model's
    /// invariant checks read this field.
    pub(super) was_rolled_back_late: bool,
    pub(super) role: Role,
    pub(super) has_log: bool,
    pub(super) position: Position,
    pub(super) activity: Activity,
    /// Data that the running process has open.
    pub(super) data: Option<Data>,
    /// Data on disk, which survives a crash.
    pub(super) stored: Option<Data>,
    /// Origin of the data. Only the field `copied_from` survives a crash.
    pub(super) origin: DataOrigin,
    pub(super) digests: Vec<Digest>,
    pub(super) comparison: Option<OpenComparison>,
}

impl Node {
    /// Returns a node as it is just after the state was created: a running voter with the old program and empty data.
    pub(super) fn founded() -> Self {
        Self {
            version: OLD,
            version_in_use: OLD,
            was_rolled_back_late: false,
            role: Role::Voter,
            has_log: true,
            position: Position::default(),
            activity: Activity::Applying,
            data: Some(Data::default()),
            stored: Some(Data::default()),
            origin: DataOrigin::default(),
            digests: Vec::new(),
            comparison: None,
        }
    }

    /// Ends the process. The node loses everything that is not on disk.
    pub(super) fn kill(&mut self) {
        self.activity = Activity::Down;
        self.position.removed = 0;
        self.data = None;
        self.origin.last_hash = LastHash::Missing;
        self.digests.clear();
        self.comparison = None;
    }

    pub(super) fn lose_data(&mut self) {
        self.kill();
        self.stored = None;
        self.origin = DataOrigin::default();
    }

    /// Starts the process, which opens the durable data.
    pub(super) fn start(&mut self) {
        if self.version_in_use > self.version {
            self.activity = Activity::Stopped;
            return;
        }
        self.data = self.stored.and_then(|stored| stored.read_by(self.version));
        match (self.data, self.stored) {
            (Some(_), _) => self.activity = Activity::Applying,
            (None, Some(_)) => self.interrupt(Need::Unreadable),
            (None, None) => self.interrupt(Need::NoData),
        }
    }

    pub(super) fn interrupt(&mut self, need: Need) {
        self.activity = Activity::Refilling { need, request: None };
    }

    pub(super) const fn is_running(&self) -> bool {
        !matches!(self.activity, Activity::Down)
    }

    pub(super) const fn is_applying(&self) -> bool {
        matches!(self.activity, Activity::Applying)
    }

    /// Whether the leader sends entries to the node.
    pub(super) const fn gets_entries(&self) -> bool {
        self.has_log && !matches!(self.role, Role::Removed)
    }

    pub(super) const fn is_upgrading(&self) -> bool {
        self.version_in_use < self.version
    }

    /// Status report that the node would return for the RPC `AskReport`. `None` if the node is down.
    pub(super) fn report(&self) -> Option<Report> {
        let applies = self.has_log && self.is_applying();
        let is_stopped = matches!(
            self.activity,
            Activity::Stopped
                | Activity::Refilling {
                    need: Need::Unreadable,
                    ..
                }
        );
        self.is_running().then(|| Report {
            version: self.version,
            generation: GENERATION,
            log: if self.has_log {
                LogState::Running
            } else {
                LogState::Missing
            },
            log_end: None,
            leader: None,
            index: self.data.filter(|_| applies).map(|data| data.index),
            is_serving: applies && self.gets_entries(),
            is_stopped,
            digests: self.digests.clone(),
        })
    }

    /// Where the node's data came from, as it would answer the RPC `AskOrigin`. `None` if the node is down.
    pub(super) fn told_origin(&self) -> Option<DataOrigin> {
        self.is_running().then_some(self.origin)
    }
}
