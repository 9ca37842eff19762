//! Admission of the calls of clients: the one place that checks grants, waits for quotas and takes memory.
//!
//! A method states its needs in a [`Declaration`]. The [`Router`](crate::Router) then guards each call of a client:
//!
//! | Step | Guard | If it fails |
//! |---|---|---|
//! | before the body is read | takes memory for the request | `overloaded` |
//! | before the handler | waits for the client's [`Quota`] | `request-quota` or `append-quota` |
//! | | takes the memory that [builds](Cost::building) the answer | `overloaded` at the deadline |
//! | | checks the grant | the declared refusal |
//! | after the handler | keeps the answer's memory until the client has received it | a read waits and runs again; a write has an unknown outcome |
//! | | counts the answer against the quota | the next call waits |
//!
//! Calls of members pass unguarded, so votes, heartbeats and replication never wait. Nor do small calls of the core, such
//! as the renewal of a lease.
//!
//! ```
//! use rivven_transport::{
//!     Rejection,
//!     admission::{Cost, Declaration},
//!     identity::Roles,
//!     methods,
//! };
//!
//! methods! {
//!     /// Returns the picture with this name.
//!     pub Picture = 0x8000, "picture", Client, 256 => 4 << 20, String => Vec<u8>, Roles::ANY, {
//!         const DECLARATION: Option<Declaration<String, Vec<u8>>> = Declaration::reads(
//!             |name| format!("pictures/{name}/"),
//!             |name, sender| Err(Rejection::new("not-granted", format!("{} may not see {name}", sender.name))),
//!             Cost::READ.building(4 << 20),
//!         );
//!     };
//! }
//! ```

mod budget;
mod rates;
#[cfg(test)]
mod tests;

use std::{
    fmt,
    sync::{Arc, Mutex},
    time::Duration,
};

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use tokio::time::{Instant, sleep, timeout_at};

use self::{
    budget::{Budget, Holder, Purpose},
    rates::Rates,
};
use crate::{Rejection, identity::Principal, method::declaration::Tier, mutex::lock};

pub use self::budget::MemoryPermit;
pub use crate::method::declaration::{Cost, Declaration, Quota};

/// Size up to which a request or an answer of the core takes no memory, and the bytes that count as one request.
const SMALL_BYTES: usize = 4 << 10;

/// Memory of a running call besides its request: its task, its timer and its place in queues.
const CALL_BYTES: usize = 4 << 10;

/// Longest time by which a wait ends before the deadline, so that its cause reaches the caller.
const MARGIN: Duration = Duration::from_millis(100);

type QuotaSource = Box<dyn Fn(Quota) -> Option<u64> + Send + Sync>;

tokio::task_local! {
    /// Call of a service that the current task handles.
    static CURRENT: Arc<Call>;
}

/// Memory budget and quotas of one node, from [`Router::admission`](crate::Router::admission). Clones share them.
///
/// A `Cluster` sets both. Without that, nothing is limited. A server of another protocol, such as HTTP, guards its
/// requests with [`Self::take_request`] and [`Self::serve`].
#[derive(Clone, Default)]
pub struct Admission(Arc<Shared>);

#[derive(Default)]
struct Shared {
    budget: Budget,
    quotas: ArcSwapOption<QuotaSource>,
    requests: Rates,
    appends: Rates,
}

impl fmt::Debug for Admission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Admission").finish_non_exhaustive()
    }
}

impl Admission {
    /// Sets the memory that requests and answers may take together. Lowering it takes nothing back.
    pub fn set_memory_limit(&self, bytes: usize) {
        self.0.budget.set_limit(bytes);
    }

    /// Sets the function that returns the current rate of a quota, or `None` for no limit. It must be fast.
    pub fn set_quotas(&self, rate_of: impl Fn(Quota) -> Option<u64> + Send + Sync + 'static) {
        self.0.quotas.store(Some(Arc::new(Box::new(rate_of))));
    }

    /// Limit of the memory in bytes; [`usize::MAX`] until one is set. A service bounds the memory that it keeps between
    /// calls, such as a queue, by a fraction of this.
    #[must_use]
    pub fn memory_limit(&self) -> usize {
        self.0.budget.limit()
    }

