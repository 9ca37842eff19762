//! Log output on standard error.

use std::io::IsTerminal as _;

use rivven_types::codes;
use tracing::Level;
use tracing_subscriber::{
    Layer as _, filter::Targets, fmt, layer::SubscriberExt as _, reload, util::SubscriberInitExt as _,
};

use crate::cli::{args::LogFormat, failure::Failure, output::joined};

/// Environment variable with the log filter.
const FILTER_VARIABLE: &str = "RIVVEN_LOG";
/// Default log filter. While a node is down, `openraft` warns of each failed message, ten times a second; the node
/// itself logs an unreachable peer once.
const DEFAULT_FILTER: &str = "info,openraft=error";

/// Target of the audit log in the log stream.
const AUDIT_TARGET: &str = "rivven_audit";

/// Replaces the log filter of the running program.
pub(crate) type ReplaceFilter = Box<dyn Fn(Targets) -> Result<(), Failure> + Send>;

/// Starts logging for a command that runs no node.
pub(crate) fn start_for_command() -> Result<(), Failure> {
    start(LogFormat::Text, None).map(drop)
}

/// Starts logging with the filter of the configuration, and returns a function that replaces the filter.
///
/// A program that has installed a subscriber of its own keeps it, and then chooses the filter itself.
pub(super) fn start(format: LogFormat, configured: Option<&str>) -> Result<ReplaceFilter, Failure> {
    let (filter, handle) = reload::Layer::new(filter(configured)?);
    let lines = fmt::layer()
        .with_writer(std::io::stderr)
        .with_ansi(std::io::stderr().is_terminal())
        // A closed terminal or a full disk loses log lines. An error message about it on standard error would end the
        // process.
        .log_internal_errors(false);
    let lines = match format {
        LogFormat::Text => lines.boxed(),
        LogFormat::Json => lines.json().boxed(),
    };
    let subscriber = tracing_subscriber::registry().with(filter).with(lines);
    // A refused subscriber is dropped, which the handle notices.
    let _ = subscriber.try_init();
    Ok(Box::new(move |filter| match handle.reload(filter) {
        Err(error) if !error.is_dropped() => Err(Failure::new(codes::LOG_NOT_STARTED, error)),
        _ => Ok(()),
    }))
}

/// Log filter from the environment, else from the configuration, else the default.
pub(crate) fn filter(configured: Option<&str>) -> Result<Targets, Failure> {
    let variable = std::env::var(FILTER_VARIABLE).ok();
    let (source, text) = match (&variable, configured) {
        (Some(text), _) => (FILTER_VARIABLE, text.as_str()),
        (None, Some(text)) => ("cluster.log", text),
        (None, None) => ("the default", DEFAULT_FILTER),
    };
    parse(text).map_err(|error| {
        let cause = format!("{source}={text:?} is not a log filter ({error})");
        let remedy = "write something like `info` or `info,rivven_raft=debug`";
        Failure::new(codes::BAD_LOG_FILTER, cause).with_remedy(remedy)
    })
}

/// Parses levels for module paths, such as `info,rivven_raft=debug`.
fn parse(text: &str) -> Result<Targets, String> {
    // Environment files of containers keep the quotes around a value.
    let text = text.trim().trim_matches(['"', '\'']);
    // An empty item would set the default level to `error`.
    let items = text.split(',').map(str::trim).filter(|item| !item.is_empty());
    let targets = joined(items, ",")
        .parse::<Targets>()
        .map_err(|error| error.to_string())?;
    if let Some((target, _)) = targets.iter().find(|(target, _)| !is_module_path(target)) {
        return Err(format!("`{target}` is not the path of a module"));
    }
    // A filter such as `warn` must not hide who changed what; `cluster.audit.target` turns the audit log off.
    if matches!(text, "" | "off") || text.contains(AUDIT_TARGET) {
        return Ok(targets);
    }
    Ok(targets.with_target(AUDIT_TARGET, Level::INFO))
}

fn is_module_path(text: &str) -> bool {
    let is_allowed = |char: char| char.is_alphanumeric() || matches!(char, '_' | ':' | '-');
    !text.is_empty() && text.chars().all(is_allowed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filter_selects_modules_by_prefix_and_keeps_the_audit_log() {
        for (text, target, level, is_written) in [
            (DEFAULT_FILTER, "rivven_swim::probe", Level::INFO, true),
            (DEFAULT_FILTER, "openraft::core", Level::WARN, false),
            (
                "info,rivven_raft=debug",
                "rivven_raft_store::log",
                Level::DEBUG,
                true,
            ),
            ("info,rivven_raft=debug", "rivven_swim", Level::DEBUG, false),
            ("'info, rivven_raft=debug,'", "rivven_swim", Level::INFO, true),
            ("warn", AUDIT_TARGET, Level::INFO, true),
            ("info,rivven_audit=off", AUDIT_TARGET, Level::INFO, false),
            ("off", AUDIT_TARGET, Level::INFO, false),
        ] {
            assert_eq!(
                parse(text).unwrap().would_enable(target, &level),
                is_written,
                "{text}: {target}"
            );
        }
    }

    #[test]
    fn a_filter_that_could_match_nothing_is_refused() {
        for text in [
            "info,=,=",
            "info rivven_raft=debug",
            "rivven_raft=loud",
            "rivven_raft[span]=debug",
        ] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
