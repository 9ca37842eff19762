//! Table of method handlers.

pub mod admission;
pub(crate) mod claim;
mod program_calls;
pub(crate) mod refused;

use std::{
    collections::BTreeMap,
    fmt,
    future::{Future, ready},
    net::SocketAddr,
    panic::AssertUnwindSafe,
    pin::Pin,
    sync::{Arc, OnceLock},
    task::{self, Context, Poll},
};

use arc_swap::ArcSwap;
use bytes::Bytes;
use futures_util::{FutureExt, future::BoxFuture};
use tokio::time::timeout_at;
use tracing::error;

use self::{
    admission::{Admission, Cost, MemoryPermit},
    claim::Claims,
    program_calls::{ProgramCalls, until_cut},
    refused::RefusalObserver,
};
use crate::{
    CallError, Caller, Class, Lifecycle, Method, MethodSpec, Offered, PeerVerdict, Refused, Rejection,
    TaskGroup, Transfer, TransferPipe,
    call::{check::CallerCheck, encode_answer, failures},
    decode,
    identity::{Principal, Rights, Role, Roles},
    method::{CalledPartition, FIRST_PROGRAM_ID, declaration::refuse_ungranted, is_taken},
    metrics::{CallInProgress, CallMetrics, CallSide, refused as count_refusal},
    stream::{Handlers, TransferCheck},
};

/// Rejection code: the role in the caller's certificate does not allow the method.
const NOT_ALLOWED: &str = "role-not-allowed";

/// Lowest id that no method of this project has.
const FIRST_FREE_ID: u16 = 0x0800;

type Answer = BoxFuture<'static, Result<Bytes, Rejection>>;

/// Refusal by a guard of the library, or else the result of the handler behind that guard.
type Guarded<T> = Result<Result<T, Rejection>, Rejection>;

