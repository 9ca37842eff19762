//! Tables of the reference, which `xtask-reference` generates from the code.

use std::{collections::BTreeMap, fs, path::Path, process::Command};

use anyhow::{Context as _, Result, ensure};
use xtask_support::program;

use super::paths::files_below;

const GENERATOR: &str = "xtask-reference";

/// Generated tables that no page has taken yet, by name.
#[derive(Default)]
pub(super) struct Tables(pub(super) BTreeMap<String, String>);

impl Tables {
    /// Builds and runs the generator, which writes its files to `folder`.
    pub(super) fn generate(root: &Path, folder: &Path) -> Result<Self> {
        let status = Command::new(program::build(root, GENERATOR, None)?)
            .arg(folder)
            .status()?;
        ensure!(status.success(), "{GENERATOR} has failed");
        let mut tables = BTreeMap::new();
        for name in files_below(folder)? {
            let text = fs::read_to_string(folder.join(&name))?;
            tables.insert(name, text);
        }
        Ok(Self(tables))
    }

    /// Replaces each line `<!-- table: NAME -->` of `page` by that table.
    pub(super) fn insert_into(&mut self, page: &str) -> Result<String> {
        let mut text = String::new();
        for line in page.split_inclusive('\n') {
            let marker = line.trim_end().strip_prefix("<!-- table: ");
            match marker.and_then(|rest| rest.strip_suffix(" -->")) {
                Some(name) => {
                    let table = self.0.remove(name);
                    text += &table
                        .with_context(|| format!("the table {name} does not exist, or is shown twice"))?;
                }
                None => text += line,
            }
        }
        Ok(text)
    }

    /// Fails if a table is on no page.
    pub(super) fn ensure_all_shown(self) -> Result<()> {
        let names = Vec::from_iter(self.0.into_keys());
        ensure!(
            names.is_empty(),
            "no page shows these tables: {}",
            names.join(", ")
        );
        Ok(())
    }
}
