//! [`Declaration`]: states which keys a client's call may access, and what the call costs in memory and quota.

use std::fmt;

use rivven_types::codes;

use crate::{
    Rejection,
    identity::{Principal, Rights},
};

/// Permission and resources that a client needs to call a method. See
/// [`Method::DECLARATION`](crate::Method::DECLARATION).
pub struct Declaration<Request, Response> {
    grant: Option<Grant<Request, Response>>,
    pub(crate) cost: Cost,
}

/// Permission that a caller needs: the prefix of the keys that it must be allowed to read or write.
struct Grant<Request, Response> {
    prefix: fn(&Request) -> String,
    is_write: bool,
    refuse: Refuse<Request, Response>,
}

/// Function that builds the answer for a caller that lacks the permission.
///
/// The function may return a normal response instead of a `Rejection`. Some methods have their refusals inside
/// the response.
type Refuse<Request, Response> = fn(&Request, &Principal) -> Result<Response, Rejection>;

impl<Request, Response> Declaration<Request, Response> {
    /// Declares a call that needs no permission for any key. Use this only for a call that neither reveals nor changes
    /// the data of clients.
    #[must_use]
    pub const fn open(cost: Cost) -> Option<Self> {
        Some(Self { grant: None, cost })
    }

    /// Declares a call that carries several items. The handler must check the caller's permission for each item itself,
    /// so that a refused item does not fail the other items.
    #[must_use]
    pub const fn checks_each_item(cost: Cost) -> Option<Self> {
        Self::open(cost)
    }

    /// Declares a call that needs permission to read the keys that begin with `prefix`. If the caller lacks that
    /// permission, it gets the result of `refuse`, and the handler does not run.
    #[must_use]
    pub const fn reads(
        prefix: fn(&Request) -> String,
        refuse: Refuse<Request, Response>,
        cost: Cost,
    ) -> Option<Self> {
        let grant = Some(Grant {
            prefix,
            is_write: false,
            refuse,
        });
        Some(Self { grant, cost })
    }

    /// Like [`Self::reads`], but the caller needs permission to write the keys.
    #[must_use]
    pub const fn writes(
        prefix: fn(&Request) -> String,
        refuse: Refuse<Request, Response>,
        cost: Cost,
    ) -> Option<Self> {
        let grant = Some(Grant {
            prefix,
            is_write: true,
            refuse,
        });
        Some(Self { grant, cost })
    }

    /// Returns the refusal for `request` if its sender lacks the declared permission. Members of the cluster need no
    /// permission.
    pub(crate) fn refusal(&self, request: &Request, rights: &Rights) -> Option<Result<Response, Rejection>> {
        let grant = self.grant.as_ref()?;
        let sender = rights.sender()?;
        let is_granted = rights.allows_keys(&(grant.prefix)(request), grant.is_write);
        (!is_granted).then(|| (grant.refuse)(request, sender))
    }
}

/// Returns the refusal of the method or transfer `name` of a program, which has no declaration, unless `sender` may write the
/// keys `rivven/methods/NAME/`.
pub(crate) fn refuse_ungranted(name: &str, sender: &Principal) -> Option<Rejection> {
    let granted = sender.access.keys()?;
    let prefix = format!("rivven/methods/{name}/");
    if sender.access.allows_keys(&prefix, true) {
        return None;
    }
    let cause = format!(
        "{} may not call {name}, because its certificate grants only: {granted}",
        sender.name
    );
    let remedy = format!("issue one with `--write {prefix}`");
    Some(Rejection::new(codes::METHOD_NOT_GRANTED, cause).with_remedy(remedy))
}

impl<Request, Response> fmt::Debug for Declaration<Request, Response> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Declaration")
            .field("cost", &self.cost)
            .finish_non_exhaustive()
    }
}

/// Memory and quota that one call of a client takes. To build a cost, start from one of the associated constants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cost {
    pub(crate) tier: Tier,
    pub(crate) quota: Option<Quota>,
    /// Whether the handler changes nothing, so that it can run again.
    pub(crate) is_read: bool,
    /// Memory of a request, as a multiple of its length.
    pub(crate) request_factor: usize,
    /// Bytes that are reserved for building the answer, before the handler runs.
    pub(crate) answer_bytes: usize,
}

/// Priority of a call when memory is short.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Tier {
    /// Calls for keys, leases, heartbeats and administration. They have priority when memory is short.
    Core,
    /// Calls to services, such as records and states. When memory is short, these calls are delayed and refused before
    /// the calls of the `Core` tier.
    Service,
}

/// Rate limit that each node applies to each client separately.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Quota {
    /// Limit of requests per second. Every 4 KiB of a request or an answer count as one more request. A call that
    /// exceeds the rate is delayed.
    Requests,
    /// Limit of appended bytes per second. A call that exceeds the rate is refused with `append-quota`.
    AppendBytes,
}

impl Cost {
    /// Cost of a call to the core that may change something. The *core* is the part of a node that serves keys, leases,
    /// heartbeats and administration.
    ///
    /// Small calls to the core never wait for admission.
    ///
    /// Calls to the core count against no `Quota`. A client that has exhausted its quota with calls to services can
    /// therefore still renew its leases. Calls for keys have a separate rate limit, which their handlers enforce.
    pub const CORE_WRITE: Self = Self {
        tier: Tier::Core,
        quota: None,
        is_read: false,
        // A request is in memory twice: as the received bytes, and as the decoded value.
        request_factor: 2,
        answer_bytes: 0,
    };

    /// Cost of a read-only call to the node's core, which serves keys, leases, heartbeats and administration.
    ///
    /// The handler may run more than once for one call. If its answer does not fit into the memory budget, the router
    /// discards the answer, waits for free memory, and runs the handler again.
    pub const CORE_READ: Self = Self {
        is_read: true,
        ..Self::CORE_WRITE
    };

    /// Cost of a service call without a rate limit. The call still counts against the memory budget.
    pub const UNMETERED: Self = Self {
        tier: Tier::Service,
        ..Self::CORE_WRITE
    };

    /// Cost of a service call that may change data. Counts against [`Quota::Requests`].
    pub const WRITE: Self = Self {
        quota: Some(Quota::Requests),
        ..Self::UNMETERED
    };

    /// Cost of a read-only service call. Counts against [`Quota::Requests`].
    ///
    /// The handler may run more than once for one call. If its answer does not fit into the memory budget, the router
    /// discards the answer, waits for free memory, and runs the handler again.
    pub const READ: Self = Self {
        is_read: true,
        ..Self::WRITE
    };

    /// Call that appends records. Counts against [`Quota::AppendBytes`].
    pub const APPEND: Self = Self {
        quota: Some(Quota::AppendBytes),
        ..Self::UNMETERED
    };

    /// Sets how many `bytes` of memory the handler needs at most to build its answer. Default: 0.
    ///
    /// The memory is reserved before the handler runs. If the handler waits for new data, it should wait inside
    /// [`idle`](crate::admission::idle), which releases the memory during the wait.
    #[must_use]
    pub const fn building(mut self, bytes: usize) -> Self {
        self.answer_bytes = bytes;
        self
    }

    /// Sets how much memory a request needs once it is decoded: `factor` times its encoded length. Default: 2.
    #[must_use]
    pub const fn expanding(mut self, factor: usize) -> Self {
        self.request_factor = factor;
        self
    }

    /// Whether the call goes to a service, such as records or states. `false` for a call to the node's core, which
    /// serves keys, leases, heartbeats and administration.
    #[must_use]
    pub fn is_service(&self) -> bool {
        self.tier == Tier::Service
    }
}
