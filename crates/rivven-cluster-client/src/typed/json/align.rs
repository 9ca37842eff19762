//! Recognises the elements of an array after it was changed, so that their unknown fields move with them.
//!
//! JSON gives elements no identity, so these rules decide, in this order:
//!
//! 1. An element is an earlier one with equal content.
//! 2. An element is the earlier one with which it shares the most distinctive members. A member is *distinctive* if its
//!    value occurs once in each array. Strings count twice, and a member `id` outweighs all others.
//! 3. An element is the earlier one that had the same predecessor.
//!
//! Elements with different members `id` are never the same.

use std::{cmp::Reverse, collections::BTreeMap};

use super::tree::Node;

/// Name of the member that identifies an element.
const ID: &str = "id";

/// Returns, for each element of `new`, the element of `old` that it stems from.
pub(super) fn align<'n, 'a>(old: &'n [Node<'a>], new: &[Node<'_>]) -> Vec<Option<&'n Node<'a>>> {
    let mut pairs = Pairs {
        old,
        new,
        origins: vec![None; new.len()],
        is_taken: vec![false; old.len()],
    };
    pairs.by_content();
    pairs.by_members();
    pairs.by_place();
    pairs.origins.iter().map(|origin| old.get((*origin)?)).collect()
}

struct Pairs<'n> {
    old: &'n [Node<'n>],
    new: &'n [Node<'n>],
    /// Index in `old` of each element of `new`.
    origins: Vec<Option<usize>>,
    /// Whether each element of `old` has a partner.
    is_taken: Vec<bool>,
}

/// Indexes at which something occurs in each array.
#[derive(Default)]
struct Places {
    old: Vec<usize>,
    new: Vec<usize>,
}

impl Pairs<'_> {
    fn by_content(&mut self) {
        let mut contents = BTreeMap::<u64, Places>::new();
        for (index, element) in self.old.iter().enumerate() {
            contents.entry(element.hash).or_default().old.push(index);
        }
        for (index, element) in self.new.iter().enumerate() {
            contents.entry(element.hash).or_default().new.push(index);
        }
        for Places { mut old, mut new } in contents.into_values() {
            // Some of several equal elements were changed, added or removed. Those that stayed in place come first.
            if old.len() != new.len() {
                new.retain(|&index| !(old.binary_search(&index).is_ok() && self.pair(index, index)));
                old.retain(|&index| self.is_taken.get(index) == Some(&false));
            }
            for (old, new) in old.into_iter().zip(new) {
                self.pair(old, new);
            }
        }
    }

    fn by_members(&mut self) {
        let mut members = BTreeMap::<(&str, u64, usize), Places>::new();
        for (index, element) in self.old.iter().enumerate() {
            weighed(element).for_each(|member| members.entry(member).or_default().old.push(index));
        }
        for (index, element) in self.new.iter().enumerate() {
            weighed(element).for_each(|member| members.entry(member).or_default().new.push(index));
        }
        let mut scores = BTreeMap::<(usize, usize), usize>::new();
        for ((_, _, weight), places) in members {
            if let ([old], [new]) = (places.old.as_slice(), places.new.as_slice()) {
                let score = scores.entry((*old, *new)).or_default();
                *score = score.saturating_add(weight);
            }
        }
        let mut best = Vec::from_iter(scores);
        best.sort_by_key(|&((old, new), score)| (Reverse(score), old.abs_diff(new)));
        for ((old, new), _) in best {
            self.pair(old, new);
        }
    }

    fn by_place(&mut self) {
        let mut next = 0;
        for index in 0..self.new.len() {
            self.pair(next, index);
            if let Some(&Some(origin)) = self.origins.get(index) {
                next = origin + 1;
            }
        }
    }

    /// Pairs two elements, unless one has a partner or their ids differ. Returns whether it did.
    fn pair(&mut self, old: usize, new: usize) -> bool {
        let id = |elements: &[Node<'_>], index: usize| Some(elements.get(index)?.members.get(ID)?.hash);
        let ids = id(self.old, old).zip(id(self.new, new));
        if ids.is_some_and(|(old, new)| old != new) {
            return false;
        }
        match (self.is_taken.get_mut(old), self.origins.get_mut(new)) {
            (Some(is_taken @ false), Some(origin @ None)) => {
                *is_taken = true;
                *origin = Some(old);
                true
            }
            _ => false,
        }
    }
}

/// Name, hash and weight of each member that could identify `element`. The elements of a tuple count as members.
fn weighed<'n>(element: &'n Node<'n>) -> impl Iterator<Item = (&'n str, u64, usize)> {
    let members = element.members.iter().map(|(name, value)| (name.as_str(), value));
    let parts = element.elements.iter().map(|value| ("", value));
    members.chain(parts).filter_map(|(name, value)| {
        let weight = match value.text {
            "null" | "true" | "false" | "\"\"" | "[]" | "{}" => return None,
            _ if name == ID => usize::MAX,
            _ if value.is_string() => 2,
            _ => 1,
        };
        Some((name, value.hash, weight))
    })
}
