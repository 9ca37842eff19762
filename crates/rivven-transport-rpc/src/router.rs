//! Table of method handlers.

pub mod admission;
pub(crate) mod claim;
pub(crate) mod dispatch;
pub(crate) mod program_calls;
pub(crate) mod refused;

use std::{
    collections::BTreeMap,
    fmt,
    future::ready,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
};

use arc_swap::ArcSwap;
use bytes::Bytes;
use futures_util::{FutureExt as _, future::BoxFuture};
use rivven_types::codes;
use tracing::error;

use self::{
    admission::{Admission, Cost},
    claim::Claims,
    program_calls::{Answer, Guarded, ProgramCalls, outcomes::HandlerReport},
    refused::RefusalObserver,
};
use crate::{
    Caller, Lifecycle, Method, MethodSpec, Offered, PeerVerdict, Refused, Rejection, TaskGroup, Transfer,
    call::{check::CallerCheck, encode_answer, limit_answer},
    decode,
    identity::{Role, Roles},
    method::{CalledPartition, FIRST_PROGRAM_ID, declaration::refuse_ungranted, header::MethodKey, is_taken},
    metrics::{CallMetrics, CallSide},
    stream::Handlers,
};

/// Lowest id that no method of this project has.
const FIRST_FREE_ID: u16 = 0x0800;

/// Gets the caller, the request, and its [`MethodSpec::shape`].
type Handler = Arc<dyn Fn(Caller, Bytes, Option<u32>) -> Answer + Send + Sync>;

type Table = BTreeMap<MethodKey, Entry>;

type LeaderCheck = Box<dyn Fn(CalledPartition) -> Result<(), Rejection> + Send + Sync>;

/// Method that is served.
#[derive(Clone)]
struct Entry {
    spec: MethodSpec,
    /// Cost of a call of a client. `None` if clients may not call the method.
    cost: Option<Cost>,
    is_answered_early: bool,
    handler: Handler,
}

/// Handlers for the methods and transfers of a node. Cheap to clone; clones share the table.
///
/// Services may register while the transport is running. Until then, their methods are rejected with
/// `unknown-method`, and callers may retry.
#[derive(Clone)]
pub struct Router {
    table: Arc<ArcSwap<Table>>,
    admission: Admission,
    served: Arc<CallMetrics>,
    transfers: Handlers,
    refusals: RefusalObserver,
    pub(crate) claims: Claims,
    check: CallerCheck,
    leader_check: Arc<OnceLock<LeaderCheck>>,
    program_calls: Arc<ProgramCalls>,
    is_starting: Arc<AtomicBool>,
    /// Added to the id of every method and transfer that is registered through this handle.
    id_offset: u16,
}

impl Default for Router {
    fn default() -> Self {
        Self {
            table: Arc::default(),
            admission: Admission::default(),
            served: Arc::new(CallMetrics::new(CallSide::Handler)),
            transfers: Handlers::default(),
            refusals: RefusalObserver::default(),
            claims: Claims::default(),
            check: CallerCheck::default(),
            leader_check: Arc::default(),
            program_calls: Arc::default(),
            is_starting: Arc::default(),
            id_offset: 0,
        }
    }
}

impl fmt::Debug for Router {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list()
            .entries(self.table.load().values().map(|entry| entry.spec.name))
            .finish()
    }
}

impl Router {
    /// Creates an empty table.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Registers `handler` for method `M`. Replaces an earlier handler of the same method.
    ///
    /// If the caller's deadline passes, or the caller drops its future or loses its connection, the handler is dropped
    /// at its next `.await`. Set [`Method::RUNS_TO_END`] for a handler that must not stop halfway.
    ///
    /// The router checks the method's [declaration](Method::DECLARATION) first. A handler that checks permissions
    /// itself finds them in [`Caller::rights`].
    ///
    /// The caller gets an error of the handler with an unknown outcome; see [`Rejection`].
    ///
    /// Methods of a program differ by their id and the hash of their name. If another method has both already, that one
    /// stays and an error is logged.
    pub fn register<M, F, Fut>(&self, handler: F)
    where
        M: Method,
        F: Fn(Caller, M::Request) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<M::Response, Rejection>> + Send + 'static,
    {
        self.register_guarded::<M, _, _>(move |caller, request| handler(caller, request).map(Ok));
    }

