//! Fitness: whether a node that runs can also serve. It cannot if its disk hangs, or if it cannot renew its lease.
//!
//! Each node observes itself (`disk`, `renewals`). The controller asks all nodes for their observations, and compares
//! them (`judge`). It treats an unfit node like a dead one, and hands over Raft leadership if the fault is its own. None
//! of this needs a disk. A node that serves, but worse than the others, only stops leading (`ranking`).

pub(crate) mod disk;
pub(crate) mod judge;
pub(crate) mod limits;
pub(crate) mod ranking;
pub(crate) mod renewals;
