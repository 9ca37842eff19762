//! Side of a [`Router`] that networks use: it checks the calls that arrive, and runs their handlers.

use std::{
    fmt,
    future::ready,
    net::SocketAddr,
    panic::AssertUnwindSafe,
    pin::Pin,
    sync::{Arc, atomic::Ordering},
    task::{self, Context, Poll},
};

use bytes::Bytes;
use futures_util::FutureExt as _;
use rivven_types::codes;
use tokio::time::timeout_at;
use tracing::error;

use super::{Answer, Entry, FIRST_FREE_ID, Router, admission::MemoryPermit, find};
use crate::{
    CallError, Caller, Class, MethodSpec, Refused, Rejection, TransferPipe,
    call::{chain::CallChain, failures, limits::Load},
    identity::{Principal, Role},
    method::header::{CallHeader, runs_program},
    metrics::{CallInProgress, CallMetrics, refused as count_refusal},
    stream::TransferCheck,
};

impl Router {
    /// Runs the handler of method `id`. Cancel safety: that of the handler.
    ///
    /// # Errors
    /// Rejection of the handler, `unknown-method`, or `malformed-request`.
    pub async fn dispatch(&self, caller: Caller, id: u16, body: Bytes) -> Result<Bytes, Rejection> {
        self.begin(caller, id.into(), body).await
    }

    /// Metrics of the calls that are served.
    #[doc(hidden)]
    pub fn metrics(&self) -> &CallMetrics {
        &self.served
    }

    /// Whether the handler of method `id` may compute for long. The handlers of this project never do, and never block.
    #[doc(hidden)]
    pub fn may_compute(&self, id: u16) -> bool {
        id >= FIRST_FREE_ID || runs_program(id)
    }

