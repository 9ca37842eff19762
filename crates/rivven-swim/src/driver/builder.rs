//! [`SwimBuilder`]: settings and start of a [`SwimNode`].

use std::{
    hash::{BuildHasher, RandomState},
    net::{Ipv4Addr, SocketAddr},
    path::PathBuf,
    sync::{Arc, Mutex},
    vec::Vec,
};

use rivven_crypto::random_bytes;
use rivven_transport_rpc::{LocalIdentity, MemorySocket, Router, TaskGroup, Transport};
use rivven_transport_seal::datagram::GossipKeys;
use rivven_types::{BootEpoch, ClusterId, InstanceId, PeerAddr};
use tokio::{
    sync::{Notify, broadcast, watch},
    time::Instant,
};

use super::{
    EVENT_BUFFER, Inner, StartError, SwimNode,
    envelope::Envelope,
    peers, resolve,
    run::{Publishers, Runner},
    shared::{Answers, Shared},
    socket::Socket,
    streams::{self, Streams},
    user_key::KeySources,
};
use crate::{Identity, SENT_DATAGRAM_LEN, Settings, Swim, SwimConfig, Time};

/// Cluster of all members that [`SwimNode::new`] starts. Their keys tell their clusters apart.
const UNNAMED_CLUSTER: ClusterId = ClusterId::from_bytes(*b"rivven-swim-new.");

impl SwimNode {
    /// Starts a member with a random identity, which hears only members that have its key.
    ///
    /// | The key is | If |
    /// |---|---|
    /// | the 64 hexadecimal digits in `RIVVEN_GOSSIP_KEY` | that variable is set |
    /// | in the file that `RIVVEN_GOSSIP_KEY_FILE` names | that variable is set |
    /// | in `~/.config/rivven/gossip.key` | that file exists or can be created |
    /// | known to this process alone | none of these applies |
    ///
    /// A missing file is created with a random key. Members on several hosts need copies of one key. Returns when the port
    /// is bound; known peers are contacted in the background, however long that takes.
    ///
    /// # Errors
    /// [`StartError`]; nothing keeps running.
    pub async fn new(config: SwimConfig) -> Result<Self, StartError> {
        let identity = LocalIdentity {
            cluster: UNNAMED_CLUSTER,
            node: u64::from_be_bytes(random_bytes()?),
            instance: InstanceId::from_random(random_bytes()?),
            boot_epoch: BootEpoch(1),
        };
        let key = KeySources::of_process().key()?;
        Self::builder(config).identity(identity).key(key).start().await
    }

    /// Creates a builder for a member with further settings.
    pub const fn builder(config: SwimConfig) -> SwimBuilder {
        SwimBuilder::new(config)
    }
}

/// Settings of a [`SwimNode`]. Created by [`SwimNode::builder`].
#[derive(Debug)]
#[must_use = "a builder does nothing until `start`"]
pub struct SwimBuilder {
    config: SwimConfig,
    identity: Option<LocalIdentity>,
    keys: Option<GossipKeys>,
    counts_starts: bool,
    insecure: bool,
    advertise: Option<PeerAddr>,
    meta: Vec<u8>,
    seed: Option<u64>,
    streams: Option<(Transport, Router)>,
    peers_file: Option<PathBuf>,
    simulated: Option<(MemorySocket, TaskGroup)>,
}

impl SwimBuilder {
    pub(super) const fn new(config: SwimConfig) -> Self {
        Self {
            config,
            identity: None,
            keys: None,
            counts_starts: true,
            insecure: false,
            advertise: None,
            meta: Vec::new(),
            seed: None,
            streams: None,
            peers_file: None,
            simulated: None,
        }
    }

    /// Sets the identity. Default: a random node id and instance id, only with [`Self::insecure`].
    pub fn identity(mut self, identity: LocalIdentity) -> Self {
        self.identity = Some(identity);
        self
    }

    /// Sets the cluster's keys, which seal every datagram: one [`GossipKey`] for the lifetime of the member, or
    /// [`GossipKeys`] that can be replaced while it runs.
    ///
    /// A member without keys sends nothing until they are set. Datagrams that no key opens are reported through
    /// [`GossipKeys::missing`].
    ///
    /// [`GossipKey`]: crate::GossipKey
    pub fn key(mut self, keys: impl Into<GossipKeys>) -> Self {
        self.keys = Some(keys.into());
        self
    }

    /// States that the boot epoch may not increase with every start. Each sealed datagram then carries 16 random bytes
    /// of this start, so that no two starts share a nonce.
    ///
    /// Other members still treat two starts with the same boot epoch as one. A boot epoch stored on disk is therefore
    /// better.
    pub const fn without_boot_epoch(mut self) -> Self {
        self.counts_starts = false;
        self
    }

    /// Permits unsealed datagrams, from anyone, if no key is given.
    pub const fn insecure(mut self) -> Self {
        self.insecure = true;
        self
    }

    /// Sets the address that others are told. Names are resolved repeatedly; port 0 stands for the bound port.
    ///
    /// Default: the bound address; if that is unspecified, the address that peers observe.
    pub fn advertise(mut self, addr: PeerAddr) -> Self {
        self.advertise = Some(addr);
        self
    }

    /// Sets the metadata that others see in [`MemberView::meta`](crate::MemberView::meta), at most
    /// [`MAX_META_LEN`](crate::MAX_META_LEN) bytes.
    pub fn meta(mut self, meta: Vec<u8>) -> Self {
        self.meta = meta;
        self
    }

    /// Enables streams over `transport`, for probes when datagrams fail and for long views; `router` answers the
    /// requests of other members. Enable this on all members or on none: requests to a member without streams fail.
    ///
    /// Streams are used only for members whose address the transport knows.
    pub fn streams(mut self, transport: Transport, router: Router) -> Self {
        self.streams = Some((transport, router));
        self
    }

