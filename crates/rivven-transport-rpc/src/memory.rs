//! In-process network with the contract of the real one, and seeded faults.
//!
//! Bodies travel encoded, as frames on links. The network imitates the connections of the real one (lost
//! peers, idle timeouts, calls that wait for a connection), so callers get the same errors in the same
//! situations. Randomness comes from the seed and time from tokio's clock: with a paused clock, the same seed
//! gives the same trace.

mod call;
pub(crate) mod endpoint;
mod hub;
mod inbox;
pub(crate) mod limits;
pub(crate) mod link;
mod parts;
pub(crate) mod serve;
mod socket;
#[cfg(test)]
mod tests;
mod transfer;
mod usage;

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{Arc, Mutex},
};

use rivven_types::{NodeId, PeerAddr, internal::lock};

use crate::{LocalIdentity, Router, TaskGroup, Transport, identity::Role};
use call::MemoryTransport;
use endpoint::Endpoint;
use hub::{Hub, SharedHub};

pub use hub::MemoryNetworkError;
pub use link::{LinkProfile, MemoryStats};
pub use socket::MemorySocket;

/// In-process network. Clones share it.
///
/// By default every link is immediate and lossless. Each direction between two nodes is its own link: give it
/// a [`LinkProfile`], cut it, heal it. A node's calls to itself have no faults.
///
/// ```
/// use std::time::Duration;
/// use rivven_transport::{LinkProfile, MemoryNetwork};
///
/// let network = MemoryNetwork::seeded(42);
/// network.default_link(LinkProfile { delay: Duration::from_millis(2), ..LinkProfile::default() });
/// network.link(1, 2, LinkProfile { loss: 0.1, ..LinkProfile::default() });
/// network.partition(&[1], &[2, 3]);
/// network.heal();
/// ```
#[derive(Clone, Debug, Default)]
pub struct MemoryNetwork(SharedHub);

impl MemoryNetwork {
    /// Creates a network without nodes, with seed 0.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates a network without nodes whose faults are drawn from `seed`.
    #[must_use]
    pub fn seeded(seed: u64) -> Self {
        Self(Arc::new(Mutex::new(Hub::new(seed))))
    }

    /// Adds a node, reachable until its transport is shut down or dropped.
    ///
    /// # Errors
    /// [`MemoryNetworkError`]: the network has a live node with this id, or nodes of another cluster.
    pub fn join(&self, identity: LocalIdentity, router: Router) -> Result<Transport, MemoryNetworkError> {
        self.join_as(identity, Role::Node, router)
    }

    /// [`Self::join`] with handlers running in `tasks`: they are suspended and stopped together with the
    /// simulated process that the group represents.
    ///
    /// # Errors
    /// As [`Self::join`].
    pub fn join_in(
        &self,
        identity: LocalIdentity,
        router: Router,
        tasks: TaskGroup,
    ) -> Result<Transport, MemoryNetworkError> {
        self.add(Endpoint::new(identity, Role::Node, router).in_tasks(tasks))
    }

    /// [`Self::join`] with the certificate role `role`, which decides which methods the caller may use.
    ///
    /// Operators and clients only call: nodes cannot find or call them, and any number of them may share an
    /// id, 0 by convention.
    ///
    /// # Errors
    /// As [`Self::join`].
    pub fn join_as(
        &self,
        identity: LocalIdentity,
        role: Role,
        router: Router,
    ) -> Result<Transport, MemoryNetworkError> {
        self.add(Endpoint::new(identity, role, router))
    }

    fn add(&self, endpoint: Endpoint) -> Result<Transport, MemoryNetworkError> {
        let endpoint = Arc::new(endpoint);
        lock(&self.0).join(Arc::clone(&endpoint))?;
        let network = Arc::clone(&self.0);
        Ok(Transport::new(MemoryTransport::new(endpoint, network)))
    }

