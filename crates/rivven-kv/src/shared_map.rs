//! Ordered map with cheap clones: clones share all nodes until one of them is changed.

mod blocks;
pub(crate) mod heap;
mod put;
#[cfg(test)]
mod tests;

use std::{borrow::Borrow, cmp::Ordering, slice, sync::Arc};

pub use self::put::NewKey;

/// Maximum number of entries of a node. A change after a clone copies one node per level, so larger nodes make such
/// changes slower, and smaller ones make the tree deeper.
const MAX_NODE: usize = 16;

/// A node with fewer entries is merged with a neighbour if together they fill at most half a node.
const MIN_NODE: usize = MAX_NODE / 4;

/// B+ tree of reference-counted nodes. Cloning takes constant time and no memory; a change copies at most the nodes
/// on the path to its entry.
///
/// All leaves have the same depth. An inner node stores with each child a key that is not greater than any key in
/// that child. The key of the first child is never read.
#[derive(Clone, Debug)]
pub struct SharedMap<K, V> {
    root: Option<Arc<Node<K, V>>>,
    len: usize,
}

#[derive(Clone, Debug)]
enum Node<K, V> {
    Leaf(Vec<(K, V)>),
    Inner(Vec<Child<K, V>>),
}

type Child<K, V> = (K, Arc<Node<K, V>>);

impl<K, V> Default for SharedMap<K, V> {
    fn default() -> Self {
        Self { root: None, len: 0 }
    }
}

impl<K: Ord + Clone, V: Clone> SharedMap<K, V> {
    /// Number of entries.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.len
    }

    /// Whether there are no entries.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Value of `key`.
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        Some(self.get_entry(key)?.1)
    }

    /// Key as stored in the map, and its value.
    pub(crate) fn get_entry<Q: Ord + ?Sized>(&self, key: &Q) -> Option<(&K, &V)>
    where
        K: Borrow<Q>,
    {
        let mut node = self.root.as_deref()?;
        loop {
            match node {
                Node::Leaf(entries) => {
                    let at = find(entries, key).ok()?;
                    return entries.get(at).map(|(key, value)| (key, value));
                }
                Node::Inner(children) => node = children.get(child_of(children, key))?.1.as_ref(),
            }
        }
    }

    /// The first entry.
    pub fn first(&self) -> Option<(&K, &V)> {
        self.iter_from(|_| false).next()
    }

    /// The last entry.
    pub fn last(&self) -> Option<(&K, &V)> {
        let mut node = self.root.as_deref()?;
        loop {
            match node {
                Node::Leaf(entries) => return entries.last().map(|(key, value)| (key, value)),
                Node::Inner(children) => node = children.last()?.1.as_ref(),
            }
        }
    }

    /// Value of `key`, to be changed in place.
    pub fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        let mut node = self.root.as_mut()?;
        loop {
            match Arc::make_mut(node) {
                Node::Leaf(entries) => {
                    let at = find(entries, key).ok()?;
                    return entries.get_mut(at).map(|(_, value)| value);
                }
                Node::Inner(children) => {
                    let at = child_of(children, key);
                    node = &mut children.get_mut(at)?.1;
                }
            }
        }
    }

    /// Entries in order, starting with the first for which `before` is false. `before` must be monotonic: once it
    /// is false for a key, it is false for all later ones.
    pub fn iter_from(&self, before: impl Fn(&K) -> bool) -> Iter<'_, K, V> {
        let mut inner = Vec::new();
        let mut node = self.root.as_deref();
        while let Some(at) = node {
            match at {
                Node::Leaf(entries) => {
                    let skip = entries.partition_point(|(key, _)| before(key));
                    let leaf = entries.get(skip..).unwrap_or_default().iter();
                    return Iter { inner, leaf };
                }
                Node::Inner(children) => {
                    let skip = last_while(children, &before);
                    let mut rest = children.get(skip..).unwrap_or_default().iter();
                    node = rest.next().map(|(_, child)| child.as_ref());
                    inner.push(rest);
                }
            }
        }
        let leaf = [].iter();
        Iter { inner, leaf }
    }

    /// All entries in order.
    pub fn iter(&self) -> Iter<'_, K, V> {
        self.iter_from(|_| false)
    }

    /// Removes `key` and returns its value.
    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        Some(self.remove_entry(key)?.1)
    }

    /// Removes `key` and returns it as stored in the map, with its value.
    pub fn remove_entry<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<(K, V)>
    where
        K: Borrow<Q>,
    {
        // Looked up first, so that removing a missing key copies no nodes.
        self.get(key)?;
        let root = self.root.as_mut()?;
        let removed = remove(root, key)?;
        self.len -= 1;
        // A root with a single child is replaced by that child; an empty root is removed.
        loop {
            let only = match self.root.as_deref() {
                Some(Node::Inner(children)) if children.len() == 1 => {
                    children.first().map(|(_, only)| Arc::clone(only))
                }
                Some(node) if node.len() == 0 => None,
                Some(_) | None => return Some(removed),
            };
            self.root = only;
        }
    }
}

