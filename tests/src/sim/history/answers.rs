//! Interpretation of answers: the contents of keys that they imply.

use rivven_raft::keys::{KvOpResult, KvResponse};

use super::{Request, Seen};
use crate::sim::{
    clients::read_in,
    linear::{Content, Key},
    oracle::Version,
};

/// Revision of the change, observed contents, and whether the change was applied.
pub(super) type Interpretation = (Option<u64>, Vec<(Key, Seen)>, bool);

/// Contents that an answer implies for the time when the change took effect. Returns an error for an invalid answer.
pub(super) fn interpret(request: &Request, response: &KvResponse) -> Result<Interpretation, String> {
    let interpretation = match (*request, response) {
        (
            Request::Put { key, .. },
            KvResponse::Written {
                revision, previous, ..
            },
        )
        | (Request::Delete { key }, KvResponse::Deleted { revision, previous }) => {
            Some((Some(*revision), vec![before(key, *previous)], true))
        }
        (Request::Cas { key, expected, .. }, _) => interpret_cas(key, expected, response),
        (Request::Txn { keys, expected, .. }, KvResponse::Txn { .. }) => {
            interpret_txn(keys, expected, response)
        }
        (
            Request::Once { .. },
            KvResponse::Written {
                revision,
                previous: None,
                ..
            },
        ) => Some((Some(*revision), Vec::new(), true)),
        _ => None,
    };
    interpretation.ok_or_else(|| format!("{request:?} was answered with {}", brief(response)))
}

/// Observation that follows from the previous revision of a key.
const fn before(key: Key, previous: Option<u64>) -> (Key, Seen) {
    match previous {
        None => (key, Seen::Exactly(None)),
        Some(revision) => (key, Seen::Revision(revision, None)),
    }
}

fn content_of(seen: Version) -> Content {
    seen.map(|(value, _)| value)
}

fn revision_of(seen: Version) -> Option<u64> {
    seen.map(|(_, revision)| revision)
}

fn interpret_cas(key: Key, expected: Version, response: &KvResponse) -> Option<Interpretation> {
    match response {
        KvResponse::Written {
            revision, previous, ..
        }
        | KvResponse::Deleted { revision, previous } => {
            let seen = Seen::Exactly(content_of(expected));
            (*previous == revision_of(expected)).then_some((Some(*revision), vec![(key, seen)], true))
        }
        KvResponse::Conflict { current } => {
            let seen = match current {
                None => Seen::Exactly(None),
                Some(revision) => Seen::Revision(*revision, content_of(expected)),
            };
            (*current != revision_of(expected)).then_some((None, vec![(key, seen)], false))
        }
        _ => None,
    }
}

fn interpret_txn(keys: [Key; 2], expected: Version, response: &KvResponse) -> Option<Interpretation> {
    let KvResponse::Txn {
        revision,
        succeeded,
        results,
    } = response
    else {
        return None;
    };
    if !succeeded {
        let seen = |result| Seen::Exactly(content_of(read_in(result)));
        let sees = keys.into_iter().zip(results.iter().map(seen)).collect();
        return Some((None, sees, false));
    }
    let [
        KvOpResult::Written { previous: first, .. },
        KvOpResult::Written { previous: second, .. },
    ] = results.as_slice()
    else {
        return None;
    };
    let seen = Seen::Exactly(content_of(expected));
    let [of_first, of_second] = keys;
    let sees = vec![(of_first, seen), before(of_second, *second)];
    (*first == revision_of(expected)).then_some((Some(*revision), sees, true))
}

/// Short form of an answer, without the bytes of values.
pub(super) fn brief(response: &KvResponse) -> String {
    match response {
        KvResponse::Txn {
            revision,
            succeeded,
            results,
        } => {
            let seen: Vec<_> = results.iter().map(read_in).collect();
            format!("txn at {revision}, succeeded {succeeded}, {seen:?}")
        }
        other => format!("{other:?}"),
    }
}
