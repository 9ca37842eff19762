//! Errors of `Cluster`. Each documents whether anything changed.

mod damaged_file;

use std::{
    io,
    path::{Path, PathBuf},
};

use rivven_cluster_config::ConfigError;
use rivven_transport::{
    EntropyError, datagram::GossipKeyError, gossip_keys::KeyFileError, identity::IdentityError,
};
use rivven_types::{ClusterId, NodeId};

pub use self::damaged_file::discard_damaged;
use crate::{Action, catalogue::actions_of};

/// Failure to start a node. Opened resources are closed again; data on disk is unharmed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// A setting is invalid. Correct it; a retry alone fails again.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The certificates are missing, expired, or do not match each other. The message names the command that creates
    /// them.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The certificate names another node than the configuration. Correct one of them.
    #[error(
        "the certificate in {} is that of node {certificate}, but `cluster.node_id` is {configured}; correct \
         node_id, or use the directory `node-{configured}` that `rivven-node cert init` made", tls_dir.display()
    )]
    NodeIdMismatch {
        /// Directory of the certificate.
        tls_dir: PathBuf,
        /// Node id in the certificate.
        certificate: NodeId,
        /// Node id in the configuration.
        configured: NodeId,
    },
    /// The gossip key is missing, readable by other users, or malformed.
    #[error(transparent)]
    GossipKey(#[from] GossipKeyError),
    /// `gossip.keys` in the data directory is unusable. Removing it is harmless while a peer runs.
    #[error(transparent)]
    GossipKeys(#[from] KeyFileError),
    /// The operating system provided no randomness.
    #[error(transparent)]
    Entropy(#[from] EntropyError),
    /// The data directory is in use, belongs to another node, or is not writable.
    #[error(transparent)]
    DataDir(#[from] rivven_raft::storage::NodeDirError),
    /// The secret of the QUIC endpoint cannot be read or written. Removing its file is harmless.
    #[error(transparent)]
    QuicKeys(#[from] rivven_transport::QuicKeysError),
    /// `founding.json` cannot be read or written, or is damaged.
    #[error("cannot use {}: {cause}; restore it from a backup, or correct its permissions. If it is lost, run `rivven-node reset --data-dir DIR`, which keeps the records, and `rivven-node member replace`", path.display())]
    File {
        /// Path of the file.
        path: PathBuf,
        /// Cause.
        cause: io::Error,
    },
    /// The disk is full. Free some space and start again. Another directory is no remedy, since this one holds the
    /// node's votes.
    #[error("the disk is full, {} cannot be written; make room there, then start the node again. If `df -h` shows free space, check `df -i` and quotas", path.display())]
    DiskFull {
        /// File that could not be written.
        path: PathBuf,
        /// Error of the operating system.
        cause: io::Error,
    },
    /// `founding.json` belongs to another cluster or node: the directory mixes files of two nodes.
    #[error(
        "{} was written by node {node} of cluster {cluster}; restore this node's own directory", path.display()
    )]
    ForeignFounding {
        /// Path of the file.
        path: PathBuf,
        /// Cluster named in the file.
        cluster: ClusterId,
        /// Node named in the file.
        node: NodeId,
    },
    /// The storage of the data plane belongs to another node. Give this node its own.
    #[error("{message}")]
    ForeignStore {
        /// Both identities, and the remedy.
        message: String,
    },
    /// The states of `rivven-state` are not declared correctly. Correct the program.
    #[error("{message}")]
    InvalidState {
        /// Cause and remedy.
        message: String,
    },
    /// The QUIC endpoint could not be opened, usually because its port is in use.
    #[error(transparent)]
    Transport(#[from] rivven_transport::BindError),
    /// Raft could not be started.
    #[error(transparent)]
    Raft(#[from] rivven_raft::StartError),
    /// Gossip could not be started, usually because its port is in use.
    #[error(transparent)]
    Gossip(#[from] rivven_swim::StartError),
    /// A [`Service`](crate::Service) cannot be added. Correct the program.
    #[error("{message}")]
    InvalidService {
        /// Cause and remedy.
        message: String,
    },
}

impl StartError {
    /// Error for a file in the data directory that cannot be read or written.
    pub(crate) fn file(path: &Path, cause: io::Error) -> Self {
        let path = path.to_path_buf();
        if rivven_disk::is_full(&cause) {
            return Self::DiskFull { path, cause };
        }
        Self::File { path, cause }
    }

    /// Stable code in kebab case, listed in `docs/errors.md`.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::Config(error) => error.code(),
            Self::Identity(error) => error.code(),
            Self::NodeIdMismatch { .. } => "node-id-mismatch",
            Self::GossipKey(error) => error.code(),
            Self::GossipKeys(error) => error.code(),
            Self::Entropy(error) => error.code(),
            Self::DataDir(error) => error.code(),
            Self::QuicKeys(error) => error.code(),
            Self::File { .. } => "data-file-unusable",
            Self::DiskFull { .. } => "disk-full",
            Self::ForeignFounding { .. } => "foreign-founding",
            Self::ForeignStore { .. } => "foreign-store",
            Self::InvalidState { .. } => "state-invalid",
            Self::InvalidService { .. } => "service-invalid",
            Self::Transport(error) => error.code(),
            Self::Raft(error) => error.code(),
            Self::Gossip(error) => error.code(),
        }
    }

    /// Steps of the remedy as data, for this node. Empty if a person has to decide.
    #[must_use]
    pub fn actions(&self) -> Vec<Action> {
        actions_of(self.code())
    }

    /// Whether the cause is a wrong setting rather than the machine: exit code 2 of `rivven-node`.
    #[must_use]
    pub const fn is_config(&self) -> bool {
        matches!(
            self,
            Self::Config(_)
                | Self::NodeIdMismatch { .. }
                | Self::InvalidState { .. }
                | Self::InvalidService { .. }
        )
    }
}

/// Failure to transfer Raft leadership. The group keeps its leader or elects one in any case.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TransferError {
    /// The cluster is not founded yet.
    #[error("this node cannot transfer leadership: {cause}")]
    NotReady {
        /// Condition that the node waits for.
        cause: String,
    },
    /// Raft refused or failed to transfer leadership.
    #[error(transparent)]
    Raft(#[from] rivven_raft::membership::TransferError),
}

impl TransferError {
    /// Stable code in kebab case, listed in `docs/errors.md`.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        match self {
            Self::NotReady { .. } => "not-ready",
            Self::Raft(error) => error.code(),
        }
    }
}

/// Failure to start a rotation of the gossip keys.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RotateError {
    /// The cluster is not founded yet, or has no leader. Not done; try again.
    #[error("the gossip keys cannot be rotated: {cause}")]
    NotReady {
        /// Cause.
        cause: String,
    },
    /// The controller was not reached, or did not start in time. It may still start: a repeated request creates one
    /// more key, which is harmless.
    #[error("the controller has not started to rotate the gossip keys: {0}")]
    Controller(#[from] rivven_transport::CallError),
}

impl RotateError {
    /// Stable code in kebab case, listed in `docs/errors.md`.
    #[must_use]
    pub fn code(&self) -> &str {
        match self {
            Self::NotReady { .. } => "not-ready",
            Self::Controller(error) => error.code(),
        }
    }
}
