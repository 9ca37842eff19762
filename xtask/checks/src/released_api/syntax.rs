//! Rust source for the types, bounds and generics of rustdoc's JSON.

use serde_json::Value;

use super::{
    api::{Api, key},
    json::{Json, join},
};

/// Lifetime that replaces the elided ones in the header of an `impl`.
pub(super) const IMPL_LIFETIME: &str = "'imp";

/// Context in which types are written.
#[derive(Clone, Copy)]
pub(super) struct Syntax<'a> {
    pub(super) api: &'a Api<'a>,
    pub(super) krate: &'a Value,
    /// Replacement of `Self`.
    pub(super) this: &'a str,
    /// Replacement of elided lifetimes.
    pub(super) elided: &'a str,
    /// Further bounds of each `impl Trait`, with a leading `+`.
    pub(super) more_bounds: &'a str,
}

impl<'a> Syntax<'a> {
    pub(super) fn new(api: &'a Api<'a>, krate: &'a Value) -> Self {
        Self {
            api,
            krate,
            this: "Self",
            elided: "'_",
            more_bounds: "",
        }
    }

    pub(super) fn with_self(self, this: &'a str) -> Self {
        Self { this, ..self }
    }

    pub(super) fn with_elided(self, elided: &'a str) -> Self {
        Self { elided, ..self }
    }

    /// Source of a type. An unknown kind of type becomes a name that does not compile.
    pub(super) fn ty(self, json: &Value) -> String {
        let (kind, inner) = json.variant();
        match kind {
            "resolved_path" => self.path(inner),
            "generic" if inner == "Self" => self.this.to_owned(),
            "primitive" if inner == "never" => "!".to_owned(),
            "generic" | "primitive" => inner.text("").to_owned(),
            "tuple" if inner.list("").len() == 1 => format!("({},)", self.ty(inner.at("0"))),
            "tuple" => format!("({})", join(inner.list(""), ", ", |ty| self.ty(ty))),
            "slice" => format!("[{}]", self.ty(inner)),
            "array" => format!("[{}; {}]", self.ty(inner.at("type")), inner.text("len")),
            "borrowed_ref" => self.reference(inner),
            "impl_trait" => format!("impl {}{}", self.bounds(inner.list("")), self.more_bounds),
            "dyn_trait" => {
                let traits = join(inner.list("traits"), " + ", |bound| self.trait_bound(bound));
                match inner.text("lifetime") {
                    "" => format!("dyn {traits}"),
                    lifetime => format!("dyn {traits} + {}", self.lifetime(lifetime)),
                }
            }
            "function_pointer" => {
                let own = self.with_elided("'_");
                let inputs = join(inner.list("sig/inputs"), ", ", |input| own.ty(input.at("1")));
                format!(
                    "{}fn({inputs}){}",
                    binder(inner),
                    own.output(inner.at("sig/output"))
                )
            }
            "qualified_path" => {
                let ty = self.ty(inner.at("self_type"));
                let name = format!("{}{}", inner.text("name"), self.arguments(inner.at("args")));
                match inner.text("trait/path") {
                    "" => format!("{ty}::{name}"),
                    _ => format!("<{ty} as {}>::{name}", self.path(inner.at("trait"))),
                }
            }
            _ => format!("unknown_{kind}"),
        }
    }

    /// ` -> Type`, or nothing.
    pub(super) fn output(self, json: &Value) -> String {
        match json {
            Value::Null => String::new(),
            ty => format!(" -> {}", self.ty(ty)),
        }
    }

    /// Path of a type or trait, with its arguments.
    pub(super) fn path(self, json: &Value) -> String {
        let key = key(self.krate, json.at("id"));
        format!("{}{}", self.api.path(&key), self.arguments(json.at("args")))
    }

    pub(super) fn bounds(self, bounds: &[Value]) -> String {
        join(bounds, " + ", |bound| match bound.variant() {
            ("trait_bound", bound) => self.trait_bound(bound),
            ("use", captured) => {
                let captured = join(captured.list(""), ", ", |name| match name.variant() {
                    (_, name) if name == "Self" => self.this.to_owned(),
                    (_, name) => self.lifetime(name.text("")),
                });
                format!("use<{captured}>")
            }
            (_, lifetime) => self.lifetime(lifetime.text("")),
        })
    }

    /// Parameters and `where` clause of an item, without defaults.
    pub(super) fn generics(self, json: &Value) -> Generics {
        let mut generics = Generics::default();
        for param in json.list("params") {
            let name = param.text("name");
            match param.at("kind").variant() {
                ("lifetime", inner) => generics.add(name, &lifetimes(inner.list("outlives"))),
                ("const", inner) => generics.add(&format!("const {name}"), &self.ty(inner.at("type"))),
                // rustdoc lists each `impl Trait` argument as a parameter too.
                (_, inner) if inner.flag("is_synthetic") => {}
                (_, inner) => generics.add(name, &self.bounds(inner.list("bounds"))),
            }
        }
        for predicate in json.list("where_predicates") {
            generics.predicates.push(match predicate.variant() {
                ("bound_predicate", inner) => {
                    let ty = self.ty(inner.at("type"));
                    let bounds = self.bounds(inner.list("bounds"));
                    format!("{}{ty}: {bounds}", binder(inner))
                }
                (_, inner) => format!(
                    "{}: {}",
                    inner.text("lifetime"),
                    lifetimes(inner.list("outlives"))
                ),
            });
        }
        generics
    }

