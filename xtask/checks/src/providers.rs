//! `cargo xtask providers`: tests the cryptography providers that need a C compiler against the default one.

use std::{
    path::Path,
    process::{Command, Stdio},
};

use anyhow::{Result, ensure};

/// Features of rivven-crypto that add a provider and need a C compiler.
pub(crate) const FEATURES: [&str; 2] = ["crypto-ring", "crypto-aws-lc-rs"];

/// Settings of the tests.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct Args {
    /// Fail without a C compiler, instead of skipping the tests.
    #[arg(long)]
    require: bool,
}

/// Tests every provider against every other. Without a C compiler the tests are skipped, which is a failure only if a
/// compiler is [required](Args::require). The default provider needs no compiler, and `cargo test --workspace` tests
/// it.
pub(crate) fn main(root: &Path, args: Args) -> Result<()> {
    let compiler = std::env::var("CC").unwrap_or_else(|_| "cc".into());
    if !runs(&compiler) {
        ensure!(
            !args.require,
            "no C compiler (`{compiler}`) here to build {} with; install one, or set CC to one",
            FEATURES.join(" and ")
        );
        println!(
            "skipped: no C compiler (`{compiler}`) here, which {} need; set CC to one to test them",
            FEATURES.join(" and ")
        );
        return Ok(());
    }
    // rivven-transport passes the features on. Its test with providers covers the path from a certificate file to a
    // call.
    for (package, which) in [
        ("rivven-crypto", ""),
        ("rivven-transport", "quic::tests::providers"),
    ] {
        let status = Command::new("cargo")
            .args(["test", "--package", package, "--features", &FEATURES.join(",")])
            .args(["--lib", "--tests", which])
            .current_dir(root)
            .status()?;
        ensure!(status.success(), "a provider of {package} fails its tests");
    }
    Ok(())
}

fn runs(compiler: &str) -> bool {
    Command::new(compiler)
        .arg("--version")
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status()
        .is_ok_and(|status| status.success())
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_compiler_that_is_missing_or_fails_is_none() {
        assert!(!super::runs("rivven-no-such-compiler"));
        assert!(!super::runs("false"));
        assert!(super::runs("cargo"));
    }
}
