//! Links of this node to the other members: whether they answer, and how fast.

mod clocks;
pub(crate) mod contacts;
mod slow;

pub use contacts::{Clock, Contacts, call_repeatedly, learner_pause, serve};
pub use slow::{AskDistance, Distance, to_quorum, watch};
