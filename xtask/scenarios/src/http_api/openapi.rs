//! `cargo xtask openapi`: Schemathesis sends generated requests to a new node, and compares the answers with the
//! node's OpenAPI document.

use std::{fs, path::Path};

use anyhow::{Result, ensure};
use rivven_node::harness::token_path;
use xtask_support::python::{Args, Package};

use super::with_cluster;

const SCHEMATHESIS: &str = "schemathesis==4.32.5";
const SETTINGS: &str = "xtask/scenarios/src/http_api/schemathesis.toml";

pub(crate) fn main(root: &Path, args: Args) -> Result<()> {
    let Some(package) = Package::install(root, SCHEMATHESIS, args)? else {
        return Ok(());
    };
    with_cluster(root, 1, async |harness| {
        let node = harness.node(1)?.spec();
        let url = format!("http://{}", node.admin);
        let token = fs::read_to_string(token_path(&node.data_dir))?;
        let mut run = package.module("schemathesis.cli");
        run.arg("--config-file").arg(root.join(SETTINGS));
        run.args(["run", &format!("{url}/v1/openapi.json"), "--url", &url]);
        run.env("RIVVEN_TOKEN", token.trim()).env("no_proxy", "*");
        let status = run.current_dir(harness.dir()).status()?;
        ensure!(status.success(), "the node and its OpenAPI document disagree");
        ensure!(harness.node_mut(1)?.is_running(), "the node has ended");
        Ok(())
    })
}