    /// Like [`Self::register`], for the handler of a program behind a guard of the library. The outer error is the guard's:
    /// it tells the caller that the handler has not begun, unless it is `maybe-executed`.
    #[doc(hidden)]
    pub fn register_guarded<M, F, Fut>(&self, handler: F)
    where
        M: Method,
        F: Fn(Caller, M::Request) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Guarded<M::Response>> + Send + 'static,
    {
        let mut spec = self.shifted_spec(MethodSpec::of::<M>());
        if is_taken(spec.id, spec.name, self.holder(&spec)) {
            return;
        }
        let declared = M::DECLARATION.map(|declaration| declaration.cost);
        let cost = cost_for_clients(&mut spec, declared);
        let name = spec.name;
        let max_response = spec.max_response;
        let handler = Arc::new(handler);
        let program = (M::ID >= FIRST_PROGRAM_ID).then(|| self.program_calls.method(name, M::RUNS_TO_END));
        let erased: Handler = Arc::new(move |caller, body, shape| {
            let handler = Arc::clone(&handler);
            let program = program.clone();
            Box::pin(async move {
                let len = body.len();
                let request: M::Request = decode::checked(&body, shape)
                    .map_err(|error| Rejection::new(codes::MALFORMED_REQUEST, format!("{name}: {error}")))?;
                // Freed early: the body may share memory with a larger received buffer.
                drop(body);
                let encode = move |response: M::Response| -> Result<Bytes, Rejection> {
                    let body = encode_answer(name, "", &response, max_response)?;
                    Ok(match M::ID >= FIRST_PROGRAM_ID && shape.is_some() {
                        true => decode::with_shape(body, decode::shape_of(&response)),
                        false => body,
                    })
                };
                let refusal =
                    M::DECLARATION.and_then(|declaration| declaration.refusal(&request, &caller.rights));
                if let Some(refusal) = refusal {
                    return encode(refusal?);
                }
                let Some(program) = program else {
                    return encode(handler(caller, request).await??);
                };
                let call = program.admit(&caller, len, M::without_wait(&request).is_some())?;
                // The handler may act before its future does, so it is called only after the last refusal.
                let answer = async move {
                    match handler(caller, request).await? {
                        Ok(response) => encode(response).map(Ok),
                        Err(error) => Ok::<_, Rejection>(Err(error)),
                    }
                };
                call.run(answer.boxed()).await
            })
        });
        let erased = match declared.is_none() && cost.is_some() {
            true => self.behind_grant(name, erased),
            false => erased,
        };
        self.insert(&Entry {
            spec,
            cost,
            is_answered_early: M::IS_ANSWERED_EARLY,
            handler: erased,
        });
    }

