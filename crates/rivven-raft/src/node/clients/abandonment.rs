//! [`Abandonment`]: makes a node refuse requests when its log must not be continued. That is the case, for example,
//! after a recovery has continued the cluster from another log.
//!
//! Raft keeps running on such a node, so that backups work and the node can serve again later. The node refuses
//! proposals, reads that must not be stale, the watches of clients, and new members.

use rivven_kv::Refusal;
use rivven_raft_client::{ReadError, error::read_error, wire::ProposeResponse};
use rivven_transport_rpc::{Rejection, identity::Role};
use rivven_types::{NodeId, codes};
use tokio::sync::watch;

/// Reason why a node refuses requests, if it does.
#[derive(Debug)]
pub(crate) struct Abandonment {
    node: NodeId,
    cause: watch::Sender<Option<Refusal>>,
}

impl Abandonment {
    /// Creates the initial state, in which `node` refuses nothing.
    pub(crate) fn new(node: NodeId) -> Self {
        let cause = watch::Sender::new(None);
        Self { node, cause }
    }

    /// With `Some`, makes the node refuse requests. With `None`, makes the node serve again. The message of `cause`
    /// must complete a sentence that begins with "node N".
    pub(crate) fn set(&self, cause: Option<Refusal>) {
        self.cause.send_replace(cause);
    }

    /// Why the node refuses requests, and the remedy. The text completes a sentence that begins with "node N".
    pub(crate) fn cause(&self) -> Option<String> {
        Some(self.cause.borrow().as_ref()?.message.clone())
    }

    /// Refusal with its error code, and with a whole sentence that names the node, the cause and the remedy.
    pub(crate) fn explained(&self) -> Option<Refusal> {
        let Refusal { code, message, .. } = self.cause.borrow().clone()?;
        Some(Refusal::new(code, format!("node {} {message}", self.node)))
    }

    /// Decides whether to reject a client's request for the list of members. Returns `None` if the client gets the
    /// list.
    ///
    /// A node that refuses requests rejects this one too, unless the reason is a disaster recovery of the cluster.
    /// After a recovery, the client needs the list to find the recovered nodes.
    pub(crate) fn rejection(&self) -> Option<Rejection> {
        let Refusal { code, message, .. } = self.explained()?;
        (code != codes::CLUSTER_RECOVERED).then(|| Rejection::new(code, message))
    }

    /// Why the node refuses requests, and the remedy, as a whole sentence.
    pub(crate) fn message(&self) -> Option<String> {
        Some(self.explained()?.message)
    }

    /// Returns the final `Refused` response for a proposal while this node refuses requests. Returns `None` otherwise.
    pub(crate) fn refusal(&self) -> Option<ProposeResponse> {
        self.explained().map(ProposeResponse::Refused)
    }

    /// Returns the response that refuses a proposal, or `None` if this node serves requests.
    ///
    /// If the caller is another node, the response is `Refused`, which is final. Any other caller gets `Stopped`, so
    /// that a client tries other nodes. After a disaster recovery, the client thereby finds the recovered cluster.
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