    /// Load of the program's handlers that run on this node.
    #[doc(hidden)]
    pub fn program_load(&self) -> Load {
        self.program_calls.load()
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

    /// Registered methods with [`Method::IS_ANSWERED_EARLY`]. An early answer names only an id, so this omits methods that
    /// share theirs.
    #[doc(hidden)]
    pub fn early_methods(&self) -> Vec<MethodSpec> {
        let table = self.table.load();
        let early = table.values().filter(|entry| entry.is_answered_early);
        let is_alone = |spec: &MethodSpec| table.keys().filter(|(id, _)| *id == spec.id).count() == 1;
        early.map(|entry| entry.spec).filter(is_alone).collect()
    }

    /// Reason to refuse a call with `len` bytes before its body is read. `caller` is the caller's
    /// role, and whether its certificate had expired when it connected.
    #[doc(hidden)]
    pub fn refuse(
        &self,
        header: impl Into<CallHeader>,
        class: Class,
        (role, expired): (Role, bool),
        len: usize,
    ) -> Option<Rejection> {
        let header = header.into();
        let spec = self.spec_of(header);
        if self.is_starting.load(Ordering::Acquire) && (spec.is_none() || runs_program(header.id)) {
            let starting = Rejection::new(codes::SHUTTING_DOWN, "this node is starting");
            return Some(starting.with_remedy("call another one"));
        }
        let Some(spec) = spec else {
            return Some(unknown_method(header));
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

    /// Constants of the method that a call with `header` reaches.
    #[doc(hidden)]
    pub fn spec_of(&self, header: CallHeader) -> Option<MethodSpec> {
        find(&self.table.load(), (header.id, header.name_hash)).map(|entry| entry.spec)
    }

    /// Reason to refuse a call that is meant for the leader of a partition. `None` for a method that is not served, so that
    /// its caller learns of that first.
    #[doc(hidden)]
    pub fn refuse_as_non_leader(&self, header: CallHeader) -> Option<Rejection> {
        let partition = header.partition.filter(|_| self.spec_of(header).is_some())?;
        self.leader_check.get()?(partition).err()
    }

    /// Takes the memory for a request of `client` that has `len` bytes, before its body is read. The network keeps the
    /// permit until the handler has ended.
    ///
    /// # Errors
    /// `overloaded`: the client or the key of the call has its share of the memory.
    #[doc(hidden)]
    pub fn take_request(
        &self,
        header: impl Into<CallHeader>,
        client: &Principal,
        len: usize,
    ) -> Result<Option<MemoryPermit>, Rejection> {
        let header = header.into();
        let cost = find(&self.table.load(), (header.id, header.name_hash)).and_then(|entry| entry.cost);
        match cost {
            Some(cost) => self
                .admission
                .try_take_request(&client.name, header.key, cost, len),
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

    /// Counts a call that was refused before its handler ran, with the label `class`. Also
    /// [reports](Self::report_refusal) the refusal if the role of `client` does not allow the method.
    #[doc(hidden)]
    pub fn record_refused_call(
        &self,
        header: CallHeader,
        class: &'static str,
        client: Option<&Principal>,
        rejection: &Rejection,
    ) {
        count_refusal(class, rejection);
        if let Some(client) = client.filter(|_| rejection.code == codes::ROLE_NOT_ALLOWED) {
            let method = self.spec_of(header).map(|spec| spec.name);
            self.report_refusal(Some(&client.name), client.address, method, &rejection.code);
        }
    }

    /// Prepares the execution of a handler for a peer. It starts with the first poll of the result.
    #[doc(hidden)]
    pub fn begin(&self, caller: Caller, header: CallHeader, body: Bytes) -> Handling {
        self.begin_at(header.depth.saturating_add(1), caller, header, body)
    }

    /// Like [`Self::begin`]. The calls that a handler of a program makes have the `depth`.
    fn begin_at(&self, depth: u8, caller: Caller, header: CallHeader, body: Bytes) -> Handling {
        let table = self.table.load();
        let Some(entry) = find(&table, (header.id, header.name_hash)) else {
            return Handling {
                begun: None,
                chain: None,
                handler: Box::pin(ready(Err(unknown_method(header)))),
            };
        };
        let len = body.len();
        let spec = &entry.spec;
        let node = caller.peer.node;
        let trace = caller.trace;
        let key = header.key;
        let admitted = |caller| self.admitted(entry, caller, body, header.shape);
        let handler = self.check.then(caller, spec.name, admitted);
        Handling {
            begun: Some(self.served.begin(node, spec.class, len)),
            chain: runs_program(header.id).then_some(CallChain { depth, key }),
            handler: match trace {
                Some(trace) => trace.follow((spec.name, node), handler),
                None => handler,
            },
        }
    }

    /// Handles a call from this node to itself. As with a peer, a panic in the handler does not affect the
    /// caller. Such a call holds no permit, so its handler has the depth of its caller.
    #[doc(hidden)]
    pub async fn call_here(
        &self,
        caller: Caller,
        mut method: MethodSpec,
        body: Bytes,
    ) -> Result<Bytes, CallError> {
        CallChain::join(&mut method);
        let header = CallHeader::from(&method);
        if let Some(rejection) = self.refuse_as_non_leader(header) {
            return Err(CallError::Rejected(rejection));
        }
        let node = caller.peer.node;
        let deadline = caller.deadline;
        let handling = AssertUnwindSafe(self.begin_at(header.depth, caller, header, body)).catch_unwind();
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
    fn admitted(&self, entry: &Entry, caller: Caller, body: Bytes, shape: Option<u32>) -> Answer {
        let Some(cost) = entry.cost.filter(|_| caller.rights.sender().is_some()) else {
            return (entry.handler)(caller, body, shape);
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
                handler(caller.clone(), body, shape).map(|answer| Ok::<_, Rejection>(((), answer?)))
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
    /// `Some` for the handler of a program.
    chain: Option<CallChain>,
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
        let chain = self.chain;
        let handler = self.handler.as_mut();
        let answer = task::ready!(match chain {
            Some(chain) => chain.enter(|| handler.poll(cx)),
            None => handler.poll(cx),
        });
        if let Some(begun) = self.begun.take() {
            match &answer {
                Ok(response) => begun.answered(response.len()),
                Err(_) => begun.rejected(),
            }
        }
        Poll::Ready(answer)
    }
}

fn unknown_method(header: CallHeader) -> Rejection {
    let id = header.id;
    let cause = match header.name_hash {
        Some(_) => format!("no method with the id {id:#06x} and the name of this call is served here"),
        None => format!("method {id:#06x} is not served here"),
    };
    Rejection::new(codes::UNKNOWN_METHOD, cause)
}
