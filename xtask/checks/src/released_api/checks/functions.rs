//! Checks of functions, methods and constants: a wrapper with the released signature uses each.

use serde_json::Value;

use super::{Checks, Kind};
use crate::released_api::{
    api::{Api, Item, key},
    json::Json,
    syntax::{Generics, IMPL_LIFETIME, Syntax, angled},
};

/// Lifetime that replaces the elided one of `&self`, since a wrapper has no receiver.
const SELF_LIFETIME: &str = "'this";

impl Checks {
    pub(super) fn inherent_impl(&mut self, api: &Api<'_>, item: Item<'_>) {
        let inner = item.inner().1;
        let syntax = Syntax::new(api, item.krate);
        let this = syntax.with_elided(IMPL_LIFETIME).ty(inner.at("for"));
        let syntax = syntax.with_self(&this);
        let mut generics = syntax.generics(inner.at("generics"));
        generics.declare_impl_lifetime(&this);
        let key = key(item.krate, inner.at("for/resolved_path/id"));
        self.members(api.path(&key), syntax, &generics, &format!("<{this}>"), item);
    }

    /// Checks the functions and constants of an `impl` or trait, which a program names as `owner::name`.
    pub(super) fn members(
        &mut self,
        path: &str,
        syntax: Syntax<'_>,
        outer: &Generics,
        owner: &str,
        item: Item<'_>,
    ) {
        for member in item.inner().1.list("items").iter().map(|id| item.other(id)) {
            let path = format!("{path}::{}", member.name());
            let name = format!("{owner}::{}", member.name());
            match member.inner() {
                ("function", inner) => self.function(&path, syntax, outer, &name, inner),
                ("assoc_const", inner) => self.constant(&path, syntax, outer, &name, inner),
                _ => {}
            }
        }
    }

    pub(super) fn constant(
        &mut self,
        path: &str,
        syntax: Syntax<'_>,
        generics: &Generics,
        value: &str,
        json: &Value,
    ) {
        let reference = if value.starts_with('&') { "&'static " } else { "" };
        let ty = syntax.with_elided("'static").ty(json.at("type"));
        let params = generics.params();
        let clause = generics.clause();
        let wrapper = format!("const fn f{params}() -> {reference}{ty}{clause} {{ {value} }}");
        self.add(path, Kind::Constant, &wrapper);
    }

    pub(super) fn function(
        &mut self,
        path: &str,
        syntax: Syntax<'_>,
        outer: &Generics,
        name: &str,
        json: &Value,
    ) {
        let own = syntax.generics(json.at("generics"));
        let mut generics = outer.and(&own);
        let receiver = json.at("sig/inputs/0");
        let output = json.at("sig/output");
        let lifetime = match receiver.at("1/borrowed_ref") {
            borrow if receiver.at("0") != "self" || borrow.is_null() => "'_",
            borrow => borrow.at("lifetime").as_str().unwrap_or(SELF_LIFETIME),
        };
        let mut result = syntax.with_elided(lifetime).output(output);
        let lifetime = if result.contains(SELF_LIFETIME) {
            SELF_LIFETIME
        } else {
            "'_"
        };
        if lifetime == SELF_LIFETIME {
            generics.add(SELF_LIFETIME, "");
        }
        let types = angled(own.names().filter(|name| !name.starts_with('\'')));
        let separator = if types.is_empty() { "" } else { "::" };
        let callee = format!("{name}{separator}{types}");
        let wrapper = |syntax: Syntax<'_>, generics: &Generics, result: &str| {
            let (inputs, arguments) = inputs(syntax, lifetime, json);
            let params = generics.params();
            let clause = generics.clause();
            format!("fn f{params}({inputs}){result}{clause} {{ {callee}({arguments}) }}")
        };
        if json.flag("header/is_async") {
            result = format!(
                " -> impl Future<Output = {}>",
                result.strip_prefix(" -> ").unwrap_or("()")
            );
        }
        let constness = if json.flag("header/is_const") {
            "const "
        } else {
            ""
        };
        self.add(
            path,
            Kind::Function,
            &format!("{constness}{}", wrapper(syntax, &generics, &result)),
        );
        if result.contains("impl ") && !result.contains(" + Send") {
            generics.bound_types("Send + Sync");
            let syntax = Syntax {
                more_bounds: " + Send + Sync",
                ..syntax
            };
            self.add(path, Kind::Send, &wrapper(syntax, &generics, " -> impl Send"));
        }
    }
}

/// Parameter list of a wrapper, and the arguments of its call. The first parameter borrows for `lifetime`.
fn inputs(syntax: Syntax<'_>, lifetime: &str, function: &Value) -> (String, String) {
    let inputs = function
        .list("sig/inputs")
        .iter()
        .enumerate()
        .map(|(index, input)| {
            let syntax = if index == 0 {
                syntax.with_elided(lifetime)
            } else {
                syntax
            };
            (
                format!("a{index}: {}", syntax.ty(input.at("1"))),
                format!("a{index}"),
            )
        });
    let (inputs, arguments): (Vec<_>, Vec<_>) = inputs.unzip();
    (inputs.join(", "), arguments.join(", "))
}