    /// Binds an address to a node, for discovery.
    pub fn bind(&self, addr: PeerAddr, node: NodeId) {
        lock(&self.0).addrs.insert(addr, node);
    }

    /// Binds a socket of `node` for datagrams.
    ///
    /// # Errors
    /// [`AddrInUse`](std::io::ErrorKind::AddrInUse).
    pub fn bind_datagrams(&self, node: NodeId, addr: SocketAddr) -> std::io::Result<MemorySocket> {
        MemorySocket::bind(&self.0, node, addr)
    }

    /// Sets the profile of the link from `from` to `to`. Frames under way are not affected.
    pub fn link(&self, from: NodeId, to: NodeId, profile: LinkProfile) {
        lock(&self.0).link_mut(from, to).profile = Some(profile);
    }

    /// Reverts [`Self::link`]: the link has the default profile again.
    pub fn reset_link(&self, from: NodeId, to: NodeId) {
        lock(&self.0).link_mut(from, to).profile = None;
    }

    /// Sets the profile of all links without their own profile.
    pub fn default_link(&self, profile: LinkProfile) {
        lock(&self.0).default_profile = profile;
    }

    /// Drops every frame from `from` to `to`, including those under way, until [`Self::heal`].
    ///
    /// The other direction stays open. As on the real network, a connection is lost if one direction is
    /// silent: after the idle timeout, calls in flight end as `MaybeExecuted`. Later calls wait for the link
    /// until their deadline and end as `Unreachable`.
    pub fn cut(&self, from: NodeId, to: NodeId) {
        lock(&self.0).cut(from, to);
    }

    /// Refuses the port probes of `from` as if the process of `to` had ended, until [`Self::heal`]. Other frames pass;
    /// together with [`Self::cut`], this is a firewall that rejects packets.
    pub fn refuse_probes(&self, from: NodeId, to: NodeId) {
        lock(&self.0).link_mut(from, to).refuses_probes = true;
    }

    /// Cuts both directions between every node of `left` and every node of `right`.
    pub fn partition(&self, left: &[NodeId], right: &[NodeId]) {
        let mut hub = lock(&self.0);
        for (one, other) in left
            .iter()
            .flat_map(|one| right.iter().map(move |other| (*one, *other)))
        {
            hub.cut(one, other);
            hub.cut(other, one);
        }
    }

    /// Drops all datagrams to and from `node` until [`Self::heal`], like a firewall that lets only calls pass.
    pub fn block_datagrams(&self, node: NodeId) {
        lock(&self.0).no_datagrams.insert(node);
    }

    /// Ends the cut of one link, and its refusal of probes.
    pub fn heal_link(&self, from: NodeId, to: NodeId) {
        lock(&self.0).heal_link(from, to);
    }

    /// Ends every cut and every refusal of probes. Profiles stay.
    pub fn heal(&self) {
        lock(&self.0).heal();
    }

    /// Counters of frames and faults.
    ///
    /// A test that relies on faults should check here that they happened.
    #[must_use]
    pub fn stats(&self) -> MemoryStats {
        lock(&self.0).stats
    }

    /// Number of calls that the member `node` has started to other nodes, by the name of the method. Calls that found no
    /// connection count too.
    #[must_use]
    pub fn calls_of(&self, node: NodeId) -> BTreeMap<&'static str, u64> {
        let hub = lock(&self.0);
        let usage = hub.usage.get(&node);
        usage.map(|usage| usage.calls.clone()).unwrap_or_default()
    }

    /// Number of connections that the member `node` would have dialled on the real network.
    ///
    /// A connection carries calls in one direction. It ends with the process at either end, and after 30 s without a
    /// call. Connections that a cut ends are not counted again. Handshakes take no time here.
    #[must_use]
    pub fn handshakes_of(&self, node: NodeId) -> u64 {
        let hub = lock(&self.0);
        hub.usage.get(&node).map_or(0, |usage| usage.handshakes)
    }
}
