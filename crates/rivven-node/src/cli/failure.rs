//! Errors of commands: a stable code, a cause, a remedy and an exit code.

use std::{
    fmt,
    io::{self, ErrorKind},
    path::Path,
    process::ExitCode,
};

use rivven_admin::BindError;
use rivven_backup::ArchiveError;
use rivven_cluster::{
    Carrier, ReadError, StartError, WriteError,
    advice::Action,
    configuration::ConfigError,
    join::{JoinError, ParseTokenError},
    lifecycle::ClientError as ConnectError,
    locks::LockError,
    offline::OfflineError,
    raft,
};
use rivven_consumer::ConsumeError;
use rivven_log::LogError;
use rivven_transport::identity::{IdentityError, clock_says};
use rivven_types::{Code, Explain, Explanation, codes};

use super::{
    name,
    output::{printable, printable_lines},
};
use crate::{
    app::{Fault, explain_store},
    client::ClientError,
};

/// Remedy for a request without a valid token.
const NAME_TOKEN: &str = "name a file with a valid token with --admin-token, or run this as the owner of the node's \
                          data directory on its machine; `rivven-node token create` creates a token, and an operator \
                          certificate with --server and --tls-dir replaces it";

/// Remedy for a node of release 0.1.5, which cannot prove that it knows a token.
const USE_CERTIFICATE: &str = "until this node is upgraded, use an operator certificate with --server and --tls-dir, or \
                               the `rivven-node` of the node's own release";

/// Remedy for an admin address at which nothing listens.
const NAME_NODE: &str = "check that the node runs, and name its admin address with --admin, or its QUIC address with \
                         --server and an operator certificate with --tls-dir";

/// A failed command. The class of its code decides the exit code.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Failure {
    explanation: Explanation,
    /// Whether the line breaks of the cause are its layout. Otherwise they come from a user's text, and are escaped.
    has_lines: bool,
    /// Cause and remedy around an excerpt of a file, which people see in place of the two fields.
    diagnostic: Option<Box<str>>,
    actions: Box<[Action]>,
    /// Exit code of a failure that is reported already: a negative result, or the failure of a command that this one
    /// has run.
    reported: Option<u8>,
}

impl Failure {
    /// Creates a failure with the remedy that the table of errors has for `code`.
    pub(crate) fn new(code: Code, cause: impl fmt::Display) -> Self {
        Self::from(Explanation::new(code, cause))
    }

    pub(crate) fn of(error: &impl Explain) -> Self {
        Self::from(error.explain())
    }

    /// Creates a failure from an error without a code of its own. The text contains the chain of causes.
    pub(crate) fn other(error: &anyhow::Error) -> Self {
        Self::new(codes::FAILED, format_args!("{error:#}")).with_lines()
    }

    /// Failure that standard output or the command that this one has run reports by itself.
    pub(crate) fn of_command(exit_code: u8) -> Self {
        Self {
            reported: Some(exit_code),
            ..Self::new(codes::FAILED, "")
        }
    }

    /// Replaces the remedy.
    pub(crate) fn with_remedy(mut self, remedy: impl fmt::Display) -> Self {
        self.explanation = self.explanation.with_remedy(remedy);
        self
    }

    /// Adds a further step to the remedy.
    pub(crate) fn and_remedy(mut self, step: impl fmt::Display) -> Self {
        self.explanation.remedy = self.explanation.remedy_or_default();
        self.explanation = self.explanation.and_remedy(step);
        self
    }

    /// Appends the cause of `error` to the cause, and takes its remedy.
    pub(crate) fn because(mut self, error: &impl Explain) -> Self {
        self.explanation = self.explanation.because(error.explain());
        self
    }

    /// Keeps the line breaks of the cause, for an excerpt of a file.
    pub(crate) const fn with_lines(mut self) -> Self {
        self.has_lines = true;
        self
    }

    /// Puts `context` in front of the cause.
    pub(crate) fn after(mut self, context: &str) -> Self {
        self.explanation = self.explanation.after(context);
        self
    }

    /// Replaces a name in the cause.
    pub(crate) fn renaming(mut self, name: &str, by: &str) -> Self {
        self.explanation.cause = self.explanation.cause.replace(name, by);
        self
    }

    /// Whether there is nothing to report.
    pub(crate) const fn is_silent(&self) -> bool {
        self.reported.is_some()
    }

    /// Stable code in kebab case.
    pub(crate) fn code(&self) -> &str {
        self.explanation.code()
    }

    /// Cause and remedy in one line.
    pub(crate) fn message(&self) -> String {
        self.explanation.to_string()
    }

    /// Failure in the form of the HTTP API, unless it is silent.
    pub(crate) fn body(&self) -> Option<serde_json::Value> {
        let mut body = serde_json::json!({
            "code": self.code(),
            "message": self.explanation.cause,
            "remedy": self.explanation.remedy_or_default(),
        });
        if let Some(fields) = body.as_object_mut().filter(|_| !self.actions.is_empty()) {
            fields.insert("actions".to_owned(), serde_json::json!(self.actions));
        }
        (!self.is_silent()).then_some(body)
    }

