//! [`RingMap`]: a ring whose nodes carry a value.

use alloc::vec::Vec;

use super::Ring;
use crate::{Position, RingError, RingNode};

/// Ring in which each node has a value, such as its address or a connection to it.
///
/// Only the names, weights and zones of the nodes decide where a key belongs. Changing the value of a node therefore
/// moves no key.
#[derive(Clone, Debug)]
pub struct RingMap<V> {
    ring: Ring,
    /// Values in the order of the ring's nodes.
    values: Vec<V>,
}

impl<V> RingMap<V> {
    /// Creates an empty map with `virtual_nodes` tokens per node of normal weight, like [`Ring::new`].
    #[must_use]
    pub const fn new(virtual_nodes: u32) -> Self {
        Self {
            ring: Ring::new(virtual_nodes),
            values: Vec::new(),
        }
    }

    /// Adds a node. If a node has this name already, it gets the new weight, zone and value, and its former value is
    /// returned.
    ///
    /// # Errors
    /// [`RingError::InvalidName`], [`RingError::TooManyNodes`] or [`RingError::TooManyTokens`]; the map is then
    /// unchanged.
    pub fn insert(&mut self, node: impl Into<RingNode>, value: V) -> Result<Option<V>, RingError> {
        let node = node.into();
        match self.ring.find(&node.name) {
            Ok(at) => {
                self.ring.replace(node)?;
                Ok(self
                    .values
                    .get_mut(at)
                    .map(|known| core::mem::replace(known, value)))
            }
            Err(at) => {
                self.ring.add(node)?;
                self.values.insert(at, value);
                Ok(None)
            }
        }
    }

    /// Removes a node, and returns its value. Only the keys of that node move.
    pub fn remove(&mut self, name: &str) -> Option<V> {
        let at = self.ring.find(name).ok()?;
        self.ring.remove(name).ok()?;
        Some(self.values.remove(at))
    }

    /// Value of the node with this name.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&V> {
        self.values.get(self.ring.find(name).ok()?)
    }

    /// Value of the node that owns `key`. `None` if the map is empty.
    #[inline]
    pub fn owner(&self, key: impl AsRef<[u8]>) -> Option<&V> {
        let at = self.ring.owner_index(Position::of(key))?;
        self.values.get(usize::from(at))
    }

    /// Values of `count` nodes that store `key`, the owner first. They are chosen as by [`Ring::replica_set`].
    ///
    /// # Errors
    /// [`RingError::EmptyRing`], or [`RingError::NotEnoughNodes`] if `count` exceeds the number of nodes.
    pub fn replica_set(&self, key: impl AsRef<[u8]>, count: usize) -> Result<Vec<&V>, RingError> {
        let names = self.ring.replica_set_at(Position::of(key), count)?;
        Ok(names.into_iter().filter_map(|name| self.get(name)).collect())
    }

    /// Nodes and their values, sorted by name.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&RingNode, &V)> {
        self.ring.nodes().zip(&self.values)
    }

    /// The ring without the values, for example to compare it with another.
    #[must_use]
    pub const fn ring(&self) -> &Ring {
        &self.ring
    }
}

impl<V> Default for RingMap<V> {
    /// Creates an empty map with [`DEFAULT_VIRTUAL_NODES`](crate::DEFAULT_VIRTUAL_NODES).
    fn default() -> Self {
        Self::new(crate::DEFAULT_VIRTUAL_NODES)
    }
}

#[cfg(test)]
mod tests {
    use alloc::{format, string::String};

    use super::*;

    /// Checks that each key has the values of the nodes that the ring names. Each value is the name of its node.
    fn check(map: &RingMap<String>) {
        for number in 0..200 {
            let key = format!("key-{number}");
            let names = map.ring().replica_set(&key, 0, 2).unwrap();
            let values = map.replica_set(&key, 2).unwrap();
            assert!(names.iter().map(|name| name.as_str()).eq(values.iter().copied()));
            assert_eq!(map.owner(&key), values.first().copied());
        }
        assert!(map.iter().all(|(node, value)| node.name.as_str() == value));
    }

    #[test]
    fn values_stay_with_their_nodes_through_every_change() {
        let mut map = RingMap::default();
        assert_eq!(map.owner("key"), None);
        for name in ["m", "z", "a", "k"] {
            assert_eq!(map.insert(name, "former".into()), Ok(None));
            let replaced = map.insert(RingNode::new(name).in_zone(name), name.into());
            assert_eq!(replaced, Ok(Some("former".into())));
        }
        check(&map);
        assert!(map.insert("", "refused".into()).is_err());
        assert!(
            map.insert(RingNode::new("m").in_zone(""), "refused".into())
                .is_err()
        );
        assert_eq!(map.remove("k"), Some("k".into()));
        assert_eq!(map.remove("k"), None);
        check(&map);
    }
}
