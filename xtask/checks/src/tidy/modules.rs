//! Check that the modules of each crate, and those of `xtask`, import one another in one direction only.
//!
//! Reads `use` declarations and paths that start with `crate`, `super`, `self` or a child module. A re-exported name
//! counts as an import of the module that defines it. Tests are left out.

mod scan;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use self::scan::{Module, Use, scan};
use super::finding::Finding;
use crate::files::Files;

/// Maximum number of re-exports that lead to one name.
const MAX_REEXPORTS: usize = 8;

/// Modules of one crate by path, such as `a::b`; the root is the empty path.
type Modules = BTreeMap<String, Module>;
/// Imported modules by importing module, with one imported name each.
type Imports = BTreeMap<String, BTreeMap<String, String>>;

/// Finds the import cycles of every crate and of `xtask`: among its modules, and among its top-level modules with all
/// below them.
pub(super) fn check(files: &Files) -> Vec<Finding> {
    let mut crates = crates(files);
    crates.extend(xtask(files));
    crates
        .iter()
        .filter_map(|(name, modules)| {
            let imports = imports(modules);
            find(name, &imports).or_else(|| find(name, &top_level(&imports)))
        })
        .collect()
}

/// File in the `src` of a crate.
pub(super) struct Source<'a> {
    pub(super) krate: &'a str,
    /// Path of its module, such as `a::b`; empty for the root.
    pub(super) module: String,
    /// Whether it is compiled for tests only.
    pub(super) is_test: bool,
}

/// Files in the `src` of every crate.
pub(super) fn sources(files: &Files) -> Vec<Source<'_>> {
    let crates = crates(files);
    let sources = files.rust.iter().filter_map(|(path, _)| {
        let (krate, module) = module_of(path)?;
        let is_test = is_test(crates.get(krate)?, &module);
        Some(Source {
            krate,
            module,
            is_test,
        })
    });
    sources.collect()
}

/// Modules by the name of their crate.
fn crates(files: &Files) -> BTreeMap<&str, Modules> {
    let mut crates: BTreeMap<&str, Modules> = BTreeMap::new();
    for (path, text) in &files.rust {
        if let Some((name, module)) = module_of(path) {
            crates.entry(name).or_default().insert(module, scan(text));
        }
    }
    crates
}

/// Modules of the packages of `xtask`. They are not among the [`sources`], whose limits apply to the product alone.
fn xtask(files: &Files) -> BTreeMap<&str, Modules> {
    let mut packages: BTreeMap<&str, Modules> = BTreeMap::new();
    for (path, text) in &files.rust {
        let Some((package, file)) = path.to_str().and_then(|path| path.split_once("/src/")) else {
            continue;
        };
        if let Some(module) = module_path(file).filter(|_| package.starts_with("xtask")) {
            packages.entry(package).or_default().insert(module, scan(text));
        }
    }
    packages
}

/// Crate and module of the file `crates/CRATE/src/…`, where the crate may be in the folder of a layer.
fn module_of(path: &Path) -> Option<(&str, String)> {
    let (name, file) = path.to_str()?.strip_prefix("crates/")?.split_once("/src/")?;
    Some((name, module_path(file)?))
}

/// Module of a file, whose path is relative to `src`.
fn module_path(file: &str) -> Option<String> {
    let module = file.strip_suffix(".rs")?.replace('/', "::");
    let module = match module.as_str() {
        "lib" | "main" => "",
        module => module.strip_suffix("::mod").unwrap_or(module),
    };
    Some(module.to_owned())
}

/// Names the largest cycle of a crate, with the import to cut.
fn find(name: &str, imports: &Imports) -> Option<Finding> {
    let cycles = cycles(imports);
    let cycle = cycles.first()?;
    let (from, to, what) = cut(imports, cycle);
    let modules: Vec<&str> = cycle.iter().map(|module| shown(module)).collect();
    Some(Finding::fatal(format!(
        "{name}: {} modules import one another in a cycle ({}); cut the import of `{what}` from `{}` in `{}`",
        cycle.len(),
        modules.join(", "),
        shown(to),
        shown(from),
    )))
}

fn shown(module: &str) -> &str {
    if module.is_empty() { "crate" } else { module }
}