    pub(crate) fn exit_code(&self) -> ExitCode {
        ExitCode::from(self.reported.unwrap_or(self.explanation.class.exit_code()))
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(diagnostic) = &self.diagnostic {
            return write!(f, "error[{}]: {}", self.code(), printable_lines(diagnostic));
        }
        let escape = if self.has_lines {
            printable_lines
        } else {
            printable
        };
        write!(
            f,
            "error[{}]: {}",
            printable(self.code()),
            escape(&self.explanation.cause)
        )?;
        match self.explanation.remedy_or_default() {
            Some(remedy) => write!(f, "\n  help: {}", escape(&name::in_commands(&remedy))),
            None => Ok(()),
        }
    }
}

impl From<Explanation> for Failure {
    fn from(explanation: Explanation) -> Self {
        Self {
            explanation,
            has_lines: false,
            diagnostic: None,
            actions: Box::default(),
            reported: None,
        }
    }
}

/// Lets `?` convert the errors to which the command line has nothing to add.
macro_rules! from_explained {
    ($($error:ty),+ $(,)?) => {$(
        impl From<$error> for Failure {
            fn from(error: $error) -> Self {
                Self::of(&error)
            }
        }
    )+};
}

from_explained!(
    ArchiveError,
    BindError,
    ConnectError,
    IdentityError,
    JoinError,
    LockError,
    LogError,
    ParseTokenError,
    WriteError,
);

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::new(codes::IO, error)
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
        let cause = Vec::from_iter(lines.map(str::trim)).join(" ");
        Self::new(codes::WRONG_USAGE, cause).with_remedy("add --help to see the arguments of the command")
    }
}

impl From<ReadError> for Failure {
    fn from(error: ReadError) -> Self {
        match &error {
            // The code of the refusal, such as `key-not-granted`, says more than `query-refused`.
            ReadError::Raft(raft::ReadError::Refused(refusal)) => {
                Self::of(refusal).after("the query was refused: ")
            }
            _ => Self::of(&error),
        }
    }
}

impl From<ConfigError> for Failure {
    fn from(error: ConfigError) -> Self {
        // The first line of the text ends with the code, which is printed in front instead.
        let diagnostic = error.to_string().replacen(&format!(" ({})", error.code()), "", 1);
        Self {
            diagnostic: Some(diagnostic.into()),
            ..Self::of(&error)
        }
    }
}

impl From<StartError> for Failure {
    fn from(error: StartError) -> Self {
        match error {
            StartError::Config(error) => error.into(),
            error => Self {
                actions: error.actions().into(),
                ..Self::of(&error)
            },
        }
    }
}

impl From<Fault> for Failure {
    fn from(fault: Fault) -> Self {
        match fault {
            Fault::Node(error) => (*error).into(),
            Fault::Other(explanation) => explanation.into(),
        }
    }
}

impl From<OfflineError> for Failure {
    fn from(error: OfflineError) -> Self {
        match error {
            OfflineError::Setup(error) => error.into(),
            error => Self::of(&error),
        }
    }
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        let failure = Self::of(&error);
        match codes::find(error.code()) {
            Some(codes::TOKEN_MISSING | codes::WRONG_TOKEN | codes::TOKEN_EXPIRED) => {
                failure.with_remedy(NAME_TOKEN)
            }
            Some(codes::TOKEN_NOT_SENT) => failure.with_remedy(USE_CERTIFICATE),
            _ if matches!(error, ClientError::Unreachable { .. }) => failure.with_remedy(NAME_NODE),
            _ => failure,
        }
    }
}

impl From<ConsumeError> for Failure {
    fn from(error: ConsumeError) -> Self {
        let failure = Self::of(&error);
        match error {
            ConsumeError::Partition {
                cause: LogError::OffsetOutOfRange { .. } | LogError::Truncated { .. },
                ..
            } => failure.and_remedy("use `--out-of-range earliest` or `rivven-node group reset`"),
            _ => failure,
        }
    }
}

/// Failure of a command that could not connect over `carrier`.
pub(crate) fn not_connected(error: ConnectError, carrier: Carrier) -> Failure {
    if carrier == Carrier::Quic && error.code() == codes::NO_NODE_ANSWERED {
        return Failure::of(&error).and_remedy("a TCP tunnel or load balancer needs --carrier tcp");
    }
    unusable_certificate(error)
}

