//! [`Abandoned`]: limits the handlers that run on although their callers have gone.
//!
//! A key whose handlers hang gains such handlers with each timeout, and so does a caller that gives its calls too little
//! time. So each has a share. A caller may have as many as are still free, and one of its methods or one key half as many.

use std::{
    collections::BTreeMap,
    sync::{
        Mutex,
        atomic::{AtomicUsize, Ordering},
    },
};

use rivven_types::{NodeId, codes, internal::lock};

use crate::{Caller, Rejection, method::hash};

/// Maximum number of handlers that run on although their callers have gone. At the limit, methods with
/// `Method::RUNS_TO_END` refuse new calls.
const MAX_ABANDONED: usize = 4_096;

/// Node id of a caller, or the hash of a client's name.
type CallerId = (NodeId, Option<u32>);

/// Holder of a share of the limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Share {
    Caller(CallerId),
    /// Calls of one caller to the named method, if they have no key.
    Method(&'static str, CallerId),
    Key(u32),
}

/// The two shares that a call counts against.
#[derive(Clone, Copy, Debug)]
pub(super) struct Shares {
    broad: Share,
    narrow: Share,
}

impl Shares {
    pub(super) fn of(method: &'static str, caller: &Caller, key: Option<u32>) -> Self {
        let client = caller.rights.sender().map(|client| hash(client.name.bytes()));
        let caller = (caller.peer.node, client);
        Self {
            broad: Share::Caller(caller),
            narrow: key.map_or(Share::Method(method, caller), Share::Key),
        }
    }
}

/// Numbers of the handlers without a caller.
#[derive(Debug, Default)]
pub(super) struct Abandoned {
    all: AtomicUsize,
    /// A share without such handlers has no entry.
    of_shares: Mutex<BTreeMap<Share, usize>>,
}

impl Abandoned {
    /// Refusal of a new call, if one of its `shares` is used up.
    pub(super) fn refuse(&self, shares: Shares) -> Option<Rejection> {
        let all = self.all.load(Ordering::Relaxed);
        // Below a third of the limit, no share can be used up.
        if all < MAX_ABANDONED / 3 {
            return None;
        }
        let free = MAX_ABANDONED.saturating_sub(all);
        let of_shares = lock(&self.of_shares);
        let held = |share: Share| of_shares.get(&share).copied().unwrap_or(0);
        (held(shares.broad) >= free || 2 * held(shares.narrow) >= free).then(|| {
            let cause = format!(
                "this key or caller has its share of the fixed limit of {MAX_ABANDONED} handlers that run on \
                 without a caller"
            );
            Rejection::new(codes::OVERLOADED, cause).with_remedy("back off, and give calls more time")
        })
    }

    pub(super) fn enter(&self, shares: Shares) {
        self.all.fetch_add(1, Ordering::Relaxed);
        let mut of_shares = lock(&self.of_shares);
        for share in [shares.broad, shares.narrow] {
            *of_shares.entry(share).or_default() += 1;
        }
    }

    pub(super) fn leave(&self, shares: Shares) {
        self.all.fetch_sub(1, Ordering::Relaxed);
        let mut of_shares = lock(&self.of_shares);
        for share in [shares.broad, shares.narrow] {
            let held = of_shares.remove(&share).unwrap_or(0);
            if held > 1 {
                of_shares.insert(share, held - 1);
            }
        }
    }
}
