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
use rivven_transport::{
    CallCtx, CallError, Method as _, PeerIdentity, PeerStatus, PeerVerdict, Router, Transport,
    admission::{Cost, Declaration},
    identity::Roles,
    methods,
};
use rivven_transport_rpc::internal::failures;
use rivven_types::{Explanation, InstanceId, NodeId, codes, internal::lock};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

methods! {
    /// Asks a node for its founding, which identifies the cluster that the node belongs to. The answer is `None` if the
    /// node has no founding yet.
    pub(crate) AskFounding = 0x0242, "cluster.founding", Client, 0 => 4 << 10, () => Option<FoundingAnswer>, Roles::ANY, {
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

/// Founding of a cluster, with those that it descends from. From `Requester::foundings`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Foundings {
    /// Id of the current founding.
    pub id: InstanceId,
    /// Ids that recoveries have replaced, the latest first.
    pub predecessors: Vec<InstanceId>,
    /// Data directory of one member of the current founding. On a node, its own.
    pub directory: InstanceId,
}

/// Knowledge of a client about the foundings of the nodes that it has called.
#[derive(Clone, Debug)]
pub(crate) struct FoundingCheck(Arc<Mutex<Known>>);

impl FoundingCheck {
    /// Ties this client to the first cluster that serves it. From then on, `transport` refuses calls to the nodes of any
    /// other cluster.
    pub(super) fn install(transport: &Transport) -> Self {
        let known = Arc::<Mutex<Known>>::default();
        let shared = Arc::clone(&known);
        transport.check_callees(move |transport, node, method, deadline| {
            (method != AskFounding::NAME).then(|| check(&shared, transport, node, deadline))?
        });
        Self(known)
    }

    /// Data directory of a node that has named the founding `id`.
    pub(crate) fn directory_in(&self, id: InstanceId) -> Option<InstanceId> {
        let known = lock(&self.0);
        let member = known.nodes.values().find(|(_, answer)| answer.id == id);
        member.map(|(peer, _)| peer.instance)
    }
}

#[derive(Debug, Default)]
struct Known {
    /// Identity of the cluster that this client is tied to. `None` until the client has reached a node that serves
    /// requests.
    own: Option<FoundingAnswer>,
    /// Cache of the nodes' answers to the question which cluster they belong to. Each entry also identifies the process
    /// that answered.
    ///
    /// Only nodes with a certificate can have an entry, which bounds the size of the map.
    nodes: BTreeMap<NodeId, (PeerIdentity, FoundingAnswer)>,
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
            self.nodes.insert(peer.node, (peer, theirs.clone()));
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
        let cause = format!(
            "node {node} belongs to another cluster, with founding {}, and this client has used founding {}",
            theirs.id, own.id
        );
        let remedy = "give the nodes their earlier data directories back, or restart this program to use the new cluster";
        let error = Explanation::new(codes::OTHER_FOUNDING, cause).with_remedy(remedy);
        Err(CallError::Rejected(error.into()))
    }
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
            let refusal = known.judge(node, theirs).err()?;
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
            Err(error) => Err(failures::check_failed(node, error)),
        }
    };
    Some(verdict.boxed())
}
