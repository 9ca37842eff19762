//! Errors of commands: a stable code, a cause, a remedy and an exit code.

use std::{fmt, io, path::Path, process::ExitCode};

use rivven_cluster::{
    Carrier, advice::Action, configuration::ConfigError, lifecycle::ClientError as ConnectError,
};
use rivven_transport::identity::{IdentityError, clock_says};

use super::output::{printable, printable_lines};
use crate::client::ClientError;

/// Remedy for a request without a valid token.
const NAME_TOKEN: &str = "name a file with a valid token with --admin-token, or run this as the owner of the node's \
                          data directory on its machine; `rivven-node token create` creates a token, and an operator \
                          certificate with --server and --tls-dir replaces it";

/// Remedy for a node that cannot prove that it knows a token.
const ASK_EARLIER_RELEASE: &str = "until this node is upgraded, use an operator certificate with --server and --tls-dir, \
                                   or the `rivven-node` of the node's own release";

/// Kind of a failure; it selects the exit code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FailureKind {
    /// Wrong arguments, configuration or certificates. Exit code 2.
    Usage,
    /// Failure at run time: ports, disks, other processes or nodes. Exit code 1.
    Runtime,
    /// Exit code of a failure that is reported already: a negative result, or the failure of a command that this one
    /// has run.
    Command(u8),
}

/// A failed command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Failure {
    code: String,
    cause: String,
    /// Whether the line breaks of the cause are its layout. Otherwise they come from a user's text, and are escaped.
    has_lines: bool,
    help: Option<String>,
    actions: Vec<Action>,
    kind: FailureKind,
}

impl Failure {
    /// Creates a failure from `message`, which has the form "cause; remedy" like every error text of this workspace.
    pub(crate) fn new(kind: FailureKind, code: impl Into<String>, message: impl fmt::Display) -> Self {
        let code = code.into();
        let message = message.to_string();
        // The message of a refused request ends with its code, which is printed in front instead.
        let message = message
            .strip_suffix(&format!(" ({code})"))
            .map_or(message.clone(), str::to_owned);
        let (cause, help) = match message.split_once("; ") {
            Some((cause, help)) => (cause.to_owned(), Some(help.to_owned())),
            None => (message, None),
        };
        Self {
            code,
            cause,
            has_lines: false,
            help,
            actions: Vec::new(),
            kind,
        }
    }

    /// Cause and remedy in one line.
    pub(crate) fn message(&self) -> String {
        let help = self.help.as_ref().map(|help| format!("; {help}"));
        format!("{}{}", self.cause, help.unwrap_or_default())
    }

    pub(crate) fn usage(code: &str, message: impl fmt::Display) -> Self {
        Self::new(FailureKind::Usage, code, message)
    }

    pub(crate) fn runtime(code: &str, message: impl fmt::Display) -> Self {
        Self::new(FailureKind::Runtime, code, message)
    }

    /// Creates a failure from an error without a code of its own. The text contains the chain of causes.
    pub(crate) fn other(error: &anyhow::Error) -> Self {
        Self {
            code: "failed".into(),
            cause: format!("{error:#}"),
            has_lines: true,
            help: None,
            actions: Vec::new(),
            kind: FailureKind::Runtime,
        }
    }

    /// Failure that standard output or the command that this one has run reports by itself.
    pub(crate) const fn of_command(exit_code: u8) -> Self {
        Self {
            code: String::new(),
            cause: String::new(),
            has_lines: false,
            help: None,
            actions: Vec::new(),
            kind: FailureKind::Command(exit_code),
        }
    }

    /// Adds the steps of the remedy, for the JSON.
    pub(crate) fn with_actions(mut self, actions: Vec<Action>) -> Self {
        self.actions = actions;
        self
    }

    /// Keeps the line breaks of the cause, for an excerpt of a file.
    pub(crate) const fn with_lines(mut self) -> Self {
        self.has_lines = true;
        self
    }

    /// Puts `context` in front of the cause.
    pub(crate) fn after(mut self, context: &str) -> Self {
        self.cause.insert_str(0, context);
        self
    }

    /// Replaces a name in the cause.
    pub(crate) fn renaming(mut self, name: &str, by: &str) -> Self {
        self.cause = self.cause.replace(name, by);
        self
    }

    /// Whether there is nothing to report.
    pub(crate) const fn is_silent(&self) -> bool {
        matches!(self.kind, FailureKind::Command(_))
    }

    /// Stable code in kebab case, listed in `docs/errors.md`.
    pub(crate) fn code(&self) -> &str {
        &self.code
    }

    /// Failure in the form of the HTTP API, unless it is silent.
    pub(crate) fn body(&self) -> Option<serde_json::Value> {
        let mut body = serde_json::json!({ "code": self.code, "message": self.cause, "remedy": self.help });
        if let Some(fields) = body.as_object_mut().filter(|_| !self.actions.is_empty()) {
            fields.insert("actions".to_owned(), serde_json::json!(self.actions));
        }
        (!self.is_silent()).then_some(body)
    }

    pub(crate) fn exit_code(&self) -> ExitCode {
        match self.kind {
            FailureKind::Usage => ExitCode::from(2),
            FailureKind::Runtime => ExitCode::from(1),
            FailureKind::Command(code) => ExitCode::from(code),
        }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let escape = if self.has_lines {
            printable_lines
        } else {
            printable
        };
        write!(f, "error[{}]: {}", printable(&self.code), escape(&self.cause))?;
        match &self.help {
            Some(help) => write!(f, "\n  help: {}", escape(help)),
            None => Ok(()),
        }
    }
}