    /// Memory that is taken, in bytes.
    #[must_use]
    pub fn memory_used(&self) -> usize {
        self.0.budget.used()
    }

    /// Time for which the current [`Principal`] has used up the rate that `cost` counts against.
    #[must_use]
    pub fn time_until_turn(&self, cost: Cost) -> Duration {
        match cost.quota {
            Some(Quota::AppendBytes) => self.0.appends.time_until_turn(&client_name()),
            Some(Quota::Requests) => self.0.requests.time_until_turn(&client_name()),
            None => Duration::ZERO,
        }
    }

    /// Counts an append of `client` against [`Quota::AppendBytes`].
    ///
    /// # Errors
    /// `append-quota`, and nothing is counted: the client is more than a second ahead of its rate.
    pub fn count_append(&self, client: &str, bytes: usize) -> Result<(), Rejection> {
        let Some(per_second) = self.rate_of(Quota::AppendBytes) else {
            return Ok(());
        };
        let turn = self
            .0
            .appends
            .take_turn(client, bytes, per_second, Duration::ZERO);
        turn.map(drop).ok_or_else(|| {
            let message = format!(
                "{client} appends faster than `client-appends-per-second` allows; append less, or ask an operator to \
                 raise it"
            );
            Rejection::new("append-quota", message)
        })
    }

    /// Waits for the memory of a request of the current [`Principal`] that has `len` bytes. Call it before the body is
    /// read, and keep the permit until the handler has ended.
    ///
    /// # Errors
    /// `overloaded` at the deadline.
    pub async fn take_request(
        &self,
        cost: Cost,
        len: usize,
        deadline: Instant,
    ) -> Result<Option<MemoryPermit>, Rejection> {
        let Some(bytes) = request_bytes(cost, len) else {
            return Ok(None);
        };
        let holder = Holder::new(&client_name(), cost.tier, Purpose::Requests);
        self.take(holder, bytes, deadline).await.map(Some)
    }

    /// Like [`Self::take_request`], for a stream of requests. It never waits, because the requests behind this one
    /// would wait too, and one of them may renew a lease.
    pub(crate) fn try_take_request(
        &self,
        client: &str,
        cost: Cost,
        len: usize,
    ) -> Result<Option<MemoryPermit>, Rejection> {
        let take = |bytes| self.try_take(Holder::new(client, cost.tier, Purpose::Requests), bytes);
        request_bytes(cost, len).map(take).transpose()
    }

    /// Runs the handler of a request of the current [`Principal`], with the guards that `cost` declares. Callers
    /// without a credential share one part of the memory, and have no rate.
    ///
    /// `attempt` returns the bytes of the answer beside any other part of it. It is called a second time only for a
    /// read. The returned bytes hold their memory until the last clone of them is dropped.
    ///
    /// # Errors
    /// That of the handler, or a rejection of the table in the [module](self).
    pub async fn serve<T, E, F>(
        &self,
        cost: Cost,
        request_len: usize,
        deadline: Instant,
        mut attempt: impl FnMut() -> F,
    ) -> Result<(T, Bytes), E>
    where
        E: From<Rejection>,
        F: Future<Output = Result<(T, Bytes), E>>,
    {
        let call = match cost.tier {
            // Most calls of the core have a small answer, and need nothing more.
            Tier::Core => None,
            Tier::Service if CURRENT.try_with(|outer| outer.has_memory()) == Ok(true) => {
                return attempt().await;
            }
            Tier::Service => Some(self.begin(cost, request_len, deadline).await?),
        };
        let (head, answer) = within(call.clone(), attempt()).await?;
        if call.is_none() && answer.len() <= SMALL_BYTES {
            return Ok((head, answer));
        }
        let call = call.unwrap_or_else(|| Call::new(self, cost, None));
        if call.try_reserve(answer.len()) {
            return Ok((head, call.keep(answer)));
        }
        if !cost.is_read {
            let cause = format!("the answer was dropped, because {}", self.shortage(&call.holder));
            return Err(Rejection::maybe_executed(cause).into());
        }
        // A waiting read must not hold the memory that it waits for.
        let len = answer.len();
        drop((head, answer));
        call.wait_for(len.max(cost.answer_bytes), deadline).await?;
        let (head, answer) = within(cost.is_service().then(|| Arc::clone(&call)), attempt()).await?;
        Ok((head, call.keep(answer)))
    }

