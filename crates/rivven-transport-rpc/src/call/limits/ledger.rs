//! [`Ledger`]: decides which calls to one peer in one class may be in flight together.
//!
//! Each call belongs to a *lane*. All calls of this project's own methods share the core lane. The lane of a program's call
//! consists of its depth, its method and its key. The *depth* is the number of calls that wait for it in a
//! [`CallChain`](crate::CallChain). A program's call must fit three limits, each in calls and in bytes:
//!
//! | Limit | Purpose | Exception |
//! |---|---|---|
//! | of its lane | a hot key delays only itself | |
//! | of its method at its depth | a method delays only itself | higher for a lane with no call in flight, so that many hot keys leave room for the others |
//! | of all calls | bounds the peer's memory | higher for a method with no call in flight |
//!
//! The limit of all calls rises with each depth, and the core may exceed the highest. So outer calls never hold all permits
//! that an inner one can take. The deepest call can thus always proceed, and then the one that waits for it.
//!
//! A task that a handler spawns may lose the chain, and its calls then have the depth 0. They still have a lane of their own,
//! unless they call the method of an outer call. For that case, the first two limits of the depth 0 grow by a *credit*: the
//! load of the handlers that run on this node. Around a circle of nodes, each would then need more calls in flight than it
//! serves to be blocked, which is impossible until the credit is at its maximum.

use std::{cmp::Reverse, collections::BTreeMap};

use crate::{
    limits::{MAX_IN_FLIGHT, RESERVED_IN_FLIGHT},
    method::{
        MethodSpec,
        header::{MethodKey, runs_program},
    },
};

const MIB: usize = 1 << 20;

/// Calls of one method in flight to one peer, over all keys.
const MAX_OF_METHOD: usize = 1_024;

/// Outermost calls of a program in flight to one peer, over all methods.
const MAX_OUTERMOST: usize = 8_192;

/// Number of depths that have permits of their own. Deeper calls share those of the last one.
const MAX_CALL_DEPTH: u8 = 32;

/// Number of calls, and the bytes of their requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Load {
    /// Number of calls.
    pub calls: usize,
    /// Bytes of their requests.
    pub bytes: usize,
}

impl Load {
    const NONE: Self = Self::new(0, 0);

    /// Most that the methods of this project have in flight to one peer in one class.
    pub const MAX_OF_CORE: Self = Self::new(MAX_IN_FLIGHT + RESERVED_IN_FLIGHT, 32 * MIB);

    /// Most that the methods of a program have in flight to one peer in one class.
    pub const MAX_OF_PROGRAM: Self = Sizes::CURRENT.of_all(MAX_CALL_DEPTH, true);

    pub(crate) const fn new(calls: usize, bytes: usize) -> Self {
        Self { calls, bytes }
    }

    /// Whether one more call of `len` bytes stays within `limit`.
    #[must_use]
    pub const fn has_room(self, len: usize, limit: Self) -> bool {
        self.calls < limit.calls && self.bytes.saturating_add(len) <= limit.bytes
    }

    /// Counts a call of `len` bytes.
    pub const fn enter(&mut self, len: usize) {
        self.calls += 1;
        self.bytes += len;
    }

    /// Reverts [`Self::enter`].
    pub const fn leave(&mut self, len: usize) {
        self.calls -= 1;
        self.bytes -= len;
    }

    const fn plus(self, other: Self) -> Self {
        Self::new(self.calls + other.calls, self.bytes + other.bytes)
    }
}

/// Limits that suit one protocol version.
#[derive(Debug)]
pub(super) struct Sizes {
    lane: Load,
    method: Load,
    /// Addition to `method` for a lane with no call in flight.
    idle_lanes: Load,
    max_credit: Load,
    /// Limit of all calls at the depth 0.
    outermost: Load,
    /// Each depth adds two steps to the limit of all calls, and a method with no call in flight adds one. Two steps hold
    /// the largest request.
    step: Load,
    max_depth: u8,
    /// Load beyond which the peer stops reading.
    served: Load,
}

impl Sizes {
    pub(super) const CURRENT: Self = Self {
        lane: Load::new(MAX_IN_FLIGHT, 16 * MIB),
        method: Load::new(MAX_OF_METHOD, 32 * MIB),
        idle_lanes: Load::new(MAX_OF_METHOD / 2, 16 * MIB),
        max_credit: Load::new(2 * MAX_OF_METHOD, 32 * MIB),
        outermost: Load::new(MAX_OUTERMOST, 96 * MIB),
        step: Load::new(MAX_IN_FLIGHT / 2, 4 * MIB),
        max_depth: MAX_CALL_DEPTH,
        // Such a peer counts the core and the program apart.
        served: Load::new(usize::MAX, usize::MAX),
    };

