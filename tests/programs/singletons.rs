//! Singletons that fail.
