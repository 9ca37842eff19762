//! [`Abandonment`]: refusals of a node whose history a recovery has given up.
//!
//! Raft continues, so that backups work and the node can serve again. It refuses proposals, reads that must not be
//! stale, and the watches of clients.

use rivven_kv::Refusal;
use rivven_transport_rpc::identity::Role;
use rivven_types::NodeId;
use tokio::sync::watch;

use crate::{ReadError, error::CLUSTER_RECOVERED, wire::ProposeResponse};

/// Reason why a node refuses requests, if it does.
#[derive(Debug)]
pub struct Abandonment {
    node: NodeId,
    cause: watch::Sender<Option<String>>,
}

impl Abandonment {
    /// Creates the state of a `node` that serves.
    pub fn new(node: NodeId) -> Self {
        let cause = watch::Sender::new(None);
        Self { node, cause }
    }

    /// Makes the node refuse requests, or serve again with `None`.
    pub fn set(&self, cause: Option<String>) {
        self.cause.send_replace(cause);
    }

    /// Cause and remedy, as the rest of a sentence about the node.
    pub fn cause(&self) -> Option<String> {
        self.cause.borrow().clone()
    }

    /// Cause and remedy, as a whole sentence.
    pub fn message(&self) -> Option<String> {
        Some(format!("node {} {}", self.node, self.cause()?))
    }

    /// Final response to a proposal.
    pub fn refusal(&self) -> Option<ProposeResponse> {
        let refusal = Refusal::new(CLUSTER_RECOVERED, self.message()?);
        Some(ProposeResponse::Refused(refusal))
    }

    /// Response to a proposal of a caller with `role`. After it, a client looks for a recovered node.
    pub fn response_to(&self, role: Option<Role>) -> Option<ProposeResponse> {
        match role {
            Some(Role::Node) => self.refusal(),
            _ => self.message().map(|cause| ProposeResponse::Stopped { cause }),
        }
    }

    /// Checks that the node may answer reads that must not be stale.
    ///
    /// # Errors
    /// The node refuses requests.
    pub fn check_read(&self) -> Result<(), ReadError> {
        self.message()
            .map_or(Ok(()), |cause| Err(ReadError::Abandoned { cause }))
    }
}
