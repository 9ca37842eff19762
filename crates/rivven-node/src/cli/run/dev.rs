//! `rivven-node run --dev`: a single-node cluster on loopback that needs no files.

use std::{
    net::{Ipv4Addr, SocketAddr},
    path::Path,
};

use rivven_cluster::{ClusterConfig, Profile, offline};
use rivven_transport::identity::{node_dir_name, write_cluster};
use rivven_types::codes;
use tempfile::TempDir;

use crate::cli::failure::Failure;

/// Directory of the certificate authority that `--dev` creates, in the data directory.
const DEV_TLS: &str = "dev-tls";

/// Configuration of node 1 on loopback, with the default ports.
pub(crate) fn config() -> ClusterConfig {
    let mut config = ClusterConfig::new(1);
    config.bind_address = SocketAddr::new(Ipv4Addr::LOCALHOST.into(), config.bind_address.port());
    config.profile = Profile::Local;
    config.partitioning.replication_factor = 1;
    config
}

/// Rejects settings that `--dev` does not support, and creates a data directory and certificates if the configuration
/// names none.
///
/// Keep the returned directory until the node has stopped: dropping it deletes the data.
pub(crate) fn prepare(config: &mut ClusterConfig) -> Result<Option<TempDir>, Failure> {
    if !config.bind_address.ip().is_loopback() {
        let cause = format!(
            "--dev serves loopback only, and cluster.bind_address is {}",
            config.bind_address
        );
        let remedy = "use 127.0.0.1, or make certificates with `rivven-node cert init` and leave --dev out";
        return Err(Failure::new(codes::DEV_NOT_LOOPBACK, cause).with_remedy(remedy));
    }
    if !config.raft.peers.is_empty() {
        let cause = "--dev runs a cluster of one, and cluster.raft.peers names others";
        return Err(Failure::new(codes::DEV_HAS_PEERS, cause).with_remedy("leave one of them out"));
    }
    // Other programs use this port for TCP, and a first try should not fail because of them.
    config
        .tcp_clients
        .get_or_insert_with(|| std::net::TcpListener::bind(config.bind_address).is_ok());
    let temporary = match &config.data_dir {
        Some(_) => None,
        None => Some(tempfile::Builder::new().prefix("rivven-dev-").tempdir()?),
    };
    if let Some(dir) = &temporary {
        config.data_dir = Some(dir.path().join("data"));
    }
    if let (Some(data_dir), None) = (config.data_dir.clone(), &config.tls_dir) {
        let node_dir = tls_dir(&data_dir, config.node_id);
        if !node_dir.exists() {
            write_cluster(&data_dir.join(DEV_TLS), &[config.node_id])?;
        }
        config.tls_dir = Some(node_dir);
    }
    // The flag asks for a new cluster wherever there is none, also with certificates that have served before.
    if let Some(data_dir) = &config.data_dir {
        offline::order_founding(data_dir)?;
    }
    Ok(temporary)
}

fn tls_dir(data_dir: &Path, node_id: rivven_cluster::NodeId) -> std::path::PathBuf {
    data_dir.join(DEV_TLS).join(node_dir_name(node_id))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_data_directory_keeps_its_certificates() {
        let dir = tempfile::tempdir().unwrap();
        let mut config = config();
        config.data_dir = Some(dir.path().join("data"));
        let first = {
            assert!(prepare(&mut config).unwrap().is_none());
            std::fs::read(config.tls_dir.take().unwrap().join("node.pem")).unwrap()
        };
        prepare(&mut config).unwrap();
        let again = std::fs::read(config.tls_dir.unwrap().join("node.pem")).unwrap();
        assert_eq!(first, again);
    }

    #[test]
    fn dev_is_refused_where_others_could_reach_it() {
        let mut public = config();
        public.bind_address = "0.0.0.0:9093".parse().unwrap();
        assert_eq!(prepare(&mut public).unwrap_err().code(), "dev-not-loopback");
        let mut with_peers = config();
        with_peers.raft.peers = vec!["node2:9093".parse().unwrap()];
        assert!(prepare(&mut with_peers).is_err());
    }
}
