//! [`Shape`]: the requests, connections and pace of a load.

use crate::bench::peers::reference::System;

/// Kind of the requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::bench::scale) enum Requests {
    Puts,
    /// Puts, which the nodes get over HTTP.
    HttpPuts,
    /// Linearizable reads.
    Reads,
    /// Reads of the state that a member has. The connections to a peer go to all its members.
    LocalReads,
    /// One put, and then this number of local reads.
    Mix(u64),
}

/// Times at which requests begin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::bench::scale) enum Pace {
    /// Each client begins one when its last has ended.
    OneEach,
    /// This many in a second, whatever the answers.
    PerSecond(u32),
    /// A multiple of the rate that the system reaches with [`Self::OneEach`].
    Overload,
}

/// Load of one size of a row.
#[derive(Clone, Copy, Debug)]
pub(in crate::bench::scale) struct Shape {
    pub(in crate::bench::scale) requests: Requests,
    pub(in crate::bench::scale) clients: u32,
    /// Whether the clients share a few connections, instead of having one each.
    pub(in crate::bench::scale) is_shared: bool,
    pub(in crate::bench::scale) pace: Pace,
}

impl Shape {
    pub(super) const WARM_UP: Self = Self {
        requests: Requests::Mix(1),
        clients: 64,
        is_shared: true,
        pace: Pace::OneEach,
    };

    /// ZooKeeper has no linearizable read: `sync` asks no quorum. A floor takes only puts, and has no limits.
    pub(super) fn applies_to(self, system: Option<System>) -> bool {
        match system {
            Some(System::ZooKeeper) => self.requests != Requests::Reads,
            Some(System::Floor) => (self.requests, self.pace) == (Requests::Puts, Pace::OneEach),
            Some(System::Etcd) | None => true,
        }
    }
}
