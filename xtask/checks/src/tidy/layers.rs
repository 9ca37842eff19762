//! Check that no crate depends on a higher layer, and that the folders of `crates` show the layers.

use std::path::Path;

use super::finding::Finding;

/// The layers, lowest first: the folder of a layer's inner crates, and its crates at the top of `crates`, on which
/// users depend.
const LAYERS: [(&str, &[&str]); 8] = [
    ("1-base", &["rivven-disk", "rivven-types"]),
    (
        "2-network",
        &["rivven-transport", "rivven-transport-pki", "rivven-transport-rpc"],
    ),
    (
        "3-mechanisms",
        &[
            "rivven-hashring",
            "rivven-kv",
            "rivven-partition",
            "rivven-raft",
            "rivven-raft-store",
            "rivven-swim",
        ],
    ),
    ("4-cluster", &["rivven-cluster-client"]),
    ("5-umbrella", &["rivven-cluster"]),
    (
        "6-services",
        &[
            "rivven-backup",
            "rivven-consumer",
            "rivven-group",
            "rivven-log",
            "rivven-state",
        ],
    ),
    ("7-tools", &["rivven-admin", "rivven-sim"]),
    ("8-program", &["rivven-node"]),
];

/// Checks the crate in `folder`, which depends on the crates in `used`. All paths are relative to the root.
pub(super) fn check(folder: &Path, used: &[&Path]) -> Vec<Finding> {
    let at = folder.display();
    let Some(own) = layer(folder) else {
        let text =
            format!("{at} is in no layer; move it into the folder of one, or name it in tidy/layers.rs");
        return vec![Finding::fatal(text)];
    };
    let is_higher = |other: &&&Path| layer(other).is_none_or(|layer| layer > own);
    let higher = used.iter().filter(is_higher);
    higher
        .map(|other| Finding::fatal(format!("{at} depends on {}, of a higher layer", other.display())))
        .collect()
}

/// Index in [`LAYERS`] of the crate in `folder`.
fn layer(folder: &Path) -> Option<usize> {
    let name = folder.strip_prefix("crates").ok()?.iter().next()?.to_str()?;
    LAYERS
        .iter()
        .position(|(inner, outer)| *inner == name || outer.contains(&name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_crate_may_use_its_own_layer_and_lower_ones() {
        for (folder, used, findings) in [
            ("crates/rivven-raft", "crates/1-base/rivven-crypto", 0),
            ("crates/rivven-raft", "crates/3-mechanisms/new", 0),
            ("crates/rivven-raft", "crates/4-cluster/new", 1),
            ("crates/4-cluster/new", "crates/rivven-cluster", 1),
            ("crates/rivven-node", "xtask/support", 1),
            ("crates/new", "crates/rivven-types", 1),
        ] {
            let found = check(Path::new(folder), &[Path::new(used)]);
            assert_eq!(found.len(), findings, "{folder} uses {used}");
        }
    }
}