    /// Like [`Self::register_guarded`], for a method of a program that runs to its end, and whose `handler` decodes and
    /// encodes by itself.
    ///
    /// # Errors
    /// Name of the method that has the id and the hash of `spec` already. It may be the name of `spec`.
    #[doc(hidden)]
    pub fn register_bytes(
        &self,
        mut spec: MethodSpec,
        handler: impl Fn(Caller, Bytes) -> BoxFuture<'static, Guarded<Bytes>> + Send + Sync + 'static,
    ) -> Result<(), &'static str> {
        if let Some(holder) = self.holder(&spec) {
            return Err(holder);
        }
        let cost = cost_for_clients(&mut spec, None);
        let name = spec.name;
        let max_response = spec.max_response;
        let handler = Arc::new(handler);
        let program = self.program_calls.method(name, true);
        let erased: Handler = Arc::new(move |caller, body, _shape| {
            let handler = Arc::clone(&handler);
            let program = Arc::clone(&program);
            Box::pin(async move {
                let call = program.admit(&caller, body.len(), false)?;
                let answer = async move {
                    match handler(caller, body).await? {
                        Ok(response) => limit_answer(name, "", response, max_response).map(Ok),
                        Err(error) => Ok::<_, Rejection>(Err(error)),
                    }
                };
                call.run(answer.boxed()).await
            })
        });
        self.insert(&Entry {
            spec,
            cost,
            is_answered_early: false,
            handler: self.behind_grant(name, erased),
        });
        Ok(())
    }

    /// `spec` as it is registered through this handle.
    fn shifted_spec(&self, mut spec: MethodSpec) -> MethodSpec {
        if self.id_offset > 0 {
            spec.id = spec.id.wrapping_add(self.id_offset);
            spec.roles = Roles::NODE;
        }
        spec
    }

    /// Makes `handler` of the method `name`, which has no declaration, refuse clients that lack the grant for that name.
    fn behind_grant(&self, name: &'static str, handler: Handler) -> Handler {
        let refusals = self.refusals.clone();
        Arc::new(move |caller: Caller, body: Bytes, shape: Option<u32>| -> Answer {
            // Only methods with `Method::WITHOUT_CERTIFICATE` are reached without a role, and they are open to all.
            let client = caller.rights.sender().filter(|_| caller.role.is_some());
            if let Some(client) = client
                && let Some(refusal) = refuse_ungranted(name, client)
            {
                refusals.report(Refused {
                    who: Some(&client.name),
                    from: client.address,
                    method: Some(name),
                    code: &refusal.code,
                });
                return Box::pin(ready(Err(refusal)));
            }
            handler(caller, body, shape)
        })
    }

    fn insert(&self, entry: &Entry) {
        self.table.rcu(|table| {
            let mut table = BTreeMap::clone(table);
            table.insert(key_of(&entry.spec), entry.clone());
            table
        });
    }

    /// Removes the handler of method `M`. Its calls are rejected with `unknown-method` from then on.
    pub fn unregister<M: Method>(&self) {
        let key = key_of(&self.shifted_spec(MethodSpec::of::<M>()));
        self.table.rcu(|table| {
            let mut table = BTreeMap::clone(table);
            table.remove(&key);
            table
        });
    }

    /// [`Self::register`] for a handler with shared state: each call gets a clone of `state`, usually an `Arc`.
    pub fn serve<M, S, F, Fut>(&self, method: M, state: &S, handler: F)
    where
        M: Method,
        S: Clone + Send + Sync + 'static,
        F: Fn(S, M::Request) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<M::Response, Rejection>> + Send + 'static,
    {
        let state = state.clone();
        let _ = method;
        self.register::<M, _, _>(move |_caller, request| handler(state.clone(), request));
    }

    /// Registers `handler` for transfers of type `T`. If a transfer of another name has the id already, that one stays and an
    /// error is logged.
    ///
    /// The handler inspects the header, and either refuses or accepts from an offset. Then it takes the
    /// chunks until there are no more, and returns a receipt. It may return a receipt early, or without
    /// accepting: then the sender stops. If the sender gives up or the connection is lost, the handler is
    /// dropped at its next await.
    pub fn register_transfer<T, F, Fut>(&self, handler: F)
    where
        T: Transfer,
        F: Fn(Caller, T::Header, Offered) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<T::Receipt, Rejection>> + Send + 'static,
    {
        self.transfers.register::<T, _, _>(self.id_offset, handler);
    }

    /// Sets a check that the caller of every method and transfer must pass before the handler runs. It gets the name of
    /// the method, and must not block. Replaces an earlier check; a `Cluster` has one on its router.
    pub fn check_callers(
        &self,
        check: impl Fn(&Caller, &'static str) -> PeerVerdict<Rejection> + Send + Sync + 'static,
    ) {
        self.check.set(Some(Box::new(check)));
    }

    /// Reports connections and requests of peers that this node refuses before a handler learns of them, for example
    /// for an audit log. `observe` must be fast. Only the first call has an effect.
    pub fn observe_refusals(&self, observe: impl Fn(Refused<'_>) + Send + Sync + 'static) {
        self.refusals.set(Box::new(observe));
    }

    /// Sets the check that this node leads the partition that a call names. It must not block. Only the first call has an
    /// effect.
    #[doc(hidden)]
    pub fn check_leadership(
        &self,
        check: impl Fn(CalledPartition) -> Result<(), Rejection> + Send + Sync + 'static,
    ) {
        let _ = self.leader_check.set(Box::new(check));
    }

    /// Sets the group on which handlers with [`Method::RUNS_TO_END`] run once their callers have gone.
    #[doc(hidden)]
    pub fn run_abandoned_on(&self, tasks: TaskGroup) {
        let _ = self.program_calls.tasks.set(tasks);
    }

    /// Sets whether the program still registers its methods. Meanwhile, peers get `shutting-down` for any method of a program
    /// and any method that is not served, so that they try again or elsewhere.
    #[doc(hidden)]
    pub fn set_starting(&self, is_starting: bool) {
        self.is_starting.store(is_starting, Ordering::Release);
    }

    /// Removes all handlers and the check of callers, so that their captured state can be dropped.
    pub fn clear(&self) {
        self.table.store(Arc::default());
        self.transfers.clear();
        self.check.set(None);
    }

    /// Handle of the same table, with claims of its own, whose ids are higher by `id_offset`.
    pub(crate) fn shifted(&self, id_offset: u16) -> Self {
        Self {
            claims: Claims::default(),
            id_offset,
            ..self.clone()
        }
    }

    /// Router with the checks, phases and metrics of this one, and with handlers of its own that no network reaches.
    #[doc(hidden)]
    #[must_use]
    pub fn with_own_handlers(&self) -> Self {
        Self {
            table: Arc::default(),
            ..self.clone()
        }
    }

    /// Memory budget and quotas that guard the calls of clients.
    #[must_use]
    pub const fn admission(&self) -> &Admission {
        &self.admission
    }

    /// Phases of the node that owns this router. Calls of methods with ids from `0x8000` up count as its work.
    #[must_use]
    pub fn lifecycle(&self) -> Lifecycle {
        self.program_calls.lifecycle.clone()
    }

    /// Constants of a registered method with this `id`.
    #[must_use]
    pub fn spec(&self, id: u16) -> Option<MethodSpec> {
        find(&self.table.load(), (id, None)).map(|entry| entry.spec)
    }

    /// Whether the method `spec` is registered.
    #[doc(hidden)]
    #[must_use]
    pub fn serves(&self, spec: &MethodSpec) -> bool {
        self.holder(spec) == Some(spec.name)
    }

    /// Name of another method that keeps `spec` from being registered.
    #[doc(hidden)]
    #[must_use]
    pub fn conflict(&self, spec: &MethodSpec) -> Option<&'static str> {
        self.holder(spec).filter(|holder| *holder != spec.name)
    }

    /// Counts of each method of a program that was ever registered, sorted by name.
    #[doc(hidden)]
    #[must_use]
    pub fn handler_reports(&self) -> Vec<HandlerReport> {
        self.program_calls.reports()
    }

    /// Name of the registered method that has the id and the hash of `spec`.
    fn holder(&self, spec: &MethodSpec) -> Option<&'static str> {
        self.table.load().get(&key_of(spec)).map(|entry| entry.spec.name)
    }
}

