//! Software bill of materials in the format [CycloneDX 1.5](https://cyclonedx.org/docs/1.5/json/).

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
};

use anyhow::{Context as _, Result};
use cargo_metadata::{DependencyKind, Metadata, MetadataCommand, Package, PackageId};
use serde_json::{Value, json};

/// Lists everything that is compiled into `program` for `target`. The same sources give the same text.
pub(super) fn bill(root: &Path, program: &str, target: &str) -> Result<String> {
    let metadata = MetadataCommand::new()
        .manifest_path(root.join("Cargo.toml"))
        .other_options(["--locked".into(), "--filter-platform".into(), target.into()])
        .exec()
        .context("cannot ask cargo for the dependencies")?;
    let lock = fs::read_to_string(root.join("Cargo.lock"))?;
    let checksums = checksums(&lock);
    let main = metadata.packages.iter().find(|package| package.name == program);
    let main = main.with_context(|| format!("there is no package {program}"))?;
    let used = used(&metadata, &main.id)?;
    let packages: BTreeMap<String, &Package> = (metadata.packages.iter())
        .filter(|package| used.contains_key(&package.id))
        .map(|package| (reference(package), package))
        .collect();
    let components = packages.values().filter(|package| package.id != main.id);
    let components: Vec<Value> = components
        .map(|package| component(package, "library", &checksums))
        .collect();
    let names: BTreeMap<&PackageId, &String> = packages
        .iter()
        .map(|(name, package)| (&package.id, name))
        .collect();
    let dependencies = packages.iter().map(|(name, package)| {
        let on: BTreeSet<_> = used
            .get(&package.id)
            .into_iter()
            .flatten()
            .filter_map(|id| names.get(id))
            .collect();
        json!({ "ref": name, "dependsOn": on })
    });
    let bill = json!({
        "bomFormat": "CycloneDX",
        "specVersion": "1.5",
        "version": 1,
        "metadata": { "component": component(main, "application", &checksums) },
        "components": components,
        "dependencies": dependencies.collect::<Vec<_>>(),
    });
    Ok(serde_json::to_string_pretty(&bill)? + "\n")
}

/// Packages that `main` contains, each with its dependencies. Those of build scripts and tests are left out.
fn used<'a>(
    metadata: &'a Metadata,
    main: &'a PackageId,
) -> Result<BTreeMap<&'a PackageId, Vec<&'a PackageId>>> {
    let graph = metadata.resolve.as_ref().context("cargo names no dependencies")?;
    let nodes: BTreeMap<_, _> = graph.nodes.iter().map(|node| (&node.id, node)).collect();
    let mut used = BTreeMap::new();
    let mut open = vec![main];
    while let Some(id) = open.pop() {
        if used.contains_key(id) {
            continue;
        }
        let dependencies = nodes.get(id).into_iter().flat_map(|node| &node.deps);
        let compiled = dependencies.filter(|on| {
            on.dep_kinds
                .iter()
                .any(|kind| kind.kind == DependencyKind::Normal)
        });
        let on: Vec<&PackageId> = compiled.map(|on| &on.pkg).collect();
        open.extend(&on);
        used.insert(id, on);
    }
    Ok(used)
}

/// [Package URL](https://github.com/package-url/purl-spec).
fn reference(package: &Package) -> String {
    format!("pkg:cargo/{}@{}", package.name, package.version)
}

fn component(package: &Package, kind: &str, checksums: &BTreeMap<(&str, String), &str>) -> Value {
    let name = reference(package);
    // Some packages separate alternatives by a slash, as old versions of cargo did.
    let license = package.license.iter();
    let licenses = license.map(|license| json!({ "expression": license.replace('/', " OR ") }));
    let checksum = checksums.get(&(package.name.as_str(), package.version.to_string()));
    let hashes = checksum
        .iter()
        .map(|sum| json!({ "alg": "SHA-256", "content": sum }));
    json!({
        "type": kind,
        "bom-ref": name,
        "name": package.name,
        "version": package.version,
        "purl": name,
        "licenses": licenses.collect::<Vec<_>>(),
        "hashes": hashes.collect::<Vec<_>>(),
    })
}

/// SHA-256 of each package from the registry, by name and version.
fn checksums(lock: &str) -> BTreeMap<(&str, String), &str> {
    lock.split("[[package]]")
        .filter_map(|package| {
            let value = |key: &str| {
                let line = package
                    .lines()
                    .find_map(|line| line.strip_prefix(key)?.strip_prefix(" = \""));
                line?.strip_suffix('"')
            };
            Some(((value("name")?, value("version")?.to_owned()), value("checksum")?))
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bill_names_what_is_compiled_into_the_program() {
        let root = xtask_support::root();
        let text = bill(root, "rivven-node", "x86_64-unknown-linux-musl").unwrap();
        let bill: Value = serde_json::from_str(&text).unwrap();
        let components = bill["components"].as_array().unwrap();
        let find = |name: &str| components.iter().find(|component| component["name"] == name);
        let tokio = find("tokio").unwrap();
        assert_eq!(tokio["licenses"][0]["expression"], "MIT");
        assert_eq!(tokio["hashes"][0]["content"].as_str().unwrap().len(), 64);
        assert!(find("rivven-raft").is_some());
        // Needed for tests and for Windows.
        assert!(find("proptest").is_none() && find("windows-sys").is_none());
        assert_eq!(
            bill["dependencies"].as_array().unwrap().len(),
            components.len() + 1
        );
    }
}
