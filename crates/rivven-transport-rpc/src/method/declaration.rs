//! [`Declaration`]: the keys that a call of a client may touch, and its cost.

use std::fmt;

use crate::{Rejection, identity::Principal};

/// Guards of a method that clients may call. See [`Method::DECLARATION`](crate::Method::DECLARATION).
pub struct Declaration<Request, Response> {
    grant: Option<Grant<Request, Response>>,
    pub(crate) cost: Cost,
}

/// Keys whose grant a caller needs.
struct Grant<Request, Response> {
    prefix: fn(&Request) -> String,
    is_write: bool,
    refuse: Refuse<Request, Response>,
}

/// Makes the answer to a caller without the grant. A method may have a refusal in its response, which its released
/// callers expect.
type Refuse<Request, Response> = fn(&Request, &Principal) -> Result<Response, Rejection>;

impl<Request, Response> Declaration<Request, Response> {
    /// Declares a call that shows and changes no data of clients, so that it needs no grant.
    #[must_use]
    pub const fn open(cost: Cost) -> Option<Self> {
        Some(Self { grant: None, cost })
    }

    /// Declares a call with several items. Its handler checks the grant of each, so that a refused item fails alone.
    #[must_use]
    pub const fn checks_each_item(cost: Cost) -> Option<Self> {
        Self::open(cost)
    }

    /// Declares a call that needs the grant to read the keys that begin with `prefix`. A caller without it gets the
    /// result of `refuse`, and the handler does not run.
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

    /// Like [`Self::reads`], for the grant to write.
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

    /// Answer to `request` if its sender lacks the grant. Members need none.
    pub(crate) fn refusal(&self, request: &Request) -> Option<Result<Response, Rejection>> {
        let grant = self.grant.as_ref()?;
        let sender = Principal::current()?;
        let is_granted = sender
            .access
            .allows_keys(&(grant.prefix)(request), grant.is_write);
        (!is_granted).then(|| (grant.refuse)(request, &sender))
    }
}

impl<Request, Response> fmt::Debug for Declaration<Request, Response> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Declaration")
            .field("cost", &self.cost)
            .finish_non_exhaustive()
    }
}

/// Memory and quota that one call of a client takes. Begin with one of the constants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cost {
    pub(crate) tier: Tier,
    pub(crate) quota: Option<Quota>,
    /// Whether the handler changes nothing, so that it can run again.
    pub(crate) is_read: bool,
    /// Memory of a request, as a multiple of its length.
    pub(crate) request_factor: usize,
    /// Memory that is taken before the handler runs.
    pub(crate) answer_bytes: usize,
}

/// Rank of a call when memory is short.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Tier {
    /// Keys, leases, heartbeats and administration.
    Core,
    /// Everything that runs on the core. It is slowed and refused first.
    Service,
}

/// Rate that limits each client on each node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Quota {
    /// Requests per second, where 4 KiB of a request or an answer count as one more. A call waits for its turn.
    Requests,
    /// Bytes of appends per second. A call beyond it is refused with `append-quota`.
    AppendBytes,
}

impl Cost {
    /// Call of the core that may change something. Small ones never wait. The handlers of keys count their own rate,
    /// so that a client which is slowed in a service keeps its leases.
    pub const CORE_WRITE: Self = Self {
        tier: Tier::Core,
        quota: None,
        is_read: false,
        // The received bytes, and the value that is decoded from them.
        request_factor: 2,
        answer_bytes: 0,
    };

    /// Call of the core that changes nothing. Its handler runs a second time if the answer had to wait for memory.
    pub const CORE_READ: Self = Self {
        is_read: true,
        ..Self::CORE_WRITE
    };

    /// Call of a service that takes memory, and counts against no rate.
    pub const UNMETERED: Self = Self {
        tier: Tier::Service,
        ..Self::CORE_WRITE
    };

    /// Call of a service that may change something. Counts against [`Quota::Requests`].
    pub const WRITE: Self = Self {
        quota: Some(Quota::Requests),
        ..Self::UNMETERED
    };

    /// Call of a service that changes nothing. Counts against [`Quota::Requests`]. Its handler runs a second time if
    /// the answer had to wait for memory.
    pub const READ: Self = Self {
        is_read: true,
        ..Self::WRITE
    };

    /// Call that appends records. Counts against [`Quota::AppendBytes`].
    pub const APPEND: Self = Self {
        quota: Some(Quota::AppendBytes),
        ..Self::UNMETERED
    };

    /// The same cost for a handler that needs up to `bytes` to build its answer. They are taken before it runs, so a
    /// handler that waits for news should do so in [`idle`](crate::admission::idle). Default: 0.
    #[must_use]
    pub const fn building(mut self, bytes: usize) -> Self {
        self.answer_bytes = bytes;
        self
    }

    /// The same cost for a request that takes `factor` times its length once it is decoded. Default: 2.
    #[must_use]
    pub const fn expanding(mut self, factor: usize) -> Self {
        self.request_factor = factor;
        self
    }

    /// Whether this is the cost of a service, and not of the core.
    #[must_use]
    pub fn is_service(&self) -> bool {
        self.tier == Tier::Service
    }
}
