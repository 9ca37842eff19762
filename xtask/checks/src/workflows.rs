//! `cargo xtask workflows`: checks the workflows for GitHub Actions with actionlint.

use std::{path::Path, process::Command};

use anyhow::{Context as _, Result, ensure};
use xtask_support::program::{self, packages};

const WORKFLOW: &str = ".github/workflows/ci.yml";

pub(crate) fn main(root: &Path) -> Result<()> {
    let dir = program::target_directory(root)?.join("actionlint");
    packages::unpack(&dir, &["actionlint=1.7"], &[])?;
    let status = Command::new(dir.join("bin/actionlint"))
        .current_dir(root)
        .status()
        .context("cannot run actionlint")?;
    ensure!(status.success(), "actionlint rejects a workflow");
    let readme = std::fs::read_to_string(root.join("README.md"))?;
    let workflow = std::fs::read_to_string(root.join(WORKFLOW)).context(WORKFLOW)?;
    let block = readme
        .split("```sh\n")
        .nth(1)
        .and_then(|rest| rest.split_once("```"));
    let (commands, _) = block.context("the README has no block of commands")?;
    for command in commands.lines() {
        ensure!(
            workflow.contains(&format!("- run: {command}\n")),
            "{WORKFLOW} does not run the README's command `{command}`"
        );
    }
    println!("actionlint accepts the workflows, and {WORKFLOW} runs the first commands of the README");
    Ok(())
}
