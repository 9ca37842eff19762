//! Key ranges.

use serde::{Deserialize, Serialize};

/// Prefix of the keys that a cluster uses itself, such as those of locks and consumer groups.
pub(crate) const OWN_KEYS: &str = "rivven/";

/// Range of keys with an inclusive start and an exclusive end, in the order of their UTF-8 bytes.
///
/// ```
/// use rivven_kv::KeyRange;
///
/// assert!(KeyRange::prefix("jobs/").contains("jobs/7"));
/// assert!(!KeyRange::from_to("a", "c").contains("c"));
/// assert!(KeyRange::all().contains("anything"));
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct KeyRange {
    start: String,
    end: Option<String>,
}

impl KeyRange {
    /// Creates a range of all keys.
    #[must_use]
    pub const fn all() -> Self {
        Self {
            start: String::new(),
            end: None,
        }
    }

    /// Creates a range of all keys with this prefix. An empty prefix means all keys.
    pub fn prefix(prefix: impl Into<String>) -> Self {
        let start = prefix.into();
        let end = after_prefix(&start);
        Self { start, end }
    }

    /// Creates a range from `start` (inclusive) to `end` (exclusive).
    pub fn from_to(start: impl Into<String>, end: impl Into<String>) -> Self {
        let start = start.into();
        let end = Some(end.into());
        Self { start, end }
    }

    /// Creates a range from `start` (inclusive) without an end.
    pub fn starting_at(start: impl Into<String>) -> Self {
        let start = start.into();
        let end = None;
        Self { start, end }
    }

    /// Creates a range of a single key.
    pub fn key(key: impl Into<String>) -> Self {
        let start = key.into();
        // No other text sorts between `start` and `start` followed by a zero character.
        let end = Some(format!("{start}\0"));
        Self { start, end }
    }

    /// Inclusive start of the range.
    #[must_use]
    pub fn start(&self) -> &str {
        &self.start
    }

    /// Exclusive end of the range; `None` if it is unbounded.
    #[must_use]
    pub fn end(&self) -> Option<&str> {
        self.end.as_deref()
    }

    /// Whether `key` is in the range.
    #[must_use]
    pub fn contains(&self, key: &str) -> bool {
        self.start.as_str() <= key && !self.is_before(key)
    }

    /// Whether all keys of this range are in `outer`.
    #[must_use]
    pub fn is_within(&self, outer: &Self) -> bool {
        let ends_before = match (&self.end, &outer.end) {
            (_, None) => true,
            (Some(end), Some(outer)) => end <= outer,
            (None, Some(_)) => false,
        };
        outer.start <= self.start && ends_before
    }

    /// Returns the part of the range after `key`, for example after the last key of a page.
    #[must_use]
    pub fn after(&self, key: &str) -> Self {
        Self {
            start: format!("{key}\0").max(self.start.clone()),
            end: self.end.clone(),
        }
    }

    /// Parts of the range that a cluster deletes, in order. They have the cluster's own keys, below `rivven/`, only if the
    /// whole range lies there.
    ///
    /// ```
    /// use rivven_kv::KeyRange;
    ///
    /// let parts = KeyRange::prefix("r").deletable_parts();
    /// assert_eq!(parts, [KeyRange::from_to("r", "rivven/"), KeyRange::from_to("rivven0", "s")]);
    /// ```
    #[must_use]
    pub fn deletable_parts(&self) -> Vec<Self> {
        let own = Self::prefix(OWN_KEYS);
        if self.is_within(&own) || self.is_before(OWN_KEYS) || own.is_before(&self.start) {
            return vec![self.clone()];
        }
        let before = (self.start < own.start).then(|| Self::from_to(&self.start, OWN_KEYS));
        let after = own.end.filter(|start| !self.is_before(start)).map(|start| Self {
            start,
            end: self.end.clone(),
        });
        before.into_iter().chain(after).collect()
    }

    /// Whether the whole range lies before `key`.
    pub(super) fn is_before(&self, key: &str) -> bool {
        self.end.as_deref().is_some_and(|end| end <= key)
    }
}

/// Returns the smallest text that sorts after every text with this prefix, if one exists.
fn after_prefix(prefix: &str) -> Option<String> {
    let mut text = prefix.to_owned();
    while let Some(last) = text.pop() {
        // Scalar values sort like their UTF-8 encoding. There are none between 0xD7FF and 0xE000
        // (surrogates).
        let next = match last {
            '\u{d7ff}' => Some('\u{e000}'),
            last => char::from_u32(u32::from(last) + 1),
        };
        if let Some(next) = next {
            text.push(next);
            return Some(text);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_prefix_ends_where_nothing_starts_with_it_any_more() {
        let check = |prefix: &str, end: Option<&str>| {
            assert_eq!(KeyRange::prefix(prefix).end(), end, "{prefix:?}");
        };
        check("", None);
        check("a", Some("b"));
        check("a\u{d7ff}", Some("a\u{e000}"));
        check("a\u{10ffff}", Some("b"));
        check("\u{10ffff}\u{10ffff}", None);
    }

    #[test]
    fn the_part_after_a_key_stays_within_the_range() {
        let range = KeyRange::prefix("b");
        assert_eq!(range.after("a"), range);
        assert_eq!(range.after("b1"), KeyRange::from_to("b1\0", "c"));
    }

    proptest! {
        #[test]
        fn a_deletion_has_the_own_keys_only_if_it_lies_among_them(
            start in "(r|rivven|rivven/|rivven0)?[a/z]?",
            end in proptest::option::of("(r|rivven|rivven/|rivven0)?[a/z]?"),
            key in "(r|rivven|rivven/|rivven0)?[a/z]?",
        ) {
            let range = KeyRange { start, end };
            let is_spared = key.starts_with(OWN_KEYS) && !range.is_within(&KeyRange::prefix(OWN_KEYS));
            let parts = range.deletable_parts();
            let count = parts.iter().filter(|part| part.contains(&key)).count();
            prop_assert_eq!(count, usize::from(range.contains(&key) && !is_spared));
        }

        #[test]
        fn ranges_hold_what_they_say(prefix in "\\PC{0,3}", key in "\\PC{0,5}", rest in "\\PC{0,2}") {
            let range = KeyRange::prefix(prefix.clone());
            prop_assert_eq!(range.contains(&key), key.starts_with(&prefix));
            let longer = format!("{prefix}{rest}");
            prop_assert!(range.contains(&longer));
            prop_assert_eq!(KeyRange::key(prefix.clone()).contains(&longer), rest.is_empty());
        }
    }
}
