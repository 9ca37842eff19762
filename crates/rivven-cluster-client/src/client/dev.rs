//! Ports of a cluster for development, which its nodes and its clients read from a file.

use std::{
    fs, io,
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
};

/// File with the ports of a cluster on loopback, one a line: for QUIC, then for gossip.
#[derive(Clone, Debug)]
pub struct PortsFile(PathBuf);

impl PortsFile {
    /// File of the cluster in `dir`.
    pub fn of(dir: &Path) -> Self {
        Self(dir.join("ports"))
    }

    /// Whether the ports were chosen.
    pub fn exists(&self) -> bool {
        self.0.exists()
    }

    /// Writes the ports: those of all nodes for QUIC, then those for gossip.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn write(&self, ports: &[u16]) -> io::Result<()> {
        let lines: String = ports.iter().map(|port| format!("{port}\n")).collect();
        fs::write(&self.0, lines)
    }

    /// Addresses of the nodes: for QUIC and for gossip.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn addresses(&self) -> io::Result<(Vec<SocketAddr>, Vec<SocketAddr>)> {
        let text = fs::read_to_string(&self.0)?;
        let ports = text.lines().filter_map(|port| port.parse::<u16>().ok());
        let mut quic: Vec<SocketAddr> = ports.map(|port| (Ipv4Addr::LOCALHOST, port).into()).collect();
        let gossip = quic.split_off(quic.len() / 2);
        Ok((quic, gossip))
    }
}
