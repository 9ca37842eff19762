//! Prometheus text format.

use std::{borrow::Cow, fmt::Write as _};

use super::names::METRICS;

/// Name, label with its value, and value.
pub(super) type Sample = (&'static str, Option<(&'static str, Cow<'static, str>)>, u64);

/// Writes the lines before the samples of a metric.
pub(super) fn header(name: &str, help: Option<&str>, kind: &str, text: &mut String) {
    // Writing to a String cannot fail.
    if let Some(help) = help {
        let _ = writeln!(text, "# HELP {name} {}", escape_help(help));
    }
    let _ = writeln!(text, "# TYPE {name} {kind}");
}

fn escape_help(text: &str) -> String {
    text.replace('\\', "\\\\").replace('\n', "\\n")
}

/// Writes samples in the order of their definitions.
pub(super) fn samples_text(samples: &[Sample]) -> String {
    let mut text = String::new();
    for metric in METRICS {
        let own = samples.iter().filter(|(name, ..)| *name == metric.name);
        let mut own = own.peekable();
        if own.peek().is_some() {
            header(metric.name, Some(metric.help), metric.kind.as_str(), &mut text);
        }
        for (name, label, value) in own {
            let labels = label
                .as_ref()
                .map_or_else(String::new, |(key, value)| format!("{{{key}=\"{value}\"}}"));
            // Writing to a String cannot fail.
            let _ = writeln!(text, "{name}{labels} {value}");
        }
    }
    text
}
