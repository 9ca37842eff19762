//! [`TypeCheck`]: refuses a handle whose types are not those of its state.

use std::sync::{Arc, Mutex};

use rivven_types::{codes, internal::lock};

use crate::{error::StateError, pin::Shapes};

/// Number of programs whose types a handle remembers, besides its own. Two run during an upgrade.
const MAX_CHECKED: usize = 3;

/// Half of a handle's types: commands with their answers, or queries with their replies. The halves are checked
/// separately, so a program that only reads need not have the right command type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Half {
    Commands,
    Queries,
}

/// Checks that a handle has the same message types as the nodes, and remembers a successful check. A mismatch is not
/// remembered, because the next deployment may fix it.
pub(super) struct TypeCheck {
    own: Arc<Shapes>,
    passed: Mutex<Passed>,
}

#[derive(Default)]
struct Passed {
    commands: Checked,
    queries: Checked,
}

impl Passed {
    const fn of(&mut self, half: Half) -> &mut Checked {
        match half {
            Half::Commands => &mut self.commands,
            Half::Queries => &mut self.queries,
        }
    }
}

#[derive(Default)]
struct Checked {
    /// Whether the last check has passed, and no call has failed since.
    is_current: bool,
    /// Hashes of the other types that have passed, the latest first.
    hashes: Vec<u64>,
}

impl TypeCheck {
    pub(super) fn new(own: Arc<Shapes>) -> Self {
        Self {
            own,
            passed: Mutex::default(),
        }
    }

    /// Returns the hash of the handle's types, which the handle sends to a node for the type check. `half` says whether
    /// the types of commands or of queries are to be checked. Returns `None` if those types have already passed the
    /// check.
    pub(super) fn question(&self, half: Half) -> Option<u64> {
        let has_passed = lock(&self.passed).of(half).is_current;
        (!has_passed).then_some(self.own.messages_hash)
    }

    /// Hashes of the types with which the handle can work.
    pub(super) fn checked(&self, half: Half) -> Vec<u64> {
        let mut hashes = lock(&self.passed).of(half).hashes.clone();
        hashes.push(self.own.messages_hash);
        hashes
    }

    /// Makes the next call check the types again, since a deployment may have changed them.
    pub(super) fn doubt(&self, half: Half) {
        lock(&self.passed).of(half).is_current = false;
    }

    /// Checks that the handle's types match the types that a node has reported for the state `name`. `theirs` holds the
    /// node's types. It is `None` if the node has already found that both sides have the same types.
    pub(super) fn judge(&self, name: &str, half: Half, theirs: Option<&Shapes>) -> Result<(), StateError> {
        let difference = |half| theirs.and_then(|theirs| self.difference(half, theirs));
        let mut passed = lock(&self.passed);
        for half in [Half::Commands, Half::Queries] {
            let checked = passed.of(half);
            checked.is_current = difference(half).is_none();
            let hash = theirs.map(|theirs| theirs.messages_hash);
            if let Some(hash) = hash.filter(|hash| checked.is_current && !checked.hashes.contains(hash)) {
                checked.hashes.insert(0, hash);
                checked.hashes.truncate(MAX_CHECKED);
            }
        }
        let Some(what) = difference(half) else {
            return Ok(());
        };
        // A node that cannot decode a query returns `QueryFailed`. Report a wrong `Query` type with the same code.
        let code = if what == "Query" {
            codes::QUERY_FAILED
        } else {
            codes::STATE_ENCODING
        };
        let cause = format!(
            "this handle has another type of `{what}` than the nodes; check the name of the state, and use their types"
        );
        Err(StateError::new(code, name, cause))
    }

    /// Returns the name of a message type that differs between this handle and the node's types `theirs`. `half`
    /// selects the types to compare: commands and answers, or queries and replies.
    fn difference(&self, half: Half, theirs: &Shapes) -> Option<&'static str> {
        let own = &*self.own;
        match half {
            // The command type may change between versions of a state, so compare it only if both sides have the same
            // version. The types of answers, queries and replies must stay compatible across versions, so always
            // compare them.
            Half::Commands if own.version == theirs.version && own.command.contradicts(&theirs.command) => {
                Some("Command")
            }
            Half::Commands => own.answer.contradicts(&theirs.answer).then_some("Answer"),
            Half::Queries if own.query.contradicts(&theirs.query) => Some("Query"),
            Half::Queries => own.reply.contradicts(&theirs.reply).then_some("Reply"),
        }
    }
}
