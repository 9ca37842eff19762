//! Adds the commit to the version of a build from git, as by `cargo install --git` or a dependency with `git =`.
//!
//! A working tree gets none: every commit would rebuild all crates, and its files may differ from the commit.

use std::{env, path::Path};

fn main() {
    println!("cargo::rerun-if-env-changed=RIVVEN_VERSION");
    if env::var_os("RIVVEN_VERSION").is_none()
        && let Some(commit) = commit_of_checkout()
    {
        let release = env!("CARGO_PKG_VERSION");
        println!("cargo::rustc-env=RIVVEN_VERSION={release}+{commit}");
    }
}

/// Cargo marks its own checkouts with `.cargo-ok`, names them after the commit, and never changes them.
fn commit_of_checkout() -> Option<&'static str> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2)?;
    let name = root.file_name()?.to_str()?;
    let is_commit = root.join(".cargo-ok").exists() && name.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_commit.then_some(name)
}
