//! Opens the endpoints through which a starting node reaches the other members: QUIC and gossip.

use std::{io, path::Path, sync::Arc, time::Duration};

use futures_util::{FutureExt as _, future::BoxFuture};
use rivven_cluster_config::validate::CheckedConfig;
use rivven_swim::{SwimBuilder, SwimConfig, SwimNode};
use rivven_transport::{
    LocalIdentity, QuicKeys, QuicKeysError, QuicTransport, Router, Transport, gossip_keys::KeyRingStore,
    identity::IdentityWatch,
};
use tokio::sync::watch;

use super::{api_address, peer_check::PeerCheck, ring_meta::RingMeta};
use crate::{
    StartError,
    context::{Context, OpenedParts},
    error::discard_damaged,
    machine::Machine,
    status::Stage,
};

impl OpenedParts {
    /// Opens the ports of the node, or joins the network of its simulated machine, and creates its context.
    ///
    /// # Errors
    /// A port is in use, or a file in `data_dir` cannot be used.
    pub fn connect<'a>(
        self,
        router: &'a Router,
        check: &'a Arc<PeerCheck>,
        keyring: &'a KeyRingStore,
        data_dir: &'a Path,
        stage: watch::Receiver<Stage>,
    ) -> BoxFuture<'a, Result<Context, StartError>> {
        async move {
            let config = &self.config;
            let local = &self.local;
            let served = (router, check);
            let (transport, swim) = match &self.machine {
                Some(machine) => connect_simulated(machine, config, local, served, keyring).await?,
                None => connect_quic(config, (local, &self.identity), served, keyring, data_dir).await?,
            };
            Ok(Context::new(self, transport, swim, router, stage))
        }
        .boxed()
    }
}

/// Opens the QUIC endpoint and starts gossip.
async fn connect_quic(
    config: &CheckedConfig,
    (local, identity): (&LocalIdentity, &IdentityWatch),
    (router, check): (&Router, &Arc<PeerCheck>),
    keyring: &KeyRingStore,
    data_dir: &Path,
) -> Result<(Transport, SwimNode), StartError> {
    let path = data_dir.join("quic.key");
    let keys = match QuicKeys::load_or_create(&path) {
        Err(QuicKeysError::Malformed { .. }) => {
            discard_damaged(&path)?;
            QuicKeys::load_or_create(&path)?
        }
        loaded => loaded?,
    };
    let transport = QuicTransport::builder(identity.clone(), local.clone())
        .keys(keys)
        .bind(config.bind_address)
        .router(router.clone())
        .provider(config.provider.clone())
        .renewable_for(config.renewable_for)
        .max_client_connections(config.max_client_connections)
        .tcp_clients(config.tcp_clients)
        .tolerate_silence(Duration::from_millis(config.election_timeout_ms.start))
        .start()?;
    check.enforce(&transport, router);
    let gossip =
        gossip(config, local, (&transport, router), keyring).peers_file(data_dir.join("gossip.peers"));
    match gossip.start().await {
        Ok(swim) => Ok((transport, swim)),
        Err(error) => {
            transport.shutdown(Duration::ZERO).await;
            Err(error.into())
        }
    }
}

/// Joins the network of a simulated machine, and starts gossip on it.
async fn connect_simulated(
    machine: &Machine,
    config: &CheckedConfig,
    local: &LocalIdentity,
    (router, check): (&Router, &Arc<PeerCheck>),
    keyring: &KeyRingStore,
) -> Result<(Transport, SwimNode), StartError> {
    let network = &machine.network;
    let tasks = &machine.tasks;
    let failed = |source| rivven_swim::StartError::PortInUse {
        addr: config.gossip_bind.into(),
        source,
    };
    let joined = network.join_in(local.clone(), router.clone(), tasks.clone());
    let transport = joined.map_err(|error| failed(io::Error::other(error)))?;
    check.enforce(&transport, router);
    network.bind(config.bind_address.into(), local.node);
    let socket = network
        .bind_datagrams(local.node, config.gossip_bind)
        .map_err(failed)?;
    let gossip = gossip(config, local, (&transport, router), keyring)
        .seed(machine.seed)
        .simulated(socket, tasks.clone());
    Ok((transport.clone(), gossip.start().await?))
}

/// Settings of this node's gossip.
fn gossip(
    config: &CheckedConfig,
    local: &LocalIdentity,
    (transport, router): (&Transport, &Router),
    keyring: &KeyRingStore,
) -> SwimBuilder {
    let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let swim = SwimConfig {
        bind_addr: config.gossip_bind.into(),
        known_peers: config.known_peers.clone(),
        protocol_period_ms: millis(config.protocol_period),
        suspect_timeout_ms: millis(config.suspect_timeout),
    };
    let builder = SwimNode::builder(swim)
        .identity(local.clone())
        .key(keyring.keys())
        .streams(transport.clone(), router.clone())
        .meta(api_address::encode(
            RingMeta::of(config),
            config.api_address.as_ref(),
        ));
    match &config.gossip_advertise {
        Some(addr) => builder.advertise(addr.clone()),
        None => builder,
    }
}
