//! Choice of the cluster that a command asks: flags, environment, or a saved context.

use std::{
    env, fmt,
    io::{self, Write as _},
    net::SocketAddr,
    path::PathBuf,
    sync::Once,
    time::Duration,
};

use clap::Args;
use rivven_cluster::{ClientConfig, PeerAddr};
use rivven_transport::{Carrier, TlsClient, identity::SanTemplate};
use rivven_types::codes;

use super::host::HostNode;
use crate::cli::{
    context::Contexts,
    failure::Failure,
    output::{joined, printable},
    typed::trimmed,
};

/// QUIC address of a node on this machine, with the default port.
const LOCAL_SERVER: &str = "127.0.0.1:9093";

/// Heading of the arguments in the help.
const HEADING: &str = "Cluster, with a certificate";

/// Environment variables, each for the flag of the same name.
const SERVER_VARIABLE: &str = "RIVVEN_SERVER";
const TLS_DIR_VARIABLE: &str = "RIVVEN_TLS_DIR";
const CARRIER_VARIABLE: &str = "RIVVEN_CARRIER";
const CONTEXT_VARIABLE: &str = "RIVVEN_CONTEXT";

/// Cluster to ask over TCP or QUIC, from any machine, and the certificate to use.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct ServerArgs {
    /// Addresses of nodes, separated by commas. The command asks the first node that is ready. [env: RIVVEN_SERVER]
    #[arg(long, help_heading = HEADING, value_name = "ADDR,…", value_delimiter = ',', value_parser = trimmed::<PeerAddr>)]
    pub(crate) server: Vec<PeerAddr>,
    /// Directory with ca.pem, node.pem and node.key, as `cert issue --operator` writes it. [env: RIVVEN_TLS_DIR]
    #[arg(long, help_heading = HEADING, value_name = "DIR")]
    pub(crate) tls_dir: Option<PathBuf>,
    /// Saved cluster to use; see `rivven-node context`. Default: the current context, if any. [env: RIVVEN_CONTEXT]
    #[arg(long, help_heading = HEADING, value_name = "NAME")]
    pub(crate) context: Option<String>,
    /// Protocol: tcp, quic, or auto (the default), which tries tcp first and then quic. [env: RIVVEN_CARRIER]
    #[arg(long, help_heading = HEADING, value_name = "NAME")]
    pub(crate) carrier: Option<Carrier>,
    /// Template of the URI that identifies the holder in a certificate. Use the same one as for `cert init`.
    #[arg(long, help_heading = HEADING, value_name = "URI", hide_short_help = true)]
    pub(crate) name_template: Option<SanTemplate>,
    /// Cryptography provider: rust-crypto, ring or aws-lc-rs. The last two work only if the program was built with
    /// them.
    #[arg(long, help_heading = HEADING, value_name = "NAME", hide_short_help = true)]
    pub(crate) tls_provider: Option<String>,
}

/// How to reach the cluster.
#[derive(Clone, Debug)]
pub(crate) enum Target {
    /// Over HTTP, at the admin address of a node.
    Http(SocketAddr),
    /// Over HTTPS, at the admin address of a node, with a certificate.
    Https(SocketAddr, TlsClient),
    /// Over QUIC, with a certificate.
    Quic(ClientConfig),
}

/// Saved context whose addresses a command uses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct UsedContext {
    pub(crate) name: String,
    servers: Vec<PeerAddr>,
}

impl UsedContext {
    /// Names the context on standard error, once, before a command changes its cluster.
    pub(crate) fn announce(&self) {
        static ANNOUNCED: Once = Once::new();
        ANNOUNCED.call_once(|| drop(writeln!(io::stderr(), "using {self}")));
    }
}

impl fmt::Display for UsedContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "context {} ({})",
            printable(&self.name),
            joined(&self.servers, ",")
        )
    }
}

/// Settings of a connection, as far as one source states them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Stated {
    servers: Vec<PeerAddr>,
    /// Context that states the servers.
    context: Option<String>,
    tls_dir: Option<PathBuf>,
    name_template: Option<SanTemplate>,
    carrier: Option<Carrier>,
}

impl Stated {
    /// Adds what `self` does not state.
    fn or(self, other: Self) -> Self {
        // The carrier of a context belongs to its servers.
        let carrier = other
            .carrier
            .filter(|_| self.servers.is_empty() || other.context.is_none());
        let (servers, context) = match self.servers.is_empty() {
            true => (other.servers, other.context),
            false => (self.servers, self.context),
        };
        Self {
            servers,
            context,
            tls_dir: self.tls_dir.or(other.tls_dir),
            name_template: self.name_template.or(other.name_template),
            carrier: self.carrier.or(carrier),
        }
    }

