//! Released methods and rows that name records, groups or states, and so cannot be behind a service of those crates.
//!
//! The cluster's log lists the states, so every node reports and changes them, also one whose program has none.

mod state_changes;