    /// For a peer of release 0.1.5, which serves core and program within one limit.
    pub(super) const OF_VERSION_2: Self = Self {
        lane: Load::new(176, 8 * MIB),
        method: Load::new(176, 8 * MIB),
        idle_lanes: Load::new(24, 4 * MIB),
        max_credit: Load::NONE,
        outermost: Load::new(208, 10 * MIB),
        step: Load::new(8, 4 * MIB),
        max_depth: 2,
        served: Load::MAX_OF_CORE,
    };

    /// Limit of all calls, for a call at `depth`.
    const fn of_all(&self, depth: u8, is_method_idle: bool) -> Load {
        let steps = 2 * depth as usize + is_method_idle as usize;
        let added = Load::new(steps * self.step.calls, steps * self.step.bytes);
        self.outermost.plus(added)
    }
}

/// Calls of one method at one depth. The core sorts first, and then the deepest calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum MethodLane {
    Core,
    Program(Reverse<u8>, MethodKey),
}

/// Calls that wait for each other in their order of arrival.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Lane {
    pub(super) method: MethodLane,
    key: Option<u32>,
}

/// Accounts of the calls in flight.
#[derive(Debug)]
pub(super) struct Ledger {
    sizes: &'static Sizes,
    all: Load,
    core: Load,
    /// Calls of a program. A method with no call in flight has no entry, and neither has such a lane.
    methods: BTreeMap<MethodLane, Load>,
    lanes: BTreeMap<Lane, Load>,
    credit: Load,
}

impl Ledger {
    pub(super) const fn new(sizes: &'static Sizes) -> Self {
        Self {
            sizes,
            all: Load::NONE,
            core: Load::NONE,
            methods: BTreeMap::new(),
            lanes: BTreeMap::new(),
            credit: Load::NONE,
        }
    }

    /// Sets the credit from the load of the handlers that run on this node.
    pub(super) fn set_credit(&mut self, served: Load) {
        let max = self.sizes.max_credit;
        self.credit = Load::new(served.calls.min(max.calls), served.bytes.min(max.bytes));
    }

    /// Counts a call of `len` bytes as in flight, if the limits allow that.
    pub(super) fn try_enter(&mut self, lane: Lane, len: usize) -> bool {
        if !self.allows(lane, len) {
            return false;
        }
        self.all.enter(len);
        match lane.method {
            MethodLane::Core => self.core.enter(len),
            MethodLane::Program(..) => {
                self.methods.entry(lane.method).or_default().enter(len);
                self.lanes.entry(lane).or_default().enter(len);
            }
        }
        true
    }

    /// Reverts [`Self::try_enter`].
    pub(super) fn leave(&mut self, lane: Lane, len: usize) {
        self.all.leave(len);
        match lane.method {
            MethodLane::Core => self.core.leave(len),
            MethodLane::Program(..) => {
                leave(&mut self.methods, &lane.method, len);
                leave(&mut self.lanes, &lane, len);
            }
        }
    }

    pub(super) const fn credit(&self) -> Load {
        self.credit
    }

    pub(super) fn is_busy(&self, lane: Lane) -> bool {
        match lane.method {
            MethodLane::Core => self.core.calls > 0,
            MethodLane::Program(..) => self.lanes.contains_key(&lane),
        }
    }

    /// Lane of the call `spec`. The partition of a call stands in for its key.
    pub(super) fn lane_of(&self, spec: &MethodSpec) -> Lane {
        if !runs_program(spec.id) {
            let method = MethodLane::Core;
            return Lane { method, key: None };
        }
        let depth = Reverse(spec.depth.min(self.sizes.max_depth));
        Lane {
            method: MethodLane::Program(depth, (spec.id, spec.name_hash())),
            key: spec.key.or(spec.partition.map(|partition| partition.number)),
        }
    }

    fn allows(&self, lane: Lane, len: usize) -> bool {
        let sizes = self.sizes;
        let MethodLane::Program(Reverse(depth), _) = lane.method else {
            return self.core.has_room(len, Load::MAX_OF_CORE) && self.all.has_room(len, sizes.served);
        };
        let of_lane = self.lanes.get(&lane).copied().unwrap_or_default();
        let of_method = self.methods.get(&lane.method).copied().unwrap_or_default();
        let is_depth_uncertain = depth == 0 || depth == sizes.max_depth;
        let credit = if is_depth_uncertain {
            self.credit
        } else {
            Load::NONE
        };
        let for_idle_lane = if of_lane.calls == 0 {
            sizes.idle_lanes
        } else {
            Load::NONE
        };
        of_lane.has_room(len, sizes.lane.plus(credit))
            && of_method.has_room(len, sizes.method.plus(credit).plus(for_idle_lane))
            && self.all.has_room(len, sizes.of_all(depth, of_method.calls == 0))
    }
}

fn leave<K: Ord>(loads: &mut BTreeMap<K, Load>, key: &K, len: usize) {
    if let Some(load) = loads.get_mut(key) {
        load.leave(len);
        if load.calls == 0 {
            loads.remove(key);
        }
    }
}
