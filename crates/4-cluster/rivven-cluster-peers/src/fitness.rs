//! Fitness: whether a running node is also able to serve. A node is *unfit* if its disk hangs, or if it cannot renew
//! its lease.
//!
//! Each node observes itself (`disk`, `renewals`). The controller asks all nodes for their observations, and compares
//! them (`judge`). The controller treats an unfit node like a dead node. If the controller itself has the fault, the
//! controller hands over Raft leadership. None of these steps needs a working disk.
//!
//! A node that can serve, but performs worse than the others, is not unfit. Such a node only loses its leaderships
//! (`ranking`).

pub(crate) mod disk;
pub(crate) mod judge;
pub(crate) mod lead_load;
pub(crate) mod limits;
pub(crate) mod ranking;
pub(crate) mod renewals;
