//! Fuzz targets, with their valid input and the properties that must hold for any other input.
//!
//! `xtask/libfuzzer` compiles this module too, so it must import nothing else of `xtask`.

use std::{net::SocketAddr, time::Duration};

use anyhow::{Context as _, Result};
use bytes::Bytes;
use rivven_cluster::{ClusterConfig, configuration::Sections};
use rivven_swim::{Identity, Settings, StreamEvent, Swim, SwimConfig, Time, Transmit};
use rivven_transport::{BootEpoch, CallCtx, Caller, InstanceId, MemoryNetwork, PeerIdentity, Router};
use tokio::runtime::Runtime;

use self::{identity::local, interface::Target, recording::raft_bodies};

mod files;
mod golden;
mod gossip;
mod identity;
pub(crate) mod interface;
mod node;
mod programs;
mod recording;
mod records;
mod replicated;
mod user_files;
mod wire;

/// Name of a target on the command line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum TargetName {
    /// Sealed datagrams during key rotation: a modified datagram must not open.
    Datagram,
    /// Payloads of the membership protocol, from an authenticated but malicious member.
    Swim,
    /// Bodies of Raft calls, up to the point at which the node would process them.
    Raft,
    /// The configuration file, with a section of a program.
    Config,
    /// Frames of calls on a stream.
    Frames,
    /// First messages of a connection.
    Hello,
    /// Messages of the control stream.
    Words,
    /// Join tokens, and certificate requests.
    Joining,
    /// Calls of the transport itself: certificate renewal, and joining.
    Issuing,
    /// Keyring of gossip as text, as on disk and between nodes.
    Ring,
    /// Frames of a bulk transfer.
    Transfer,
    /// Calls of a client to a running node: keys, records, groups and states.
    ClientCalls,
    /// HTTP requests with a client's token, to a running node.
    Http,
    /// Commands in the cluster's log, which are applied and then saved in a snapshot.
    Commands,
    /// Content of a snapshot of the cluster, as on disk, between nodes and in a backup.
    Snapshot,
    /// A batch of records, as on disk, between nodes and in a backup.
    Batch,
    /// Files of the cluster in a data directory: identity, founding, log, journal and snapshot.
    RaftFiles,
    /// Files of the states in a data directory.
    StateFiles,
    /// Files of a store of records.
    RecordFiles,
    /// The file of a backup of keys and states.
    KeyBackup,
    /// A directory with backups of records: manifests and batches.
    RecordBackup,
    /// A backup of records as a stream.
    RecordStream,
    /// Certificates and private keys.
    Certificates,
    /// Input of `kv import`: exports of this program, of etcd and of Consul.
    Import,
    /// The body of a typed call, and the headers of calls to owners and entities.
    CallBody,
    /// The stored JSON of a typed key: an update must keep its unknown fields.
    TypedValue,
    /// The stored state of an entity, and the receipts of its calls.
    EntityData,
}

impl TargetName {
    pub(crate) fn start(self) -> Result<Box<dyn Target>> {
        Ok(match self {
            Self::Datagram => Box::new(gossip::Datagram::new()?),
            Self::Swim => Box::new(SwimPayload::new()?),
            Self::Raft => Box::new(RaftBody::new()?),
            Self::Config => Box::new(Config),
            Self::Frames => Box::new(wire::Frames),
            Self::Hello => Box::new(wire::Hello),
            Self::Words => Box::new(wire::Words),
            Self::Joining => Box::new(wire::Joining::new()?),
            Self::Issuing => Box::new(wire::Issuing::new()?),
            Self::Ring => Box::new(gossip::Ring::new()),
            Self::Transfer => Box::new(wire::Transfer),
            Self::ClientCalls => Box::new(node::ClientCalls::new()?),
            Self::Http => Box::new(node::Http::new()?),
            Self::Commands => Box::new(replicated::Commands::new()?),
            Self::Snapshot => Box::new(replicated::Snapshot::new()?),
            Self::Batch => Box::new(records::OneBatch),
            Self::RaftFiles => Box::new(files::Files::of_raft()?),
            Self::StateFiles => Box::new(files::Files::of_states()?),
            Self::RecordFiles => Box::new(files::Files::of_records()?),
            Self::KeyBackup => Box::new(files::Files::of_key_backup()?),
            Self::RecordBackup => Box::new(files::Files::of_record_backup()?),
            Self::RecordStream => Box::new(records::Stream),
            Self::Certificates => Box::new(user_files::Certificates::new()?),
            Self::Import => Box::new(user_files::Import),
            Self::CallBody => Box::new(programs::CallBody),
            Self::TypedValue => Box::new(programs::TypedValue),
            Self::EntityData => Box::new(programs::EntityData),
        })
    }
}

struct SwimPayload {
    swim: Swim,
    now: u64,
    out: Vec<u8>,
}

/// Golden vectors of the format, one for each kind of payload.
const SWIM_GOLDEN: [&str; 13] = [
    "00010b0001ac020102030405060708",
    "00021100010102030405060708010a0000018a3e01",
    "0003070001ac020001c801",
    "0004010005",
    "0005010005",
    "00060300050103",
    "000709000500010a0000018a3e",
    "00090c00ac020808080808080808c801",
    "000a0f00ac020808080808080808c801026869",
    "00102500ac020909090909090909090909090909090902010101010a0000018a3e0002010201026869",
    "00102c00ac020909090909090909090909090909090902010101010a0000018a3e0002010202ac020808080808080808",
    "00102d00ac02090909090909090909090909090909090201020002fefefefefefefefefefefefefefefefe8a3eac020000",
    "00110700ac020207026869",
];

