//! Index that finds the key ranges which contain a key.

use std::collections::{BTreeMap, BTreeSet};

use rivven_kv::KeyRange;

/// Start and end of a range.
type Bounds = (String, Option<String>);

/// Ids of each range.
type Ranges = BTreeMap<Bounds, BTreeSet<u64>>;

/// Ids by key range.
///
/// All keys of a range begin with the bytes that its start and end have in common, its stem. A lookup visits only the
/// ranges whose stem begins the key. Keys and prefixes share a stem with at most a few hundred different ranges.
#[derive(Debug, Default)]
pub(super) struct RangeIndex {
    /// Ranges by the length of their stem, then by the stem.
    stems: BTreeMap<usize, BTreeMap<Vec<u8>, Ranges>>,
}

impl RangeIndex {
    pub(super) fn insert(&mut self, range: &KeyRange, id: u64) {
        let stem = stem(range);
        let ranges = self.stems.entry(stem.len()).or_default().entry(stem).or_default();
        ranges.entry(bounds(range)).or_default().insert(id);
    }

    pub(super) fn remove(&mut self, range: &KeyRange, id: u64) -> Option<()> {
        let stem = stem(range);
        let bounds = bounds(range);
        let stems = self.stems.get_mut(&stem.len())?;
        let ranges = stems.get_mut(&stem)?;
        let ids = ranges.get_mut(&bounds)?;
        ids.remove(&id);
        if ids.is_empty() {
            ranges.remove(&bounds);
        }
        if ranges.is_empty() {
            stems.remove(&stem);
        }
        if stems.is_empty() {
            self.stems.remove(&stem.len());
        }
        Some(())
    }

    /// Ids of the ranges that contain `key`.
    pub(super) fn containing<'a>(&'a self, key: &'a str) -> impl Iterator<Item = u64> {
        let stems = self.stems.range(..=key.len());
        let ranges = stems.filter_map(|(len, stems)| stems.get(key.as_bytes().get(..*len)?));
        let contains =
            move |(start, end): &Bounds| start.as_str() <= key && end.as_deref().is_none_or(|end| key < end);
        let found = ranges.flatten().filter(move |(bounds, _)| contains(bounds));
        found.flat_map(|(_, ids)| ids).copied()
    }
}

fn bounds(range: &KeyRange) -> Bounds {
    (range.start().to_owned(), range.end().map(str::to_owned))
}

fn stem(range: &KeyRange) -> Vec<u8> {
    let pairs = range.start().bytes().zip(range.end().unwrap_or_default().bytes());
    pairs
        .map_while(|(start, end)| (start == end).then_some(start))
        .collect()
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;

    const KEY: &str = "[ab\u{0}é\u{10ffff}]{0,3}";

    proptest! {
        #[test]
        fn the_index_finds_what_a_search_of_all_ranges_finds(
            ranges in vec(prop_oneof![
                KEY.prop_map(KeyRange::key),
                KEY.prop_map(KeyRange::prefix),
                KEY.prop_map(KeyRange::starting_at),
                (KEY, KEY).prop_map(|(start, end)| KeyRange::from_to(start, end)),
            ], 0..30),
            keys in vec(KEY, 10),
        ) {
            let mut index = RangeIndex::default();
            let mut ranges: Vec<_> = (0_u64..).zip(ranges).collect();
            ranges.iter().for_each(|(id, range)| index.insert(range, *id));
            while !ranges.is_empty() {
                for key in &keys {
                    let mut found: Vec<_> = index.containing(key).collect();
                    found.sort_unstable();
                    let expected = ranges.iter().filter(|(_, range)| range.contains(key));
                    prop_assert_eq!(found, expected.map(|(id, _)| *id).collect::<Vec<_>>());
                }
                let (id, range) = ranges.remove(ranges.len() / 2);
                prop_assert!(index.remove(&range, id).is_some());
            }
            prop_assert!(index.stems.is_empty());
        }
    }
}
