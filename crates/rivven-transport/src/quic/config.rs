//! TLS and QUIC settings: mutual TLS 1.3 with the cluster's own certificate authority.

use std::{sync::Arc, time::Duration};

use quinn::{IdleTimeout, MtuDiscoveryConfig, TransportConfig, VarInt};
use quinn_proto::HashedConnectionIdGenerator;
use rivven_crypto::Provider;
use rivven_transport_pki::internal::WallClock;
use rivven_transport_rpc::Router;
use rustls::{
    client::{ResolvesClientCert, Resumption, danger::ServerCertVerifier},
    server::NoServerSessionStorage,
};

use super::{
    carrier::Connection,
    congestion::ShortQueue,
    jumbo::MAX_PACKET,
    keys::QuicKeys,
    trust::{JOIN_ALPN, Trust},
};
use crate::{
    identity::IdentityWatch,
    limits::{
        BULK_RATE, CLIENT_PACE, CONNECTION_WINDOW, CROWDED_RTT, INITIAL_RTT, LOSS_AFTER_ROUND_TRIPS,
        MAX_HANDSHAKES, MAX_STREAMS, MAX_WAITING_BYTES, MAX_WAITING_HANDSHAKES, MEMBER_PACE, MIN_BULK_WINDOW,
        Pace, RESET_INTERVAL, SEND_WINDOW, STREAM_WINDOW,
    },
};

/// Application protocol (RFC 7301) of nodes and clients. The same in all protocol versions, which the hello negotiates.
pub(super) const ALPN: &[u8] = b"rivven/0";

/// Application protocol of the HTTP API (RFC 7301).
pub(crate) const HTTP_ALPN: &[u8] = b"http/1.1";

/// Placeholder that TLS requires. Peers are identified by their certificate, not by a host name.
pub(crate) const SERVER_NAME: &str = "node.rivven.internal";

/// Configuration of an endpoint.
pub(super) struct Configs {
    pub(super) endpoint: quinn::EndpointConfig,
    pub(super) server: quinn::ServerConfig,
    pub(super) client: quinn::ClientConfig,
    pub(super) trust: Arc<Trust>,
}

/// Builds the configuration for `identity`. Members may renew their certificates for `renewable_for` after expiry.
/// Fails with an explanation if TLS rejects the identity.
pub(super) fn build(
    identity: IdentityWatch,
    (router, renewable_for, pace): (&Router, Duration, Pace),
    keys: &QuicKeys,
    provider: &Provider,
) -> Result<Configs, String> {
    let connection_ids = keys.connection_ids();
    let mut endpoint = provider.quic_endpoint(&keys.reset());
    endpoint.min_reset_interval(RESET_INTERVAL);
    endpoint.cid_generator(move || Box::new(HashedConnectionIdGenerator::from_key(connection_ids)));
    // Only members send larger packets, and only to members. The buffer for reads grows with this size.
    if identity.current().name().subject.is_member() {
        endpoint
            .max_udp_payload_size(MAX_PACKET)
            .map_err(|error| error.to_string())?;
    }
    let trust =
        Trust::new(identity, router.clone(), renewable_for, provider).map_err(|error| error.to_string())?;
    let server = server_tls(&trust, provider).map_err(|error| error.to_string())?;
    let mut server = provider
        .quic_server(server, &keys.token())
        .map_err(|error| error.to_string())?;
    // The shorter timeout of both ends applies, so the dialling one chooses. It also keeps the connection alive.
    server
        .transport_config(Arc::new(transport(MAX_STREAMS, CLIENT_PACE.idle_timeout)))
        .migration(false)
        .max_incoming(MAX_WAITING_HANDSHAKES + MAX_HANDSHAKES)
        .incoming_buffer_size(MAX_WAITING_BYTES);
    let certificate: Arc<dyn ResolvesClientCert> = Arc::clone(&trust) as _;
    let client = client_config(Arc::clone(&trust) as _, Some(certificate), provider, (ALPN, pace))?;
    Ok(Configs {
        endpoint,
        server,
        client,
        trust,
    })
}

/// `server` for a handshake among many others, whose packets are repeated later.
pub(super) fn crowded_server(server: &quinn::ServerConfig) -> Arc<quinn::ServerConfig> {
    let mut transport = transport(MAX_STREAMS, CLIENT_PACE.idle_timeout);
    transport.initial_rtt(CROWDED_RTT);
    let mut server = server.clone();
    server.transport_config(Arc::new(transport));
    Arc::new(server)
}