    /// Waits until a call of a service has its turn and the memory to build its answer.
    async fn begin(&self, cost: Cost, request_len: usize, deadline: Instant) -> Result<Arc<Call>, Rejection> {
        // A call that another one makes on this node was counted with that one.
        let sender = Principal::current().filter(|_| !is_nested());
        let mut charged_rate = None;
        match (sender, cost.quota) {
            (Some(sender), Some(Quota::AppendBytes)) => self.count_append(&sender.name, request_len)?,
            (Some(sender), Some(Quota::Requests)) => {
                charged_rate = self.rate_of(Quota::Requests);
                if let Some(per_second) = charged_rate {
                    self.wait_for_turn(&sender.name, request_len, per_second, deadline)
                        .await?;
                }
            }
            (None, _) | (_, None) => {}
        }
        let call = Call::new(self, cost, charged_rate);
        if cost.answer_bytes > 0 {
            let permit = self
                .take(call.holder.clone(), cost.answer_bytes, deadline)
                .await?;
            *lock(&call.memory) = Some(permit);
        }
        Ok(call)
    }

    async fn wait_for_turn(
        &self,
        client: &str,
        request_len: usize,
        per_second: u64,
        deadline: Instant,
    ) -> Result<(), Rejection> {
        let requests = 1 + request_len / SMALL_BYTES;
        let longest_wait = before(deadline).saturating_duration_since(Instant::now());
        let Some(wait) = self
            .0
            .requests
            .take_turn(client, requests, per_second, longest_wait)
        else {
            let message = format!(
                "{client} makes more than {per_second} requests per second to the services of this node, where 4 KiB \
                 count as one; make fewer, or ask an operator to raise `client-requests-per-second`"
            );
            return Err(Rejection::new("request-quota", message));
        };
        if !wait.is_zero() {
            sleep(wait).await;
        }
        Ok(())
    }

    fn try_take(&self, holder: Holder, bytes: usize) -> Result<MemoryPermit, Rejection> {
        let mut permit = self.0.budget.empty_permit(holder);
        match permit.try_grow_to(bytes) {
            true => Ok(permit),
            false => Err(self.overloaded(permit.holder())),
        }
    }

    async fn take(&self, holder: Holder, bytes: usize, deadline: Instant) -> Result<MemoryPermit, Rejection> {
        let taken = timeout_at(before(deadline), self.0.budget.take(holder.clone(), bytes)).await;
        taken.map_err(|_| self.overloaded(&holder))
    }

    fn rate_of(&self, quota: Quota) -> Option<u64> {
        self.0.quotas.load().as_ref().and_then(|rate_of| rate_of(quota))
    }

    fn overloaded(&self, holder: &Holder) -> Rejection {
        Rejection::new("overloaded", self.shortage(holder))
    }

    /// Cause and remedy of a lack of memory.
    fn shortage(&self, holder: &Holder) -> String {
        let client = match holder.name() {
            "" => "callers without a credential",
            name => name,
        };
        format!(
            "this node has {} MiB of memory for requests and answers, and the share of {client} is in use; make fewer \
             calls at a time and read their answers, or give the node more memory",
            self.memory_limit() >> 20
        )
    }
}

/// Waits for `news` without the memory that the current call has taken to [build](Cost::building) its answer, and takes
/// that again afterwards. So long polls do not use up the memory of their client. `news` must not return the answer.
///
/// Outside a call of a client it only waits. Cancel safe if `news` is.
pub async fn idle<F: Future>(news: F) -> F::Output {
    let Ok(call) = CURRENT.try_with(Arc::clone) else {
        return news.await;
    };
    let bytes = lock(&call.memory).take().map(|released| released.bytes());
    let output = news.await;
    if let Some(bytes) = bytes {
        let permit = call.admission.0.budget.take(call.holder.clone(), bytes).await;
        *lock(&call.memory) = Some(permit);
    }
    output
}

