//! Admission control for the calls of clients. This module checks a client's permissions for keys, enforces its quotas
//! and reserves memory for its calls. No other module does any of this.
//!
//! A method states its needs in a [`Declaration`]. The [`Router`](crate::Router) then guards each call of a client:
//!
//! | When | What the router does | If that is not possible |
//! |---|---|---|
//! | before the body is read | reserves memory for the request | `overloaded` |
//! | before the handler | waits for the client's [`Quota`] | `request-quota` or `append-quota` |
//! | | reserves memory to [build](Cost::building) the answer | `overloaded` at the deadline |
//! | | checks the client's permission | the declared refusal |
//! | after the handler | reserves memory for the answer, until the client has received the answer | see below |
//! | | counts the answer against the quota | the client's next call waits |
//!
//! If the handler has run and no memory is free for its answer, the result depends on the kind of call. For a read, the
//! router discards the answer, waits for memory, and runs the handler again. A write fails with an unknown outcome.
//!
//! Calls from members bypass these checks, so votes, heartbeats and replication never wait. A client's small calls to
//! the node's core (keys, leases, heartbeats and administration) never wait either.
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
mod watches;

use std::{
    fmt,
    sync::{Arc, Mutex},
    time::Duration,
};

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use rivven_types::{codes, internal::lock};
use tokio::time::{Instant, sleep, timeout_at};

use self::{
    budget::{Budget, Holder, Purpose},
    rates::Rates,
};
use crate::{Rejection, identity::Rights, method::declaration::Tier};

pub use self::{budget::MemoryPermit, watches::WatchMemory};
pub use crate::method::declaration::{Cost, Declaration, Quota};

/// A request or an answer of the core up to this size does not count against the memory budget. This is also the number
/// of bytes that count as one request in the request quota.
const SMALL_BYTES: usize = 4 << 10;

/// Memory that is counted for a running call in addition to its request: for its task, its timer and its entries in
/// queues.
const CALL_BYTES: usize = 4 << 10;

/// A wait for memory or quota ends up to this long before the call's deadline, so that the rejection with the cause
/// still reaches the caller.
const MARGIN: Duration = Duration::from_millis(100);

const SHORTAGE_REMEDY: &str =
    "make fewer calls at a time and read their answers, or give the node more memory";

type QuotaSource = Box<dyn Fn(Quota) -> Option<u64> + Send + Sync>;

tokio::task_local! {
    /// Call whose memory [`idle`] releases. It grants nothing: a task without it only keeps that memory while it waits.
    static CURRENT: Arc<Call>;
}

