//! Calls that the handler of one shard makes to the owner of another.
//!
//! Each method of a set has a handler for each [`Priority`]. The node's router has the one that all callers reach.
//! Routers that no network reaches have the others. Only this module calls them.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use rivven_cluster_client::owner::{MAX_CALLING_SHARDS, NestedCall, NestedRequest, ShardId, called_by};
use rivven_cluster_metadata::published::Published;
use rivven_cluster_runtime::StartError;
use rivven_partition::TopicName;
use rivven_transport::{CallError, Caller, MethodSpec, Outcome, Rejection, Router};
use rivven_transport_rpc::internal::failures;
use rivven_types::{Explain as _, Explanation, codes, internal::lock};

use crate::{
    priority::Priority,
    status::{ServedMethod, ShardService},
};

/// Passes nested calls on to their methods on this node.
#[derive(Debug)]
pub(super) struct NestedCalls {
    /// Router of the node.
    pub(super) router: Router,
    /// Handlers of the calls with higher priorities.
    pub(super) inner_routers: [(Priority, Router); 2],
    pub(super) service: Arc<ShardService>,
    published: Arc<Published>,
}

impl NestedCalls {
    pub(super) fn new(router: &Router, published: &Arc<Published>) -> Arc<Self> {
        Arc::new(Self {
            router: router.clone(),
            inner_routers: [Priority::Awaited, Priority::Last]
                .map(|priority| (priority, router.with_own_handlers())),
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

    /// Notes that `set` serves the method `spec`.
    pub(super) fn claim(&self, set: &TopicName, spec: MethodSpec) -> Result<(), StartError> {
        let mut methods = lock(&self.service.methods);
        let key = (spec.id, spec.name.to_owned());
        let holder = match methods.get(&key) {
            Some(served) => (served.set != *set).then(|| format!("is served in the set {}", served.set)),
            None if self.router.serves(&spec) => Some("is served by the router of the node".to_owned()),
            None => self
                .router
                .conflict(&spec)
                .map(|other| format!("cannot be told from {other}")),
        };
        if let Some(holder) = holder {
            let name = spec.name;
            let message =
                format!("shards {set}: the method {name} {holder}; give each set methods of its own");
            return Err(StartError::InvalidService { message });
        }
        let set = set.clone();
        methods.insert(key, ServedMethod { set, spec });
        Ok(())
    }

    /// Priority of a call that handlers or `lose` of the shards `from` wait for.
    pub(crate) fn priority(&self, from: &[ShardId]) -> Priority {
        let nearest = from.iter().rev().take(MAX_CALLING_SHARDS);
        let priorities = nearest.map(|shard| self.priority_of(*shard));
        priorities.max().unwrap_or(Priority::Ordinary)
    }

    fn priority_of(&self, from: ShardId) -> Priority {
        if let Some(priority) = lock(&self.service.closing).get(&from) {
            return *priority;
        }
        let (set, number) = from;
        let successor = self
            .published
            .read(|state| state.map().topic_of(set)?.partition(number)?.hand_over_to());
        match successor {
            Some(_) => Priority::Awaited,
            None => Priority::Ordinary,
        }
    }
}

/// Runs the method of a nested call, which is admitted like any other call.
async fn pass_on(
    calls: Weak<NestedCalls>,
    caller: Caller,
    NestedRequest {
        from,
        id,
        name,
        request,
        shape,
        outer,
    }: NestedRequest,
) -> Result<Bytes, Rejection> {
    let unknown = || {
        Explanation::new(
            codes::UNKNOWN_METHOD,
            format!("no set of shards on this node serves {name:?}"),
        )
    };
    let calls = calls.upgrade().ok_or_else(unknown)?;
    let key = (id, name.clone());
    let method = lock(&calls.service.methods).get(&key).map(|method| method.spec);
    let method = MethodSpec {
        shape,
        ..method.ok_or_else(unknown)?
    };
    let from = [outer, vec![from]].concat();
    let priority = calls.priority(&from);
    let inner = calls.inner_routers.iter().find(|(served, _)| *served == priority);
    let router = inner.map_or(&calls.router, |(_, router)| router);
    let answer = called_by(from, router.call_here(caller, method, request)).await;
    answer.map_err(|error| match failures::for_program(error) {
        CallError::Rejected(rejection) => rejection,
        error if error.outcome() == Outcome::NotDone => error.explain().into(),
        error => Rejection::maybe_executed(error),
    })
}
