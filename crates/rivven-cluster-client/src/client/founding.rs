//! Keeps a client with the founding that first served it, and with the recoveries of that.
//!
//! Nodes that start with empty data directories and their old certificates found another cluster, whose keys, revisions
//! and fencing tokens say nothing about the first. So a client asks each start of a node before its first call.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use futures_util::FutureExt as _;
use rivven_raft_proto::error::OTHER_FOUNDING;
use rivven_transport::{
    CallCtx, CallError, Method as _, PeerIdentity, PeerStatus, PeerVerdict, Rejection, Router, Transport,
    admission::{Cost, Declaration},
    identity::Roles,
    methods,
};
use rivven_transport_rpc::internal::lock;
use rivven_types::{InstanceId, NodeId};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

methods! {
    /// Founding of a node, if it has one. Nodes of earlier releases do not know the call.
    AskFounding = 0x0242, "cluster.founding", Client, 0 => 4 << 10, () => Option<FoundingAnswer>, Roles::ANY, {
        const DECLARATION: Option<Declaration<Self::Request, Self::Response>> = Declaration::open(Cost::CORE_READ);
    };
}

/// Founding of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FoundingAnswer {
    /// Id of the founding.
    pub id: InstanceId,
    /// Foundings that recoveries have replaced by this one.
    pub predecessors: Vec<InstanceId>,
    /// Whether the node knows a leader, and does not refuse programs.
    pub serves: bool,
}

impl FoundingAnswer {
    fn succeeds(&self, other: &Self) -> bool {
        self.predecessors.contains(&other.id)
    }
}

/// Tells clients the founding that `answer` returns.
pub fn serve_founding(router: &Router, answer: impl Fn() -> Option<FoundingAnswer> + Send + Sync + 'static) {
    router.register::<AskFounding, _, _>(move |_caller, ()| std::future::ready(Ok(answer())));
}

/// Error of a call that was not sent to `node`, because a question before it has failed with `error`.
pub fn not_sent(node: NodeId, error: CallError) -> CallError {
    match error {
        CallError::Deadline | CallError::MaybeExecuted { .. } => CallError::Unreachable {
            node,
            cause: error.to_string(),
        },
        error => error,
    }
}

#[derive(Debug, Default)]
struct Known {
    /// Founding of this client.
    own: Option<FoundingAnswer>,
    /// Latest start of each node with a certificate, and its founding; `None` for an earlier release.
    nodes: BTreeMap<NodeId, (PeerIdentity, Option<FoundingAnswer>)>,
}

impl Known {
    /// Records the answer of a node.
    fn learn(&mut self, peer: PeerIdentity, theirs: &FoundingAnswer) {
        let is_next = self.own.as_ref().is_none_or(|own| theirs.succeeds(own));
        if is_next && theirs.serves {
            self.own = Some(theirs.clone());
        }
        // A node whose founding this client may still adopt is asked again.
        if !is_next || theirs.serves {
            self.nodes.insert(peer.node, (peer, Some(theirs.clone())));
        }
    }

    /// Checks that a call may go to a node. The search for the leader avoids histories from before a recovery.
    fn judge(&self, node: NodeId, theirs: &FoundingAnswer) -> Result<(), CallError> {
        let is_other =
            |own: &&FoundingAnswer| own.id != theirs.id && !own.succeeds(theirs) && !theirs.succeeds(own);
        let Some(own) = self.own.as_ref().filter(is_other) else {
            return Ok(());
        };
        let text = format!(
            "node {node} belongs to another cluster, with founding {}, and this client has used founding {}; give the \
             nodes their earlier data directories back, or restart this program to use the new cluster",
            theirs.id, own.id
        );
        Err(CallError::Rejected(Rejection::new(OTHER_FOUNDING, text)))
    }
}

/// Makes `transport` refuse calls to nodes of another founding.
pub(super) fn keep(transport: &Transport) {
    let known = Arc::<Mutex<Known>>::default();
    transport.check_callees(move |transport, node, method, deadline| {
        (method != AskFounding::NAME).then(|| check(&known, transport, node, deadline))?
    });
}

fn check(
    known: &Arc<Mutex<Known>>,
    transport: &Transport,
    node: NodeId,
    deadline: Instant,
) -> PeerVerdict<CallError> {
    // The next connection may lead to another process.
    let connected = transport
        .peer(node)
        .filter(|_| transport.status(node) == PeerStatus::Up);
    {
        let known = lock(known);
        if let Some((_, theirs)) = known
            .nodes
            .get(&node)
            .filter(|(peer, _)| Some(peer) == connected.as_ref())
        {
            let refusal = known.judge(node, theirs.as_ref()?).err()?;
            return Some(async { Err(refusal) }.boxed());
        }
    }
    let known = Arc::clone(known);
    let transport = transport.clone();
    let verdict = async move {
        let answer = transport
            .call::<AskFounding>(node, &(), CallCtx::until(deadline))
            .await;
        let peer = transport.peer(node);
        let mut known = lock(&known);
        match answer {
            Ok(None) => Ok(()),
            Ok(Some(theirs)) => {
                if let Some(peer) = peer {
                    known.learn(peer, &theirs);
                }
                known.judge(node, &theirs)
            }
            Err(error) if error.code() == "unknown-method" => {
                known.nodes.extend(peer.map(|peer| (node, (peer, None))));
                Ok(())
            }
            Err(error) => Err(not_sent(node, error)),
        }
    };
    Some(verdict.boxed())
}