/// Memory budget and quotas of one node, from [`Router::admission`](crate::Router::admission). Clones share them.
///
/// A `Cluster` sets both the budget and the quotas. Until they are set, nothing is limited. A server of another
/// protocol, such as HTTP, applies the same limits to its requests with [`Self::take_request`] and [`Self::serve`].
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
    /// Sets the memory that requests and answers may take together. Lowering the limit does not revoke memory that is
    /// already reserved.
    pub fn set_memory_limit(&self, bytes: usize) {
        self.0.budget.set_limit(bytes);
    }

    /// Sets the function that returns the current rate of a quota, or `None` for no limit. It must be fast.
    pub fn set_quotas(&self, rate_of: impl Fn(Quota) -> Option<u64> + Send + Sync + 'static) {
        self.0.quotas.store(Some(Arc::new(Box::new(rate_of))));
    }

    /// Memory limit for requests and answers, in bytes; [`usize::MAX`] until a limit is set.
    ///
    /// A service that keeps memory between calls, for example in a queue, should bound that memory by a fraction of
    /// this limit.
    #[must_use]
    pub fn memory_limit(&self) -> usize {
        self.0.budget.limit()
    }

    /// Memory that requests and answers have currently reserved, in bytes.
    #[must_use]
    pub fn memory_used(&self) -> usize {
        self.0.budget.used()
    }

    /// Time until the sender with `rights` is back within the quota that `cost` counts against. Zero if a call would
    /// be admitted now.
    #[must_use]
    pub fn time_until_turn(&self, rights: &Rights, cost: Cost) -> Duration {
        match cost.quota {
            Some(Quota::AppendBytes) => self.0.appends.time_until_turn(rights.name()),
            Some(Quota::Requests) => self.0.requests.time_until_turn(rights.name()),
            None => Duration::ZERO,
        }
    }

    /// Counts an append of `client` against [`Quota::AppendBytes`].
    ///
    /// # Errors
    /// `append-quota` if the client is more than a second ahead of its allowed rate. The append is then not counted.
    fn count_append(&self, client: &str, bytes: usize) -> Result<(), Rejection> {
        let Some(per_second) = self.rate_of(Quota::AppendBytes) else {
            return Ok(());
        };
        let turn = self
            .0
            .appends
            .take_turn(client, bytes, per_second, Duration::ZERO);
        turn.map(drop).ok_or_else(|| {
            let cause = format!("{client} appends faster than `client-appends-per-second` allows");
            let remedy = "append less, or ask an operator to raise it";
            Rejection::new(codes::APPEND_QUOTA, cause).with_remedy(remedy)
        })
    }

    /// Waits until memory is reserved for a request of `len` bytes from the sender with `rights`. Call this method
    /// before the body is read, and keep the permit until the handler has ended.
    ///
    /// # Errors
    /// `overloaded` at the deadline.
    pub async fn take_request(
        &self,
        rights: &Rights,
        cost: Cost,
        len: usize,
        deadline: Instant,
    ) -> Result<Option<MemoryPermit>, Rejection> {
        let Some(bytes) = request_bytes(cost, len) else {
            return Ok(None);
        };
        let holder = Holder::new(rights.name(), cost.tier, Purpose::Requests);
        self.take(holder, bytes, deadline).await.map(Some)
    }

    /// Like [`Self::take_request`], but fails instead of waiting. Used for a request in a stream of requests, where a
    /// wait would also delay the requests behind it, and one of those may renew a lease. The requests with one `key` also
    /// have a share together, over all clients.
    pub(crate) fn try_take_request(
        &self,
        client: &str,
        key: Option<u32>,
        cost: Cost,
        len: usize,
    ) -> Result<Option<MemoryPermit>, Rejection> {
        let Some(bytes) = request_bytes(cost, len) else {
            return Ok(None);
        };
        let mut permit = self.try_take(Holder::new(client, cost.tier, Purpose::Requests), bytes)?;
        if key.is_some_and(|key| !permit.try_count_for_key(key)) {
            let cause = format!(
                "this node has {} MiB of memory for requests and answers, and the share of this call's key is in use",
                self.memory_limit() >> 20
            );
            return Err(Rejection::new(codes::OVERLOADED, cause)
                .with_remedy("make fewer calls about this key at a time"));
        }
        Ok(Some(permit))
    }

    /// Runs the handler for a request of the sender with `rights`, within the limits of memory and quota that `cost`
    /// declares.
    ///
    /// All requests with [`Rights::MEMBER`] share one part of the memory, and have no rate limit.
    ///
    /// `attempt` runs the handler. It returns a pair: any other part of the answer, and the bytes of the answer. Only
    /// for a read may `attempt` be called a second time. The returned bytes count against the memory budget until their
    /// last clone is dropped.
    ///
    /// # Errors
    /// The error of the handler, or one of the rejections in the table of the [module](self).
    pub async fn serve<T, E, F>(
        &self,
        rights: &Rights,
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
            // Keep no state for a call of the core yet. Most of them have a small answer, which needs no reservation.
            Tier::Core => None,
            Tier::Service => Some(self.begin(rights, cost, request_len, deadline).await?),
        };
        let (head, answer) = within(call.clone(), attempt()).await?;
        if call.is_none() && answer.len() <= SMALL_BYTES {
            return Ok((head, answer));
        }
        let call = call.unwrap_or_else(|| Call::new(self, rights, cost, None));
        if call.try_reserve(answer.len()) {
            return Ok((head, call.keep(answer)));
        }
        if !cost.is_read {
            let cause = format!("the answer was dropped, because {}", self.shortage(&call.holder));
            return Err(Rejection::maybe_executed(cause)
                .with_remedy(SHORTAGE_REMEDY)
                .into());
        }
        // Drop the answer before waiting for memory, because the answer itself occupies that memory. The read runs
        // again afterwards.
        let len = answer.len();
        drop((head, answer));
        call.wait_for(len.max(cost.answer_bytes), deadline).await?;
        let (head, answer) = within(cost.is_service().then(|| Arc::clone(&call)), attempt()).await?;
        Ok((head, call.keep(answer)))
    }

    /// Waits until the quota of the sender with `rights` admits further `requests`, which share a call that was admitted.
    ///
    /// # Errors
    /// `request-quota` if that would take until `deadline`.
    #[doc(hidden)]
    pub async fn pace(&self, rights: &Rights, requests: usize, deadline: Instant) -> Result<(), Rejection> {
        match rights.sender().zip(self.rate_of(Quota::Requests)) {
            Some((sender, rate)) if requests > 0 => {
                self.wait_for_turn(&sender.name, requests, rate, deadline).await
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Waits until the client's quota admits a call to a service, and until the memory to build the answer is reserved.
    async fn begin(
        &self,
        rights: &Rights,
        cost: Cost,
        request_len: usize,
        deadline: Instant,
    ) -> Result<Arc<Call>, Rejection> {
        let mut charged_rate = None;
        match (rights.sender(), cost.quota) {
            (Some(sender), Some(Quota::AppendBytes)) => self.count_append(&sender.name, request_len)?,
            (Some(sender), Some(Quota::Requests)) => {
                charged_rate = self.rate_of(Quota::Requests);
                if let Some(per_second) = charged_rate {
                    let requests = 1 + request_len / SMALL_BYTES;
                    self.wait_for_turn(&sender.name, requests, per_second, deadline)
                        .await?;
                }
            }
            (None, _) | (_, None) => {}
        }
        let call = Call::new(self, rights, cost, charged_rate);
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
        requests: usize,
        per_second: u64,
        deadline: Instant,
    ) -> Result<(), Rejection> {
        let longest_wait = before(deadline).saturating_duration_since(Instant::now());
        let Some(wait) = self
            .0
            .requests
            .take_turn(client, requests, per_second, longest_wait)
        else {
            let cause = format!(
                "{client} makes more than {per_second} requests per second to the services of this node, \
                where 4 KiB count as one"
            );
            let remedy = "make fewer, or ask an operator to raise `client-requests-per-second`";
            return Err(Rejection::new(codes::REQUEST_QUOTA, cause).with_remedy(remedy));
        };
        if !wait.is_zero() {
            Box::pin(sleep(wait)).await;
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
        // Boxed, so that the future of every call stays small.
        let taken = Box::pin(timeout_at(
            before(deadline),
            self.0.budget.take(holder.clone(), bytes),
        ))
        .await;
        taken.map_err(|_| self.overloaded(&holder))
    }

    fn rate_of(&self, quota: Quota) -> Option<u64> {
        self.0.quotas.load().as_ref().and_then(|rate_of| rate_of(quota))
    }

    fn overloaded(&self, holder: &Holder) -> Rejection {
        Rejection::new(codes::OVERLOADED, self.shortage(holder)).with_remedy(SHORTAGE_REMEDY)
    }

    /// Cause for which a call finds no free memory.
    fn shortage(&self, holder: &Holder) -> String {
        let client = match holder.name() {
            "" => "callers without a credential",
            name => name,
        };
        format!(
            "this node has {} MiB of memory for requests and answers, and the share of {client} is in use",
            self.memory_limit() >> 20
        )
    }
}

/// Awaits `news`, and meanwhile releases the memory that the current call has reserved to [build](Cost::building) its
/// answer.
///
/// The memory is reserved again afterwards. This keeps waiting long polls from using up their client's share of the
/// memory. `news` must only wait, and must not return the answer itself.
///
/// Outside a call of a client, this function only awaits `news`. It is cancel safe if `news` is.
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
    fn new(admission: &Admission, rights: &Rights, cost: Cost, charged_rate: Option<u64>) -> Arc<Self> {
        Arc::new(Self {
            admission: admission.clone(),
            holder: Holder::new(rights.name(), cost.tier, Purpose::Answers),
            charged_rate,
            memory: Mutex::default(),
        })
    }

    /// Makes sure that the call has the memory for an answer of `len` bytes, if that is available at once.
    fn try_reserve(&self, len: usize) -> bool {
        let empty = || self.admission.0.budget.empty_permit(self.holder.clone());
        len <= SMALL_BYTES || lock(&self.memory).get_or_insert_with(empty).try_grow_to(len)
    }

    /// Releases the memory that the call has reserved, and waits until `bytes` are reserved instead.
    async fn wait_for(&self, bytes: usize, deadline: Instant) -> Result<(), Rejection> {
        *lock(&self.memory) = None;
        // Reserve a little memory for the waiting call itself. This bounds the number of waiting calls.
        let waiting = Holder::new(self.holder.name(), self.holder.tier(), Purpose::Requests);
        let _waiting = self.admission.try_take(waiting, CALL_BYTES)?;
        let permit = self.admission.take(self.holder.clone(), bytes, deadline).await?;
        *lock(&self.memory) = Some(permit);
        Ok(())
    }

    /// Counts `answer` against the quota, and keeps memory reserved for it until the returned bytes are dropped.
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

/// Bytes of an answer, together with their memory permit. QUIC drops this value when the peer has acknowledged the
/// bytes. HTTP drops it when the bytes are written.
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

/// Memory to reserve for a request of `len` bytes while its handler runs. `None` for a small request to the core, which
/// needs no reservation.
fn request_bytes(cost: Cost, len: usize) -> Option<usize> {
    let is_free = cost.tier == Tier::Core && len <= SMALL_BYTES;
    (!is_free).then(|| len.saturating_mul(cost.request_factor).saturating_add(CALL_BYTES))
}

fn before(deadline: Instant) -> Instant {
    let remaining = deadline.saturating_duration_since(Instant::now());
    deadline - (remaining / 10).min(MARGIN)
}