/// Failure of a certificate in the directory of a person or program, with the command that creates one.
pub(crate) fn unusable_certificate(error: ConnectError) -> Failure {
    match &error {
        ConnectError::Identity(IdentityError::Missing { path }) => {
            let cause = format!("{} does not exist", path.display());
            let remedy =
                "name the directory that `rivven-node cert issue --operator NAME` wrote with --tls-dir";
            Failure::new(codes::IDENTITY_MISSING, cause).with_remedy(remedy)
        }
        ConnectError::Identity(IdentityError::Expired { path, not_after }) => {
            let cause = format!(
                "the certificate {} expired on {not_after}, and this machine's clock says {}",
                path.display(),
                clock_says()
            );
            let remedy = "renew it with `rivven-node cert issue --ca DIR --operator NAME`, where DIR holds the \
                          authority's ca.pem and ca.key";
            Failure::new(codes::CERTIFICATE_EXPIRED, cause).with_remedy(remedy)
        }
        ConnectError::NotAClient { tls_dir, node } => {
            let cause = format!(
                "{} holds the certificate of node {node}, which only that node may use",
                tls_dir.display()
            );
            let remedy = "create one for yourself with `rivven-node cert issue --operator NAME`, and name its \
                          directory with --tls-dir";
            Failure::new(codes::NOT_A_CLIENT, cause).with_remedy(remedy)
        }
        _ => error.into(),
    }
}

/// A file that cannot be written.
pub(crate) fn not_written(path: &Path, error: &io::Error) -> Failure {
    let cause = format!("cannot write {}: {error}", path.display());
    Failure::new(codes::FILE_NOT_WRITTEN, cause).with_remedy("check the directory and the free space")
}

/// A file with a token that cannot be used. `remedy` applies unless the error has its own.
pub(crate) fn unusable_token(path: &Path, error: io::Error, remedy: &str) -> Failure {
    let failure = match error.downcast::<Explanation>() {
        Ok(own) => Failure::from(own),
        Err(error) => match error.kind() {
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded => {
                Failure::new(codes::DISK_FULL, error).with_remedy("make room and start it again")
            }
            ErrorKind::NotFound
            | ErrorKind::PermissionDenied
            | ErrorKind::IsADirectory
            | ErrorKind::NotADirectory
            | ErrorKind::InvalidData
            | ErrorKind::InvalidInput => Failure::new(codes::ADMIN_TOKEN_UNUSABLE, error).with_remedy(remedy),
            // Other faults may pass, so a service manager is to start the node again.
            _ => error.into(),
        },
    };
    failure.after(&format!("cannot use {}: ", path.display()))
}

/// Failure of a store of records, which reports its errors as I/O errors.
pub(crate) fn store_failed(error: &io::Error) -> Failure {
    explain_store(error).into()
}

#[cfg(test)]
mod tests {
    use rivven_cluster::ClusterConfig;

    use super::*;

    #[test]
    fn cause_and_remedy_stand_whole_on_lines_of_their_own() {
        let failure =
            Failure::new(codes::KEY_NOT_FOUND, "no key a; b").with_remedy("choose another; or wait");
        let text = "error[key-not-found]: no key a; b\n  help: choose another; or wait";
        assert_eq!(failure.to_string(), text);
    }

    #[test]
    fn the_table_supplies_the_exit_code_and_a_missing_remedy() {
        for (code, exit_code) in [(codes::NO_CERTIFICATE, 2), (codes::KEY_NOT_FOUND, 1)] {
            let failure = Failure::new(code, "cause");
            assert_eq!(failure.exit_code(), ExitCode::from(exit_code));
            assert_eq!(failure.body().unwrap()["remedy"], code.default_remedy());
        }
    }

    /// The unit of systemd does not restart a node after exit code 2.
    #[test]
    fn a_node_that_can_heal_by_itself_exits_with_1() {
        for code in [
            codes::PORT_IN_USE,
            codes::DISK_FULL,
            codes::DATA_DIR_LOCKED,
            codes::STORE_UNUSABLE,
            codes::NODE_FAILED,
        ] {
            assert_eq!(Failure::new(code, "").exit_code(), ExitCode::from(1), "{code}");
        }
    }

    #[test]
    fn a_fault_of_the_disk_under_a_token_is_no_wrong_usage() {
        for (kind, exit_code) in [(ErrorKind::NotFound, 2), (ErrorKind::ReadOnlyFilesystem, 1)] {
            let failure = unusable_token(Path::new("admin.token"), kind.into(), "check it");
            assert_eq!(failure.exit_code(), ExitCode::from(exit_code), "{kind}");
        }
    }

    #[test]
    fn a_configuration_mistake_keeps_its_place_and_shows_its_code_once() {
        let error = ClusterConfig::from_yaml_str("cluster: { node_idd: 1 }", "n.yaml").unwrap_err();
        let text = Failure::from(error).to_string();
        assert_eq!(text.matches("config-unknown-key").count(), 1, "{text}");
        assert!(
            text.contains("--> n.yaml:1:12") && text.contains("^^^^^^^^"),
            "{text}"
        );
    }
}
