//! Targets of the log lines of a workspace. Log filters name them, so a module that moves keeps its target.

use std::{collections::BTreeSet, path::Path};

use anyhow::Result;

use crate::files::Files;

/// Macros that log.
const MACROS: [&str; 5] = ["trace!(", "debug!(", "info!(", "warn!(", "error!("];

/// Returns the target of each file in the crates at `root` that logs: the one that it names, or else its module.
pub(super) fn of(root: &Path) -> Result<BTreeSet<String>> {
    let files = Files::of(root)?.rust;
    let targets = files
        .iter()
        .filter_map(|(path, text)| target(path.to_str()?, text));
    Ok(targets.collect())
}

fn target(path: &str, text: &str) -> Option<String> {
    let (name, file) = path.strip_prefix("crates/")?.split_once("/src/")?;
    let code = text.split("#[cfg(test)]\nmod tests {").next()?;
    if file.contains("tests") || !MACROS.iter().any(|call| code.contains(call)) {
        return None;
    }
    let named = ["const LOG_TARGET: &str = \"", "target: \""]
        .iter()
        .find_map(|before| code.split_once(before)?.1.split('"').next());
    let module = format!(
        "{}::{}",
        name.replace('-', "_"),
        file.strip_suffix(".rs")?.replace('/', "::")
    );
    let module = module.trim_end_matches("::mod").trim_end_matches("::lib");
    Some(named.unwrap_or(module).to_owned())
}
