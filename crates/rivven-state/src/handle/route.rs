//! [`Route`]: finds the node that a handle talks to, and repeats calls.

use std::{
    pin::pin,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use rivven_cluster::{
    Client, NodeId, WeakCluster,
    transport::{CallCtx, CallError, Method, TaskGroup},
};
use rivven_types::internal::Backoff;
use tokio::time::{Instant, sleep};

use crate::{
    error::StateError,
    wire::{Locate, Request},
};

/// Pauses between attempts.
const PAUSES: Backoff = Backoff::new(Duration::from_millis(5), Duration::from_millis(200));

/// Time that an attempt needs to end with a cause, and not at the deadline.
const MIN_ATTEMPT: Duration = Duration::from_millis(200);

/// Pauses after which a client that waits for an answer checks whether its node still is the one to ask.
const CHECKS: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(2));

enum Via {
    Node(WeakCluster),
    /// With the node that it talks to; 0 for none.
    Client(Client, AtomicU64),
}

pub(super) struct Route {
    pub(super) name: String,
    via: Via,
}

impl Route {
    pub(super) fn of_node(name: &str, node: WeakCluster) -> Self {
        Self {
            name: name.to_owned(),
            via: Via::Node(node),
        }
    }

    pub(super) fn of_client(name: &str, client: Client) -> Self {
        Self {
            name: name.to_owned(),
            via: Via::Client(client, AtomicU64::new(0)),
        }
    }

    pub(super) fn tasks(&self) -> TaskGroup {
        match &self.via {
            Via::Node(node) => node.tasks(),
            Via::Client(..) => TaskGroup::current(),
        }
    }

    pub(super) fn request<B>(&self, body: B) -> Request<B> {
        Request {
            name: self.name.clone(),
            is_relayed: false,
            body,
        }
    }

    /// Repeats a call until it succeeds, fails for good, or its time is up; `failed` learns of each failure. Returns the
    /// answer, and whether an earlier attempt may have had an effect.
    pub(super) async fn call<M, R>(
        &self,
        request: &M::Request,
        deadline: Instant,
        failed: impl Fn(&StateError),
    ) -> Result<(R, bool), StateError>
    where
        M: Method<Response = Result<R, StateError>>,
    {
        let mut pauses = PAUSES;
        let mut may_have_acted = false;
        loop {
            let error = match self.attempt::<M>(request, deadline).await.flatten() {
                Ok(answer) => return Ok((answer, may_have_acted)),
                Err(error) => error.or_acted(may_have_acted),
            };
            may_have_acted = error.may_have_acted();
            failed(&error);
            if let Via::Client(_, node) = &self.via {
                node.store(0, Ordering::Relaxed);
            }
            let pause = pauses.advance();
            if !error.is_passing() || Instant::now() + pause + MIN_ATTEMPT > deadline {
                return Err(error);
            }
            sleep(pause).await;
        }
    }

    async fn attempt<M: Method>(
        &self,
        request: &M::Request,
        deadline: Instant,
    ) -> Result<M::Response, StateError> {
        let ctx = CallCtx::until(deadline);
        let failed = |error| StateError::of_call(&self.name, &error);
        let (client, chosen) = match &self.via {
            Via::Client(client, chosen) => (client, chosen),
            Via::Node(node) => {
                return node
                    .call::<M>(node.me().node, request, ctx)
                    .await
                    .map_err(|error| match error {
                        CallError::NotSent { cause } => StateError::new("not-running", &self.name, cause),
                        other => failed(other),
                    });
            }
        };
        let locate = async || -> Result<NodeId, CallError> {
            let node = client.call_any::<Locate>(&(), ctx).await?;
            chosen.store(node, Ordering::Relaxed);
            Ok(node)
        };
        let node = match chosen.load(Ordering::Relaxed) {
            0 => locate().await.map_err(|error| failed(error).not_done())?,
            node => node,
        };
        let replaced = async {
            let mut checks = CHECKS;
            loop {
                sleep(checks.advance()).await;
                if chosen.load(Ordering::Relaxed) != node || locate().await.is_ok_and(|now| now != node) {
                    return StateError::unavailable(&self.name, format!("node {node} does not answer"))
                        .or_acted(true);
                }
            }
        };
        tokio::select! {
            biased;
            answer = pin!(client.call::<M>(node, request, ctx)) => answer.map_err(failed),
            error = replaced => Err(error),
        }
    }
}
