//! Client that begins a QUIC handshake and never finishes it, for tests of limits.

use std::{
    io,
    net::{SocketAddr, UdpSocket},
    sync::Arc,
};

use bytes::BytesMut;
use quinn_proto::{DatagramEvent, Endpoint};
use rivven_crypto::Provider;
use rustls::RootCertStore;
use tokio::time::Instant;

use super::config::{ALPN, SERVER_NAME};

/// First byte of a Retry packet, without its unused bits (RFC 9000, section 17.2.5).
const RETRY: u8 = 0xf0;

/// Longest packet.
const MAX_PACKET: usize = 2048;

/// Sends the first flight of a handshake to the node at `to`, proves the address of `socket` if the node asks for that,
/// and leaves the handshake there.
///
/// # Errors
/// The node does not answer within the read timeout of `socket`.
pub fn begin_handshake(socket: &UdpSocket, to: SocketAddr) -> io::Result<()> {
    let provider = Provider::default();
    let now = Instant::now().into_std();
    let mut config = rustls::ClientConfig::builder_with_provider(Arc::clone(provider.tls()))
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(io::Error::other)?
        .with_root_certificates(RootCertStore::empty())
        .with_no_client_auth();
    config.alpn_protocols = vec![ALPN.to_vec()];
    let config = provider.quic_client(config).map_err(io::Error::other)?;
    let mut endpoint = Endpoint::new(Arc::new(provider.quic_endpoint(&[7; 32])), None, false, None);
    let (_, mut connection) = endpoint
        .connect(now, config, to, SERVER_NAME)
        .map_err(io::Error::other)?;
    loop {
        let mut packet = Vec::new();
        while let Some(transmit) = connection.poll_transmit(now, 1, &mut packet) {
            socket.send_to(packet.get(..transmit.size).unwrap_or_default(), to)?;
            packet.clear();
        }
        let mut answer = BytesMut::zeroed(MAX_PACKET);
        let (len, _) = socket.recv_from(&mut answer)?;
        answer.truncate(len);
        if answer.first().is_none_or(|first| first & RETRY != RETRY) {
            return Ok(());
        }
        let event = endpoint.handle(now, to, None, None, answer, &mut packet);
        let Some(DatagramEvent::ConnectionEvent(_, event)) = event else {
            return Ok(());
        };
        connection.handle_event(event);
    }
}
