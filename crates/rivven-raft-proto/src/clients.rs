//! State that a node keeps for the clients that call it. Not replicated.

pub mod abandonment;
pub mod load;
pub mod reply_cache;
