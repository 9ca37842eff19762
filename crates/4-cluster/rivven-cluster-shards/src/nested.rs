//! Calls that the handler of one shard makes to the owner of another.
//!
//! Each method of a set has two handlers. The node's router has the one that all callers reach. A router that no network
//! reaches has the other one, whose calls are [`Priority::Awaited`]. Only this module calls that router.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use rivven_cluster_client::owner::{NestedCall, ShardId};
use rivven_cluster_metadata::published::Published;
use rivven_transport::{CallError, Caller, Outcome, Rejection, Router};
use rivven_transport_rpc::internal::failures;
use rivven_types::{Explain as _, Explanation, codes, internal::lock};

use crate::status::ShardService;

/// Claim of a call on a shard that moves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Priority {
    /// The call goes to the next owner.
    Ordinary,
    /// The call comes from the handler of a shard that moves too, and waits for it. The shard must admit it.
    Awaited,
}

/// Passes nested calls on to their methods on this node.
#[derive(Debug)]
pub(super) struct NestedCalls {
    /// Router of the node.
    pub(super) router: Router,
    /// Handlers of the calls with [`Priority::Awaited`].
    pub(super) awaited: Router,
    pub(super) service: Arc<ShardService>,
    published: Arc<Published>,
}

impl NestedCalls {
    pub(super) fn new(router: &Router, published: &Arc<Published>) -> Arc<Self> {
        Arc::new(Self {
            router: router.clone(),
            awaited: router.with_own_handlers(),
            service: Arc::default(),
            published: Arc::clone(published),
        })
    }

    /// Answers nested calls, as long as `self` exists.
    pub(super) fn serve(self: &Arc<Self>) {
        let weak = Arc::downgrade(self);
        self.router.register::<NestedCall, _, _>(move |caller, request| {
            pass_on(Weak::clone(&weak), caller, request)
        });
    }

    fn is_moving(&self, (set, number): ShardId) -> bool {
        let successor = self
            .published
            .read(|state| state.map().topic_of(set)?.partition(number)?.hand_over_to());
        successor.is_some()
    }
}

/// Runs the method of a nested call, which is admitted like any other call.
async fn pass_on(
    calls: Weak<NestedCalls>,
    caller: Caller,
    (from, id, name, request): (ShardId, u16, String, Bytes),
) -> Result<Bytes, Rejection> {
    let unknown = || {
        Explanation::new(
            codes::UNKNOWN_METHOD,
            format!("no set of shards on this node serves {name:?}"),
        )
    };
    let calls = calls.upgrade().ok_or_else(unknown)?;
    let method = lock(&calls.service.methods).get(&id).map(|method| method.spec);
    let method = method.filter(|method| method.name == name).ok_or_else(unknown)?;
    let router = match calls.is_moving(from) {
        true => &calls.awaited,
        false => &calls.router,
    };
    let answer = router.call_here(caller, method, request).await;
    answer.map_err(|error| match failures::for_program(error) {
        CallError::Rejected(rejection) => rejection,
        error if error.outcome() == Outcome::NotDone => error.explain().into(),
        error => Rejection::maybe_executed(error),
    })
}
