//! Sets `cfg(openraft_alpha)` if Cargo has chosen the alpha of openraft.
//!
//! Cargo tells a build script no versions of dependencies. A feature cannot tell either, because a lock file can keep a
//! program on the alpha. So this script asks the compiler. It looks at the small crate `openraft-rt`, because each
//! version of openraft compiles only with its own version of that crate.

use std::time::{Duration, Instant};

#[expect(clippy::disallowed_methods, reason = "any instant will do")]
fn main() {
    let is_alpha = !has_checked_add(&Instant::now());
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-check-cfg=cfg(openraft_alpha)");
    println!("cargo::metadata=openraft_alpha={is_alpha}");
    if is_alpha {
        println!("cargo::rustc-cfg=openraft_alpha");
    }
}

/// Returns whether the trait `Instant` has the method `checked_add`, as it has from version 0.10.2 on.
fn has_checked_add<I: openraft_rt::Instant>(now: &I) -> bool {
    now.checked_add(Duration::ZERO).is_some()
}

/// Stands in for the missing method. The compiler prefers a method of `I` to this one of `&I`.
#[allow(dead_code, reason = "unused with the stable version")]
trait WithoutCheckedAdd {
    fn checked_add(&self, _: Duration) -> Option<()> {
        None
    }
}

impl<I> WithoutCheckedAdd for &I {}
