//! Side of a [`Router`] that networks use: it checks the calls that arrive, and runs their handlers.

use std::{
    fmt,
    future::ready,
    net::SocketAddr,
    panic::AssertUnwindSafe,
    pin::Pin,
    sync::Arc,
    task::{self, Context, Poll},
};

use bytes::Bytes;
use futures_util::FutureExt as _;
use rivven_types::codes;
use tokio::time::timeout_at;
use tracing::error;

use super::{Answer, Entry, FIRST_FREE_ID, Router, admission::MemoryPermit};
use crate::{
    CallError, Caller, Class, MethodSpec, Refused, Rejection, TransferPipe,
    call::failures,
    identity::{Principal, Role},
    method::CalledPartition,
    metrics::{CallInProgress, CallMetrics, refused as count_refusal},
    stream::TransferCheck,
};

impl Router {
    /// Runs the handler of method `id`. Cancel safety: that of the handler.
    ///
    /// # Errors
    /// Rejection of the handler, `unknown-method`, or `malformed-request`.
    pub async fn dispatch(&self, caller: Caller, id: u16, body: Bytes) -> Result<Bytes, Rejection> {
        self.begin(caller, id, body).await
    }

    /// Metrics of the calls that are served.
    #[doc(hidden)]
    pub fn metrics(&self) -> &CallMetrics {
        &self.served
    }

    /// Whether the handler of method `id` may compute for long. The handlers of this project never do, and never block.
    #[doc(hidden)]
    pub fn may_compute(&self, id: u16) -> bool {
        id >= FIRST_FREE_ID
    }

    /// Whether any registered method accepts callers with an expired certificate.
    #[doc(hidden)]
    pub fn answers_expired(&self) -> bool {
        self.table.load().values().any(|entry| entry.spec.after_expiry)
    }

    /// Whether any registered method accepts callers without a certificate.
    #[doc(hidden)]
    pub fn answers_uncertified(&self) -> bool {
        self.table.load().values().any(|entry| entry.spec.strangers)
    }

    /// Registered methods with [`Method::IS_ANSWERED_EARLY`].
    #[doc(hidden)]
    pub fn early_methods(&self) -> Vec<MethodSpec> {
        let table = self.table.load();
        let early = table.values().filter(|entry| entry.is_answered_early);
        early.map(|entry| entry.spec).collect()
    }

    /// Reason to refuse a call of method `id` with `len` bytes before its body is read. `caller` is the caller's
    /// role, and whether its certificate had expired when it connected.
    #[doc(hidden)]
    pub fn refuse(
        &self,
        id: u16,
        class: Class,
        (role, expired): (Role, bool),
        len: usize,
    ) -> Option<Rejection> {
        let Some(spec) = self.spec(id) else {
            return Some(unknown_method(id));
        };
        if spec.class != class {
            let text = format!("{} is not of class {:?}", spec.name, class);
            return Some(Rejection::new(codes::WRONG_CLASS, text));
        }
        if !spec.roles.contains(role) {
            let text = format!("{} may not be called by the role {}", spec.name, role);
            return Some(Rejection::new(codes::ROLE_NOT_ALLOWED, text));
        }
        if expired && !spec.after_expiry {
            let cause = "the caller's certificate has expired";
            let remedy = "renew it, nothing else is answered until then";
            return Some(Rejection::new(codes::CERTIFICATE_EXPIRED, cause).with_remedy(remedy));
        }
        failures::refuse_len(&spec, len)
    }

    /// Reason to refuse a call of method `id`, if the caller means another method. `name_hash` is
    /// [`MethodSpec::name_hash`] of the caller's method.
    #[doc(hidden)]
    pub fn refuse_namesake(&self, id: u16, name_hash: Option<u32>) -> Option<Rejection> {
        let name_hash = name_hash?;
        let served = self.spec(id).filter(|spec| spec.name_hash() != Some(name_hash))?;
        let cause = format!(
            "method {id:#06x} is `{}` here, and the call is of a method with another name",
            served.name
        );
        let remedy = "give each method its own id";
        Some(Rejection::new(codes::UNKNOWN_METHOD, cause).with_remedy(remedy))
    }

    /// Reason to refuse a call of method `id` that is meant for the leader of `partition`. `None` for a method that is not
    /// served, so that its caller learns of that first.
    #[doc(hidden)]
    pub fn refuse_as_non_leader(&self, id: u16, partition: Option<CalledPartition>) -> Option<Rejection> {
        let partition = partition.filter(|_| self.table.load().contains_key(&id))?;
        self.leader_check.get()?(partition).err()
    }

    /// Takes the memory for a request of `client` that has `len` bytes, before its body is read. The network keeps the
    /// permit until the handler has ended.
    ///
    /// # Errors
    /// `overloaded`: the client has its share of the memory.
    #[doc(hidden)]
    pub fn take_request(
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

    /// Reports a refusal, with the fields of [`Refused`], to the function of [`Router::observe_refusals`].
    #[doc(hidden)]
    pub fn report_refusal(
        &self,
        who: Option<&str>,
        from: Option<SocketAddr>,
        method: Option<&str>,
        code: &str,
    ) {
        self.refusals.report(Refused {
            who,
            from,
            method,
            code,
        });
    }

    /// Counts a call of method `id` that was refused before its handler ran, with the label `class`. Also
    /// [reports](Self::report_refusal) the refusal if the role of `client` does not allow the method.
    #[doc(hidden)]
    pub fn record_refused_call(
        &self,
        id: u16,
        class: &'static str,
        client: Option<&Principal>,
        rejection: &Rejection,
    ) {
        count_refusal(class, rejection);
        if let Some(client) = client.filter(|_| rejection.code == codes::ROLE_NOT_ALLOWED) {
            let method = self.spec(id).map(|spec| spec.name);
            self.report_refusal(Some(&client.name), client.address, method, &rejection.code);
        }
    }

    /// Prepares the execution of a handler. It starts with the first poll of the result.
    #[doc(hidden)]
    pub fn begin(&self, caller: Caller, id: u16, body: Bytes) -> Handling {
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

    /// Handles a call from this node to itself. As with a peer, a panic in the handler does not affect the
    /// caller.
    #[doc(hidden)]
    pub async fn call_here(
        &self,
        caller: Caller,
        method: MethodSpec,
        body: Bytes,
    ) -> Result<Bytes, CallError> {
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
                    cause: "the handler ended without an answer, for a cause that this node's log has".into(),
                })
            }
            Err(_) => Err(CallError::Deadline),
        }
    }

    /// Receives one transfer, from its announcement to the final frame of this end.
    #[doc(hidden)]
    pub async fn receive(&self, caller: Caller, check: TransferCheck, pipe: TransferPipe) {
        self.transfers
            .receive(&self.served, (caller, &self.check), check, pipe)
            .await;
    }

    /// Answer of the handler of `entry`, within the guards of its cost if a client waits for it.
    fn admitted(&self, entry: &Entry, caller: Caller, body: Bytes) -> Answer {
        let Some(cost) = entry.cost.filter(|_| caller.rights.sender().is_some()) else {
            return (entry.handler)(caller, body);
        };
        let admission = self.admission.clone();
        let handler = Arc::clone(&entry.handler);
        Box::pin(async move {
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
            let ((), answer) = admission
                .serve(&caller.rights, cost, len, caller.deadline, attempt)
                .await?;
            Ok(answer)
        })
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
    Rejection::new(
        codes::UNKNOWN_METHOD,
        format!("method {id:#06x} is not served here"),
    )
}
