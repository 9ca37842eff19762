//! Entities: stored values with one writer, whose calls apply once.
//!
//! A type of entity is a set of shards, and the state of an entity is a key. The owner of a shard runs the calls, and stores
//! each new state together with a receipt, by which any later owner recognises a repeat of the call.
//!
//! | Module | Job |
//! |---|---|
//! | `program` | the program's type and its calls, without their generics |
//! | `host` | takes calls to their replies, and talks to the store |
//! | `slots` | the entities in memory, and the queues of their calls |
//! | `ledger` | decides which changes share a write, and which calls a failed write takes along |
//! | `receipts` | recognises repeats, within bounded memory |
//! | `circles` | finds entities that wait for each other |
//! | `room` | keeps entities within the cluster's limits |
//!
//! Part of `rivven-cluster`, which re-exports what programs need. The other items serve the crates of that family,
//! which require exactly this version, and may change in any release.

mod circles;
mod host;
mod ledger;
mod program;
mod receipts;
mod room;
mod slots;

use std::{
    collections::BTreeMap,
    fmt,
    future::ready,
    sync::{Arc, Mutex, Weak},
};

use futures_util::FutureExt as _;
use rivven_cluster_client::{
    Consistency, Entity, Requester,
    calls::Addressee,
    entity::wire::{self, AskMark},
};
use rivven_cluster_partitions::duty::DutySource;
use rivven_cluster_runtime::{StartError, raft_handle::RaftHandle};
use rivven_cluster_shards::ShardHost;
use rivven_transport::Router;
use rivven_types::{Explain as _, internal::lock};

pub use self::program::Entities;
use self::{
    circles::AskWait,
    host::{
        Host,
        call::Action,
        claim::{Owned, Owner},
        trial::AskReadable,
        upkeep, writer,
    },
    program::EntityType,
};

/// All types of entity that one node serves.
pub struct EntityHosts {
    node: Arc<DutySource>,
    /// The tasks and handlers of each type own its host, so that it ends with the node.
    hosts: Arc<Mutex<BTreeMap<&'static str, Weak<Host>>>>,
}

impl EntityHosts {
    /// Creates the table of `node`, without any type.
    pub fn new(node: &Arc<DutySource>, router: &Router) -> Self {
        let hosts = Arc::<Mutex<BTreeMap<&'static str, Weak<Host>>>>::default();
        let asked = Arc::clone(&hosts);
        router.register::<AskWait, _, _>(move |_, call| {
            let host = lock(&asked).get(&*call.name).and_then(Weak::upgrade);
            ready(Ok(host.and_then(|host| host.wait_of(&call))))
        });
        router.serve(AskReadable, &hosts, |hosts, name: String| {
            let host = lock(&hosts).get(name.as_str()).and_then(Weak::upgrade);
            async move {
                let Some(host) = host else {
                    return Ok(0);
                };
                let sample = host.sample(Consistency::Stale).await;
                Ok(sample.map_or(0, |sample| sample.readable))
            }
        });
        router.serve(AskMark, &node.raft, |raft, ()| async move {
            let read = raft.read(Consistency::Stale, RaftHandle::DEFAULT_TIMEOUT, |state| {
                state.kv.revision()
            });
            Ok(read.await.map_err(|error| error.explain())?.value)
        });
        let node = Arc::clone(node);
        Self { node, hosts }
    }

    /// Offers this node as an owner of `entities`.
    ///
    /// # Errors
    /// A name or the number of shards is not valid, this node serves a set of that name already, or it has stopped.
    pub fn serve<E: Entity>(
        &self,
        shards: &ShardHost,
        requester: Requester,
        entities: Entities<E>,
    ) -> Result<(), StartError> {
        self.serve_type(shards, requester, &entities.erase())
    }

    fn serve_type(
        &self,
        shards: &ShardHost,
        requester: Requester,
        entities: &EntityType,
    ) -> Result<(), StartError> {
        let name = entities.name;
        entities
            .check(wire::DELETE)
            .map_err(|cause| StartError::InvalidService {
                message: format!("entities {name:?}: {cause}"),
            })?;
        if lock(&self.hosts).contains_key(name) {
            let message = format!(
                "entities {name:?}: this node serves the type already; add it once, with all its calls"
            );
            return Err(StartError::InvalidService { message });
        }
        let host = Arc::new(Host::new(entities, &self.node, requester.clone()));
        let set = shards.serve(requester, name, entities.shards, Owner(Arc::clone(&host)))?;
        lock(&self.hosts).insert(name, Arc::downgrade(&host));
        let tasks = &self.node.tasks;
        tasks.spawn_essential("entity-writer", writer::run(Arc::clone(&host)));
        let context = Arc::clone(&self.node.context);
        tasks.spawn_essential("entity-upkeep", upkeep::run(Arc::clone(&host), context));

        let handlers = entities.handlers.iter();
        let actions =
            handlers.map(|handler| (handler.spec, Action::Handle(handler.spec.name, handler.begin)));
        for (spec, action) in actions.chain([(wire::DELETE, Action::Delete)]) {
            let host = Arc::clone(&host);
            set.on_bytes(Addressee::Entity, spec, move |owned: Arc<Owned>, message, cx| {
                let host = Arc::clone(&host);
                async move { host.answer(&owned, action, message, cx).await }.boxed()
            })?;
        }
        Ok(())
    }
}

impl fmt::Debug for EntityHosts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(lock(&self.hosts).keys()).finish()
    }
}
