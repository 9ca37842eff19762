//! Consistent-hash ring: sorted tokens and their owners.

mod diff;
mod edit;
mod index;
mod map;
#[cfg(feature = "serde")]
mod repr;
#[cfg(test)]
mod tests;
mod walk;

use alloc::vec::Vec;
use core::fmt;

pub use diff::{Moved, RingDiff};
use index::{Found, Index};
pub use map::RingMap;
pub(crate) use walk::Scratch;
pub use walk::Walk;

use crate::{
    DEFAULT_VIRTUAL_NODES, MAX_NODES, MAX_TOKENS, MAX_VIRTUAL_NODES, NodeName, Position, RingError, RingNode,
    SpecVersion, TopicKey, spec,
};

/// Number of changes to a ring value.
///
/// Generations of rings with different histories are not comparable; compare [`Ring::fingerprint`] instead.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Generation(pub u64);

impl fmt::Display for Generation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Consistent-hash ring with virtual nodes.
///
/// Invariants: `nodes` is sorted by name; `tokens` and `owners` have the same length and are sorted by
/// `(token, owner)`. Owners are indexes into `nodes`, so equal tokens are ordered by node name, and the order in which
/// nodes were added never matters.
#[derive(Clone, Debug)]
pub struct Ring {
    spec: SpecVersion,
    virtual_nodes: u32,
    generation: Generation,
    pub(crate) nodes: Vec<Member>,
    tokens: Vec<u64>,
    owners: Vec<u16>,
    /// Lookup index, derived from `tokens` and `owners`.
    index: Index,
    /// Number of nodes in each zone; all nodes without a zone count as one zone.
    zones: Vec<usize>,
}

/// Node of a ring with derived data.
#[derive(Clone, Debug)]
pub(crate) struct Member {
    pub(crate) node: RingNode,
    /// Index of the node's zone in `Ring::zones`.
    zone: usize,
    /// Digest of the node and its tokens.
    digest: u64,
}

impl Ring {
    /// Creates an empty ring with `virtual_nodes` tokens per node of normal weight.
    ///
    /// Values outside of `1..=`[`MAX_VIRTUAL_NODES`] are clamped; [`Self::try_new`] rejects them.
    #[must_use]
    pub const fn new(virtual_nodes: u32) -> Self {
        Self {
            spec: SpecVersion::V1,
            virtual_nodes: match virtual_nodes {
                0 => 1,
                1..=MAX_VIRTUAL_NODES => virtual_nodes,
                _ => MAX_VIRTUAL_NODES,
            },
            generation: Generation(0),
            nodes: Vec::new(),
            tokens: Vec::new(),
            owners: Vec::new(),
            index: Index::EMPTY,
            zones: Vec::new(),
        }
    }

    /// Creates an empty ring with `virtual_nodes` tokens per node of normal weight.
    ///
    /// # Errors
    /// [`RingError::InvalidVirtualNodes`] unless the number is in `1..=`[`MAX_VIRTUAL_NODES`].
    pub const fn try_new(virtual_nodes: u32) -> Result<Self, RingError> {
        if virtual_nodes == 0 || virtual_nodes > MAX_VIRTUAL_NODES {
            return Err(RingError::InvalidVirtualNodes { virtual_nodes });
        }
        Ok(Self::new(virtual_nodes))
    }

    /// Adds a node. Keys move only to the new node.
    ///
    /// # Errors
    /// [`RingError::DuplicateNode`], [`RingError::InvalidName`], [`RingError::TooManyNodes`] or
    /// [`RingError::TooManyTokens`]; the ring is then unchanged.
    pub fn add(&mut self, node: impl Into<RingNode>) -> Result<Generation, RingError> {
        self.add_all([node])
    }

    /// Adds any number of nodes in one pass over the ring.
    ///
    /// # Errors
    /// As [`Self::add`]; the ring is then unchanged.
    pub fn add_all<N: Into<RingNode>>(
        &mut self,
        nodes: impl IntoIterator<Item = N>,
    ) -> Result<Generation, RingError> {
        let mut joiners = Vec::new();
        let mut total = self.tokens.len();
        for node in nodes {
            if joiners.len() == MAX_NODES {
                return Err(RingError::TooManyNodes);
            }
            let node = node.into();
            node.check().map_err(|fault| RingError::InvalidName { fault })?;
            let tokens = spec::tokens(&node, self.virtual_nodes);
            total += tokens.len();
            if total > MAX_TOKENS {
                return Err(RingError::TooManyTokens);
            }
            joiners.push((node, tokens.collect()));
        }
        self.insert(joiners)?;
        Ok(self.changed())
    }

    /// Removes a node. Only the keys of that node move.
    ///
    /// # Errors
    /// [`RingError::UnknownNode`]; the ring is then unchanged.
    pub fn remove(&mut self, name: &str) -> Result<Generation, RingError> {
        self.take(name)?;
        Ok(self.changed())
    }

