//! Checks of public traits, for callers and for implementers, and of the traits that each type implements.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::{Checks, Kind};
use crate::released_api::{
    api::{Api, Item, crate_of, key},
    json::{Json, join},
    syntax::{Generics, IMPL_LIFETIME, Syntax, angled},
};

/// Traits that stable Rust cannot name, and `Drop`, which a program cannot call.
const UNPROMISED: [&str; 5] = [
    "Drop",
    "Freeze",
    "StructuralPartialEq",
    "TrivialClone",
    "UnsafeUnpin",
];

impl Checks {
    /// Adds one line for all traits that a type implements under the same bounds.
    pub(super) fn trait_impls(&mut self, api: &Api<'_>) {
        let mut groups: BTreeMap<_, BTreeSet<String>> = BTreeMap::new();
        for &item in &api.impls {
            let inner = item.inner().1;
            let (trait_path, _) = key(item.krate, inner.at("trait/id"));
            let is_promised = !UNPROMISED.contains(&trait_path.rsplit("::").next().unwrap_or_default());
            if inner.at("trait").is_null() || inner.flag("is_negative") || !is_promised {
                continue;
            }
            let syntax = Syntax::new(api, item.krate).with_elided(IMPL_LIFETIME);
            let this = syntax.ty(inner.at("for"));
            let syntax = syntax.with_self(&this);
            let bound = implemented_bound(syntax, item);
            let subject = key(item.krate, inner.at("for/resolved_path/id"));
            let definition = api.items.get(&subject);
            let mut generics = syntax.generics(inner.at("generics"));
            if let Some(definition) = definition.filter(|_| inner.flag("is_synthetic")) {
                // rustdoc omits the bounds of the type itself from the implementation of an auto trait.
                let conditions = generics.predicates;
                generics = syntax.generics(definition.inner().1.at("generics"));
                generics.predicates.extend(conditions);
            }
            generics.declare_impl_lifetime(&format!("{this}{bound}"));
            generics.require_outlives(&bound);
            let krate = key(item.krate, item.krate.at("root")).0;
            let path = Some(api.path(&subject)).filter(|path| crate_of(path) == krate);
            let path = path.unwrap_or(&krate).to_owned();
            groups
                .entry((path, this.clone(), generics))
                .or_default()
                .insert(bound);
        }
        for ((path, this, generics), bounds) in groups {
            let bounds = Vec::from_iter(bounds).join(" + ");
            self.add(&path, Kind::Impls, &implements(&generics, &this, &bounds));
        }
    }

    pub(super) fn same_trait(&mut self, path: &str, generics: &Generics, first: &str, second: &str) {
        let mut generics = generics.clone();
        generics.add("This", first);
        self.add(path, Kind::SameItem, &implements(&generics, "This", second));
    }

    /// Checks a trait. `syntax.this` is its path with arguments.
    pub(super) fn trait_definition(&mut self, path: &str, syntax: Syntax<'_>, item: Item<'_>) {
        let name = syntax.this;
        let inner = item.inner().1;
        for with_provided in [false, true] {
            self.add(
                path,
                Kind::Trait,
                &implementation(syntax.with_self("Self"), name, item, with_provided),
            );
        }
        let syntax = syntax.with_self("This");
        let mut generics = syntax.generics(inner.at("generics"));
        let members = inner.list("items").iter().map(|id| item.other(id));
        let types: Vec<_> = members
            .filter(|member| member.inner().0 == "assoc_type")
            .collect();
        if inner.flag("is_dyn_compatible") && types.is_empty() {
            let params = generics.params();
            let clause = generics.clause();
            self.add(
                path,
                Kind::Trait,
                &format!("fn f{params}(_: &dyn {name}){clause} {{}}"),
            );
        }
        generics.add("This", name);
        self.members(path, syntax, &generics, &format!("<This as {name}>"), item);
        let supertraits = syntax.bounds(inner.list("bounds"));
        self.add(path, Kind::Trait, &implements(&generics, "This", &supertraits));
        for member in types {
            let bounds = syntax.bounds(member.inner().1.list("bounds"));
            let bounds: Vec<_> = bounds.split(" + ").filter(|bound| *bound != "?Sized").collect();
            let ty = format!("This::{}", member.name());
            self.add(
                path,
                Kind::Trait,
                &implements(&generics, &ty, &bounds.join(" + ")),
            );
        }
    }
}

/// Items that compile only if `ty` satisfies `bounds`.
fn implements(generics: &Generics, ty: &str, bounds: &str) -> String {
    let params = generics.params();
    let names = angled(generics.names());
    let clause = generics.clause();
    format!("trait Has{params}: {bounds}{clause} {{}} impl{params} Has{names} for {ty}{clause} {{}}")
}

/// Trait of an `impl` as a bound, with the associated types: `Iterator<Item = u8>`.
fn implemented_bound(syntax: Syntax<'_>, item: Item<'_>) -> String {
    let inner = item.inner().1;
    let mut bound = syntax.path(inner.at("trait"));
    for member in inner.list("items").iter().map(|id| item.other(id)) {
        if let ("assoc_type", definition) = member.inner() {
            let open = bound
                .strip_suffix('>')
                .map_or(format!("{bound}<"), |open| format!("{open}, "));
            bound = format!("{open}{} = {}>", member.name(), syntax.ty(definition.at("type")));
        }
    }
    bound
}

/// Implementation of the trait `name` for a type that has only the released supertraits. Its associated types are
/// parameters that have only the released bounds.
fn implementation(syntax: Syntax<'_>, name: &str, item: Item<'_>, with_provided: bool) -> String {
    let inner = item.inner().1;
    let mut generics = syntax.generics(inner.at("generics"));
    // The parameter defers the `where` clause, and the pointer removes `Send` and `Sync`.
    generics.add("Any", "");
    let mut pointers = "*const Any,".to_owned();
    let mut body = String::new();
    for member in inner.list("items").iter().map(|id| item.other(id)) {
        let name = member.name();
        match member.inner() {
            ("assoc_type", json) => {
                generics.add(&format!("Any{name}"), &syntax.bounds(json.list("bounds")));
                pointers += &format!(" *const Any{name},");
                body += &format!(" type {name} = Any{name};");
            }
            ("assoc_const", json) if with_provided || json.at("value").is_null() => {
                body += &format!(" const {name}: {} = panic!();", syntax.ty(json.at("type")));
            }
            ("function", json) if with_provided || !json.flag("has_body") => {
                body += &method(syntax, name, json)
            }
            _ => {}
        }
    }
    generics
        .predicates
        .push(format!("Self: {}", syntax.bounds(inner.list("bounds"))));
    let params = generics.params();
    let clause = generics.clause();
    format!("struct Own<T>(T); impl{params} {name} for Own<({pointers})>{clause} {{{body} }}")
}

fn method(syntax: Syntax<'_>, name: &str, json: &Value) -> String {
    let generics = syntax.generics(json.at("generics"));
    let inputs = join(json.list("sig/inputs"), ", ", |input| {
        let name = if input.at("0") == "self" { "self" } else { "_" };
        format!("{name}: {}", syntax.ty(input.at("1")))
    });
    let asyncness = if json.flag("header/is_async") {
        "async "
    } else {
        ""
    };
    let output = syntax.output(json.at("sig/output"));
    let body = if output.starts_with(" -> impl Future") {
        "async { loop {} }"
    } else {
        "loop {}"
    };
    let params = generics.params();
    let clause = generics.clause();
    format!(" {asyncness}fn {name}{params}({inputs}){output}{clause} {{ {body} }}")
}
