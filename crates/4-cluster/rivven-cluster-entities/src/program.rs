//! [`Entities`]: a type of entity with its calls. This is the only generic code: the host sees an [`EntityType`].

use std::{
    any::Any,
    collections::BTreeMap,
    fmt,
    marker::PhantomData,
    sync::{Arc, Mutex},
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use rivven_cluster_client::{
    Call, Context, Entity, Handle,
    calls::{self, CallSpec},
    entity::{state, wire},
    typed::json::Document,
};
use rivven_transport::Rejection;
use rivven_types::{Explanation, codes, internal::lock};

/// Handler that has begun. It ends with the encoded answer.
pub(crate) type Running<'a> = BoxFuture<'a, Result<Bytes, Rejection>>;

/// Decodes a request, and begins its handler. An error means that the handler has not begun.
pub(crate) type Begin = for<'a> fn(&'a mut dyn Instance, &[u8], Context) -> Result<Running<'a>, Rejection>;

/// Decodes the state in a key, or creates a new entity.
pub(crate) type Load = fn(&str, Option<Bytes>) -> Result<Box<dyn Instance>, Explanation>;

/// Type of entity with the calls that it answers. `Cluster::serve_entities` makes a node serve it.
///
/// Clones share the calls. Add all of them before the type is served.
pub struct Entities<E> {
    calls: Arc<Mutex<Vec<Handler>>>,
    entity: PhantomData<fn() -> E>,
}

impl<E: Entity> Entities<E> {
    /// The type `E`, without any call.
    #[must_use]
    pub fn new() -> Self {
        Self {
            calls: Arc::default(),
            entity: PhantomData,
        }
    }

    /// Answers the call `C` with the handler of `E`.
    pub fn on<C: Call>(self) -> Self
    where
        E: Handle<C>,
    {
        lock(&self.calls).push(Handler {
            spec: CallSpec::of::<C>(),
            begin: begin::<E, C>,
        });
        self
    }

    /// Checks the number of shards and the calls that were added so far.
    ///
    /// # Errors
    /// The cause for which a node would refuse to serve the type.
    #[doc(hidden)]
    pub fn check(&self) -> Result<(), String> {
        self.clone().erase().check(wire::DELETE)
    }

    pub(crate) fn erase(self) -> EntityType {
        EntityType {
            name: E::NAME,
            shards: E::SHARDS,
            idle: E::IDLE,
            load: load::<E>,
            handlers: lock(&self.calls).clone(),
        }
    }
}

impl<E: Entity> Default for Entities<E> {
    fn default() -> Self {
        Self::new()
    }
}

impl<E> Clone for Entities<E> {
    fn clone(&self) -> Self {
        Self {
            calls: Arc::clone(&self.calls),
            entity: PhantomData,
        }
    }
}

impl<E: Entity> fmt::Debug for Entities<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Entities").field(&E::NAME).finish()
    }
}

/// Call of a type of entity.
#[derive(Clone, Copy)]
pub(crate) struct Handler {
    pub(crate) spec: CallSpec,
    pub(crate) begin: Begin,
}

/// Constants and functions of a type of entity.
pub(crate) struct EntityType {
    pub(crate) name: &'static str,
    pub(crate) shards: u32,
    pub(crate) idle: Duration,
    pub(crate) load: Load,
    pub(crate) handlers: Vec<Handler>,
}

impl EntityType {
    /// Most shards of a type. The horizons of all shards share one key, which is rewritten every second.
    const MAX_SHARDS: u32 = 4_096;

    /// Checks what the set of shards does not check, before anything is served.
    pub(crate) fn check(&self, delete: CallSpec) -> Result<(), String> {
        if !(1..=Self::MAX_SHARDS).contains(&self.shards) {
            return Err(format!(
                "`SHARDS` is 1 to {}, not {}",
                Self::MAX_SHARDS,
                self.shards
            ));
        }
        let mut names = BTreeMap::from([(delete.name, "belongs to the library")]);
        for Handler { spec, .. } in &self.handlers {
            spec.check_name()?;
            if let Some(fault) = names.insert(spec.name, "is added twice") {
                return Err(format!(
                    "the call {} {fault}; give each call its own name",
                    spec.name
                ));
            }
        }
        Ok(())
    }
}

/// Entity in memory.
pub(crate) trait Instance: Any + Send {
    /// JSON to store in `key`, if the entity has changed since it was loaded or last saved.
    fn save(&mut self, key: &str) -> Result<Option<Bytes>, Explanation>;
}

struct Loaded<E> {
    entity: E,
    document: Document,
}

impl<E: Entity> Instance for Loaded<E> {
    fn save(&mut self, key: &str) -> Result<Option<Bytes>, Explanation> {
        let is_changed = self.document.set(key, &self.entity)?;
        Ok(is_changed.then(|| self.document.json().clone()))
    }
}

fn load<E: Entity>(key: &str, stored: Option<Bytes>) -> Result<Box<dyn Instance>, Explanation> {
    let (entity, document) = state::load::<E>(key, stored)?;
    Ok(Box::new(Loaded { entity, document }))
}

fn begin<'a, E: Handle<C>, C: Call>(
    instance: &'a mut dyn Instance,
    request: &[u8],
    cx: Context,
) -> Result<Running<'a>, Rejection> {
    let call = calls::decode_request::<C>(request)?;
    let instance: &mut dyn Any = instance;
    let Some(Loaded { entity, .. }) = instance.downcast_mut::<Loaded<E>>() else {
        return Err(Rejection::new(codes::UNKNOWN_METHOD, C::NAME));
    };
    Ok(Box::pin(async move {
        let answer = entity.handle(call, cx).await.map_err(calls::rejection_of)?;
        calls::encode_answer::<C>(&answer)
    }))
}
