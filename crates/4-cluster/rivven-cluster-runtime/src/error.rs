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
use rivven_types::{ClusterId, NodeId, explain};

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
    File {
        /// Path of the file.
        path: PathBuf,
        /// Cause.
        cause: io::Error,
    },
    /// The disk is full. Free some space and start again. Another directory is no remedy, since this one holds the
    /// node's votes.
    DiskFull {
        /// File that could not be written.
        path: PathBuf,
        /// Error of the operating system.
        cause: io::Error,
    },
    /// `founding.json` belongs to another cluster or node: the directory mixes files of two nodes.
    ForeignFounding {
        /// Path of the file.
        path: PathBuf,
        /// Cluster named in the file.
        cluster: ClusterId,
        /// Node named in the file.
        node: NodeId,
    },
    /// The storage of the data plane belongs to another node. Give this node its own.
    ForeignStore {
        /// Both identities, and the remedy.
        message: String,
    },
    /// The states of `rivven-state` are not declared correctly. Correct the program.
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

    /// Steps of the remedy as data, for this node. Empty if a person has to decide.
    #[must_use]
    pub fn actions(&self) -> Vec<Action> {
        actions_of(self.code())
    }
}

explain! {
    impl StartError -> &'static str {
        Self::Config(error) => from(error),
        Self::Identity(error) => from(error),
        Self::NodeIdMismatch { tls_dir, certificate, configured } => NODE_ID_MISMATCH(
                "the certificate in {} is that of node {certificate}, but `cluster.node_id` is \
                 {configured}",
                tls_dir.display(),
            )
            remedy(
                "correct node_id, or use the directory `node-{configured}` that `rivven-node cert init` \
                 made",
            ),
        Self::GossipKey(error) => from(error),
        Self::GossipKeys(error) => from(error),
        Self::Entropy(error) => from(error),
        Self::DataDir(error) => from(error),
        Self::QuicKeys(error) => from(error),
        Self::File { path, cause } => DATA_FILE_UNUSABLE("cannot use {}: {cause}", path.display())
            remedy(
                "restore it from a backup, or correct its permissions. If it is lost, run `rivven-node \
                 reset --data-dir DIR`, which keeps the records, and `rivven-node member replace`",
            ),
        Self::DiskFull { path, .. } => DISK_FULL("the disk is full, {} cannot be written", path.display())
            remedy(
                "make room there, then start the node again. If `df -h` shows free space, check `df -i` \
                 and quotas",
            ),
        Self::ForeignFounding { path, cluster, node } =>
            FOREIGN_FOUNDING("{} was written by node {node} of cluster {cluster}", path.display())
            remedy("restore this node's own directory"),
        Self::ForeignStore { message } => FOREIGN_STORE("{message}"),
        Self::InvalidState { message } => STATE_INVALID("{message}"),
        Self::Transport(error) => from(error),
        Self::Raft(error) => from(error),
        Self::Gossip(error) => from(error),
        Self::InvalidService { message } => SERVICE_INVALID("{message}"),
    }
}

/// Failure to transfer Raft leadership. The group keeps its leader or elects one in any case.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TransferError {
    /// The cluster is not founded yet.
    NotReady {
        /// Condition that the node waits for.
        cause: String,
    },
    /// Raft refused or failed to transfer leadership.
    #[error(transparent)]
    Raft(#[from] rivven_raft::membership::TransferError),
}

explain! {
    impl TransferError -> &'static str {
        Self::NotReady { cause } => NOT_READY("this node cannot transfer leadership: {cause}"),
        Self::Raft(error) => from(error),
    }
}

/// Failure to start a rotation of the gossip keys.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RotateError {
    /// The cluster is not founded yet, or has no leader. Not done; try again.
    NotReady {
        /// Cause.
        cause: String,
    },
    /// The controller was not reached, or did not start in time. It may still start: a repeated request creates one
    /// more key, which is harmless.
    Controller(#[from] rivven_transport::CallError),
}

explain! {
    impl RotateError -> &str {
        Self::NotReady { cause } => NOT_READY("the gossip keys cannot be rotated: {cause}"),
        Self::Controller(error) => from(error, "the controller has not started to rotate the gossip keys: "),
    }
}
