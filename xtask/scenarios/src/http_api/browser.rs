//! `cargo xtask browser`: the page of a node in Chromium. The checks are in `browser.py`.

use std::{fs, path::Path, process::Command};

use anyhow::{Context as _, Result, ensure};
use rivven_cluster::ClusterConfig;
use rivven_node::harness::token_path;
use xtask_support::{program, python::Package};

use super::with_configured_cluster;

const PLAYWRIGHT: &str = "playwright==1.66.1";
const SCRIPT: &str = "xtask/scenarios/src/http_api/browser.py";

pub(crate) fn main(root: &Path) -> Result<()> {
    let playwright = Package::require(root, PLAYWRIGHT)?;
    let screenshots = program::target_directory(root)?.join("browser");
    fs::create_dir_all(&screenshots)?;

    // The browser must accept the certificates that users get, so the command makes them with its defaults.
    let dir = tempfile::tempdir()?;
    let tls = dir.path().join("tls");
    let mut init = Command::new(program::build(root, "rivven-node", None)?);
    let made = init
        .args(["cert", "init", "--nodes", "1,2,3", "--out"])
        .arg(&tls)
        .output()?;
    ensure!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    let configure = |config: &mut ClusterConfig| {
        config.tls_dir = Some(tls.join(format!("node-{}", config.node_id)));
    };

    with_configured_cluster(root, 3, configure, async |harness| {
        let node = harness.node(2)?.spec().clone();
        let check = |phase: &str| {
            let mut python = Command::new("python3");
            python.env("PYTHONPATH", playwright.dir()).arg(root.join(SCRIPT));
            python.arg(phase).arg(node.admin.port().to_string());
            python
                .arg(token_path(&node.data_dir))
                .arg(tls.join("ca.pem"))
                .arg(&screenshots);
            let status = python.status().context("cannot run python3; is it in PATH?")?;
            ensure!(status.success(), "the page has failed the checks `{phase}`");
            Ok(())
        };
        check("healthy")?;
        harness.node_mut(1)?.kill()?;
        check("node-down")?;
        println!("screenshots are in {}", screenshots.display());
        Ok(())
    })
}
