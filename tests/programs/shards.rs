//! Shards that fail or move.
