//! [`Shape`]: the connections and pace of a load of puts.

use crate::bench::peers::reference::System;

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
    pub(in crate::bench::scale) clients: u32,
    /// Whether the clients share a few connections, instead of having one each.
    pub(in crate::bench::scale) is_shared: bool,
    pub(in crate::bench::scale) pace: Pace,
}

impl Shape {
    pub(super) const WARM_UP: Self = Self {
        clients: 64,
        is_shared: true,
        pace: Pace::OneEach,
    };

    /// A floor has no limits, so it gets only the loads that wait for their answers.
    pub(super) fn applies_to(self, system: Option<System>) -> bool {
        system != Some(System::Floor) || self.pace == Pace::OneEach
    }
}
