//! Errors for malformed YAML, with remedies for common mistakes.

use std::sync::Arc;

use rivven_types::PeerAddr;

use crate::{
    ConfigError, ConfigErrorKind,
    error::origin::{File, Origin},
};

/// Converts a parser error into a [`ConfigError`] at the position where parsing stopped.
pub(super) fn explain(error: &serde_saphyr::Error, file: &Arc<File>) -> ConfigError {
    let origin = origin_of(error, file);
    let cause = without_position(&error.without_snippet().to_string());
    let remedy = match &origin {
        Origin::File { line, .. } => remedy(&cause, file, *line),
        Origin::Unknown | Origin::Variable { .. } | Origin::Flag { .. } => None,
    };
    let error = ConfigError::new(ConfigErrorKind::Syntax, origin, cause);
    match remedy {
        Some(remedy) => error.help(remedy),
        None => error,
    }
}

/// Error for a file at whose `limit` the parser has stopped. The line is not shown, because it has no mistake.
pub(super) fn too_large(error: &serde_saphyr::Error, file: &Arc<File>, limit: &str) -> ConfigError {
    let message = format!("the file has more than {limit}, with the copies that its aliases make");
    ConfigError::new(ConfigErrorKind::Unreadable, origin_of(error, file), message)
        .help("check that this is the configuration of a node, and keep long tables in files of their own")
        .private()
}

fn origin_of(error: &serde_saphyr::Error, file: &Arc<File>) -> Origin {
    let location = error.location();
    location.map_or(Origin::Unknown, |location| Origin::at(location, file))
}

/// Strips the position from the end of a parser message, since the excerpt already shows it.
fn without_position(message: &str) -> String {
    let message = message.lines().next().unwrap_or(message);
    let end = message.find(" at line ").unwrap_or(message.len());
    let message = message.get(..end).unwrap_or(message);
    message
        .trim_start_matches("error: ")
        .trim_end_matches(',')
        .to_owned()
}

/// Remedy for a mistake on the line where parsing stopped or the one before: parsers often notice a mistake a line
/// later.
fn remedy(cause: &str, file: &File, number: usize) -> Option<String> {
    let line = file.line(number);
    let before = (1..number).rev().map(|number| file.line(number));
    let before = before.into_iter().find(|line| !line.trim().is_empty());
    let (_, value) = line.split_once(": ").unwrap_or_default();
    if let Some(address) = bare_ipv6(line) {
        return Some(format!("put the address in quotes: \"{address}\""));
    }
    let remedy = if line.starts_with("```") {
        "remove this line; it is left of the page that the text was copied from"
    } else if cause.contains("tab") {
        "indent with spaces; YAML allows no tabs there"
    } else if [Some(line), before]
        .into_iter()
        .flatten()
        .any(|line| line.contains('\u{a0}'))
    {
        "there is a no-break space in this line or the one before; write a plain one"
    } else if cause.contains("escape") {
        "in double quotes `\\` begins an escape; write the value in single quotes"
    } else if value.trim_start().starts_with(['*', '&', '@', '%', '`', '{']) || value.contains(": ") {
        "put the value in quotes"
    } else if line.trim_start().starts_with('-') && !line.trim_start().starts_with("- ") {
        "write a space after the hyphen"
    } else if cause.contains("expected ':'") {
        "write a colon and a space between a key and its value"
    } else if before.is_some_and(|before| !before.contains(": ") && !before.trim_end().ends_with(':')) {
        "the line before lacks the colon and the space between a key and its value"
    } else if before.is_some_and(|before| indent(before) != indent(line)) {
        "begin the keys of one section in the same column"
    } else {
        return None;
    };
    Some(remedy.into())
}

fn indent(line: &str) -> usize {
    line.len() - line.trim_start().len()
}

/// IPv6 address and port without quotes; YAML reads the brackets as a list.
fn bare_ipv6(line: &str) -> Option<&str> {
    let end = line.find("]:")?;
    let start = line.get(..end)?.rfind('[')?;
    let address = line.get(start..)?;
    let end = address.find([' ', ',', '\t']).unwrap_or(address.len());
    let address = address.get(..end)?.trim_end_matches([']', '}']);
    address.parse::<PeerAddr>().is_ok().then_some(address)
}