/// Whether the current task handles a call of a service already.
pub(crate) fn is_nested() -> bool {
    CURRENT.try_with(|_| ()).is_ok()
}

/// Call that has been admitted.
struct Call {
    admission: Admission,
    holder: Holder,
    /// Requests per second of the quota that the answer counts against.
    charged_rate: Option<u64>,
    /// Memory of the answer.
    memory: Mutex<Option<MemoryPermit>>,
}

impl Call {
    fn new(admission: &Admission, cost: Cost, charged_rate: Option<u64>) -> Arc<Self> {
        Arc::new(Self {
            admission: admission.clone(),
            holder: Holder::new(&client_name(), cost.tier, Purpose::Answers),
            charged_rate,
            memory: Mutex::default(),
        })
    }

    fn has_memory(&self) -> bool {
        lock(&self.memory).is_some()
    }

    /// Makes sure that the call has the memory for an answer of `len` bytes, if that is available at once.
    fn try_reserve(&self, len: usize) -> bool {
        let empty = || self.admission.0.budget.empty_permit(self.holder.clone());
        len <= SMALL_BYTES || lock(&self.memory).get_or_insert_with(empty).try_grow_to(len)
    }

    /// Gives up the memory that the call has, and waits for `bytes`.
    async fn wait_for(&self, bytes: usize, deadline: Instant) -> Result<(), Rejection> {
        *lock(&self.memory) = None;
        // The waiting call takes memory itself, which bounds their number.
        let waiting = Holder::new(self.holder.name(), self.holder.tier(), Purpose::Requests);
        let _waiting = self.admission.try_take(waiting, CALL_BYTES)?;
        let permit = self.admission.take(self.holder.clone(), bytes, deadline).await?;
        *lock(&self.memory) = Some(permit);
        Ok(())
    }

    /// Counts `answer` against the quota, and ties the memory of the call to it.
    fn keep(&self, answer: Bytes) -> Bytes {
        let permit = lock(&self.memory).take();
        if answer.len() <= SMALL_BYTES {
            return answer;
        }
        let shared = &self.admission.0;
        if let Some(per_second) = self.charged_rate {
            shared
                .requests
                .charge(self.holder.name(), answer.len() / SMALL_BYTES, per_second);
        }
        let mut permit = permit.unwrap_or_else(|| shared.budget.empty_permit(self.holder.clone()));
        permit.set(answer.len());
        Bytes::from_owner(KeptAnswer {
            answer,
            _permit: permit,
        })
    }
}

/// Owner of the bytes of an answer. QUIC drops it when the peer has acknowledged them, and HTTP when they are written.
struct KeptAnswer {
    answer: Bytes,
    _permit: MemoryPermit,
}

impl AsRef<[u8]> for KeptAnswer {
    fn as_ref(&self) -> &[u8] {
        &self.answer
    }
}

/// Runs `handler` as part of `call`, if there is one.
async fn within<F: Future>(call: Option<Arc<Call>>, handler: F) -> F::Output {
    match call {
        Some(call) => CURRENT.scope(call, handler).await,
        None => handler.await,
    }
}

/// Memory that a request of `len` bytes takes while its handler runs; `None` for a small one of the core.
fn request_bytes(cost: Cost, len: usize) -> Option<usize> {
    let is_free = cost.tier == Tier::Core && len <= SMALL_BYTES;
    (!is_free).then(|| len.saturating_mul(cost.request_factor).saturating_add(CALL_BYTES))
}

/// Name of the current sender; empty for one without a credential.
fn client_name() -> String {
    Principal::current().map_or_else(String::new, |sender| sender.name.clone())
}

fn before(deadline: Instant) -> Instant {
    let remaining = deadline.saturating_duration_since(Instant::now());
    deadline - (remaining / 10).min(MARGIN)
}
