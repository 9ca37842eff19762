//! Membership changes of a running group: requests of the application and of peers, and the task on the leader that
//! carries them out.

mod api;
pub(crate) mod contacts;
mod driver;
mod joining;
mod lead;

pub use self::{
    api::{MemberChanged, ask_to_join},
    joining::JoinAs,
};
pub(crate) use self::{driver::Driver, joining::announce_until_known};