    /// Changes the weight or zone of a node. Keys move only from or to that node.
    ///
    /// # Errors
    /// [`RingError::UnknownNode`], [`RingError::InvalidName`] or [`RingError::TooManyTokens`]; the ring is
    /// then unchanged.
    pub fn replace(&mut self, node: RingNode) -> Result<Generation, RingError> {
        let mut next = self.clone();
        next.take(&node.name)?;
        let generation = next.add(node)?;
        *self = next;
        Ok(generation)
    }

    /// Returns the node that owns a partition.
    ///
    /// # Errors
    /// [`RingError::EmptyRing`].
    #[inline]
    pub fn owner(&self, topic: &str, partition: u32) -> Result<&NodeName, RingError> {
        self.owner_at(TopicKey::new(topic).partition(partition))
    }

    /// Returns the node that owns a position: the owner of the first token at or after it, wrapping around the ring.
    ///
    /// # Errors
    /// [`RingError::EmptyRing`].
    #[inline]
    pub fn owner_at(&self, position: Position) -> Result<&NodeName, RingError> {
        let owner = self.owner_index(position).and_then(|at| self.member(at));
        owner.map(|member| &member.node.name).ok_or(RingError::EmptyRing)
    }

    /// Nodes of the ring, sorted by name.
    pub fn nodes(&self) -> impl ExactSizeIterator<Item = &RingNode> {
        self.nodes.iter().map(|member| &member.node)
    }

    /// Returns the node with this name.
    #[must_use]
    pub fn node(&self, name: &str) -> Option<&RingNode> {
        self.find(name)
            .ok()
            .and_then(|at| self.nodes.get(at))
            .map(|member| &member.node)
    }

    /// Number of nodes.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.nodes.len()
    }

    /// Returns whether the ring has no nodes.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    /// Number of tokens of all nodes.
    #[must_use]
    pub const fn token_count(&self) -> usize {
        self.tokens.len()
    }

    /// Number of tokens of a node of normal weight.
    #[must_use]
    pub const fn virtual_nodes(&self) -> u32 {
        self.virtual_nodes
    }

    /// Number of changes to this value.
    #[must_use]
    pub const fn generation(&self) -> Generation {
        self.generation
    }

    /// Version of the hash specification that the ring follows.
    #[must_use]
    pub const fn spec(&self) -> SpecVersion {
        self.spec
    }

    /// Digest of everything that determines the owners of keys.
    ///
    /// Equal rings have equal fingerprints, whatever their history. Nodes compare fingerprints with each other: a
    /// difference means that they route keys differently, which is an alarm.
    #[must_use]
    pub fn fingerprint(&self) -> u64 {
        let digests = self.nodes.iter().map(|member| member.digest);
        spec::fingerprint(self.spec, self.virtual_nodes, digests)
    }

    /// Heap memory of the ring in bytes, without names and zones.
    #[must_use]
    pub const fn heap_size(&self) -> usize {
        self.tokens.capacity() * size_of::<u64>()
            + self.owners.capacity() * size_of::<u16>()
            + self.nodes.capacity() * size_of::<Member>()
            + self.index.heap_size()
    }

    const fn changed(&mut self) -> Generation {
        self.generation.0 = self.generation.0.saturating_add(1);
        self.generation
    }

    /// Index of a node, or the index at which to insert it.
    fn find(&self, name: &str) -> Result<usize, usize> {
        self.nodes
            .binary_search_by(|member| member.node.name.as_str().cmp(name))
    }

    fn member(&self, owner: u16) -> Option<&Member> {
        self.nodes.get(usize::from(owner))
    }

    /// Index of the first token at or after `position`, wrapping around the ring; 0 in an empty ring.
    pub(crate) fn token_index(&self, position: Position) -> usize {
        let at = self.tokens.partition_point(|token| *token < position.0);
        if at == self.tokens.len() { 0 } else { at }
    }

    #[inline]
    pub(crate) fn owner_index(&self, position: Position) -> Option<u16> {
        match self.index.find(position.0)? {
            Found::Owner(owner) => Some(owner),
            Found::From(at) => {
                let tokens = self.tokens.get(at..)?;
                let next = at + tokens.iter().take_while(|token| **token < position.0).count();
                self.owners.get(next).or(self.owners.first()).copied()
            }
            Found::Anywhere => self.owners.get(self.token_index(position)).copied(),
        }
    }
}

impl Default for Ring {
    /// Creates an empty ring with [`DEFAULT_VIRTUAL_NODES`].
    fn default() -> Self {
        Self::new(DEFAULT_VIRTUAL_NODES)
    }
}

impl PartialEq for Ring {
    /// Compares everything but the generation: equal rings route alike.
    fn eq(&self, other: &Self) -> bool {
        self.spec == other.spec
            && self.virtual_nodes == other.virtual_nodes
            && self.nodes().eq(other.nodes())
            && self.tokens == other.tokens
            && self.owners == other.owners
    }
}

impl Eq for Ring {}
