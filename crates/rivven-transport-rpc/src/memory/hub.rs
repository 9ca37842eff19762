//! Shared state of the in-process network: nodes, addresses and links.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::{Arc, Mutex},
};

use rivven_types::{NodeId, PeerAddr};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::{
    endpoint::Endpoint,
    inbox::Inbox,
    limits::IDLE_TIMEOUT,
    link::{Frame, Kind, Link, LinkProfile, MemoryStats, SendResult},
    usage::Usage,
};

/// Reason why a node cannot join a [`MemoryNetwork`](super::MemoryNetwork).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum MemoryNetworkError {
    /// A live node has this id. Shut it down or drop it first.
    #[error("node {0} is already on this network")]
    DuplicateNode(NodeId),
    /// The nodes on the network belong to another cluster.
    #[error("this network carries another cluster")]
    OtherCluster,
}

/// State that all nodes of a network share.
pub(super) type SharedHub = Arc<Mutex<Hub>>;

/// State of a network.
#[derive(Debug, Default)]
pub(super) struct Hub {
    seed: u64,
    pub(super) endpoints: BTreeMap<NodeId, Arc<Endpoint>>,
    pub(super) addrs: BTreeMap<PeerAddr, NodeId>,
    /// Sockets for datagrams, with their nodes.
    pub(super) sockets: BTreeMap<SocketAddr, (NodeId, Arc<Inbox>)>,
    /// Nodes that exchange no datagrams.
    pub(super) no_datagrams: BTreeSet<NodeId>,
    pub(super) default_profile: LinkProfile,
    links: BTreeMap<(NodeId, NodeId), Link>,
    /// Time since which a pair of nodes (lower id first) cannot communicate in both directions.
    silent: BTreeMap<(NodeId, NodeId), Instant>,
    /// Pairs of a node and a node that it denies.
    denied: BTreeSet<(NodeId, NodeId)>,
    /// Cancelled to end the calls in flight between two nodes (lower id first) when one denies the other.
    severed: BTreeMap<(NodeId, NodeId), CancellationToken>,
    pub(super) stats: MemoryStats,
    /// Bytes of the frames from and to each node.
    pub(super) traffic: BTreeMap<NodeId, u64>,
    /// Calls and handshakes of each member.
    pub(super) usage: BTreeMap<NodeId, Usage>,
    /// Time of the first frame, the start of the trace.
    began: Option<Instant>,
}

