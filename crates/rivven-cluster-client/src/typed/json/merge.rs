//! Carries the unknown fields of a stored value over to its next version.
//!
//! The merge compares three texts: the *stored* one, the *known* one that the type writes for it, and the *new* one. A
//! member that is stored but not known is a candidate. It may be unknown to the type, but it may also be an `alias`, or
//! be left out by `skip_serializing_if`. Serde does not tell, least of all under `flatten` or `tag`. So a *probe* asks the
//! type: it reads the new text with nonsense in the place of the candidates. If the result is the same as without them,
//! the type ignores them, and they are kept.

use std::{collections::BTreeSet, ops::Range};

use bytes::Bytes;

use super::{
    align::align,
    tree::{Node, hash_of},
};

/// Maximum number of probes in one merge. One is enough unless the type reads members that it does not write.
const MAX_PROBES: usize = 256;

/// Value that a type either refuses, or shows when it is written again.
const NONSENSE: &str = r#"[{"":[]},0.5]"#;

/// Reads a text as the type, and writes it again.
pub(super) type Rewrite = fn(&[u8]) -> Option<Vec<u8>>;

/// Returns `new` with the parts of `stored` that the type does not know.
pub(super) fn merge(stored: &[u8], known: &[u8], new: &[u8], rewrite: Rewrite) -> Result<Bytes, String> {
    let parse = |json| Node::parse(json).ok_or("its stored JSON is not valid UTF-8");
    let stored = parse(stored)?;
    let known = parse(known)?;
    let tree = parse(new)?;
    let mut search = Search {
        new,
        rewrite,
        expected: None,
        probes: 0,
        grafts: Vec::new(),
        rejected: BTreeSet::new(),
    };
    // A rejected member can have unknown fields of its own, which the next round finds.
    loop {
        search.grafts.clear();
        search.compare(&stored, &known, &tree, 0);
        search.grafts.sort_by_key(|graft| graft.place.start);
        let kinds = BTreeSet::from_iter(search.grafts.iter().map(|graft| graft.kind));
        let rejected = search.rejected.len();
        search.reject_among(&Vec::from_iter(kinds))?;
        if search.rejected.len() == rejected {
            break;
        }
    }
    let merged = search.splice(|graft| Some(graft.text));
    if merged != new && rewrite(&merged).is_none() {
        return Err("it cannot be read again together with the unknown fields of the stored value".into());
    }
    Ok(merged.into_boxed_slice().into())
}

/// Part of the stored text that may go into the new one.
struct Graft<'n> {
    /// Bytes of the new text that it replaces. For a member, that is the empty range before a closing brace.
    place: Range<usize>,
    /// Name of a member; `None` for a number.
    name: Option<&'n str>,
    text: &'n str,
    /// Text in a probe.
    probe: &'n str,
    /// Equal for grafts that are accepted or rejected together, such as one field in all elements of an array.
    kind: u64,
}

struct Search<'n> {
    new: &'n [u8],
    rewrite: Rewrite,
    /// Result that a probe must have; computed for the first probe.
    expected: Option<Expected>,
    probes: usize,
    grafts: Vec<Graft<'n>>,
    /// Kinds of grafts that change what the type reads.
    rejected: BTreeSet<u64>,
}

#[derive(Clone, Copy)]
enum Expected {
    Hash(u64),
    /// The type reads the same text differently each time, for example with the time of day as a default.
    Anything,
}

impl<'n> Search<'n> {
    /// Collects the grafts for one value. `context` is a hash of the depth and the name of its place.
    fn compare(&mut self, stored: &'n Node<'n>, known: &Node<'_>, new: &Node<'_>, context: u64) {
        if stored.hash == known.hash {
            return;
        }
        if stored.is_object() && new.is_object() {
            self.compare_objects(stored, known, new, context);
        } else if stored.is_array() && new.is_array() {
            self.compare_arrays(stored, known, new, context);
        } else if stored.is_number() && new.is_number() && known.text == new.text {
            // The type has rounded the number, and the program has left it alone.
            self.add(Graft {
                place: self.place_of(new),
                name: None,
                text: stored.text,
                probe: stored.text,
                kind: hash_of(context),
            });
        }
    }

    fn compare_arrays(&mut self, stored: &'n Node<'n>, known: &Node<'_>, new: &Node<'_>, context: u64) {
        // A set is written in another order than it was stored in.
        let origins = align(&stored.elements, &known.elements);
        for (new, was) in new.elements.iter().zip(align(&known.elements, &new.elements)) {
            let index = was.and_then(|was| known.elements.element_offset(was));
            let origin = index.and_then(|index| *origins.get(index)?);
            if let Some((stored, known)) = origin.zip(was) {
                self.compare(stored, known, new, hash_of(context));
            }
        }
    }

