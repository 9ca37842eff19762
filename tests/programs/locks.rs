//! Locks with several holders.