/// Import to remove from the cycle: the one whose removal leaves the smallest cycles.
fn cut<'a>(imports: &'a Imports, cycle: &'a BTreeSet<String>) -> (&'a str, &'a str, &'a str) {
    let within = |from: &String, to: &String| cycle.contains(from) && cycle.contains(to);
    let inner: Imports = imports
        .iter()
        .map(|(from, to)| (from, to.iter().filter(|(to, _)| within(from, to))))
        .map(|(from, to)| {
            (
                from.clone(),
                to.map(|(to, what)| (to.clone(), what.clone())).collect(),
            )
        })
        .collect();
    let edges = imports
        .iter()
        .flat_map(|(from, to)| to.iter().map(move |(to, what)| (from, to, what)));
    let rest = |(from, to, _): &(&String, &String, &String)| {
        let mut rest = inner.clone();
        rest.get_mut(*from).map(|imported| imported.remove(*to));
        cycles(&rest).first().map_or(0, BTreeSet::len)
    };
    let best = edges.filter(|(from, to, _)| within(from, to)).min_by_key(rest);
    best.map_or(("", "", ""), |(from, to, what)| (from, to, what))
}

/// Sets of modules that import one another, directly or through others; largest first.
fn cycles(imports: &Imports) -> Vec<BTreeSet<String>> {
    let reached: BTreeMap<&String, BTreeSet<&String>> = imports
        .keys()
        .map(|module| (module, reachable(imports, module)))
        .collect();
    let mut cycles = BTreeSet::new();
    for (module, reaches) in &reached {
        let back = |other: &&&String| {
            reached
                .get(**other)
                .is_some_and(|reaches| reaches.contains(module))
        };
        let cycle: BTreeSet<String> = reaches
            .iter()
            .filter(back)
            .map(|other| (*other).clone())
            .collect();
        if cycle.len() > 1 {
            cycles.insert(cycle);
        }
    }
    let mut cycles: Vec<_> = cycles.into_iter().collect();
    cycles.sort_by_key(|cycle| std::cmp::Reverse(cycle.len()));
    cycles
}

/// Imports between the top-level modules, each with all modules below it.
fn top_level(imports: &Imports) -> Imports {
    let top = |module: &str| module.split("::").next().unwrap_or_default().to_owned();
    let mut layers = Imports::new();
    for (from, imported) in imports {
        for (to, what) in imported.iter().filter(|(to, _)| top(to) != top(from)) {
            let what = format!("{to}::{what}");
            layers.entry(top(from)).or_default().insert(top(to), what);
        }
    }
    layers
}

/// Modules that `from` imports, directly or through others.
fn reachable<'a>(imports: &'a Imports, from: &'a String) -> BTreeSet<&'a String> {
    let mut seen = BTreeSet::new();
    let mut next = vec![from];
    while let Some(module) = next.pop() {
        let imported = imports.get(module).into_iter().flat_map(BTreeMap::keys);
        next.extend(imported.filter(|module| seen.insert(*module)));
    }
    seen
}

/// Whether `module` or one above it is compiled for tests only.
fn is_test(modules: &Modules, module: &str) -> bool {
    let mut parts: Vec<&str> = module.split("::").collect();
    let mut within = false;
    while let Some(name) = parts.pop() {
        let parent = modules.get(&parts.join("::"));
        within |= parent.is_some_and(|parent| parent.tests.contains(name));
    }
    within
}

/// Resolves all paths of production modules.
fn imports(modules: &Modules) -> Imports {
    let tests = |module: &str| is_test(modules, module);
    let production = modules.iter().filter(|(module, _)| !tests(module));
    production
        .map(|(from, module)| {
            let targets = module.paths().filter_map(|path| resolve(modules, from, path, 0));
            let others = targets.filter(|(to, _)| to != from && !tests(to));
            (from.clone(), others.collect())
        })
        .collect()
}

