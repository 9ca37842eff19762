//! Typed keys and mirrors.
