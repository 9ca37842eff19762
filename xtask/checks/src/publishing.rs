//! Packages that are published, and `cargo xtask fix-packages`, which writes the files that they derive from the
//! workspace.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result};
use cargo_metadata::{MetadataCommand, Package};

use crate::files::links;

/// File with the licence text, in the root and in each package. Each package has a copy, because git for Windows
/// checks a symbolic link out as a file that holds only the path.
pub(crate) const LICENCE: &str = "LICENSE";

/// File with the front page of a package, on crates.io and mostly also on docs.rs.
pub(crate) const README: &str = "README.md";

/// Arguments with which cargo creates the packages, separated by spaces. The excluded crates are never published, and
/// depend on one another.
pub(crate) const PACKAGE: &str =
    "package --workspace --exclude rivven-tests --exclude xtask* --no-verify --allow-dirty --quiet";

/// Packages of a checkout.
pub(crate) struct Packages {
    /// All packages in `crates`, sorted by their folders.
    pub(crate) published: Vec<Published>,
    /// Members of the workspace in other folders.
    pub(crate) tools: Vec<Package>,
    /// Text of the workspace's `Cargo.toml`.
    manifest: String,
}

/// Package in `crates`.
pub(crate) struct Published {
    /// Folder of the package, relative to the root.
    pub(crate) folder: PathBuf,
    pub(crate) package: Package,
}

impl Packages {
    pub(crate) fn of(root: &Path) -> Result<Self> {
        let metadata = MetadataCommand::new().current_dir(root).no_deps().exec();
        let metadata = metadata.with_context(|| format!("cargo cannot read {}", root.display()))?;
        let mut published = Vec::new();
        let mut tools = Vec::new();
        for package in metadata.packages {
            let manifest = package.manifest_path.strip_prefix(&metadata.workspace_root)?;
            match manifest.parent().filter(|folder| folder.starts_with("crates")) {
                Some(folder) => published.push(Published {
                    folder: folder.into(),
                    package,
                }),
                None => tools.push(package),
            }
        }
        published.sort_by(|a, b| a.folder.cmp(&b.folder));
        Ok(Self {
            published,
            tools,
            manifest: fs::read_to_string(root.join("Cargo.toml"))?,
        })
    }

    /// Value of `key` in the table `workspace.package`.
    pub(crate) fn shared(&self, key: &str) -> Option<&str> {
        let (_, table) = self.manifest.split_once("[workspace.package]")?;
        let mut lines = table.lines().take_while(|line| !line.starts_with('['));
        let value = lines.find_map(|line| line.strip_prefix(key)?.strip_prefix(" = \""))?;
        value.split('"').next()
    }

    /// Address of the repository, or `None` until the owner has filled it in.
    pub(crate) fn repository(&self) -> Option<&str> {
        let address = self.shared("repository")?.trim_end_matches('/');
        Some(address.trim_end_matches(".git")).filter(|address| !address.is_empty())
    }
}

/// Copies the licence text into each package, and points the links of its README at the repository.
pub(crate) fn fix(root: &Path) -> Result<()> {
    let packages = Packages::of(root)?;
    let licence = fs::read_to_string(root.join(LICENCE))?;
    for Published { folder, .. } in &packages.published {
        let copy = root.join(folder).join(LICENCE);
        if copy.is_symlink() {
            fs::remove_file(&copy)?;
        }
        write_if_changed(&copy, &licence)?;
        if let Some(repository) = packages.repository() {
            let readme = root.join(folder).join(README);
            let text = fs::read_to_string(&readme).with_context(|| readme.display().to_string())?;
            write_if_changed(&readme, &with_absolute_links(&text, folder, repository))?;
        }
    }
    Ok(())
}

/// Replaces each link to a file in `text`, the README in `folder`, by the file's address in `repository`. On docs.rs,
/// a relative link leads nowhere.
pub(crate) fn with_absolute_links(text: &str, folder: &Path, repository: &str) -> String {
    let mut rewritten = text.to_owned();
    for link in links(text).into_iter().filter(|link| !link.starts_with('#')) {
        let mut path = Vec::from_iter(folder.iter().filter_map(|name| name.to_str()));
        for name in link.split('/') {
            match name {
                "." => {}
                ".." => path.truncate(path.len().saturating_sub(1)),
                name => path.push(name),
            }
        }
        let is_picture = link.ends_with(".svg") || link.ends_with(".png");
        let view = if is_picture { "raw" } else { "blob" };
        let address = format!("{repository}/{view}/HEAD/{}", path.join("/"));
        rewritten = rewritten.replace(&format!("]({link})"), &format!("]({address})"));
    }
    rewritten
}

/// Replaces the addresses of files of `repository` in `text`, the README in `folder`, by relative links.
pub(crate) fn with_relative_links(text: &str, folder: &Path, repository: &str) -> String {
    let root = format!("]({}", "../".repeat(folder.iter().count()));
    text.replace(&format!("]({repository}/blob/HEAD/"), &root)
        .replace(&format!("]({repository}/raw/HEAD/"), &root)
}

/// Leaves a file alone that already has `text`, because cargo rebuilds a crate whose README is newer.
fn write_if_changed(file: &Path, text: &str) -> Result<()> {
    if fs::read_to_string(file).ok().as_deref() != Some(text) {
        fs::write(file, text).with_context(|| format!("cannot write {}", file.display()))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_to_a_file_becomes_its_address_in_the_repository() {
        for (link, expected) in [
            ("../../docs/a.md#b", "https://example.org/r/blob/HEAD/docs/a.md#b"),
            (
                "../b/README.md",
                "https://example.org/r/blob/HEAD/crates/b/README.md",
            ),
            (
                "./examples/c.rs",
                "https://example.org/r/blob/HEAD/crates/a/examples/c.rs",
            ),
            ("ring.svg", "https://example.org/r/raw/HEAD/crates/a/ring.svg"),
            ("#heading", "#heading"),
            ("https://example.org/other", "https://example.org/other"),
        ] {
            let text = format!("[text]({link})");
            let rewritten = with_absolute_links(&text, Path::new("crates/a"), "https://example.org/r");
            assert_eq!(rewritten, format!("[text]({expected})"));
        }
    }
}
