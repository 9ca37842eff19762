//! [`CallChain`]: tells the calls that a handler makes from the outermost ones.

use crate::method::{MethodSpec, header::runs_program};

tokio::task_local! {
    /// Chain of the running handler. It grants nothing: the calls of a task without it only count as outermost ones.
    static CURRENT: CallChain;
}

/// Position of a handler in a chain of calls.
///
/// The calls of a handler get permits that the calls which wait for it cannot take. So calls that call back do not
/// deadlock. Each handler of a program runs in its chain by itself. Use this type only to carry the chain into a task that
/// the handler spawns and awaits: take [`Self::current`] in the handler, and wrap the task in [`Self::scope`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CallChain {
    /// Number of calls between nodes that wait for the handler.
    pub(crate) depth: u8,
    /// Key of the handler's call. Its own calls count against this key, unless they have one themselves.
    pub(crate) key: Option<u32>,
}

impl CallChain {
    /// Chain of the running handler. Outside a handler, the chain of an outermost caller.
    #[must_use]
    pub fn current() -> Self {
        CURRENT.try_with(|chain| *chain).unwrap_or_default()
    }

    /// Same chain, for calls about the key with this [hash](MethodSpec::key).
    #[doc(hidden)]
    #[must_use]
    pub const fn with_key(mut self, key: u32) -> Self {
        self.key = Some(key);
        self
    }

    /// Runs `work` as part of this chain.
    pub fn scope<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(self, work)
    }

    /// Like [`Self::scope`], for one step of a future.
    pub(crate) fn enter<T>(self, step: impl FnOnce() -> T) -> T {
        CURRENT.sync_scope(self, step)
    }

    /// Makes the call `spec` part of the current chain, if it is the call of a program.
    pub(crate) fn join(spec: &mut MethodSpec) {
        if runs_program(spec.id) {
            let chain = Self::current();
            spec.depth = spec.depth.max(chain.depth);
            spec.key = spec.key.or(chain.key);
        }
    }
}