    /// Stores the addresses of live members in a file, and contacts them at the next start, in addition to the known
    /// peers.
    ///
    /// If all members restart at once, they find each other even if the configured peers are gone or have moved. The
    /// file is optional: if it is missing or damaged, the member starts without it.
    pub fn peers_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.peers_file = Some(path.into());
        self
    }

    /// Uses a socket of a simulated network in place of UDP, and runs all tasks in this group. For simulation.
    pub fn simulated(mut self, socket: MemorySocket, tasks: TaskGroup) -> Self {
        self.simulated = Some((socket, tasks));
        self
    }

    /// Sets the random seed, for simulations. Default: taken from the operating system.
    pub const fn seed(mut self, seed: u64) -> Self {
        self.seed = Some(seed);
        self
    }

    /// Binds the port and starts the member. Does not wait for any peer.
    ///
    /// # Errors
    /// [`StartError`]; nothing keeps running.
    pub async fn start(mut self) -> Result<SwimNode, StartError> {
        // Validate the settings before opening anything.
        Settings::new(&self.config, SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)))?;
        let entropy = RandomState::new();
        let seed = self.seed.unwrap_or_else(|| entropy.hash_one("choices"));
        let (identity, envelope) = self.envelope(&entropy)?;
        let (socket, tasks) = match self.simulated.take() {
            Some((socket, tasks)) => (Socket::Memory(socket), tasks),
            None => (Socket::bind(&self.config.bind_addr).await?, TaskGroup::current()),
        };
        let tasks = match &self.streams {
            Some((_, router)) => tasks.supervised_by(&router.lifecycle()),
            None => tasks,
        };
        let local_addr = socket.local_addr();
        let mut settings =
            Settings::new(&self.config, local_addr)?.max_datagram(SENT_DATAGRAM_LEN - envelope.overhead())?;
        if self.streams.is_some() {
            settings = settings.with_streams();
        }
        let advertise = self.advertise.take().filter(|addr| !addr.is_unspecified());
        if let Some(addr) = advertise.as_ref().and_then(PeerAddr::as_socket_addr) {
            settings = settings.advertised(resolve::with_port(addr, local_addr.port()));
        }
        let origin = Instant::now();
        let swim = Swim::new(settings, identity, &self.meta, Time::ZERO, seed)?;
        Ok(self.run(swim, origin, (socket, tasks), envelope, advertise))
    }

    /// Identity of this member, and the envelope of its datagrams.
    fn envelope(&mut self, entropy: &RandomState) -> Result<(Identity, Envelope), StartError> {
        match (self.identity.take(), self.keys.take()) {
            (Some(local), Some(keys)) => {
                let envelope = Envelope::sealed(keys, &local, !self.counts_starts)?;
                Ok((identity_of(&local), envelope))
            }
            (None, Some(_)) => Err(StartError::NoIdentity),
            (_, None) if !self.insecure => Err(StartError::NoKey),
            (local, None) => {
                let identity = local.map_or_else(|| random_identity(entropy), |local| identity_of(&local));
                Ok((identity, Envelope::Plain(identity)))
            }
        }
    }

    /// Starts the tasks of the member.
    fn run(
        self,
        swim: Swim,
        origin: Instant,
        (socket, tasks): (Socket, TaskGroup),
        envelope: Envelope,
        advertise: Option<PeerAddr>,
    ) -> SwimNode {
        let remembered = self.peers_file.as_deref().map(peers::load).unwrap_or_default();
        let publishers = Publishers {
            events: broadcast::channel(EVENT_BUFFER).0,
            messages: broadcast::channel(EVENT_BUFFER).0,
        };
        let shared = Arc::new(Shared {
            swim: Mutex::new(swim),
            origin,
            commanded: Notify::new(),
            answers: Answers::default(),
            events: publishers.events.downgrade(),
            messages: publishers.messages.downgrade(),
            left: watch::channel(false).0,
            dropped: Mutex::default(),
        });
        let local_addr = socket.local_addr();
        let streams = self.streams.map(|(transport, router)| {
            streams::serve(&router, &shared);
            Streams::new(transport)
        });
        let mut runner = Runner::new(Arc::clone(&shared), socket, envelope, publishers);
        runner.enable_tasks(tasks.clone(), streams);
        tasks.spawn_loop("gossip", runner.run());
        let known = resolve::KnownAddrs {
            peers: self.config.known_peers,
            remembered,
            advertise,
        };
        resolve::start(&tasks, &shared, known, local_addr.port());
        if let Some(path) = self.peers_file {
            peers::keep(&tasks, Arc::clone(&shared), path);
        }
        SwimNode {
            inner: Arc::new(Inner {
                shared,
                tasks,
                local_addr,
            }),
        }
    }
}

pub(super) const fn identity_of(local: &LocalIdentity) -> Identity {
    Identity {
        node: local.node,
        instance: local.instance,
        boot_epoch: local.boot_epoch,
    }
}

/// Random identity for a member without a configured one.
///
/// The standard library seeds its hasher from the operating system, which is random enough to avoid collisions. The
/// identity is no secret.
fn random_identity(entropy: &RandomState) -> Identity {
    let [high, low] = ["high", "low"].map(|half| entropy.hash_one(half).to_be_bytes());
    let mut instance = [0; 16];
    for (to, from) in instance.iter_mut().zip(high.into_iter().chain(low)) {
        *to = from;
    }
    Identity {
        node: entropy.hash_one("node"),
        instance: InstanceId::from_random(instance),
        boot_epoch: BootEpoch(1),
    }
}