    fn compare_objects(&mut self, stored: &'n Node<'n>, known: &Node<'_>, new: &Node<'_>, context: u64) {
        let nothing = Node::default();
        let siblings = hash_of(Vec::from_iter(new.members.keys()));
        let brace = self.place_of(new).end - 1;
        for (name, member) in &stored.members {
            // The names of a map's entries are data, so the context of deeper values leaves them out.
            let inner = match member.is_number() {
                true => hash_of((context, name)),
                false => hash_of(context),
            };
            let was = known.members.get(name);
            if let Some(now) = new.members.get(name) {
                self.compare(member, was.unwrap_or(&nothing), now, inner);
                continue;
            }
            if was.is_some() {
                continue;
            }
            let kind = hash_of((context, name, siblings));
            let graft = |probe, kind| Graft {
                place: brace..brace,
                name: Some(name),
                text: member.text,
                probe,
                kind,
            };
            if !self.rejected.contains(&kind) {
                self.add(graft(NONSENSE, kind));
            } else if let Some((name, was)) = renamed(member, stored, known) {
                self.compare(member, was, new.members.get(name).unwrap_or(&nothing), inner);
            } else if !member.members.is_empty() {
                // The type leaves out a struct that looks empty to it.
                self.add(graft(member.text, hash_of(kind)));
            }
        }
    }

    fn add(&mut self, graft: Graft<'n>) {
        if !self.rejected.contains(&graft.kind) {
            self.grafts.push(graft);
        }
    }

    fn place_of(&self, new: &Node<'_>) -> Range<usize> {
        let start = new.text.as_ptr().addr() - self.new.as_ptr().addr();
        start..start + new.text.len()
    }

    /// Finds by bisection those of the sorted `kinds` that change what the type reads.
    fn reject_among(&mut self, kinds: &[u64]) -> Result<(), String> {
        if kinds.is_empty() || self.is_ignored(kinds)? {
            return Ok(());
        }
        if let [kind] = kinds {
            self.rejected.insert(*kind);
            return Ok(());
        }
        let (first, second) = kinds.split_at(kinds.len() / 2);
        self.reject_among(first)?;
        self.reject_among(second)
    }

    fn is_ignored(&mut self, kinds: &[u64]) -> Result<bool, String> {
        self.probes += 1;
        if self.probes > MAX_PROBES {
            return Err(format!(
                "the type reads so many stored fields without writing them that {MAX_PROBES} attempts, a fixed \
                 limit, do not tell them from unknown fields; replace the value with `put`"
            ));
        }
        let probe = self.splice(|graft| kinds.binary_search(&graft.kind).is_ok().then_some(graft.probe));
        let Some(hash) = self.hash_as_read(&probe) else {
            return Ok(false);
        };
        Ok(match self.expected() {
            Expected::Hash(expected) => hash == expected,
            Expected::Anything => true,
        })
    }

    fn expected(&mut self) -> Expected {
        let expected = self
            .expected
            .unwrap_or_else(|| match self.hash_as_read(self.new) {
                Some(hash) if self.hash_as_read(self.new) == Some(hash) => Expected::Hash(hash),
                _ => Expected::Anything,
            });
        *self.expected.insert(expected)
    }

    fn hash_as_read(&self, json: &[u8]) -> Option<u64> {
        let rewritten = (self.rewrite)(json)?;
        Some(Node::parse(&rewritten)?.unordered_hash)
    }

    /// The new text with each graft for which `text_of` has a text.
    fn splice(&self, text_of: impl Fn(&Graft<'n>) -> Option<&'n str>) -> Vec<u8> {
        let mut json = Vec::with_capacity(self.new.len());
        let mut copied = 0;
        for graft in &self.grafts {
            let Some(text) = text_of(graft) else { continue };
            json.extend_from_slice(self.new.get(copied..graft.place.start).unwrap_or_default());
            copied = graft.place.end;
            if let Some(name) = graft.name {
                if json.last() != Some(&b'{') {
                    json.push(b',');
                }
                // Writing a string to memory cannot fail.
                let _ = serde_json::to_writer(&mut json, name);
                json.push(b':');
            }
            json.extend_from_slice(text.as_bytes());
        }
        json.extend_from_slice(self.new.get(copied..).unwrap_or_default());
        json
    }
}

/// The member of `known` for which `member` of `stored` is an alias: the most similar one that `stored` lacks.
fn renamed<'k>(
    member: &Node<'_>,
    stored: &Node<'_>,
    known: &'k Node<'k>,
) -> Option<(&'k String, &'k Node<'k>)> {
    let similarity = |other: &Node<'_>| {
        let names = other
            .members
            .keys()
            .filter(|name| member.members.contains_key(*name));
        let has_same_length = !member.elements.is_empty() && other.elements.len() == member.elements.len();
        names.count() + usize::from(has_same_length)
    };
    if member.members.is_empty() && member.elements.is_empty() {
        return None;
    }
    let added = known
        .members
        .iter()
        .filter(|(name, _)| !stored.members.contains_key(*name));
    let similar = added.filter(|(_, other)| similarity(other) > 0);
    similar.max_by_key(|(_, other)| similarity(other))
}
