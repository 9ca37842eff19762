//! Public paths of a release, followed through the re-exports of all its crates.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use serde_json::Value;

use super::{compiler::Compiler, json::Json};

/// Crates and modules whose items a program finds elsewhere. The first matching prefix is replaced.
const FACADES: [(&str, &str); 10] = [
    ("alloc::", "std::"),
    ("core::", "std::"),
    ("futures_core::", "futures_util::"),
    ("http::", "hyper::http::"),
    ("http_body::", "hyper::body::"),
    (
        "openraft::vote::leader_id::leader_id_adv::",
        "rivven_raft_store::openraft::impls::leader_id_adv::",
    ),
    ("openraft::", "rivven_raft_store::openraft::"),
    ("serde_core::", "serde::"),
    ("tokio::runtime::task::", "tokio::task::"),
    ("tokio::task::task_local::", "tokio::task::futures::"),
];

/// Items that are written without their path, by module below `core` or `alloc`.
const PRELUDE: &str = "boxed::Box clone::Clone cmp::Eq cmp::Ord cmp::PartialEq cmp::PartialOrd convert::AsRef \
    convert::From convert::Into default::Default future::future::Future iter::traits::iterator::Iterator marker::Copy \
    marker::Send marker::Sized marker::Sync marker::Unpin option::Option result::Result string::String vec::Vec";

/// Words with which the documentation of a module excludes it from the promise, or that of a crate all its modules.
const UNPROMISED: &str = "may change in any release";

/// Path of the definition of an item, and its kind. Identifies the item in the JSON of every crate.
pub(super) type Key = (String, String);

/// Item in the JSON of the crate that defines it.
#[derive(Clone, Copy)]
pub(super) struct Item<'a> {
    pub(super) krate: &'a Value,
    pub(super) json: &'a Value,
}

impl<'a> Item<'a> {
    /// Item `id` of the same crate.
    pub(super) fn other(self, id: &Value) -> Self {
        let json = self.krate.at(&format!("index/{id}"));
        Self { json, ..self }
    }

    pub(super) fn name(self) -> &'a str {
        self.json.text("name")
    }

    /// Kind of the item, and the data of that kind.
    pub(super) fn inner(self) -> (&'a str, &'a Value) {
        self.json.at("inner").variant()
    }

    pub(super) fn is_exhaustive(self) -> bool {
        !self
            .json
            .list("attrs")
            .iter()
            .any(|attribute| attribute == "non_exhaustive")
    }
}

/// Public items of a release.
#[derive(Default)]
pub(super) struct Api<'a> {
    /// Definitions in the crates of the release, without hidden ones.
    pub(super) items: BTreeMap<Key, Item<'a>>,
    /// All public paths of each item.
    pub(super) paths: BTreeMap<Key, BTreeSet<String>>,
    /// Implementations written or derived in the release, and those of auto traits.
    pub(super) impls: Vec<Item<'a>>,
    /// Paths of the modules that are public only for the crates of the release.
    unpromised: Vec<String>,
    /// One public path for each item of another library that a signature names.
    foreign: BTreeMap<Key, String>,
}

impl<'a> Api<'a> {
    /// Reads the JSON of all crates.
    pub(super) fn new(crates: &'a [Value], compiler: &Compiler) -> Result<Self> {
        let mut api = Self::default();
        let mut named = BTreeSet::new();
        for krate in crates {
            let index = krate.at("index").as_object().into_iter().flatten();
            for (_, json) in index.filter(|(_, json)| json.at("crate_id") == 0) {
                let item = Item { krate, json };
                match item.inner() {
                    ("impl", inner) if !inner.at("blanket_impl").is_null() => continue,
                    ("impl", _) => api.impls.push(item),
                    _ => drop(api.items.insert(key(krate, json.at("id")), item)),
                }
                collect_named(krate, json.at("inner"), &mut named);
            }
        }
        for krate in crates {
            let root = key(krate, krate.at("root"));
            api.visit(root.clone(), &root.0, &[]);
        }
        named.retain(|key| !api.items.contains_key(key));
        api.find_foreign(&named, compiler)?;
        Ok(api)
    }

    /// Records `path` as a path of `key`, and the paths below it. `above` ends cycles of re-exported modules.
    fn visit(&mut self, key: Key, path: &str, above: &[Key]) {
        self.paths.entry(key.clone()).or_default().insert(path.to_owned());
        self.visit_children(key, path, above);
    }

