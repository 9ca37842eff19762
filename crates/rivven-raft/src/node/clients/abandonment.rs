//! [`Abandonment`]: refusals of a node whose history must not be continued.
//!
//! Raft continues, so that backups work and the node can serve again. It refuses proposals, reads that must not be
//! stale, the watches of clients, and new members.

use rivven_kv::Refusal;
use rivven_raft_proto::{
    ReadError,
    error::{CLUSTER_RECOVERED, read_error},
    wire::ProposeResponse,
};
use rivven_transport_rpc::{Rejection, identity::Role};
use rivven_types::NodeId;
use tokio::sync::watch;

/// Reason why a node refuses requests, if it does.
#[derive(Debug)]
pub(crate) struct Abandonment {
    node: NodeId,
    cause: watch::Sender<Option<Refusal>>,
}

impl Abandonment {
    /// Creates the state of a `node` that serves.
    pub(crate) fn new(node: NodeId) -> Self {
        let cause = watch::Sender::new(None);
        Self { node, cause }
    }

    /// Makes the node refuse requests, or serve again with `None`. The message is the rest of a sentence about the
    /// node.
    pub(crate) fn set(&self, cause: Option<Refusal>) {
        self.cause.send_replace(cause);
    }

    /// Cause and remedy, as the rest of a sentence about the node.
    pub(crate) fn cause(&self) -> Option<String> {
        Some(self.cause.borrow().as_ref()?.message.clone())
    }

    /// Code, with cause and remedy as a whole sentence.
    pub(crate) fn explained(&self) -> Option<Refusal> {
        let Refusal { code, message, .. } = self.cause.borrow().clone()?;
        Some(Refusal::new(code, format!("node {} {message}", self.node)))
    }

    /// Answer to a client that looks for the members, unless a recovery is the cause: then they lead to the recovered
    /// nodes.
    pub(crate) fn rejection(&self) -> Option<Rejection> {
        let Refusal { code, message, .. } = self.explained()?;
        (code != CLUSTER_RECOVERED).then(|| Rejection::new(code, message))
    }

    /// Cause and remedy, as a whole sentence.
    pub(crate) fn message(&self) -> Option<String> {
        Some(self.explained()?.message)
    }

    /// Final response to a proposal.
    pub(crate) fn refusal(&self) -> Option<ProposeResponse> {
        self.explained().map(ProposeResponse::Refused)
    }

    /// Response to a proposal of a caller with `role`. After it, a client looks for a recovered node.
    pub(crate) fn response_to(&self, role: Option<Role>) -> Option<ProposeResponse> {
        match role {
            Some(Role::Node) => self.refusal(),
            _ => self.message().map(|cause| ProposeResponse::Stopped { cause }),
        }
    }

    /// Checks that the node may answer reads that must not be stale.
    ///
    /// # Errors
    /// The node refuses requests.
    pub(crate) fn check_read(&self) -> Result<(), ReadError> {
        self.explained()
            .map_or(Ok(()), |refusal| Err(read_error(refusal)))
    }
}