/// Module that defines what `path` names in the module `at`, and the name. `None` for other crates.
fn resolve(modules: &Modules, at: &str, path: &[String], depth: usize) -> Option<(String, String)> {
    let child = |parent: &str, name: &str| match parent {
        "" => name.to_owned(),
        parent => format!("{parent}::{name}"),
    };
    let mut at = at.to_owned();
    let mut local = false;
    for (index, name) in path.iter().enumerate() {
        match name.as_str() {
            "crate" => at.clear(),
            "self" => {}
            "super" => at.truncate(at.rfind("::").unwrap_or(0)),
            _ if modules.contains_key(&child(&at, name)) => at = child(&at, name),
            _ => {
                let module = modules.get(&at)?;
                let rest = path.get(index..).unwrap_or_default();
                // Modules that import everything from one another would be searched for ever.
                if depth < MAX_REEXPORTS && !module.defines.contains(name) {
                    let follow = |import: &Use, rest: &[String]| {
                        let path = [import.path.as_slice(), rest].concat();
                        resolve(modules, &at, &path, depth + 1)
                    };
                    if let Some(import) = module.uses.iter().find(|import| import.name == *name) {
                        return follow(import, rest.get(1..).unwrap_or_default());
                    }
                    let mut globs = module.uses.iter().filter(|import| import.name == "*");
                    if let Some(found) = globs.find_map(|import| follow(import, rest)) {
                        return Some(found);
                    }
                }
                return local.then(|| (at, name.clone()));
            }
        }
        local = true;
    }
    Some((at, path.last()?.clone()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Finding for a crate with these modules.
    fn check(modules: &[(&str, &str)]) -> String {
        let modules = modules
            .iter()
            .map(|(module, text)| ((*module).to_owned(), scan(text)));
        let found = find("x", &imports(&modules.collect()));
        found.map(|finding| finding.text).unwrap_or_default()
    }

    #[test]
    fn a_new_cycle_is_named_with_the_import_to_cut() {
        let a = ("a", "use crate::b::B; pub struct A;");
        let b = ("b", "pub struct B; fn b() { crate::c::c() }");
        assert_eq!(
            check(&[("", "mod a; mod b; mod c;"), a, b, ("c", "fn c() {}")]),
            ""
        );
        // `c` imports two modules of the cycle, so only the import in `b` breaks it.
        let c = ("c", "use super::{a::A, b::B}; fn c() {}");
        let found = check(&[("", "mod a; mod b; mod c;"), a, b, c]);
        assert!(
            found.contains("3 modules") && found.contains("`c` from `c` in `b`"),
            "{found}"
        );
    }

    #[test]
    fn xtask_is_checked_for_cycles_but_is_no_source_of_the_product() {
        let rust = [
            ("xtask/src/main.rs", "mod a; mod b;"),
            ("xtask/src/a/mod.rs", "use crate::b::B; struct A;"),
            ("xtask/src/b.rs", "use crate::a::A; struct B;"),
        ];
        let files = Files {
            rust: rust.map(|(path, text)| (path.into(), text.to_owned())).into(),
            markdown: Vec::new(),
        };
        let findings = super::check(&files);
        let is_cycle = |finding: &Finding| finding.text.starts_with("xtask: 2 modules");
        assert!(findings.iter().any(is_cycle), "{findings:?}");
        assert!(sources(&files).is_empty());
    }

    #[test]
    fn a_name_is_imported_from_where_it_is_defined() {
        let facade = ("a", "mod x; mod y; pub use self::{x::*, y::Y as Z};");
        let x = ("a::x", "pub enum X {}");
        let y = ("a::y", "use super::X; pub struct Y;");
        assert_eq!(
            check(&[facade, x, y]),
            "",
            "a facade that only re-exports imports nothing"
        );
        let x = ("a::x", "use crate::a::Z; pub enum X {}");
        assert!(check(&[facade, x, y]).contains("(a::x, a::y)"));
    }

    #[test]
    fn a_visibility_is_no_import() {
        let parent = ("a", "mod x; use self::x::X; struct A;");
        assert_eq!(check(&[parent, ("a::x", "pub(in crate::a) struct X;")]), "");
        assert_ne!(
            check(&[parent, ("a::x", "pub(in crate::a) struct X(crate::a::A);")]),
            ""
        );
    }

    #[test]
    fn layers_import_one_another_in_one_direction() {
        let modules = [
            ("a", "mod x; mod y;"),
            ("b", "mod x; mod y;"),
            ("a::x", "use crate::b::x::B;"),
            ("a::y", "struct A;"),
            ("b::x", "struct B;"),
            ("b::y", "use crate::a::y::A;"),
        ];
        assert_eq!(check(&modules), "", "no module is in a cycle");
        let modules = modules.map(|(module, text)| (module.to_owned(), scan(text)));
        let found = find("x", &top_level(&imports(&modules.into())));
        assert!(found.is_some_and(|found| found.text.contains("`b::x::B` from `b` in `a`")));
    }

    #[test]
    fn tests_comments_and_texts_do_not_count() {
        let a = "use crate::b::B; struct A;";
        for b in [
            "struct B; #[cfg(test)] mod tests { use crate::a::A; fn f(a: [u8; 2]) {} }",
            "struct B { #[cfg(test)] a: crate::a::A, b: u8 }",
            "struct B; // crate::a::A\n/* crate::a::A */",
            r##"struct B; const T: [&str; 3] = ["\"crate::a::A", r#"" crate::a::A"#, 'x'];"##,
        ] {
            assert_eq!(check(&[("a", a), ("b", b)]), "", "{b}");
        }
        let b = ("b", "#[cfg(test)] mod tests; struct B<'a>(&'a str, crate::a::A);");
        assert!(check(&[("a", a), b, ("b::tests", "use crate::a::A;")]).contains("(a, b)"));
    }
}