/// `client` for a handshake after the loss of a node with this `queue`. The longer the queue, the later packets are
/// repeated.
pub(super) fn crowded_client(client: &quinn::ClientConfig, queue: Duration) -> quinn::ClientConfig {
    let mut transport = dialling_transport(CLIENT_PACE);
    transport.initial_rtt((queue / 8).clamp(INITIAL_RTT, CROWDED_RTT));
    let mut client = client.clone();
    client.transport_config(Arc::new(transport));
    client
}

/// `client` for a member whose route may carry packets of this size.
pub(super) fn jumbo_client(client: &quinn::ClientConfig, largest_packet: u16) -> quinn::ClientConfig {
    let mut discovery = MtuDiscoveryConfig::default();
    discovery.upper_bound(largest_packet);
    let mut transport = dialling_transport(MEMBER_PACE);
    transport.mtu_discovery_config(Some(discovery));
    let mut client = client.clone();
    client.transport_config(Arc::new(transport));
    client
}

/// Limits the unacknowledged data on a bulk connection to what its path holds at [`BULK_RATE`], so that the packets of
/// other connections do not queue behind it. `connection` has carried nothing but hellos.
pub(super) fn bound_bulk(connection: &Connection) {
    let Some(connection) = connection.as_quic() else {
        return;
    };
    let window = connection.rtt().as_secs_f64() * BULK_RATE;
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "positive, and saturates"
    )]
    connection.set_send_window((window as u64).clamp(MIN_BULK_WINDOW, SEND_WINDOW));
}

/// Settings of a connection on which the peer may open `streams` streams.
fn transport(streams: u32, idle_timeout: Duration) -> TransportConfig {
    let idle_ms = u32::try_from(idle_timeout.as_millis()).unwrap_or(u32::MAX);
    let mut config = TransportConfig::default();
    config
        .max_idle_timeout(Some(IdleTimeout::from(VarInt::from_u32(idle_ms))))
        .initial_rtt(INITIAL_RTT)
        .congestion_controller_factory(Arc::new(ShortQueue))
        .packet_threshold(u32::MAX)
        .time_threshold(LOSS_AFTER_ROUND_TRIPS)
        .max_concurrent_bidi_streams(VarInt::from_u32(streams))
        .max_concurrent_uni_streams(VarInt::from_u32(0))
        .datagram_receive_buffer_size(None)
        .stream_receive_window(VarInt::from_u32(STREAM_WINDOW))
        .receive_window(VarInt::from_u32(CONNECTION_WINDOW))
        .send_window(SEND_WINDOW);
    config
}

pub(super) fn server_tls(
    trust: &Arc<Trust>,
    provider: &Provider,
) -> Result<rustls::ServerConfig, rustls::Error> {
    let mut config =
        rustls::ServerConfig::builder_with_details(Arc::clone(provider.tls()), Arc::new(WallClock))
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .with_client_cert_verifier(Arc::clone(trust) as _)
            .with_cert_resolver(Arc::clone(trust) as _);
    config.alpn_protocols = vec![ALPN.to_vec(), JOIN_ALPN.to_vec()];
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    config.max_early_data_size = 0;
    Ok(config)
}

/// Client configuration for `protocol`. `verifier` checks the server.
pub(super) fn client_config(
    verifier: Arc<dyn ServerCertVerifier>,
    certificate: Option<Arc<dyn ResolvesClientCert>>,
    provider: &Provider,
    (protocol, pace): (&[u8], Pace),
) -> Result<quinn::ClientConfig, String> {
    let config = client_tls(verifier, certificate, provider, protocol).map_err(|error| error.to_string())?;
    let mut client = provider.quic_client(config).map_err(|error| error.to_string())?;
    client.transport_config(Arc::new(dialling_transport(pace)));
    Ok(client)
}

fn dialling_transport(pace: Pace) -> TransportConfig {
    let mut transport = transport(0, pace.idle_timeout);
    transport.keep_alive_interval(Some(pace.keep_alive));
    transport
}

pub(crate) fn client_tls(
    verifier: Arc<dyn ServerCertVerifier>,
    certificate: Option<Arc<dyn ResolvesClientCert>>,
    provider: &Provider,
    protocol: &[u8],
) -> Result<rustls::ClientConfig, rustls::Error> {
    let builder = rustls::ClientConfig::builder_with_details(Arc::clone(provider.tls()), Arc::new(WallClock))
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(verifier);
    let mut config = match certificate {
        Some(certificate) => builder.with_client_cert_resolver(certificate),
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![protocol.to_vec()];
    config.resumption = Resumption::disabled();
    config.enable_early_data = false;
    config.enable_sni = false;
    Ok(config)
}