    fn reference(self, json: &Value) -> String {
        let lifetime = match self.lifetime(json.text("lifetime")).as_str() {
            "'_" => String::new(),
            named => format!("{named} "),
        };
        let mutable = if json.flag("is_mutable") { "mut " } else { "" };
        let ty = self.ty(json.at("type"));
        match json.at("type").variant().0 {
            "dyn_trait" | "impl_trait" => format!("&{lifetime}{mutable}({ty})"),
            _ => format!("&{lifetime}{mutable}{ty}"),
        }
    }

    fn lifetime(self, name: &str) -> String {
        if matches!(name, "" | "'_") {
            self.elided
        } else {
            name
        }
        .to_owned()
    }

    fn trait_bound(self, json: &Value) -> String {
        let maybe = if json.at("modifier") == "maybe" { "?" } else { "" };
        format!("{}{maybe}{}", binder(json), self.path(json.at("trait")))
    }

    fn arguments(self, json: &Value) -> String {
        let (kind, inner) = json.variant();
        if kind == "parenthesized" {
            // `Fn(&T) -> &U` has an elision of its own.
            let own = self.with_elided("'_");
            let inputs = join(inner.list("inputs"), ", ", |ty| own.ty(ty));
            return format!("({inputs}){}", own.output(inner.at("output")));
        }
        let arguments = inner
            .list("args")
            .iter()
            .map(|argument| match argument.variant() {
                ("lifetime", name) => self.lifetime(name.text("")),
                ("const", value) => value.text("expr").to_owned(),
                (_, ty) => self.ty(ty),
            });
        let constraints = inner.list("constraints").iter().map(|constraint| {
            let name = constraint.text("name");
            match constraint.at("binding").variant() {
                ("equality", term) => format!("{name} = {}", self.ty(term.at("type"))),
                (_, bounds) => format!("{name}: {}", self.bounds(bounds.list(""))),
            }
        });
        angled(arguments.chain(constraints))
    }
}

/// Generic parameters and `where` clause.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Generics {
    /// Names such as `'a`, `T` or `const N` with their bounds, lifetimes first.
    params: Vec<(String, String)>,
    pub(super) predicates: Vec<String>,
}

impl Generics {
    pub(super) fn add(&mut self, name: &str, bounds: &str) {
        self.params.push((name.to_owned(), bounds.to_owned()));
        self.params.sort_by_key(|(name, _)| !name.starts_with('\''));
    }

    /// Adds [`IMPL_LIFETIME`] if `source` uses it.
    pub(super) fn declare_impl_lifetime(&mut self, source: &str) {
        if source.contains(IMPL_LIFETIME) {
            self.add(IMPL_LIFETIME, "");
        }
    }

    /// Requires `T: 'a` for each `&'a T` in `source`. The declaration of a trait does not imply it.
    pub(super) fn require_outlives(&mut self, source: &str) {
        for (lifetime, _) in &self.params {
            let names = self.params.iter().map(|(name, _)| name);
            let borrowed = names.filter(|name| source.contains(&format!("&{lifetime} {name}")));
            self.predicates
                .extend(borrowed.map(|name| format!("{name}: {lifetime}")));
        }
    }

    /// Requires `bounds` of every type parameter.
    pub(super) fn bound_types(&mut self, bounds: &str) {
        let names = self.params.iter().map(|(name, _)| name);
        let types = names.filter(|name| !name.starts_with('\'') && !name.starts_with("const "));
        self.predicates
            .extend(types.map(|name| format!("{name}: {bounds}")));
    }

    pub(super) fn and(&self, other: &Self) -> Self {
        let mut both = self.clone();
        for (name, bounds) in &other.params {
            both.add(name, bounds);
        }
        both.predicates.extend_from_slice(&other.predicates);
        both
    }

    /// `<'a, T: Bound>`, or nothing.
    pub(super) fn params(&self) -> String {
        angled(self.params.iter().map(|(name, bounds)| match bounds.as_str() {
            "" => name.clone(),
            _ => format!("{name}: {bounds}"),
        }))
    }

    /// Names of the parameters, as arguments.
    pub(super) fn names(&self) -> impl Iterator<Item = String> {
        self.params
            .iter()
            .map(|(name, _)| name.trim_start_matches("const ").to_owned())
    }

    /// ` where T: Bound`, or nothing.
    pub(super) fn clause(&self) -> String {
        match self.predicates.as_slice() {
            [] => String::new(),
            predicates => format!(" where {}", predicates.join(", ")),
        }
    }
}

/// `<A, B>`, or nothing.
pub(super) fn angled(parts: impl IntoIterator<Item = String>) -> String {
    let parts: Vec<_> = parts.into_iter().collect();
    if parts.is_empty() {
        String::new()
    } else {
        format!("<{}>", parts.join(", "))
    }
}

/// `for<'a> `, or nothing.
fn binder(json: &Value) -> String {
    match json.list("generic_params") {
        [] => String::new(),
        params => format!(
            "for<{}> ",
            join(params, ", ", |param| param.text("name").to_owned())
        ),
    }
}

fn lifetimes(names: &[Value]) -> String {
    join(names, " + ", |name| name.text("").to_owned())
}
