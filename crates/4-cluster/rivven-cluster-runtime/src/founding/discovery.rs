//! Nodes that answered at the configured addresses.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use rivven_transport::PeerIdentity;
use rivven_types::{InstanceId, NodeId, PeerAddr};
use tokio::time::Instant;

/// Time that a node stays known at a host name after it last answered there, while others answer.
///
/// A resolver may return only some of the addresses, and cache that answer. This time is longer, so that all nodes are
/// seen together.
const REMEMBERED: Duration = Duration::from_secs(60);

/// Configured addresses, with the nodes that answered at each.
#[derive(Clone, Debug)]
pub(crate) struct Discovery(BTreeMap<PeerAddr, AddressState>);

#[derive(Clone, Debug, Default)]
struct AddressState {
    /// Whether an attempt to reach this address has ended.
    tried: bool,
    nodes: BTreeMap<NodeId, Answer>,
}

/// Latest answer of a node.
#[derive(Clone, Debug)]
struct Answer {
    instance: InstanceId,
    addr: PeerAddr,
    at: Instant,
}

impl Discovery {
    pub(crate) fn new(addrs: impl IntoIterator<Item = PeerAddr>) -> Self {
        Self(
            addrs
                .into_iter()
                .map(|addr| (addr, AddressState::default()))
                .collect(),
        )
    }

    /// Records an attempt to reach all nodes behind `configured`: the nodes that answered, and their resolved
    /// addresses.
    pub(crate) fn tried(
        &mut self,
        configured: &PeerAddr,
        answers: &[(PeerAddr, PeerIdentity)],
        now: Instant,
    ) {
        let state = self.0.entry(configured.clone()).or_default();
        state.tried = true;
        for (addr, identity) in answers {
            let answer = Answer {
                instance: identity.instance,
                addr: addr.clone(),
                at: now,
            };
            state.nodes.insert(identity.node, answer);
        }
        if !answers.is_empty() {
            state.nodes.retain(|_, answer| now - answer.at < REMEMBERED);
        }
    }

    /// Nodes that answered, with their data directories.
    pub(crate) fn nodes(&self) -> BTreeMap<NodeId, InstanceId> {
        let answers = self.0.values().flat_map(|state| &state.nodes);
        answers.map(|(node, answer)| (*node, answer.instance)).collect()
    }

    /// Addresses at which no node has answered.
    pub(crate) fn missing(&self) -> Vec<PeerAddr> {
        let missing = self.0.iter().filter(|(_, state)| state.nodes.is_empty());
        missing.map(|(configured, _)| configured.clone()).collect()
    }

    /// Whether an attempt has ended at every address.
    pub(crate) fn all_tried(&self) -> bool {
        self.0.values().all(|state| state.tried)
    }

    /// Whether any configured address is a host name.
    pub(crate) fn has_names(&self) -> bool {
        self.0
            .keys()
            .any(|configured| configured.as_socket_addr().is_none())
    }

    /// Ids of the nodes at each configured address.
    pub(crate) fn nodes_at(&self) -> BTreeMap<PeerAddr, BTreeSet<NodeId>> {
        let addresses = self.0.iter();
        addresses
            .map(|(configured, state)| (configured.clone(), state.nodes.keys().copied().collect()))
            .collect()
    }

    /// Address to dial `node`: a configured name that resolves only to it, since its IP address may change; otherwise
    /// the IP address that it answered at.
    pub(crate) fn address_of(&self, node: NodeId) -> Option<PeerAddr> {
        let own = |(configured, state): (&PeerAddr, &AddressState)| {
            (state.nodes.len() == 1 && state.nodes.contains_key(&node)).then(|| configured.clone())
        };
        let shared = || self.0.values().find_map(|state| state.nodes.get(&node));
        self.0
            .iter()
            .find_map(own)
            .or_else(|| shared().map(|answer| answer.addr.clone()))
    }
}