impl From<&clap::Error> for Failure {
    fn from(error: &clap::Error) -> Self {
        // The first paragraph is the cause. A command without its subcommand prints its help instead.
        let text = error.to_string();
        let paragraph = text
            .strip_prefix("error: ")
            .and_then(|text| text.split("\n\n").next());
        let lines = paragraph.unwrap_or("the command is incomplete").lines();
        Self {
            code: "wrong-usage".into(),
            cause: Vec::from_iter(lines.map(str::trim)).join(" "),
            has_lines: false,
            help: Some("add --help to see the arguments of the command".into()),
            actions: Vec::new(),
            kind: FailureKind::Usage,
        }
    }
}

impl From<ConfigError> for Failure {
    fn from(error: ConfigError) -> Self {
        // The text has several lines, with the code in the first. The code is printed in front instead.
        let code = error.code();
        let cause = error.to_string().replacen(&format!(" ({code})"), "", 1);
        Self {
            code: code.to_owned(),
            cause,
            has_lines: true,
            help: None,
            actions: Vec::new(),
            kind: FailureKind::Usage,
        }
    }
}

impl From<IdentityError> for Failure {
    fn from(error: IdentityError) -> Self {
        Self::new(FailureKind::Usage, error.code(), error)
    }
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        let code = error.code().to_owned();
        let mut failure = Self::new(FailureKind::Runtime, code, &error);
        match error {
            ClientError::Refused { body, .. } => {
                failure.cause = body.message;
                failure.help = Some(match body.code.as_str() {
                    "token-missing" | "wrong-token" | "token-expired" => NAME_TOKEN.to_owned(),
                    _ => body.remedy,
                });
            }
            ClientError::Unproven {
                is_earlier_release: true,
                ..
            } => failure.help = Some(ASK_EARLIER_RELEASE.to_owned()),
            ClientError::Unproven { .. } => failure.help = Some(NAME_TOKEN.to_owned()),
            ClientError::Unreachable { .. } => {
                failure.help =
                    Some("check that the node runs, and name its admin address with --admin, or its QUIC address with \
                          --server and an operator certificate with --tls-dir".into());
            }
            ClientError::NoAnswer { .. } | ClientError::NotUnderstood { .. } | ClientError::Call { .. } => {}
        }
        failure
    }
}

impl From<ConnectError> for Failure {
    fn from(error: ConnectError) -> Self {
        let kind = if error.is_config() {
            FailureKind::Usage
        } else {
            FailureKind::Runtime
        };
        Self::new(kind, error.code(), error)
    }
}

/// Failure of a command that could not connect over `carrier`.
pub(crate) fn not_connected(error: ConnectError, carrier: Carrier) -> Failure {
    if carrier == Carrier::Quic && error.code() == "no-node-answered" {
        let message = format!("{error}. A TCP tunnel or load balancer needs --carrier tcp");
        return Failure::runtime(error.code(), message);
    }
    unusable_certificate(error)
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::runtime("io", error)
    }
}

/// Failure of a certificate in the directory of a person or program, with the command that creates one.
pub(crate) fn unusable_certificate(error: ConnectError) -> Failure {
    match &error {
        ConnectError::Identity(IdentityError::Missing { path }) => {
            let message = format!(
                "{} does not exist; name the directory that `rivven-node cert issue --operator NAME` wrote with \
                 --tls-dir",
                path.display()
            );
            Failure::usage(error.code(), message)
        }
        ConnectError::Identity(IdentityError::Expired { path, not_after }) => {
            let message = format!(
                "the certificate {} expired on {not_after}, and this machine's clock says {}; renew it with \
                 `rivven-node cert issue --ca DIR --operator NAME`, where DIR holds the authority's ca.pem and ca.key",
                path.display(),
                clock_says()
            );
            Failure::usage(error.code(), message)
        }
        ConnectError::NotAClient { tls_dir, node } => {
            let message = format!(
                "{} holds the certificate of node {node}, which only that node may use; create one for yourself with \
                 `rivven-node cert issue --operator NAME`, and name its directory with --tls-dir",
                tls_dir.display()
            );
            Failure::usage(error.code(), message)
        }
        _ => error.into(),
    }
}

/// A file that cannot be written.
pub(crate) fn not_written(path: &Path, error: &io::Error) -> Failure {
    let message = format!(
        "cannot write {}: {error}; check the directory and the free space",
        path.display()
    );
    Failure::runtime("file-not-written", message)
}

#[cfg(test)]
mod tests {
    use rivven_cluster::ClusterConfig;

    use super::*;

    #[test]
    fn cause_and_remedy_stand_on_lines_of_their_own() {
        let failure = Failure::runtime("port-in-use", "the port is taken; choose another; or wait");
        let text = "error[port-in-use]: the port is taken\n  help: choose another; or wait";
        assert_eq!(failure.to_string(), text);
    }

    #[test]
    fn a_code_is_shown_once() {
        let failure = Failure::runtime(
            "empty-key",
            "the write was refused: the key is empty; name it (empty-key)",
        );
        let text = "error[empty-key]: the write was refused: the key is empty\n  help: name it";
        assert_eq!(failure.to_string(), text);
    }

    #[test]
    fn a_configuration_mistake_keeps_its_place() {
        let error = ClusterConfig::from_yaml_str("cluster: { node_idd: 1 }", "n.yaml").unwrap_err();
        let text = Failure::from(error).to_string();
        assert!(text.starts_with("error[config-unknown-key]: "), "{text}");
        assert!(text.contains("n.yaml:1:12") && text.contains("node_id"), "{text}");
    }
}