impl<K, V> Node<K, V> {
    const fn len(&self) -> usize {
        match self {
            Self::Leaf(entries) => entries.len(),
            Self::Inner(children) => children.len(),
        }
    }
}

/// Index of the child that `key` belongs to.
fn child_of<K: Borrow<Q>, V, Q: Ord + ?Sized>(children: &[Child<K, V>], key: &Q) -> usize {
    last_while(children, |at| at.borrow() <= key)
}

/// Index of the last child for whose key `holds` is true, or of the first child. The first key is not read, because
/// smaller keys may have been inserted there since.
fn last_while<K, V>(children: &[Child<K, V>], holds: impl Fn(&K) -> bool) -> usize {
    let others = children.get(1..).unwrap_or_default();
    others.iter().take_while(|(at, _)| holds(at)).count()
}

/// Index of `key` in a leaf, or the index to insert it at.
///
/// Linear search: the processor fetches the next keys from memory while it compares the current one, which it
/// cannot do in a binary search. Measured three times as fast with a million keys.
fn find<K: Borrow<Q>, V, Q: Ord + ?Sized>(entries: &[(K, V)], key: &Q) -> Result<usize, usize> {
    for (index, (at, _)) in entries.iter().enumerate() {
        match at.borrow().cmp(key) {
            Ordering::Less => {}
            Ordering::Equal => return Ok(index),
            Ordering::Greater => return Err(index),
        }
    }
    Err(entries.len())
}

fn remove<K: Ord + Clone + Borrow<Q>, V: Clone, Q: Ord + ?Sized>(
    node: &mut Arc<Node<K, V>>,
    key: &Q,
) -> Option<(K, V)> {
    match Arc::make_mut(node) {
        Node::Leaf(entries) => {
            let at = find(entries, key).ok()?;
            Some(entries.remove(at))
        }
        Node::Inner(children) => {
            let at = child_of(children, key);
            let child = &mut children.get_mut(at)?.1;
            let removed = remove(child, key)?;
            match child.len() {
                0 => drop(children.remove(at)),
                1..MIN_NODE => merge(children, at),
                _ => {}
            }
            Some(removed)
        }
    }
}

/// Merges the child at `at` with a neighbour if together they fill at most half a node.
fn merge<K: Ord + Clone, V: Clone>(children: &mut Vec<Child<K, V>>, at: usize) {
    let len = |at: usize| children.get(at).map(|(_, child)| child.len());
    let fits = |lower: usize| Some(len(lower)? + len(lower + 1)? <= MAX_NODE / 2);
    let lower = match at.checked_sub(1) {
        Some(before) if fits(before) == Some(true) => before,
        _ if fits(at) == Some(true) => at,
        _ => return,
    };
    let (name, upper) = children.remove(lower + 1);
    let Some((_, target)) = children.get_mut(lower) else {
        return;
    };
    match (Arc::make_mut(target), Arc::unwrap_or_clone(upper)) {
        (Node::Leaf(entries), Node::Leaf(more)) => entries.extend(more),
        (Node::Inner(children), Node::Inner(mut more)) => {
            // The key of a first child may be outdated. The key stored for the node itself is correct.
            if let Some((first, _)) = more.first_mut() {
                *first = name;
            }
            children.extend(more);
        }
        // Neighbours have the same depth.
        (Node::Leaf(_), Node::Inner(_)) | (Node::Inner(_), Node::Leaf(_)) => {}
    }
}

/// Iterator over entries in order.
#[derive(Debug)]
pub struct Iter<'a, K, V> {
    /// Remaining children of each inner node on the path to the current leaf, starting at the root.
    inner: Vec<slice::Iter<'a, Child<K, V>>>,
    leaf: slice::Iter<'a, (K, V)>,
}

impl<'a, K, V> Iterator for Iter<'a, K, V> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some((key, value)) = self.leaf.next() {
                return Some((key, value));
            }
            let node = loop {
                match self.inner.last_mut()?.next() {
                    Some((_, child)) => break child.as_ref(),
                    None => drop(self.inner.pop()),
                }
            };
            match node {
                Node::Leaf(entries) => self.leaf = entries.iter(),
                Node::Inner(children) => self.inner.push(children.iter()),
            }
        }
    }
}
