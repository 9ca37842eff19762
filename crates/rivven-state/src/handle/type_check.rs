//! [`TypeCheck`]: refuses a handle whose types are not those of its state.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use rivven_transport_rpc::internal::lock;
use tokio::time::Instant;

use crate::{
    error::{StateError, StateErrorKind},
    pin::Shapes,
};

/// Time after which a handle asks again, if a node did not know the question. That node may only have been starting.
const UNCHECKED_TIME: Duration = Duration::from_secs(10);

/// Half of the types of a handle. A program that only reads need not have the type of the commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Half {
    Commands,
    Queries,
}

/// Result of comparing the types of a handle with those of a node. A difference is never remembered, because the next
/// deployment may mend it.
pub(super) struct TypeCheck {
    own: Arc<Shapes>,
    passed: Mutex<Passed>,
}

#[derive(Default)]
struct Passed {
    commands: bool,
    queries: bool,
    unchecked_until: Option<Instant>,
}

impl TypeCheck {
    pub(super) fn new(own: Arc<Shapes>) -> Self {
        Self {
            own,
            passed: Mutex::default(),
        }
    }

    /// Hash to ask a node with, if `half` has yet to be checked.
    pub(super) fn question(&self, half: Half) -> Option<u64> {
        let passed = lock(&self.passed);
        let has_passed = match half {
            Half::Commands => passed.commands,
            Half::Queries => passed.queries,
        };
        let is_due = || passed.unchecked_until.is_none_or(|until| until <= Instant::now());
        (!has_passed && is_due()).then_some(self.own.messages_hash)
    }

    /// Postpones the check, because the node does not know the call `Describe`.
    pub(super) fn skip(&self) {
        lock(&self.passed).unchecked_until = Some(Instant::now() + UNCHECKED_TIME);
    }

    /// Compares with the shapes of the state `name`; `None` stands for the same.
    pub(super) fn judge(&self, name: &str, half: Half, theirs: Option<&Shapes>) -> Result<(), StateError> {
        let difference = |half| theirs.and_then(|theirs| self.difference(half, theirs));
        let mut passed = lock(&self.passed);
        passed.commands = difference(Half::Commands).is_none();
        passed.queries = difference(Half::Queries).is_none();
        let Some(what) = difference(half) else {
            return Ok(());
        };
        // A node that cannot decode a query fails with the same code.
        let kind = if what == "Query" {
            StateErrorKind::QueryFailed
        } else {
            StateErrorKind::Encoding
        };
        let cause = format!(
            "this handle has another type of `{what}` than the nodes; check the name of the state, and use their types"
        );
        Err(StateError::new(kind, name, cause))
    }

    /// Name of a type in `half` that differs.
    fn difference(&self, half: Half, theirs: &Shapes) -> Option<&'static str> {
        let own = &*self.own;
        match half {
            // Only commands may differ between versions.
            Half::Commands if own.version == theirs.version && own.command.contradicts(&theirs.command) => {
                Some("Command")
            }
            Half::Commands => own.answer.contradicts(&theirs.answer).then_some("Answer"),
            Half::Queries if own.query.contradicts(&theirs.query) => Some("Query"),
            Half::Queries => own.reply.contradicts(&theirs.reply).then_some("Reply"),
        }
    }
}