    fn visit_children(&mut self, module: Key, path: &str, above: &[Key]) {
        let Some(&item) = self.items.get(&module).filter(|_| !above.contains(&module)) else {
            return;
        };
        let above = [above, &[module]].concat();
        for id in item.json.list("inner/module/items") {
            let child = item.other(id);
            let (name, id) = match child.inner() {
                ("use", import) if import.flag("is_glob") => {
                    self.visit_children(key(item.krate, import.at("id")), path, &above);
                    continue;
                }
                ("module", _)
                    if [item, child]
                        .iter()
                        .any(|of| of.json.text("docs").contains(UNPROMISED)) =>
                {
                    self.unpromised.push(format!("{path}::{}::", child.name()));
                    continue;
                }
                ("use", import) => (import.text("name"), import.at("id")),
                _ => (child.name(), id),
            };
            self.visit(key(item.krate, id), &format!("{path}::{name}"), &above);
        }
    }

    /// Finds public paths for items of other libraries. rustdoc gives only the path of the definition, whose last
    /// modules are often private, so the compiler tries the name in each module above it.
    fn find_foreign(&mut self, keys: &BTreeSet<Key>, compiler: &Compiler) -> Result<()> {
        let mut candidates = Vec::new();
        for key in keys {
            let mut facades = FACADES.iter();
            let path =
                facades.find_map(|(inner, outer)| Some(format!("{outer}{}", key.0.strip_prefix(inner)?)));
            let (krate, below) = path
                .as_ref()
                .unwrap_or(&key.0)
                .split_once("::")
                .unwrap_or_default();
            let name = below.rsplit("::").next().unwrap_or_default();
            let mut module = krate.to_owned();
            if krate == "std" && PRELUDE.split(' ').any(|known| known == below) {
                self.foreign.insert(key.clone(), name.to_owned());
                continue;
            }
            for segment in below.split("::") {
                candidates.push((key, format!("{module}::{name}")));
                module = format!("{module}::{segment}");
            }
        }
        let lines: Vec<_> = candidates
            .iter()
            .map(|(_, path)| format!("use {path} as _;"))
            .collect();
        let errors = compiler.errors(&lines)?;
        for (index, (key, path)) in candidates.into_iter().enumerate() {
            if !errors.contains_key(&index) {
                self.foreign.insert(key.clone(), path);
            }
        }
        Ok(())
    }

    /// Whether a line of code names no module that may change.
    pub(super) fn is_promised(&self, line: &str) -> bool {
        !self.unpromised.iter().any(|module| line.contains(module))
    }

    /// Main path of an item: the shortest one, in the defining crate if possible. An item without a public path gets
    /// the path of its definition, which does not compile.
    pub(super) fn path<'b>(&'b self, key: &'b Key) -> &'b str {
        let paths = self.paths.get(key).into_iter().flatten();
        let own = paths.min_by_key(|path| (crate_of(path) != crate_of(&key.0), path.len()));
        own.or(self.foreign.get(key)).unwrap_or(&key.0)
    }
}

/// Key of the item `id` in the JSON of `krate`.
pub(super) fn key(krate: &Value, id: &Value) -> Key {
    let summary = krate.at(&format!("paths/{id}"));
    // A private module has no path, and is still needed where a glob re-exports its items.
    if summary.is_null() {
        let name = krate.text(&format!("index/{}/name", krate.at("root")));
        return (format!("{name}::{id}"), String::new());
    }
    let segments: Vec<_> = summary
        .list("path")
        .iter()
        .map(|segment| segment.text(""))
        .collect();
    (segments.join("::"), summary.text("kind").to_owned())
}

/// First segment of a path.
pub(super) fn crate_of(path: &str) -> &str {
    path.split("::").next().unwrap_or_default()
}

/// Collects the types and traits that `json` names.
fn collect_named(krate: &Value, json: &Value, named: &mut BTreeSet<Key>) {
    if !json.text("path").is_empty() {
        named.insert(key(krate, json.at("id")));
    }
    let fields = json.as_object().into_iter().flat_map(|object| object.values());
    for child in fields.chain(json.list("")) {
        collect_named(krate, child, named);
    }
}
