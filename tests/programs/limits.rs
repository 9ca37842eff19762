//! Limits of calls.
