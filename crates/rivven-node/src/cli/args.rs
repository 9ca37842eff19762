//! Arguments that several commands share, and requests to the node that they name.

mod admin_address;
pub(crate) mod confirm;
pub(crate) mod host;
pub(crate) mod origin;
pub(crate) mod server;
pub(crate) mod setting;

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use clap::{Args, ValueEnum};
use rivven_transport::identity::{CertificateRecord, NodeIdentity};
use rivven_types::codes;

use self::{
    admin_address::AdminAddress,
    host::local_admin,
    server::{ServerArgs, Target, UsedContext},
};
use super::{
    failure::{Failure, unusable_certificate, unusable_token},
    runtime::block_on,
};
use crate::client::{AdminClient, ClientError, Mount, may_name_token};

/// Cluster to ask.
#[derive(Clone, Debug, Args)]
pub(crate) struct AskArgs {
    #[command(flatten)]
    http: HttpArgs,
    #[command(flatten)]
    server: ServerArgs,
}

/// HTTP API to ask in place of the cluster of [`ServerArgs`].
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct HttpArgs {
    /// Address of the node's HTTP API. Default: 127.0.0.1:9640, unless a cluster is chosen in another way.
    ///
    /// The other ways are --server and --tls-dir, their environment variables, and a saved context (see
    /// `rivven-node context`).
    ///
    /// For HTTPS, write `https://ADDR`, and choose a certificate with --tls-dir or --context. For a proxy without TLS,
    /// write `http://ADDR`, or `http://ADDR/PATH` if it serves the API below a path.
    #[arg(long, value_name = "ADDR", conflicts_with = "server")]
    admin: Option<AdminAddress>,
    /// File with a token for the HTTP API. Default: the node's own admin.token, if it runs on this machine.
    ///
    /// The file can be a copy of the node's admin.token, or hold a token that `token create` has printed.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["server", "tls_dir", "context"])]
    admin_token: Option<PathBuf>,
}

impl HttpArgs {
    pub(crate) const fn is_given(&self) -> bool {
        self.admin.is_some() || self.admin_token.is_some()
    }
}

/// Cluster to ask for a change.
#[derive(Clone, Debug, Args)]
pub(crate) struct ChangeArgs {
    #[command(flatten)]
    asked: AskArgs,
}

impl AskArgs {
    /// Runs `ask` with a client of the chosen cluster.
    pub(crate) fn ask<T>(
        &self,
        ask: impl AsyncFnOnce(&mut AdminClient) -> Result<T, ClientError>,
    ) -> Result<T, Failure> {
        block_on(async { finish(self.client()?, ask).await })
    }

    /// Returns a client for requests that change nothing. It reads the token file that the node names only if the node
    /// wants a token. Call it in a runtime.
    pub(crate) fn client(&self) -> Result<AdminClient, Failure> {
        let client = match (self.target()?, &self.http.admin_token) {
            (Target::Http(address), None) => self.http_client(address).with_named_token(),
            (Target::Http(address), Some(path)) => with_token(self.http_client(address), path)?,
            (Target::Https(address, tls), _) => AdminClient::https(address, tls),
            (Target::Quic(config), _) => AdminClient::remote(&config).map_err(unusable_certificate)?,
        };
        Ok(client.with_mount(self.mount()))
    }

    /// Saved context that supplies the addresses of the cluster, if one does.
    pub(crate) fn context(&self) -> Option<UsedContext> {
        self.server.used_context().filter(|_| !self.http.is_given())
    }

    fn http_client(&self, address: SocketAddr) -> AdminClient {
        let is_plain = self.http.admin.as_ref().is_some_and(|admin| admin.is_plain);
        AdminClient::new(address).with_plain_http(is_plain)
    }

    fn mount(&self) -> Option<Mount> {
        self.http.admin.as_ref()?.mount.clone()
    }

