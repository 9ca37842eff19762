//! Code that was written for the released store, and for the alpha of openraft. `cargo xtask alpha` runs it.

#![cfg(unix)]

mod readme;
