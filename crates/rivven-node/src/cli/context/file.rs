//! File with named clusters, like the kubeconfig of kubectl.

use std::{
    collections::BTreeMap,
    env, fmt, fs, io,
    path::{Path, PathBuf},
};

use rivven_cluster::{PeerAddr, configuration::check_expanded, disk};
use rivven_transport::{Carrier, identity::SanTemplate};
use rivven_types::{codes, internal::ShellCommand};
use serde::Deserialize;

use crate::cli::{
    failure::{Failure, not_written},
    typed::read_text,
};

/// Environment variable with the path of the file.
const FILE_VARIABLE: &str = "RIVVEN_CONTEXTS";

/// Path of the file in the user's configuration directory.
const FILE_NAME: &str = "rivven/contexts.yaml";

/// Maximum size of the file, in bytes.
const MAX_BYTES: u64 = 4 << 20;

/// Saved clusters, and the one that commands use by default.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Contexts {
    pub(crate) current: Option<String>,
    pub(super) contexts: BTreeMap<String, Context>,
}

/// Saved cluster: its nodes, and the certificate to use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Context {
    pub(crate) servers: Vec<PeerAddr>,
    pub(crate) tls_dir: PathBuf,
    pub(crate) name_template: Option<SanTemplate>,
    pub(crate) carrier: Option<Carrier>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct FileText {
    current: Option<String>,
    contexts: BTreeMap<String, ContextText>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ContextText {
    servers: Vec<String>,
    tls_dir: PathBuf,
    name_template: Option<String>,
    carrier: Option<String>,
}

impl Contexts {
    /// Path of the file: `RIVVEN_CONTEXTS`, or `rivven/contexts.yaml` in the user's configuration directory.
    pub(super) fn path() -> Result<PathBuf, Failure> {
        let variable = |name| {
            env::var_os(name)
                .filter(|value| !value.is_empty())
                .map(PathBuf::from)
        };
        if let Some(path) = variable(FILE_VARIABLE) {
            check_expanded(&path)
                .map_err(|help| Failure::new(codes::BAD_CONTEXTS, format!("{FILE_VARIABLE}: {help}")))?;
            return Ok(path);
        }
        // A relative path in XDG_CONFIG_HOME is ignored (XDG Base Directory Specification).
        let configured = variable("XDG_CONFIG_HOME").filter(|path| path.is_absolute());
        let home = variable(if cfg!(windows) { "USERPROFILE" } else { "HOME" });
        let dir = configured.or_else(|| Some(home?.join(".config")));
        let dir = dir.ok_or_else(|| {
            let cause = "the environment names no home directory";
            let remedy = format!("set {FILE_VARIABLE} to the path of the file");
            Failure::new(codes::BAD_CONTEXTS, cause).with_remedy(remedy)
        })?;
        Ok(dir.join(FILE_NAME))
    }

    /// Reads the file. Without one, there are no contexts.
    pub(crate) fn load() -> Result<Self, Failure> {
        // A service without a home directory has no contexts.
        let path = match Self::path() {
            Err(_) if env::var_os(FILE_VARIABLE).is_none_or(|named| named.is_empty()) => {
                return Ok(Self::default());
            }
            path => path?,
        };
        match fs::File::open(&path).and_then(|file| read_text(file, MAX_BYTES)) {
            Ok(text) => Self::parse(&text, &path),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Self::default()),
            Err(error) => Err(unusable(&path, &error)),
        }
    }

    /// Parses the text of the file at `path`. Relative directories start at the directory of the file.
    pub(crate) fn parse(text: &str, path: &Path) -> Result<Self, Failure> {
        if text.trim().is_empty() {
            return Ok(Self::default());
        }
        let file: FileText = serde_saphyr::from_str(text).map_err(|error| unusable(path, &error))?;
        let home = path.parent().unwrap_or(Path::new(""));
        let contexts = file.contexts.into_iter().map(|(name, context)| {
            let wrong = |what: &str, cause: &dyn fmt::Display| {
                unusable(path, &format_args!("{what} of the context {name}: {cause}"))
            };
            let servers = context.servers.iter().map(|server| server.parse());
            let servers = servers.collect::<Result<_, _>>();
            let template = context.name_template.map(|template| template.parse()).transpose();
            let carrier = context.carrier.map(|carrier| carrier.parse()).transpose();
            check_expanded(&context.tls_dir).map_err(|help| wrong("tls_dir", &help))?;
            let context = Context {
                servers: servers.map_err(|error| wrong("servers", &error))?,
                tls_dir: home.join(context.tls_dir),
                name_template: template.map_err(|error| wrong("name_template", &error))?,
                carrier: carrier.map_err(|error| wrong("carrier", &error))?,
            };
            Ok((name, context))
        });
        Ok(Self {
            current: file.current,
            contexts: contexts.collect::<Result<_, Failure>>()?,
        })
    }

    /// Context `name`.
    pub(crate) fn find(&self, name: &str) -> Result<Context, Failure> {
        self.contexts.get(name).cloned().ok_or_else(|| {
            let known: Vec<&str> = self.contexts.keys().map(String::as_str).collect();
            let known = match known.as_slice() {
                [] => "none is saved yet".to_owned(),
                known => format!("saved are {}", known.join(", ")),
            };
            let cause = format!("there is no context {name}: {known}");
            let remedy = format!("save it with `{}`", set_command(name));
            Failure::new(codes::UNKNOWN_CONTEXT, cause).with_remedy(remedy)
        })
    }

    /// Writes the file, and creates its directory.
    pub(super) fn save(&self) -> Result<PathBuf, Failure> {
        let path = Self::path()?;
        let made = path.parent().map_or(Ok(()), fs::create_dir_all);
        let saved = made.and_then(|()| disk::replace(&path, self.to_string().as_bytes(), 0o600));
        saved.map_err(|error| not_written(&path, &error))?;
        Ok(path)
    }
}

