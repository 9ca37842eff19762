//! Tables of the manual, made from the declarations of the operations.

use std::fmt::Write as _;

use super::routes::{routes, tags};
use crate::{access::permission::Permission, handlers::operation::Route, query::field::Kind};

/// All requests as Markdown: a section with one table for each tag.
#[must_use]
pub fn routes_markdown() -> String {
    let mut text = "Every request also takes [`timeout_ms`](admin-api.md#time-limits).\n\n".to_owned();
    for tag in tags() {
        // Writing to a String cannot fail.
        let _ = writeln!(text, "## {tag:?}\n\n{}\n", tag.description());
        text.push_str("| Request | Effect | Role | Parameters of the query |\n|---|---|---|---|\n");
        text.extend(routes().filter(|route| route.tag == tag).map(row));
        text.push('\n');
    }
    text
}

/// Action in the audit log, method with path, and summary of each request that has one.
#[must_use]
pub fn audit_actions() -> Vec<(&'static str, String, &'static str)> {
    let audited = routes().filter_map(|route| Some((route.action?, request(route), route.summary)));
    audited.collect()
}

fn request(route: &Route) -> String {
    format!("{} {}", route.method, route.shown_path())
}

fn row(route: &Route) -> String {
    let role = match route.permission {
        Permission::Open => "none",
        Permission::AnyRole => "any",
        permission => permission.role().as_str(),
    };
    let mut parameters = Vec::new();
    for parameter in route.fields().parameters {
        if Some(parameter.name) == route.argument_name() {
            continue;
        }
        let values = match parameter.kind {
            Kind::Flag => "=true".to_owned(),
            Kind::Choice(names) => format!("={}", names.join("` or `")),
            Kind::Text | Kind::Number { .. } => String::new(),
        };
        let need = if parameter.is_required { " (required)" } else { "" };
        parameters.push(format!("`{}{values}`{need}: {}", parameter.name, parameter.text));
    }
    format!(
        "| `{}` | {} | {role} | {} |\n",
        request(route),
        route.summary,
        parameters.join("<br>")
    )
}