impl Hub {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            seed,
            ..Self::default()
        }
    }

    pub(super) fn join(&mut self, endpoint: Arc<Endpoint>) -> Result<(), MemoryNetworkError> {
        let identity = &endpoint.identity;
        let mut others = self.endpoints.values();
        if others.any(|other| other.identity.cluster != identity.cluster) {
            return Err(MemoryNetworkError::OtherCluster);
        }
        if !endpoint.role.is_member() {
            return Ok(());
        }
        if self.endpoints.contains_key(&identity.node) {
            return Err(MemoryNetworkError::DuplicateNode(identity.node));
        }
        self.endpoints.insert(identity.node, endpoint);
        Ok(())
    }

    /// Removes `endpoint`, unless its node has restarted and has a new endpoint.
    pub(super) fn leave(&mut self, endpoint: &Arc<Endpoint>) {
        let node = endpoint.identity.node;
        if self
            .endpoints
            .get(&node)
            .is_some_and(|there| Arc::ptr_eq(there, endpoint))
        {
            self.endpoints.remove(&node);
        }
    }

    pub(super) fn link_mut(&mut self, from: NodeId, to: NodeId) -> &mut Link {
        let seed = self.seed;
        self.links
            .entry((from, to))
            .or_insert_with(|| Link::new(seed, from, to))
    }

    pub(super) fn profile(&self, from: NodeId, to: NodeId) -> LinkProfile {
        let own = self.links.get(&(from, to)).and_then(|link| link.profile);
        own.unwrap_or(self.default_profile)
    }

    pub(super) fn is_cut(&self, from: NodeId, to: NodeId) -> bool {
        self.links.get(&(from, to)).is_some_and(|link| link.cut)
    }

    /// Whether a port probe from `from` to `to` is refused: by a firewall, or by the host if the port is not open.
    pub(super) fn refuses_probe(&self, from: NodeId, to: NodeId, is_open: bool) -> bool {
        let by_firewall = self
            .links
            .get(&(from, to))
            .is_some_and(|link| link.refuses_probes);
        by_firewall || !is_open && !self.is_cut(from, to) && !self.is_cut(to, from)
    }

    pub(super) fn is_denied(&self, one: NodeId, other: NodeId) -> bool {
        self.denied.contains(&(one, other)) || self.denied.contains(&(other, one))
    }

    /// Whether `one` denies `other`.
    pub(super) fn denies(&self, one: NodeId, other: NodeId) -> bool {
        self.denied.contains(&(one, other))
    }

    /// Makes `one` deny `other`, and ends the calls in flight between them, in both directions.
    pub(super) fn deny(&mut self, one: NodeId, other: NodeId) {
        self.denied.insert((one, other));
        if let Some(severed) = self.severed.remove(&pair(one, other)) {
            severed.cancel();
        }
    }

    pub(super) fn allow(&mut self, one: NodeId, other: NodeId) {
        self.denied.remove(&(one, other));
    }

    /// Token that is cancelled when one of the two nodes denies the other.
    pub(super) fn severed(&mut self, one: NodeId, other: NodeId) -> CancellationToken {
        self.severed.entry(pair(one, other)).or_default().clone()
    }

    pub(super) fn cut(&mut self, from: NodeId, to: NodeId) {
        self.link_mut(from, to).cut = true;
        self.silent.entry(pair(from, to)).or_insert_with(Instant::now);
    }

    pub(super) fn heal_link(&mut self, from: NodeId, to: NodeId) {
        let link = self.link_mut(from, to);
        (link.cut, link.refuses_probes) = (false, false);
        if !self.is_cut(to, from) {
            self.silent.remove(&pair(from, to));
        }
    }

    pub(super) fn heal(&mut self) {
        self.no_datagrams.clear();
        for link in self.links.values_mut() {
            (link.cut, link.refuses_probes) = (false, false);
        }
        self.silent.clear();
    }

    pub(super) fn dies_at(&self, one: NodeId, other: NodeId) -> Option<Instant> {
        self.silent
            .get(&pair(one, other))
            .map(|since| *since + IDLE_TIMEOUT)
    }

    /// Determines the outcome of a frame and adds it to the trace hash.
    pub(super) fn send(&mut self, from: NodeId, to: NodeId, frame: Frame) -> SendResult {
        let now = Instant::now();
        let began = *self.began.get_or_insert(now);
        let mut stats = self.stats;
        stats.sent += 1;
        let default = self.default_profile;
        let result = self.link_mut(from, to).send(&default, frame, now, &mut stats);
        let since = |at: Instant| u64::try_from((at - began).as_nanos()).unwrap_or(u64::MAX);
        let kind = match frame.kind {
            Kind::Request => 0,
            Kind::Response => 1,
            Kind::Cancel => 2,
            Kind::Stream => 3,
            Kind::Datagram => 4,
        };
        let (arrival, again) = match result {
            SendResult::Lost => (u64::MAX, u64::MAX),
            SendResult::Arrives { at, again } => (since(at), again.map_or(u64::MAX, since)),
        };
        let len = u64::try_from(frame.len).unwrap_or(u64::MAX);
        for node in [from, to]
            .into_iter()
            .filter(|node| self.endpoints.contains_key(node))
        {
            *self.traffic.entry(node).or_default() += len;
        }
        for word in [
            since(now),
            from,
            to,
            kind,
            frame.method.into(),
            len,
            arrival,
            again,
        ] {
            stats.trace = fnv1a(stats.trace, word);
        }
        self.stats = stats;
        result
    }
}

fn pair(one: NodeId, other: NodeId) -> (NodeId, NodeId) {
    (one.min(other), one.max(other))
}

/// FNV-1a over the bytes of `word`; a hash of zero stands for the offset basis.
fn fnv1a(hash: u64, word: u64) -> u64 {
    let hash = if hash == 0 { 0xCBF2_9CE4_8422_2325 } else { hash };
    word.to_le_bytes().iter().fold(hash, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01B3)
    })
}