    fn target(&self) -> Result<Target, Failure> {
        match &self.http.admin {
            Some(admin) if admin.is_tls && self.http.admin_token.is_some() => {
                let cause = "over HTTPS, a certificate replaces the token";
                let remedy = "leave out --admin-token, and name a certificate with --tls-dir";
                return Err(Failure::new(codes::ADMIN_TOKEN_UNUSABLE, cause).with_remedy(remedy));
            }
            Some(admin) => return self.http(admin),
            None if self.http.admin_token.is_some() => return Ok(Target::Http(local_admin())),
            None => {}
        }
        let config = self.server.config()?;
        Ok(config.map_or_else(|| Target::Http(local_admin()), Target::Quic))
    }

    fn http(&self, admin: &AdminAddress) -> Result<Target, Failure> {
        if !admin.is_tls {
            if self.server.tls_dir.is_some() || self.server.context.is_some() {
                let cause = "a certificate is of no use over plain HTTP";
                let remedy = "write --admin https://ADDR, or leave the certificate out";
                return Err(Failure::new(codes::NO_CERTIFICATE, cause).with_remedy(remedy));
            }
            return Ok(Target::Http(admin.resolve()?));
        }
        let Some(config) = self.server.config()? else {
            let cause = "HTTPS needs a certificate";
            let remedy =
                "name the directory that `rivven-node cert issue --operator NAME` wrote with --tls-dir";
            return Err(Failure::new(codes::NO_CERTIFICATE, cause).with_remedy(remedy));
        };
        let tls = config.tls_client().map_err(unusable_certificate)?;
        Ok(Target::Https(admin.resolve()?, tls))
    }
}

impl ChangeArgs {
    /// Asks the cluster of `server`, or else the node on this machine.
    pub(crate) fn of(server: ServerArgs) -> Self {
        let asked = AskArgs {
            http: HttpArgs::default(),
            server,
        };
        Self { asked }
    }

    /// Asks the API of `http`, if that names one.
    pub(crate) fn with_http(mut self, http: HttpArgs) -> Self {
        self.asked.http = http;
        self
    }

    /// Runs `ask` with a client that may change the chosen cluster.
    pub(crate) fn ask<T>(
        &self,
        ask: impl AsyncFnOnce(&mut AdminClient) -> Result<T, ClientError>,
    ) -> Result<T, Failure> {
        block_on(async { finish(self.client().await?, ask).await })
    }

    /// Returns a client for requests that change nothing. Call it in a runtime.
    pub(crate) fn reader(&self) -> Result<AdminClient, Failure> {
        self.asked.client()
    }

    /// Certificate with which the cluster is asked, in the form of the cluster's list.
    pub(crate) fn certificate(&self) -> Option<CertificateRecord> {
        self.identity()?.record()
    }

    /// Certificate and key with which the cluster is asked. `None` over plain HTTP, and if they are not usable.
    pub(crate) fn identity(&self) -> Option<NodeIdentity> {
        if let Target::Http(_) = self.asked.target().ok()? {
            return None;
        }
        self.asked.server.config().ok()??.identity().ok()
    }

    /// Returns a client like [`Self::client`] that presents `identity`. `None` over plain HTTP.
    pub(crate) fn client_as(&self, identity: NodeIdentity) -> Result<Option<AdminClient>, Failure> {
        let target = self.asked.target()?;
        let config = self.asked.server.config()?;
        let Some(config) = config.map(|config| config.with_identity(identity)) else {
            return Ok(None);
        };
        Ok(match target {
            Target::Http(_) => None,
            Target::Https(address, _) => {
                let tls = config.tls_client().map_err(unusable_certificate)?;
                Some(AdminClient::https(address, tls).with_mount(self.asked.mount()))
            }
            Target::Quic(_) => Some(AdminClient::remote(&config).map_err(unusable_certificate)?),
        })
    }