    /// Settings of the context `name`.
    fn saved(contexts: &Contexts, name: &str) -> Result<Self, Failure> {
        let context = contexts.find(name)?;
        Ok(Self {
            servers: context.servers,
            context: Some(name.to_owned()),
            tls_dir: Some(context.tls_dir),
            name_template: context.name_template,
            carrier: context.carrier,
        })
    }
}

/// Environment variables of the connection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Environment {
    stated: Stated,
    context: Option<String>,
}

impl Environment {
    /// A value that is not UTF-8 becomes a wrong one. If it were skipped, another cluster would be chosen.
    fn of_process() -> Result<Self, Failure> {
        Self::read(|name| Some(env::var_os(name)?.to_string_lossy().into_owned()))
    }

    fn read(variable: impl Fn(&str) -> Option<String>) -> Result<Self, Failure> {
        let set = |name| variable(name).filter(|value: &String| !value.is_empty());
        let servers = set(SERVER_VARIABLE).unwrap_or_default();
        let servers = servers.split(',').filter(|address| !address.is_empty());
        let servers = servers.map(|address| {
            address.trim().parse().map_err(|error| {
                let cause = format!("`{address}` in {SERVER_VARIABLE} is not an address: {error}");
                let remedy = "write host:port, separated by commas";
                Failure::new(codes::BAD_SERVER, cause).with_remedy(remedy)
            })
        });
        let carrier = set(CARRIER_VARIABLE).map(|name| name.trim().parse()).transpose();
        let carrier = carrier
            .map_err(|error| Failure::new(codes::BAD_SERVER, format!("{CARRIER_VARIABLE}: {error}")))?;
        let tls_dir = set(TLS_DIR_VARIABLE).map(PathBuf::from);
        if let Some(Err(help)) = tls_dir
            .as_deref()
            .map(rivven_cluster::configuration::check_expanded)
        {
            return Err(Failure::new(
                codes::NO_CERTIFICATE,
                format!("{TLS_DIR_VARIABLE}: {help}"),
            ));
        }
        Ok(Self {
            stated: Stated {
                servers: servers.collect::<Result<_, _>>()?,
                context: None,
                tls_dir,
                name_template: None,
                carrier,
            },
            context: set(CONTEXT_VARIABLE),
        })
    }
}

impl ServerArgs {
    /// Connection to the cluster; `None` if nothing names one.
    pub(crate) fn config(&self) -> Result<Option<ClientConfig>, Failure> {
        let stated = self.choose(Environment::of_process()?, Contexts::load)?;
        let Some(stated) = stated else {
            return Ok(None);
        };
        let Some(tls_dir) = stated.tls_dir else {
            let cause = "a server is named, but no certificate";
            let remedy =
                "name the directory that `rivven-node cert issue --operator NAME` wrote with --tls-dir";
            return Err(Failure::new(codes::NO_CERTIFICATE, cause).with_remedy(remedy));
        };
        let mut servers = stated.servers;
        if servers.is_empty() {
            servers.extend(LOCAL_SERVER.parse());
        }
        let mut config = ClientConfig::new(tls_dir, servers);
        config.name_template = stated.name_template.unwrap_or_default();
        config.carrier = stated.carrier.unwrap_or_default();
        if let Some(provider) = &self.tls_provider {
            config.tls_provider.clone_from(provider);
        }
        Ok(Some(config))
    }

    /// Connection for a command that needs a certificate. If nothing names a cluster, it leads to the [`HostNode`], for
    /// whose answer it waits up to `timeout`.
    pub(crate) async fn config_or_host(self, timeout: Duration) -> Result<ClientConfig, Failure> {
        match self.config()? {
            Some(config) => Ok(config),
            None => HostNode::find(timeout).await?.client_config(),
        }
    }

    /// Saved context that supplies the servers, if one does. [`Self::config`] reports errors.
    pub(crate) fn used_context(&self) -> Option<UsedContext> {
        let stated = self
            .choose(Environment::of_process().ok()?, Contexts::load)
            .ok()??;
        Some(UsedContext {
            name: stated.context?,
            servers: stated.servers,
        })
    }

