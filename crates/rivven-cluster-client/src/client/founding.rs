//! Keeps a client from switching to another cluster unnoticed.
//!
//! A *founding* is the creation of a cluster by its first nodes, and has an id. A client remembers the founding id of
//! the first node that serves it, and refuses nodes of other foundings. If a recovery gives the cluster a new founding
//! id, the client adopts the new id.
//!
//! If nodes start with empty data directories and their old certificates, they create a new cluster. Its keys,
//! revisions and fencing tokens are unrelated to those of the first cluster. To detect a new cluster, a client asks
//! each node for its founding id before the first call. The client asks again after each restart of the node.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use futures_util::FutureExt as _;
use rivven_raft_client::error::OTHER_FOUNDING;
use rivven_transport::{
    CallCtx, CallError, Method as _, PeerIdentity, PeerStatus, PeerVerdict, Rejection, Router, Transport,
    admission::{Cost, Declaration},
    identity::Roles,
    methods,
};
use rivven_transport_rpc::internal::failures;
use rivven_types::{InstanceId, NodeId, internal::lock};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

methods! {
    /// Asks a node for its founding, which identifies the cluster that the node belongs to. The answer is `None` if the
    /// node has no founding yet. Nodes of earlier releases do not support this call.
    AskFounding = 0x0242, "cluster.founding", Client, 0 => 4 << 10, () => Option<FoundingAnswer>, Roles::ANY, {
        const IS_ANSWERED_EARLY: bool = true;
        const DECLARATION: Option<Declaration<Self::Request, Self::Response>> = Declaration::open(Cost::CORE_READ);
    };
}

/// A node's answer about its founding, which identifies the cluster that the node belongs to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FoundingAnswer {
    /// Id of the founding, which is the creation of the cluster by its first nodes.
    pub id: InstanceId,
    /// Ids that this cluster had earlier. Each recovery gives the cluster a new id.
    pub predecessors: Vec<InstanceId>,
    /// Whether the node knows a Raft leader, and currently accepts requests from applications.
    pub serves: bool,
}

impl FoundingAnswer {
    /// Registers the handler that tells clients which cluster this node belongs to. The handler calls `answer` for each
    /// request.
    pub fn serve(router: &Router, answer: impl Fn() -> Option<Self> + Send + Sync + 'static) {
        router.register::<AskFounding, _, _>(move |_caller, ()| std::future::ready(Ok(answer())));
    }

    fn succeeds(&self, other: &Self) -> bool {
        self.predecessors.contains(&other.id)
    }
}

#[derive(Debug, Default)]
struct Known {
    /// Identity of the cluster that this client is tied to. `None` until the client has reached a node that serves
    /// requests.
    own: Option<FoundingAnswer>,
    /// Cache of the nodes' answers to the question which cluster they belong to. Each entry also identifies the process
    /// that answered. The answer is `None` for a node of an earlier release, which does not support the question.
    ///
    /// Only nodes with a certificate can have an entry, which bounds the size of the map.
    nodes: BTreeMap<NodeId, (PeerIdentity, Option<FoundingAnswer>)>,
}

impl Known {
    /// Records the answer of a node.
    fn learn(&mut self, peer: PeerIdentity, theirs: &FoundingAnswer) {
        let is_next = self.own.as_ref().is_none_or(|own| theirs.succeeds(own));
        if is_next && theirs.serves {
            self.own = Some(theirs.clone());
        }
        // `is_next` means that the client will adopt this node's cluster id as soon as the node serves requests. If
        // such a node does not serve requests yet, do not cache its answer. The client then asks the node again before
        // the next call, and can adopt the id at that point.
        if !is_next || theirs.serves {
            self.nodes.insert(peer.node, (peer, Some(theirs.clone())));
        }
    }

    /// Fails if `node` belongs to a different cluster than this client. `theirs` is the cluster identity that the node
    /// has reported.
    ///
    /// A disaster recovery gives a cluster a new id, but the old id still counts as the same cluster. So a node that
    /// has missed the recovery, and still reports the old id, passes this check. The client merely avoids such a node
    /// when it searches for the Raft leader.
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

/// Ties this client to the first cluster that serves it. From then on, `transport` refuses calls to the nodes of any
/// other cluster.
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
    // Use the node's cached answer only if the process that gave it is still connected. While disconnected, the node
    // may have restarted as a member of another cluster.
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
            Err(error) => Err(failures::check_failed(node, error)),
        }
    };
    Some(verdict.boxed())
}
