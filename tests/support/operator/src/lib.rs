//! An operator makes a [`Mistake`] on a cluster under load, and then does what the cluster advises.
//!
//! A [`Trial`] has the mistakes, the operator, the clients and the rules. A [`Site`] has the machines: the simulator and
//! the nemesis each implement one. `tests/support/operator/README.md` describes the scenarios.
#![allow(
    clippy::missing_errors_doc,
    reason = "an error is a broken rule or a failure of the machines, and fails the run"
)]
#![allow(
    clippy::disallowed_methods,
    reason = "written like a program of a user, which has tasks of its own"
)]

mod greedy;
mod ledger;
mod load;
mod mistake;
mod operator;
pub mod program;
mod site;
mod trial;

pub use self::{
    mistake::{Content, Mistake, Volume},
    site::{Caller, Entry, Loss, Refusal, Running, Scale, Site, Standing},
    trial::{Exhausted, Outcome, Trial},
};