    /// Returns a client that may change the cluster: with an operator certificate, or with the admin token. Without
    /// `--admin-token`, it reads the token file that the node names.
    pub(crate) async fn client(&self) -> Result<AdminClient, Failure> {
        if let Some(context) = self.asked.context() {
            context.announce();
        }
        let mount = self.asked.mount();
        let address = match self.asked.target()? {
            Target::Http(address) => address,
            Target::Https(address, tls) => return Ok(AdminClient::https(address, tls).with_mount(mount)),
            Target::Quic(config) => return AdminClient::remote(&config).map_err(unusable_certificate),
        };
        let client = self.asked.http_client(address).with_mount(mount);
        let path = match &self.asked.http.admin_token {
            None if may_name_token(address) => client.token_file().await?,
            path => path.clone(),
        };
        let Some(path) = path else {
            let cause = "the admin token of this node is not on this machine";
            let remedy = "name a file with a token with --admin-token, or use an operator certificate with --server \
                          and --tls-dir";
            return Err(Failure::new(codes::ADMIN_TOKEN_UNUSABLE, cause).with_remedy(remedy));
        };
        with_token(client, &path)
    }
}

/// Gives `client` the token in the file at `path`.
fn with_token(client: AdminClient, path: &Path) -> Result<AdminClient, Failure> {
    let remedy = "run this as its owner on the machine of the asked node, or name a file with a token with --admin-token";
    client
        .with_token_from(path)
        .map_err(|error| unusable_token(path, error, remedy))
}

/// Runs `ask` with `client`, and closes it.
async fn finish<T>(
    mut client: AdminClient,
    ask: impl AsyncFnOnce(&mut AdminClient) -> Result<T, ClientError>,
) -> Result<T, Failure> {
    let answer = ask(&mut client).await;
    client.close().await;
    Ok(answer?)
}

/// Settings of a node. Flags override the environment, which overrides the configuration file.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct RunArgs {
    /// Configuration file (YAML). Default: the one that `init` or `join` has written on this host.
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Id of this node, as in its certificate.
    #[arg(long, value_name = "ID")]
    pub(crate) node_id: Option<String>,
    /// Directory with ca.pem, node.pem, node.key and gossip.key. Default: `tls` in the data directory.
    #[arg(long, value_name = "DIR")]
    pub(crate) tls_dir: Option<PathBuf>,
    /// Directory for all data of the node. Default: ./rivven-data/ID.
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,
    /// Run a cluster of one node on loopback, with a certificate authority of its own. Without --data-dir, all data
    /// is deleted when the process ends. Commands on this machine use this node if they name no cluster.
    #[arg(long)]
    pub(crate) dev: bool,
    /// Store the records of all topics, and serve consumer groups. Same as the setting `records.enabled`.
    #[arg(long)]
    pub(crate) records: bool,
    /// Print the effective configuration, and exit.
    #[arg(long)]
    pub(crate) print_config: bool,
    /// Format of log lines. To select which lines are written, set RIVVEN_LOG, for example to `info,rivven_raft=debug`.
    #[arg(long, value_enum, default_value_t)]
    pub(crate) log_format: LogFormat,
    /// Stop when standard input is closed, which happens when the parent process ends.
    #[arg(long, hide = true)]
    pub(crate) end_with_stdin: bool,
    /// Run the node without the parts that the program adds, as the demo does.
    #[arg(long, hide = true)]
    pub(crate) bare: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum LogFormat {
    /// Plain text.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

/// Parses a duration such as `90s`, `30m`, `1h` or `7d`.
pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    let wrong = || format!("`{text}` is not a duration; write one such as 30m, 1h or 7d");
    let (number, unit) = text
        .split_at_checked(text.len().saturating_sub(1))
        .ok_or_else(wrong)?;
    let seconds = match unit {
        "s" => 1,
        "m" => 60,
        "h" => 3_600,
        "d" => 24 * 3_600,
        _ => return Err(wrong()),
    };
    let number: u64 = number.parse().map_err(|_| wrong())?;
    number
        .checked_mul(seconds)
        .map(Duration::from_secs)
        .ok_or_else(wrong)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_life_is_a_number_and_a_unit() {
        let check = |text, seconds: Option<u64>| {
            assert_eq!(duration(text).ok(), seconds.map(Duration::from_secs), "{text}");
        };
        check("90s", Some(90));
        check("30m", Some(1_800));
        check("1h", Some(3_600));
        check("7d", Some(604_800));
        for wrong in [
            "",
            "h",
            "1",
            "-1h",
            "1 h",
            "1é",
            "99999999999999999999d",
            "999999999999999999d",
        ] {
            check(wrong, None);
        }
    }
}
