//! [`Host`]: all replicas of a node, and the handlers of their calls.

mod relay;
mod report;

use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, Weak},
    time::Duration,
};

use futures_util::{
    FutureExt as _,
    future::{BoxFuture, join_all},
};
use rivven_cluster::{
    NodeId,
    raft::internal::GroupControl as _,
    services::{BackupPart, Service, ServiceBudget, ServiceReport},
    transport::{Caller, Method, Rejection, Router},
};
use rivven_cluster_runtime::{bootstrap::HostParts, status::Stage};
use tokio::time::timeout;

use self::relay::relay;
use crate::{
    error::StateError,
    local::Local,
    machine::Opener,
    replica::{Pace, Replica},
    wire::{
        AskAcknowledged, AskReport, FetchAnswers, Image, Locate, MayJoin, Propose, Query, SendImage,
        check_name,
    },
};

/// Time limit for the program to sync a state at shutdown, and to let go of it.
const SYNC_TIMEOUT: Duration = Duration::from_secs(10);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Time limit of the node for the hand-over of all states, and for closing them.
const STOP_TIME: Duration = Duration::from_secs(60);

pub(crate) struct Host {
    me: NodeId,
    node: Arc<HostParts>,
    replicas: BTreeMap<String, Arc<Replica>>,
}

impl fmt::Debug for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.replicas.keys()).finish()
    }
}

impl Host {
    pub(crate) fn start(node: HostParts, states: Vec<(String, Box<dyn Opener>)>) -> Arc<Self> {
        let pace = Arc::new(Pace::new(node.context.config.max_snapshot_rate));
        let node = Arc::new(node);
        let count = states.len();
        let replicas = states.into_iter().map(|(name, opener)| {
            let local = Local::new(name.clone(), opener.version(), &node, count);
            (name, Replica::start(local, opener, &pace))
        });
        let host = Arc::new(Self {
            me: node.context.local.node,
            replicas: replicas.collect(),
            node: Arc::clone(&node),
        });
        register(&node.router, &Arc::downgrade(&host));
        let raft = Arc::clone(&node.raft);
        let weak = Arc::downgrade(&host);
        let is_needed = move |member| weak.upgrade().is_some_and(|host| host.needs(member));
        node.tasks
            .spawn(async move { raft.started().await.delay_removals(Box::new(is_needed)) });
        host
    }

    /// Whether `member` runs and still votes in a group, which could lose its quorum or its data without it.
    fn needs(&self, member: NodeId) -> bool {
        self.replicas.values().any(|replica| {
            let votes = replica
                .group
                .raft()
                .is_some_and(|raft| raft.status().voters.contains(&member));
            votes && !replica.local.is_down(member)
        })
    }

    /// Replica for the request of a handle.
    fn replica(&self, name: &str) -> Result<Arc<Replica>, StateError> {
        check_name(name).map_err(|rule| StateError::new("state-unknown", "?", rule))?;
        let replica = self.replicas.get(name).cloned();
        replica.ok_or_else(|| {
            let me = self.me;
            let names = Vec::from_iter(self.replicas.keys());
            StateError::new(
                "state-unknown",
                name,
                format!("the program of node {me} runs only {names:?}"),
            )
        })
    }
}

