//! [`HostNode`]: the node on this host, which commands ask if nothing names a cluster.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    time::Duration,
};

use rivven_cluster::{ClientConfig, ClusterConfig, PeerAddr, disk};
use rivven_types::codes;
use serde::{Deserialize, Serialize};

use crate::{
    cli::{failure::Failure, home},
    client::AdminClient,
};

/// Name of the file beside `admin.token` in which a running node describes itself.
const FILE: &str = "host.json";

/// Maximum size of that file, in bytes.
const MAX_BYTES: u64 = 64 << 10;

/// Admin address of a node with the default settings.
const DEFAULT_ADMIN: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 9640);

const NEEDS_ACCESS: &str = "run the command as root or as the node's user once the node has started, or name a certificate with --tls-dir";

/// Address and certificate of a node, for the commands on its host. Holds no secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HostNode {
    address: SocketAddr,
    tls_dir: PathBuf,
    name_template: String,
    tls_provider: String,
}

impl HostNode {
    /// Node with the effective settings `config`, whose transport listens at `bound`.
    pub(crate) fn new(config: &ClusterConfig, bound: SocketAddr) -> Self {
        let mut address = bound;
        if address.ip().is_unspecified() {
            address.set_ip(Ipv4Addr::LOCALHOST.into());
        }
        let tls_dir = config.tls_dir.clone().unwrap_or_default();
        Self {
            address,
            tls_dir: std::path::absolute(&tls_dir).unwrap_or(tls_dir),
            name_template: config.tls.name_template.clone(),
            tls_provider: config.tls_provider.clone(),
        }
    }

    /// Finds the node that answers at [`local_admin`] within `timeout`, or else the one that `init` or `join` has set
    /// up.
    ///
    /// A running node comes first, because its flags and variables may differ from any file. Like the commands that use
    /// HTTP, this learns its data directory from the token file that it names.
    pub(super) async fn find(timeout: Duration) -> Result<Self, Failure> {
        let admin = local_admin();
        let token_file = AdminClient::new(admin).with_timeout(timeout).token_file().await;
        if let Ok(Some(token_file)) = token_file {
            return Self::read(&token_file).map_err(|error| {
                let file = token_file.with_file_name(FILE);
                let cause = format!(
                    "no certificate is named, and {} is not readable: {error}",
                    file.display()
                );
                Failure::new(codes::NO_CERTIFICATE, cause).with_remedy(NEEDS_ACCESS)
            });
        }
        let installed = home::installed().map(|config| Self::new(&config, config.bind_address));
        installed.ok_or_else(|| {
            let cause = format!("no certificate is named, and no node of this machine is ready at {admin}");
            let remedy = "name the directory that `rivven-node cert issue --client NAME` wrote with --tls-dir, or \
                          save it with `rivven-node context set`";
            Failure::new(codes::NO_CERTIFICATE, cause).with_remedy(remedy)
        })
    }

    /// Writes the file beside `token_file`, unless it is up to date: a node must start on a full disk.
    pub(crate) fn write(&self, token_file: &Path) -> io::Result<()> {
        if Self::read(token_file).is_ok_and(|stored| stored == *self) {
            return Ok(());
        }
        disk::replace(
            &token_file.with_file_name(FILE),
            &serde_json::to_vec(self)?,
            0o600,
        )
    }

    /// Connection to the node with its own certificate, which counts as that of an operator.
    pub(super) fn client_config(self) -> Result<ClientConfig, Failure> {
        let mut config = ClientConfig::new(self.tls_dir, [PeerAddr::from(self.address)]);
        config.name_template = self.name_template.parse().unwrap_or_default();
        config.tls_provider = self.tls_provider;
        let identity = config.identity();
        let identity = identity.map_err(|error| Failure::of(&error).with_remedy(NEEDS_ACCESS))?;
        let operator = identity.on_host().unwrap_or(identity);
        Ok(config.with_identity(operator))
    }

    fn read(token_file: &Path) -> io::Result<Self> {
        let bytes = disk::read(&token_file.with_file_name(FILE), MAX_BYTES)?;
        Ok(serde_json::from_slice(&bytes)?)
    }
}

/// Admin address of the node that `init` or `join` has set up on this host, or else the default one.
pub(super) fn local_admin() -> SocketAddr {
    home::installed().map_or(DEFAULT_ADMIN, |config| over_loopback(config.admin.address))
}

/// Loopback address at which a node with the `admin` address listens.
fn over_loopback(admin: SocketAddr) -> SocketAddr {
    match admin.ip().is_loopback() {
        true => admin,
        false => SocketAddr::new(DEFAULT_ADMIN.ip(), admin.port()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_asked_over_loopback_at_its_own_port() {
        for (admin, expected) in [
            ("0.0.0.0:7", "127.0.0.1:7"),
            ("192.0.2.1:9640", "127.0.0.1:9640"),
            ("127.0.0.2:9640", "127.0.0.2:9640"),
        ] {
            assert_eq!(over_loopback(admin.parse().unwrap()).to_string(), expected);
        }
    }

    #[test]
    fn the_file_serves_in_any_directory_and_replaces_a_damaged_one() {
        let dir = tempfile::tempdir().unwrap();
        let token_file = dir.path().join("admin.token");
        std::fs::write(dir.path().join(FILE), "{").unwrap();
        let node = HostNode::new(&ClusterConfig::new(1).effective(), "0.0.0.0:7".parse().unwrap());
        node.write(&token_file).unwrap();
        let stored = HostNode::read(&token_file).unwrap();
        assert_eq!(stored.address.to_string(), "127.0.0.1:7");
        assert!(stored.tls_dir.is_absolute(), "{stored:?}");
    }
}