/// The text of the file, in YAML.
impl fmt::Display for Contexts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // A JSON string is a string in YAML too (YAML 1.2, section 1.3). Text always serializes.
        let quoted = |text: &str| serde_json::to_string(text).unwrap_or_default();
        writeln!(
            f,
            "# Clusters of `rivven-node context`, which does not keep comments."
        )?;
        if let Some(current) = &self.current {
            writeln!(f, "current: {}", quoted(current))?;
        }
        writeln!(
            f,
            "contexts:{}",
            if self.contexts.is_empty() { " {}" } else { "" }
        )?;
        for (name, context) in &self.contexts {
            let servers: Vec<String> = context
                .servers
                .iter()
                .map(|server| quoted(&server.to_string()))
                .collect();
            writeln!(f, "  {}:", quoted(name))?;
            writeln!(f, "    servers: [{}]", servers.join(", "))?;
            writeln!(f, "    tls_dir: {}", quoted(&context.tls_dir.to_string_lossy()))?;
            if let Some(carrier) = context.carrier {
                writeln!(f, "    carrier: {carrier}")?;
            }
            if let Some(template) = &context.name_template {
                writeln!(f, "    name_template: {}", quoted(&template.to_string()))?;
            }
        }
        Ok(())
    }
}

/// Command that saves the context `name`.
pub(super) fn set_command(name: &str) -> ShellCommand {
    let command = ShellCommand::new("rivven-node context set").operand(name);
    command.words("--server ADDR --tls-dir DIR")
}

fn unusable(path: &Path, error: &dyn fmt::Display) -> Failure {
    let cause = format!("cannot use the contexts in {}: {error}", path.display());
    let remedy = "correct the file, or delete it and save the contexts again";
    Failure::new(codes::BAD_CONTEXTS, cause)
        .with_remedy(remedy)
        .with_lines()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_that_begins_with_a_tilde_is_refused() {
        let text = "contexts: { a: { servers: [], tls_dir: ~/certs } }";
        let error = Contexts::parse(text, "file".as_ref()).unwrap_err().to_string();
        assert!(error.contains("only a shell expands `~`"), "{error}");
    }

    #[test]
    fn a_saved_file_is_read_as_it_was() {
        let context = |dir: &str, template: Option<&str>| Context {
            servers: vec!["node1.example:9093".parse().unwrap(), "[::1]:9".parse().unwrap()],
            tls_dir: dir.into(),
            name_template: template.map(|template| template.parse().unwrap()),
            carrier: template.map(|_| Carrier::Tcp),
        };
        let contexts = Contexts {
            current: Some("7".into()),
            contexts: BTreeMap::from([
                ("7".into(), context("/a \"b\": #c", None)),
                (
                    "true".into(),
                    context("/d", Some("spiffe://{cluster}/{role}/{id}")),
                ),
            ]),
        };
        for contexts in [contexts, Contexts::default()] {
            let read = Contexts::parse(&contexts.to_string(), Path::new("/x/contexts.yaml"));
            assert_eq!(read.as_ref(), Ok(&contexts), "{contexts}");
        }
        let relative = "contexts: {a: {servers: [], tls_dir: certs/me}}";
        let read = Contexts::parse(relative, Path::new("/x/contexts.yaml")).unwrap();
        assert_eq!(read.contexts["a"].tls_dir, Path::new("/x/certs/me"));
    }
}
