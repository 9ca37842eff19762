//! `xtask-reference DIR`: writes the tables of the manual's reference from the code, as one Markdown file each.
//!
//! `cargo xtask site` runs it, and puts the file `NAME` where a page has the line `<!-- table: NAME -->`.

mod commands;
mod constants;
#[cfg(test)]
mod coverage;
mod errors;
mod files;
mod limits;
mod markdown;
mod monitoring;
mod settings;

use std::{env, fs, path::PathBuf, process::ExitCode};

use anyhow::{Context as _, Result};

fn main() -> ExitCode {
    xtask_support::exit_code(write_tables().map(|()| true))
}

fn write_tables() -> Result<()> {
    let folder = PathBuf::from(env::args_os().nth(1).context("name the folder for the tables")?);
    fs::create_dir_all(&folder)?;
    let single = [
        ("classes", errors::classes()),
        ("findings", errors::findings()),
        ("node-settings", settings::of_a_node()),
        ("cluster-settings", settings::of_the_cluster()),
        ("audit-actions", monitoring::audit_actions()),
        ("routes", rivven_admin::internal::routes_markdown()),
        ("commands", commands::all()),
    ];
    let tables = single
        .map(|(name, text)| (name.to_owned(), text))
        .into_iter()
        .chain(errors::by_subject())
        .chain(monitoring::metrics())
        .chain(limits::tables()?);
    for (name, text) in tables {
        fs::write(folder.join(name), text)?;
    }
    Ok(())
}
