//! Log output on standard error.

use std::io::IsTerminal as _;

use tracing_subscriber::{EnvFilter, fmt, reload::Handle};

use crate::cli::{args::LogFormat, failure::Failure};

/// Environment variable with the log filter.
const FILTER_VARIABLE: &str = "RIVVEN_LOG";
/// Default log filter. While a node is down, `openraft` warns of each failed message, ten times a second; the node
/// itself logs an unreachable peer once.
const DEFAULT_FILTER: &str = "info,openraft=error";

/// Target of the audit log in the log stream.
const AUDIT_TARGET: &str = "rivven_audit";

/// Replaces the log filter of the running program.
pub(crate) type ReplaceFilter = Box<dyn Fn(EnvFilter) -> Result<(), Failure> + Send>;

/// Starts logging. Only the binary does this: a library leaves the choice of a subscriber to its user.
pub(crate) fn start(format: LogFormat) -> Result<(), Failure> {
    start_with(format, None).map(drop)
}

/// Starts logging like [`start`], with the filter of the configuration. Returns a function that replaces the filter.
pub(crate) fn start_with(format: LogFormat, configured: Option<&str>) -> Result<ReplaceFilter, Failure> {
    let builder = fmt()
        .with_env_filter(filter(configured)?)
        .with_writer(std::io::stderr)
        .with_ansi(std::io::stderr().is_terminal())
        // A closed terminal or a full disk loses log lines. An error message about it on standard error would end the
        // process.
        .log_internal_errors(false);
    let started = match format {
        LogFormat::Text => {
            let builder = builder.with_filter_reloading();
            let replace = replace_filter(builder.reload_handle());
            builder.try_init().map(|()| replace)
        }
        LogFormat::Json => {
            let builder = builder.json().with_filter_reloading();
            let replace = replace_filter(builder.reload_handle());
            builder.try_init().map(|()| replace)
        }
    };
    started.map_err(|error| Failure::runtime("log-not-started", error))
}

/// Log filter from the environment, else from the configuration, else the default.
pub(crate) fn filter(configured: Option<&str>) -> Result<EnvFilter, Failure> {
    let variable = std::env::var(FILTER_VARIABLE).ok();
    let (source, text) = match (&variable, configured) {
        (Some(text), _) => (FILTER_VARIABLE, text.as_str()),
        (None, Some(text)) => ("cluster.log", text),
        (None, None) => ("the default", DEFAULT_FILTER),
    };
    // Environment files of containers keep the quotes around a value.
    let text = text.trim().trim_matches(['"', '\'']);
    // A filter such as `warn` must not hide who changed what; `cluster.audit.target` turns the audit log off.
    let audited = match text {
        "" | "off" => text.to_owned(),
        text if text.contains(AUDIT_TARGET) => text.to_owned(),
        text => format!("{text},{AUDIT_TARGET}=info"),
    };
    EnvFilter::try_new(audited).map_err(|error| {
        let message = format!(
            "{source}={text:?} is not a log filter ({error}); write something like \
             `info` or `info,rivven_raft=debug`"
        );
        Failure::usage("bad-log-filter", message)
    })
}

fn replace_filter<S: 'static>(handle: Handle<EnvFilter, S>) -> ReplaceFilter {
    Box::new(move |filter| {
        let chosen = handle.reload(filter);
        chosen.map_err(|error| Failure::runtime("log-not-started", error))
    })
}