    /// Merges the sources: flags, then the environment, then the context. A context that a flag names precedes the
    /// environment.
    fn choose(
        &self,
        environment: Environment,
        load: impl FnOnce() -> Result<Contexts, Failure>,
    ) -> Result<Option<Stated>, Failure> {
        let flags = Stated {
            servers: self.server.clone(),
            context: None,
            tls_dir: self.tls_dir.clone(),
            name_template: self.name_template.clone(),
            carrier: self.carrier,
        };
        let stated = if let Some(name) = &self.context {
            flags.or(Stated::saved(&load()?, name)?).or(environment.stated)
        } else {
            let stated = flags.or(environment.stated);
            match &environment.context {
                Some(name) => stated.or(Stated::saved(&load()?, name)?),
                // The file is not needed, and may be unreadable.
                None if !stated.servers.is_empty() && stated.tls_dir.is_some() => stated,
                None => {
                    let contexts = load()?;
                    match &contexts.current {
                        Some(name) => stated.or(Stated::saved(&contexts, name)?),
                        None => stated,
                    }
                }
            }
        };
        Ok(Some(stated).filter(|stated| !stated.servers.is_empty() || stated.tls_dir.is_some()))
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    const FILE: &str = "
        current: here
        contexts:
          here: { servers: [ctx:1], tls_dir: /ctx }
          there: { servers: [other:1], tls_dir: /other, name_template: 'spiffe://{cluster}/{role}/{id}' }
    ";

    /// Servers and directory that follow from words such as `server=a:1`; `env.` precedes those of the environment.
    fn chosen(words: &str, file: &str) -> Result<String, String> {
        let value = |name: &str| {
            let mut pairs = words.split(' ').filter_map(|word| word.split_once('='));
            pairs
                .find(|(key, _)| *key == name)
                .map(|(_, value)| value.to_owned())
        };
        let args = ServerArgs {
            server: value("server")
                .iter()
                .map(|server| server.parse().unwrap())
                .collect(),
            tls_dir: value("dir").map(PathBuf::from),
            context: value("context"),
            ..ServerArgs::default()
        };
        let environment = Environment::read(|name| match name {
            SERVER_VARIABLE => value("env.server"),
            TLS_DIR_VARIABLE => value("env.dir"),
            CONTEXT_VARIABLE => value("env.context"),
            _ => None,
        });
        let load = || Contexts::parse(file, Path::new("/home/contexts.yaml"));
        let stated = environment.and_then(|environment| args.choose(environment, load));
        let stated = stated.map_err(|failure| failure.code().to_owned())?;
        Ok(stated.map_or("nothing".to_owned(), |stated| {
            let servers: Vec<String> = stated.servers.iter().map(ToString::to_string).collect();
            let dir = stated
                .tls_dir
                .map_or("none".into(), |dir| dir.display().to_string());
            format!("{} {dir}", servers.join(","))
        }))
    }

    #[test]
    fn flags_precede_the_environment_which_precedes_the_context() {
        for (words, expected) in [
            ("", "ctx:1 /ctx"),
            ("server=a:1", "a:1 /ctx"),
            ("dir=/a", "ctx:1 /a"),
            ("server=a:1 env.server=b:1 env.dir=/b", "a:1 /b"),
            ("env.server=b:1,c:1", "b:1,c:1 /ctx"),
            ("env.server=", "ctx:1 /ctx"),
            ("context=there", "other:1 /other"),
            ("context=there env.server=b:1 env.context=here", "other:1 /other"),
            ("context=there server=a:1", "a:1 /other"),
            ("env.context=there", "other:1 /other"),
            ("env.context=there env.dir=/b", "other:1 /b"),
        ] {
            assert_eq!(chosen(words, FILE).as_deref(), Ok(expected), "{words}");
        }
        for (words, expected) in [("", "nothing"), ("server=a:1", "a:1 none"), ("env.dir=/b", " /b")] {
            assert_eq!(chosen(words, "").as_deref(), Ok(expected), "{words}");
        }
    }

    #[test]
    fn a_name_that_leads_nowhere_is_an_error() {
        for (words, file, code) in [
            ("context=gone", FILE, "unknown-context"),
            ("env.context=gone", FILE, "unknown-context"),
            ("", "current: gone", "unknown-context"),
            ("env.server=:", FILE, "bad-server"),
            ("", "contexts: 7", "bad-contexts"),
            ("", "currrent: here", "bad-contexts"),
        ] {
            assert_eq!(chosen(words, file), Err(code.to_owned()), "{words}");
        }
        let complete = chosen("server=a:1 dir=/a", "contexts: 7");
        assert_eq!(complete.as_deref(), Ok("a:1 /a"), "the file is not needed");
    }
}