fn key_of(spec: &MethodSpec) -> MethodKey {
    (spec.id, spec.name_hash())
}

/// Method with this `key`. Without the hash of a name, the first method with the id.
fn find(table: &Table, key: MethodKey) -> Option<&Entry> {
    let (id, name_hash) = key;
    match name_hash {
        Some(_) => table.get(&key),
        None => table
            .range(key..)
            .next()
            .map(|(_, entry)| entry)
            .filter(|entry| entry.spec.id == id),
    }
}

/// Cost of a client's call of the method `spec`. Closes a method of this project to clients if it declares none.
fn cost_for_clients(spec: &mut MethodSpec, declared: Option<Cost>) -> Option<Cost> {
    let is_outsider = |role: &Role| matches!(role, Role::Client | Role::Operator);
    let roles = Role::ALL.into_iter().filter(|role| spec.roles.contains(*role));
    let (outsiders, members): (Vec<_>, Vec<_>) = roles.partition(is_outsider);
    if outsiders.is_empty() {
        return None;
    }
    if declared.is_some() || spec.id >= FIRST_FREE_ID {
        return declared.or(Some(Cost::UNMETERED));
    }
    error!(
        method = spec.name,
        "a method with an id of this project declares no grant and cost, so clients cannot call it; give it a \
         `DECLARATION`, or an id from 0x8000 on"
    );
    spec.roles = Roles::of(&members);
    None
}