fn register(router: &Router, host: &Weak<Host>) {
    serve::<Propose, _>(router, host, |host, caller, request| async move {
        match host.replica(&request.name) {
            Ok(replica) => replica.propose(request, caller.deadline).await,
            Err(error) => relay::<Propose, _, _>(&host.node, request, error, caller.deadline).await,
        }
    });
    serve::<Query, _>(router, host, |host, caller, request| async move {
        match host.replica(&request.name) {
            Ok(replica) => replica.query(request, caller.deadline).await,
            Err(error) => relay::<Query, _, _>(&host.node, request, error, caller.deadline).await,
        }
    });
    serve::<FetchAnswers, _>(router, host, |host, caller, request| async move {
        match host.replica(&request.name) {
            Ok(replica) => replica.answers(request, caller.deadline).await,
            Err(error) => relay::<FetchAnswers, _, _>(&host.node, request, error, caller.deadline).await,
        }
    });
    serve::<Locate, _>(router, host, |host, _, ()| async move { host.me });
    serve::<AskReport, _>(router, host, |host, _, (name, has_doubts)| async move {
        let replica = host.replicas.get(&name)?;
        if has_doubts {
            replica.group.doubt();
        }
        Some(replica.report().await)
    });
    serve::<AskAcknowledged, _>(router, host, |host, _, (name, generation)| async move {
        let acknowledged = &host.replicas.get(&name)?.local.acknowledged;
        Some(acknowledged.highest(generation).unwrap_or(u64::MAX))
    });
    serve::<MayJoin, _>(router, host, |host, caller, (name, generation)| async move {
        host.replicas
            .get(&name)?
            .group
            .admit(caller.peer.node, generation)
            .await
    });
    serve::<SendImage, _>(router, host, |host, caller, request| async move {
        let replica = host
            .replicas
            .get(&request.name)
            .ok_or("it does not run the state")?;
        Arc::clone(replica).send(caller.peer.node, request).await
    });
    let host = Weak::clone(host);
    router.register_transfer::<Image, _, _>(move |_, request, offered| {
        let replica = host
            .upgrade()
            .and_then(|host| host.replicas.get(&request.name).cloned());
        async move { replica.ok_or_else(stopped)?.accept(&request, offered).await }
    });
}

fn serve<M: Method, F>(router: &Router, host: &Weak<Host>, handler: fn(Arc<Host>, Caller, M::Request) -> F)
where
    F: Future<Output = M::Response> + Send + 'static,
{
    let host = Weak::clone(host);
    router.register::<M, _, _>(move |caller, request| {
        let answer = host.upgrade().map(|host| handler(host, caller, request));
        async move { Ok(answer.ok_or_else(stopped)?.await) }
    });
}

fn stopped() -> Rejection {
    Rejection::new("not-running", "the states of this node have stopped")
}

impl Service for Host {
    fn name(&self) -> &str {
        "rivven-state"
    }

    fn budget(&self) -> ServiceBudget {
        let mut budget = ServiceBudget::default();
        budget.stop_time = STOP_TIME;
        // The program's code runs only on blocking threads.
        budget.never_blocks = true;
        budget
    }

    fn report(&self) -> ServiceReport {
        report::of(self.replicas.values().map(|replica| replica.status()).collect())
    }

    fn backup(&self, is_stale: bool) -> BoxFuture<'_, Result<Vec<BackupPart>, String>> {
        async move {
            let mut parts = Vec::new();
            for replica in self.replicas.values() {
                if replica.local.record().is_some_and(|record| record.has_data) {
                    let part = replica.backup_part(is_stale).await;
                    parts.push(part.map_err(|error| error.to_string())?);
                }
            }
            Ok(parts)
        }
        .boxed()
    }

    fn hand_over(&self) -> BoxFuture<'_, Vec<String>> {
        let leave = |(name, replica): (&String, &Arc<Replica>)| {
            let name = name.clone();
            let replica = Arc::clone(replica);
            async move {
                let handed_over = replica.group.hand_over().await;
                // Otherwise the next start applies the commands again.
                drop(timeout(SYNC_TIMEOUT, replica.local.queue.sync(true)).await);
                handed_over
                    .err()
                    .map(|cause| format!("the leadership of state {name} was not handed over: {cause}"))
            }
        };
        join_all(self.replicas.iter().map(leave))
            .map(|warnings| warnings.into_iter().flatten().collect())
            .boxed()
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        let closed = self.replicas.values().cloned().map(|replica| async move {
            replica.group.stop().await;
            // A node that is killed must leave its files as a crash does.
            if replica.local.node.context.stage() == Stage::Stopping {
                drop(timeout(CLOSE_TIMEOUT, replica.store_acknowledged()).await);
            }
            // The node warns of a method that does not return.
            drop(timeout(CLOSE_TIMEOUT, replica.close()).await);
        });
        join_all(closed.collect::<Vec<_>>()).map(drop).boxed()
    }
}
