//! Lines of Rust that compile only while an item keeps its path, signature, fields and variants.
//!
//! A line depends on no other line, and defines only private functions that nothing calls, so no machine code results.

mod functions;
mod traits;

use std::collections::BTreeSet;

use serde_json::Value;

use super::{
    api::{Api, Item, Key},
    json::Json,
    syntax::{Generics, Syntax, angled},
};

/// Promise that a line checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    /// A module, macro or item of another library exists.
    Path,
    /// A further path names the same type or trait as the main path.
    SameItem,
    Struct,
    Enum,
    /// Target of a type alias, or default of a type parameter.
    Alias,
    Trait,
    /// Traits that a type implements.
    Impls,
    Constant,
    Function,
    /// A future or other opaque result is `Send`. rustdoc does not tell, so this is a promise only if it compiles
    /// against the release.
    Send,
}

/// One line of a generated file.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Check {
    /// Path of the item. Selects the file, and the position in it.
    pub(super) path: String,
    pub(super) kind: Kind,
    pub(super) line: String,
}

/// Writes the checks of all public items.
pub(super) fn of(api: &Api<'_>) -> BTreeSet<Check> {
    let mut checks = Checks::default();
    for (key, paths) in &api.paths {
        for path in paths {
            checks.path(api, key, path);
        }
    }
    for &item in &api.impls {
        if item.json.at("inner/impl/trait").is_null() {
            checks.inherent_impl(api, item);
        }
    }
    checks.trait_impls(api);
    checks.0.retain(|check| api.is_promised(&check.line));
    checks.0
}

#[derive(Default)]
struct Checks(BTreeSet<Check>);

impl Checks {
    /// Adds a line with `items` in a scope of their own.
    fn add(&mut self, path: &str, kind: Kind, items: &str) {
        let path = path.to_owned();
        let line = format!("const _: () = {{ {items} }};");
        self.0.insert(Check { path, kind, line });
    }

    fn path(&mut self, api: &Api<'_>, key: &Key, path: &str) {
        let exists = format!("use {path} as _;");
        let Some(&item) = api.items.get(key) else {
            // Either another library defines the item, or a crate of the release hides it.
            return self.add(path, Kind::Path, &exists);
        };
        let syntax = Syntax::new(api, item.krate);
        let (kind, inner) = item.inner();
        let arguments = angled(syntax.generics(inner.at("generics")).names());
        let main = api.path(key);
        let ty = format!("{path}{arguments}");
        let syntax = syntax.with_self(&ty);
        let generics = syntax.generics(inner.at("generics"));
        match kind {
            "function" => self.function(path, syntax, &Generics::default(), path, inner),
            "constant" => self.constant(path, syntax, &generics, path, inner),
            "static" => self.constant(path, syntax, &generics, &format!("&{path}"), inner),
            "trait" if path == main => self.trait_definition(path, syntax, item),
            "trait" => self.same_trait(path, &generics, &ty, &format!("{main}{arguments}")),
            "struct" | "enum" | "type_alias" if path == main => self.type_definition(path, syntax, item),
            "struct" | "enum" | "type_alias" => {
                self.add(
                    path,
                    Kind::SameItem,
                    &same_type(&generics, &ty, &format!("{main}{arguments}")),
                );
            }
            _ => self.add(path, Kind::Path, &exists),
        }
    }

    /// Checks fields and variants with a `match`. A pattern without `..` compiles exactly if a literal does.
    fn type_definition(&mut self, path: &str, syntax: Syntax<'_>, item: Item<'_>) {
        let (kind, inner) = item.inner();
        let generics = syntax.generics(inner.at("generics"));
        self.defaults(path, syntax, inner.at("generics"));
        let (kind, arms) = match kind {
            "struct" => (Kind::Struct, vec![arm(path, syntax, item)]),
            "enum" => {
                let variants = inner.list("variants").iter().map(|id| item.other(id));
                let arms =
                    variants.map(|variant| arm(&format!("{path}::{}", variant.name()), syntax, variant));
                let is_open = !item.is_exhaustive() || inner.flag("has_stripped_variants");
                (
                    Kind::Enum,
                    arms.chain(is_open.then(|| "_ => {}".to_owned())).collect(),
                )
            }
            _ => {
                let target = syntax.ty(inner.at("type"));
                return self.add(path, Kind::Alias, &same_type(&generics, syntax.this, &target));
            }
        };
        let params = generics.params();
        let clause = generics.clause();
        let arms = arms.join(" ");
        self.add(
            path,
            kind,
            &format!(
                "fn f{params}(x: &{}){clause} {{ match *x {{ {arms} }} }}",
                syntax.this
            ),
        );
    }

    /// Checks that a type without its optional arguments has the released defaults.
    fn defaults(&mut self, path: &str, syntax: Syntax<'_>, generics: &Value) {
        let all = generics.list("params");
        let (required, optional) =
            all.split_at(all.partition_point(|param| param.at("kind/type/default").is_null()));
        if !optional.is_empty() {
            let generics = syntax.generics(&serde_json::json!({ "params": required }));
            let defaults = optional
                .iter()
                .map(|param| syntax.ty(param.at("kind/type/default")));
            let short = format!("{path}{}", angled(generics.names()));
            let long = format!("{path}{}", angled(generics.names().chain(defaults)));
            self.add(path, Kind::Alias, &same_type(&generics, &short, &long));
        }
    }
}

/// Function that compiles only if both types are the same.
fn same_type(generics: &Generics, first: &str, second: &str) -> String {
    let params = generics.params();
    let clause = generics.clause();
    format!("fn f{params}(x: *mut {first}) -> *mut {second}{clause} {{ x }}")
}

/// Match arm for a struct or variant, which names each public field and its type.
fn arm(path: &str, syntax: Syntax<'_>, item: Item<'_>) -> String {
    let (shape, inner) = item.inner().1.at("kind").variant();
    let is_tuple = shape == "tuple";
    let ids = inner.list(if is_tuple { "" } else { "fields" });
    let is_complete =
        item.is_exhaustive() && !inner.flag("has_stripped_fields") && !ids.contains(&Value::Null);
    let mut patterns = Vec::new();
    let mut body = String::new();
    for (index, id) in ids.iter().enumerate().filter(|(_, id)| !id.is_null()) {
        let field = item.other(id);
        patterns.push(match field.name() {
            _ if is_tuple && is_complete => format!("ref a{index}"),
            "type" => format!("r#type: ref a{index}"),
            name => format!("{name}: ref a{index}"),
        });
        // A pointer rules out the coercions of a reference, such as from `&String` to `&str`.
        body += &format!(" let _: *const {} = a{index};", syntax.ty(field.inner().1));
    }
    patterns.extend((!is_complete).then(|| "..".to_owned()));
    let patterns = patterns.join(", ");
    match (is_complete, is_tuple, inner.is_null()) {
        (true, true, _) => format!("{path}({patterns}) => {{{body} }}"),
        (true, _, true) => format!("{path} => {{}}"),
        _ => format!("{path} {{ {patterns} }} => {{{body} }}"),
    }
}
