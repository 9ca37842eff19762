//! Ports of a cluster for development, which its nodes and its clients read from a file.

use std::{
    fs, io,
    net::{Ipv4Addr, SocketAddr},
    path::Path,
};

/// File with the ports of a cluster, one a line: for QUIC, then for gossip.
pub const PORTS_FILE: &str = "ports";

/// Addresses of the cluster in `dir`: for QUIC and for gossip.
///
/// # Errors
/// The file of the ports cannot be read.
pub fn addresses(dir: &Path) -> io::Result<(Vec<SocketAddr>, Vec<SocketAddr>)> {
    let text = fs::read_to_string(dir.join(PORTS_FILE))?;
    let ports = text.lines().filter_map(|port| port.parse::<u16>().ok());
    let mut quic: Vec<SocketAddr> = ports.map(|port| (Ipv4Addr::LOCALHOST, port).into()).collect();
    let gossip = quic.split_off(quic.len() / 2);
    Ok((quic, gossip))
}