type Handler = Arc<dyn Fn(Caller, Bytes) -> Answer + Send + Sync>;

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
    table: Arc<ArcSwap<BTreeMap<u16, Entry>>>,
    admission: Admission,
    served: Arc<CallMetrics>,
    transfers: Handlers,
    refusals: RefusalObserver,
    pub(crate) claims: Claims,
    check: CallerCheck,
    leader_check: Arc<OnceLock<LeaderCheck>>,
    program_calls: Arc<ProgramCalls>,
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
    /// The caller gets an error of the handler with an unknown outcome; see [`Rejection`].
    ///
    /// If a method of another name has the id already, that one stays and an error is logged. Calls of `M` then fail with
    /// `unknown-method`. [`Self::unregister`] frees an id.
    pub fn register<M, F, Fut>(&self, handler: F)
    where
        M: Method,
        F: Fn(Caller, M::Request) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<M::Response, Rejection>> + Send + 'static,
    {
        self.register_with_rights::<M, _, _>(move |caller, _rights, request| handler(caller, request));
    }

    /// Like [`Self::register`], for a handler that checks permissions itself: it also gets the rights of the sender. Declare
    /// its method with [`checks_each_item`](admission::Declaration::checks_each_item).
    pub fn register_with_rights<M, F, Fut>(&self, handler: F)
    where
        M: Method,
        F: Fn(Caller, Rights, M::Request) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<M::Response, Rejection>> + Send + 'static,
    {
        self.insert_handler::<M, _, _>(move |caller, rights, request| {
            handler(caller, rights, request).map(Ok)
        });
    }

    /// Registers `handler`, whose outer error is a refusal by the library, and whose inner result is that of the method.
    fn insert_handler<M, F, Fut>(&self, handler: F)
    where
        M: Method,
        F: Fn(Caller, Rights, M::Request) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Guarded<M::Response>> + Send + 'static,
    {
        let mut spec = MethodSpec::of::<M>();
        if self.id_offset > 0 {
            (spec.id, spec.roles) = (spec.id.wrapping_add(self.id_offset), Roles::NODE);
        }
        if is_taken(spec.id, spec.name, self.spec(spec.id).map(|known| known.name)) {
            return;
        }
        let declared = M::DECLARATION.map(|declaration| declaration.cost);
        let cost = cost_for_clients(&mut spec, declared);
        let handler = Arc::new(handler);
        let program_calls = Arc::clone(&self.program_calls);
        let erased: Handler = Arc::new(move |caller, body| {
            let handler = Arc::clone(&handler);
            let program_calls = (M::ID >= FIRST_PROGRAM_ID).then(|| Arc::clone(&program_calls));
            Box::pin(async move {
                let request = decode::prefix(&body).map_err(|error| {
                    Rejection::new("malformed-request", format!("{}: {error}", spec.name))
                })?;
                // Freed early: the body may share memory with a larger received buffer.
                drop(body);
                let encode = move |response: Result<M::Response, Rejection>| {
                    encode_answer(spec.name, "", &response?, spec.max_response)
                };
                let rights = Rights::of_new_request();
                let refusal = M::DECLARATION.and_then(|declaration| declaration.refusal(&request, &rights));
                if let Some(refusal) = refusal {
                    return encode(refusal);
                }
                let Some(calls) = program_calls else {
                    return encode(handler(caller, rights, request).await?);
                };
                let work = calls.admit(spec.name, &caller, M::without_wait(&request).is_some())?;
                // The handler may act before its future does, so it is called only after the last refusal.
                let answer = async move {
                    let result = handler(caller, rights, request).await?;
                    encode(result.map_err(Rejection::of_handler))
                };
                let answer = until_cut(work, answer.boxed());
                match M::RUNS_TO_END {
                    true => calls.run_to_end(answer.boxed()).await,
                    false => answer.await,
                }
            })
        });
        let erased = match declared.is_none() && cost.is_some() {
            true => self.behind_grant(spec.name, erased),
            false => erased,
        };
        self.insert(&Entry {
            spec,
            cost,
            is_answered_early: M::IS_ANSWERED_EARLY,
            handler: erased,
        });
    }

    /// Makes `handler` of the method `name`, which has no declaration, refuse clients that lack the grant for that name.
    fn behind_grant(&self, name: &'static str, handler: Handler) -> Handler {
        let refusals = self.refusals.clone();
        Arc::new(move |caller: Caller, body: Bytes| -> Answer {
            // A handler that calls its own node does so as that node, although its task still names the client.
            if caller.role == Some(Role::Node) {
                return handler(caller, body);
            }
            let refusals = refusals.clone();
            let answer = handler(caller, body);
            Box::pin(async move {
                // The sender is known only once the answer is polled.
                if let Some(sender) = Principal::current()
                    && let Some(refusal) = refuse_ungranted(name, &sender)
                {
                    refusals.report(Refused {
                        who: Some(&sender.name),
                        from: sender.address,
                        method: Some(name),
                        code: &refusal.code,
                    });
                    return Err(refusal);
                }
                answer.await
            })
        })
    }

    fn insert(&self, entry: &Entry) {
        self.table.rcu(|table| {
            let mut table = BTreeMap::clone(table);
            table.insert(entry.spec.id, entry.clone());
            table
        });
    }

    /// Removes the handler of method `M`. Its calls are rejected with `unknown-method` from then on.
    pub fn unregister<M: Method>(&self) {
        self.table.rcu(|table| {
            let mut table = BTreeMap::clone(table);
            table.remove(&M::ID.wrapping_add(self.id_offset));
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

    /// Registers `handler` for transfers of type `T`. An id that is in use is treated as by [`Self::register`].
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

    /// Constants of method `id`, if it is registered.
    #[must_use]
    pub fn spec(&self, id: u16) -> Option<MethodSpec> {
        self.table.load().get(&id).map(|entry| entry.spec)
    }

    /// Runs the handler of method `id`. Cancel safety: that of the handler.
    ///
    /// # Errors
    /// Rejection of the handler, `unknown-method`, or `malformed-request`.
    pub async fn dispatch(&self, caller: Caller, id: u16, body: Bytes) -> Result<Bytes, Rejection> {
        self.begin(caller, id, body).await
    }

    /// Answer of the handler of `entry`, within the guards of its cost if a client waits for it.
    fn admitted(&self, entry: &Entry, caller: Caller, body: Bytes) -> Answer {
        let Some(cost) = entry.cost else {
            return (entry.handler)(caller, body);
        };
        let admission = self.admission.clone();
        let handler = Arc::clone(&entry.handler);
        Box::pin(async move {
            // The sender is known only once the answer is polled.
            if Principal::current().is_none() && !admission::is_nested() {
                return handler(caller, body).await;
            }
            let len = body.len();
            let mut body = body;
            let attempt = || {
                // Only a read is attempted twice. Other requests are freed once they are decoded.
                let body = match cost.is_read {
                    true => body.clone(),
                    false => std::mem::take(&mut body),
                };
                handler(caller.clone(), body).map(|answer| Ok::<_, Rejection>(((), answer?)))
            };
            let ((), answer) = admission.serve(cost, len, caller.deadline, attempt).await?;
            Ok(answer)
        })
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

/// Side of a [`Router`] that networks and the guards of a node use: it checks what arrives, and runs the handlers.
pub trait Dispatch {
    /// Like [`Router::register`], for the handler of a program behind a guard of the library. The outer error is the guard's:
    /// it tells the caller that the handler has not begun, unless it is `maybe-executed`.
    fn register_guarded<M, F, Fut>(&self, handler: F)
    where
        M: Method,
        F: Fn(M::Request) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Guarded<M::Response>> + Send + 'static;

    /// Sets the check that this node leads the partition that a call names. It must not block. Only the first call has an
    /// effect.
    fn check_leadership(
        &self,
        check: impl Fn(CalledPartition) -> Result<(), Rejection> + Send + Sync + 'static,
    );

    /// Metrics of the calls that are served.
    fn metrics(&self) -> &CallMetrics;

    /// Whether the handler of method `id` may compute for long. The handlers of this project never do, and never block.
    fn may_compute(&self, id: u16) -> bool;

    /// Whether any registered method accepts callers with an expired certificate.
    fn answers_expired(&self) -> bool;

    /// Whether any registered method accepts callers without a certificate.
    fn answers_uncertified(&self) -> bool;

    /// Registered methods with [`Method::IS_ANSWERED_EARLY`].
    fn early_methods(&self) -> Vec<MethodSpec>;

    /// Reason to refuse a call of method `id` with `len` bytes before its body is read. `caller` is the caller's
    /// role, and whether its certificate had expired when it connected.
    fn refuse(&self, id: u16, class: Class, caller: (Role, bool), len: usize) -> Option<Rejection>;

    /// Reason to refuse a call of method `id`, if the caller means another method. `name_hash` is
    /// [`MethodSpec::name_hash`] of the caller's method.
    fn refuse_namesake(&self, id: u16, name_hash: Option<u32>) -> Option<Rejection>;

    /// Reason to refuse a call of method `id` that is meant for the leader of `partition`. `None` for a method that is not
    /// served, so that its caller learns of that first.
    fn refuse_as_non_leader(&self, id: u16, partition: Option<CalledPartition>) -> Option<Rejection>;

    /// Sets the group on which handlers with [`Method::RUNS_TO_END`] run once their callers have gone.
    fn run_abandoned_on(&self, tasks: TaskGroup);

    /// Takes the memory for a request of `client` that has `len` bytes, before its body is read. The network keeps the
    /// permit until the handler has ended.
    ///
    /// # Errors
    /// `overloaded`: the client has its share of the memory.
    fn take_request(
        &self,
        id: u16,
        client: &Principal,
        len: usize,
    ) -> Result<Option<MemoryPermit>, Rejection>;

    /// Reports a refusal, with the fields of [`Refused`], to the function of [`Router::observe_refusals`].
    fn report_refusal(&self, who: Option<&str>, from: Option<SocketAddr>, method: Option<&str>, code: &str);

    /// Counts a call of method `id` that was refused before its handler ran, with the label `class`. Also
    /// [reports](Self::report_refusal) the refusal if the role of `client` does not allow the method.
    fn record_refused_call(
        &self,
        id: u16,
        class: &'static str,
        client: Option<&Principal>,
        rejection: &Rejection,
    );

    /// Prepares the execution of a handler. It starts with the first poll of the result.
    fn begin(&self, caller: Caller, id: u16, body: Bytes) -> Handling;

    /// Handles a call from this node to itself. As with a peer, a panic in the handler does not affect the
    /// caller.
    fn call_here(
        &self,
        caller: Caller,
        method: MethodSpec,
        body: Bytes,
    ) -> impl Future<Output = Result<Bytes, CallError>> + Send;

    /// Receives one transfer, from its announcement to the final frame of this end.
    fn receive(
        &self,
        caller: Caller,
        check: TransferCheck,
        pipe: TransferPipe,
    ) -> impl Future<Output = ()> + Send;
}

impl Dispatch for Router {
    fn register_guarded<M, F, Fut>(&self, handler: F)
    where
        M: Method,
        F: Fn(M::Request) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Guarded<M::Response>> + Send + 'static,
    {
        self.insert_handler::<M, _, _>(move |_caller, _rights, request| handler(request));
    }

    fn check_leadership(
        &self,
        check: impl Fn(CalledPartition) -> Result<(), Rejection> + Send + Sync + 'static,
    ) {
        let _ = self.leader_check.set(Box::new(check));
    }

    fn metrics(&self) -> &CallMetrics {
        &self.served
    }

    fn may_compute(&self, id: u16) -> bool {
        id >= FIRST_FREE_ID
    }

    fn answers_expired(&self) -> bool {
        self.table.load().values().any(|entry| entry.spec.after_expiry)
    }

    fn answers_uncertified(&self) -> bool {
        self.table.load().values().any(|entry| entry.spec.strangers)
    }

    fn early_methods(&self) -> Vec<MethodSpec> {
        let table = self.table.load();
        let early = table.values().filter(|entry| entry.is_answered_early);
        early.map(|entry| entry.spec).collect()
    }

    fn refuse(&self, id: u16, class: Class, (role, expired): (Role, bool), len: usize) -> Option<Rejection> {
        let Some(spec) = self.spec(id) else {
            return Some(unknown_method(id));
        };
        if spec.class != class {
            let text = format!("{} is not of class {:?}", spec.name, class);
            return Some(Rejection::new("wrong-class", text));
        }
        if !spec.roles.contains(role) {
            let text = format!("{} may not be called by the role {}", spec.name, role);
            return Some(Rejection::new(NOT_ALLOWED, text));
        }
        if expired && !spec.after_expiry {
            let text = "the caller's certificate has expired; renew it, nothing else is answered until then";
            return Some(Rejection::new("certificate-expired", text));
        }
        failures::refuse_len(&spec, len)
    }

    fn refuse_namesake(&self, id: u16, name_hash: Option<u32>) -> Option<Rejection> {
        let name_hash = name_hash?;
        let served = self.spec(id).filter(|spec| spec.name_hash() != Some(name_hash))?;
        let message = format!(
            "method {id:#06x} is `{}` here, and the call is of a method with another name; give each method its own id",
            served.name
        );
        Some(Rejection::new("unknown-method", message))
    }

    fn refuse_as_non_leader(&self, id: u16, partition: Option<CalledPartition>) -> Option<Rejection> {
        let partition = partition.filter(|_| self.table.load().contains_key(&id))?;
        self.leader_check.get()?(partition).err()
    }

    fn run_abandoned_on(&self, tasks: TaskGroup) {
        let _ = self.program_calls.tasks.set(tasks);
    }

    fn take_request(
        &self,
        id: u16,
        client: &Principal,
        len: usize,
    ) -> Result<Option<MemoryPermit>, Rejection> {
        match self.table.load().get(&id).and_then(|entry| entry.cost) {
            Some(cost) => self.admission.try_take_request(&client.name, cost, len),
            None => Ok(None),
        }
    }

    fn report_refusal(&self, who: Option<&str>, from: Option<SocketAddr>, method: Option<&str>, code: &str) {
        self.refusals.report(Refused {
            who,
            from,
            method,
            code,
        });
    }

    fn record_refused_call(
        &self,
        id: u16,
        class: &'static str,
        client: Option<&Principal>,
        rejection: &Rejection,
    ) {
        count_refusal(class, rejection);
        if let Some(client) = client.filter(|_| rejection.code == NOT_ALLOWED) {
            let method = self.spec(id).map(|spec| spec.name);
            self.report_refusal(Some(&client.name), client.address, method, &rejection.code);
        }
    }

    fn begin(&self, caller: Caller, id: u16, body: Bytes) -> Handling {
        let len = body.len();
        match self.table.load().get(&id) {
            Some(entry) => {
                let spec = &entry.spec;
                let node = caller.peer.node;
                let trace = caller.trace;
                let handler = self
                    .check
                    .then(caller, spec.name, |caller| self.admitted(entry, caller, body));
                Handling {
                    begun: Some(self.served.begin(node, spec.class, len)),
                    handler: match trace {
                        Some(trace) => trace.follow((spec.name, node), handler),
                        None => handler,
                    },
                }
            }
            None => Handling {
                begun: None,
                handler: Box::pin(ready(Err(unknown_method(id)))),
            },
        }
    }

    async fn call_here(&self, caller: Caller, method: MethodSpec, body: Bytes) -> Result<Bytes, CallError> {
        let namesake = self.refuse_namesake(method.id, method.name_hash());
        if let Some(rejection) = namesake.or_else(|| self.refuse_as_non_leader(method.id, method.partition)) {
            return Err(CallError::Rejected(rejection));
        }
        let node = caller.peer.node;
        let deadline = caller.deadline;
        let handling = AssertUnwindSafe(self.begin(caller, method.id, body)).catch_unwind();
        match timeout_at(deadline, handling).await {
            Ok(Ok(answer)) => answer.map_err(CallError::Rejected),
            Ok(Err(_panic)) => {
                error!(method = method.name, "handler panicked");
                Err(CallError::MaybeExecuted {
                    node,
                    cause: "the handler ended without an answer; see this node's log".into(),
                })
            }
            Err(_) => Err(CallError::Deadline),
        }
    }

    async fn receive(&self, caller: Caller, check: TransferCheck, pipe: TransferPipe) {
        self.transfers
            .receive(&self.served, (caller, &self.check), check, pipe)
            .await;
    }
}

/// Execution of a handler, with its metrics.
pub struct Handling {
    begun: Option<CallInProgress>,
    handler: Answer,
}

impl fmt::Debug for Handling {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Handling").finish_non_exhaustive()
    }
}

impl Future for Handling {
    type Output = Result<Bytes, Rejection>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let answer = task::ready!(self.handler.as_mut().poll(cx));
        if let Some(begun) = self.begun.take() {
            match &answer {
                Ok(response) => begun.answered(response.len()),
                Err(_) => begun.rejected(),
            }
        }
        Poll::Ready(answer)
    }
}

fn unknown_method(id: u16) -> Rejection {
    Rejection::new("unknown-method", format!("method {id:#06x} is not served here"))
}