impl SwimPayload {
    fn new() -> Result<Self> {
        let bound = SocketAddr::from(([10, 0, 0, 1], 7946));
        let config = SwimConfig {
            bind_addr: bound.into(),
            known_peers: Vec::new(),
            protocol_period_ms: 200,
            suspect_timeout_ms: 1_000,
        };
        let identity = Identity {
            node: 300,
            instance: InstanceId::from_bytes([3; 16]),
            boot_epoch: BootEpoch(1),
        };
        let settings = Settings::new(&config, bound)?.with_streams();
        Ok(Self {
            swim: Swim::new(settings, identity, b"meta", Time::ZERO, 1)?,
            now: 0,
            out: Vec::new(),
        })
    }
}

impl Target for SwimPayload {
    fn corpus(&self) -> Vec<Vec<u8>> {
        let bytes = |hex: &str| {
            let pairs = (0..hex.len()).step_by(2).filter_map(|at| hex.get(at..at + 2));
            pairs
                .filter_map(|pair| u8::from_str_radix(pair, 16).ok())
                .collect()
        };
        SWIM_GOLDEN.map(bytes).to_vec()
    }

    fn feed(&mut self, input: &[u8]) -> bool {
        self.now += 1_000;
        let now = Time::from_micros(self.now);
        let sender = Identity {
            node: 2,
            instance: InstanceId::from_bytes([9; 16]),
            boot_epoch: BootEpoch(2),
        };
        let from = SocketAddr::from(([10, 0, 0, 2], 7946));
        self.swim.handle_datagram(now, from, sender, input);
        let id = 1;
        let body = input;
        self.swim
            .handle_stream(now, StreamEvent::Request { id, sender, body });
        self.swim
            .handle_stream(now, StreamEvent::Response { id, sender, body });
        if self.swim.poll_timeout().is_some_and(|due| due <= now) {
            self.swim.handle_timeout(now);
        }
        let mut short = true;
        let mut answers = 0;
        while let Some(transmit) = self.swim.poll_transmit(&mut self.out) {
            let limit = match transmit {
                Transmit::Request { .. } | Transmit::Response { .. } => rivven_swim::MAX_STREAM_LEN,
                _ => rivven_swim::MAX_DATAGRAM_LEN,
            };
            short &= self.out.len() <= limit;
            answers += usize::from(transmit == Transmit::Response { id: 1 });
        }
        // A request on a stream gets exactly one answer, whatever its contents.
        short &= answers == 1;
        while self.swim.poll_event().is_some() {}
        short
    }
}

/// Router of a stopped Raft node: bodies are decoded, but not processed.
struct RaftBody {
    runtime: Runtime,
    router: Router,
    recorded: Vec<Vec<u8>>,
}

impl RaftBody {
    fn new() -> Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let router = Router::new();
        let served = router.clone();
        runtime.block_on(async move {
            let transport = MemoryNetwork::new().join(local(1), served.clone())?;
            let config = rivven_raft::RaftConfig {
                node_id: 1,
                peers: vec![2, 3],
                election_timeout_ms: 1_000..2_000,
                heartbeat_interval_ms: 100,
            };
            let node = rivven_raft::RaftNode::builder(config)
                .transport(transport, served)
                .state_machine(rivven_raft::keys::KvStore::new())
                .start()
                .await?;
            drop(node);
            anyhow::Ok(())
        })?;
        router
            .spec(0x0100)
            .context("the Raft node has registered nothing")?;
        let recorded = runtime.block_on(raft_bodies(local))?;
        Ok(Self {
            runtime,
            router,
            recorded,
        })
    }
}

impl Target for RaftBody {
    fn corpus(&self) -> Vec<Vec<u8>> {
        // The first byte of an input selects the method.
        self.recorded.clone()
    }

    fn feed(&mut self, input: &[u8]) -> bool {
        let Some((method, body)) = input.split_first() else {
            return true;
        };
        let caller = Caller {
            peer: PeerIdentity {
                node: 2,
                instance: InstanceId::from_bytes([9; 16]),
                boot_epoch: BootEpoch(2),
            },
            role: Some(rivven_transport::identity::Role::Node),
            rights: rivven_transport::identity::Rights::MEMBER,
            deadline: CallCtx::timeout(Duration::from_secs(1)).deadline,
            trace: None,
        };
        let method = 0x0100 | u16::from(*method & 0x1f);
        let body = Bytes::copy_from_slice(body);
        let answer = self.runtime.block_on(self.router.dispatch(caller, method, body));
        // The stopped node can only answer with an error.
        answer.is_err()
    }
}

struct Config;

impl Target for Config {
    fn corpus(&self) -> Vec<Vec<u8>> {
        let whole = include_str!("../../../../../tests/promises/config.yaml");
        let with_section = "cluster:\n  node_id: 1\nshop:\n  ports: [80, 443]\n  database: {url: x}\n";
        vec![whole.into(), with_section.into()]
    }

    fn feed(&mut self, input: &[u8]) -> bool {
        if let Ok(text) = std::str::from_utf8(input) {
            // The parser must return, with or without an error.
            let _ = ClusterConfig::from_yaml_str(text, "fuzz").map(|config| config.validate());
            let sections = Sections::split(text, "fuzz", &mut ClusterConfig::new(1));
            let _ = sections.map(|mut sections| sections.read::<serde_json::Value>("shop"));
        }
        true
    }
}
