//! Use of stolen keys without the program: a thief speaks the protocols of the members.

use std::{fs, net::SocketAddr, sync::Arc, time::Duration};

use anyhow::Context as _;
use rivven_admin::internal::ops;
use rivven_cluster::{
    BootEpoch, ClusterConfig, NodeId, PeerAddr, SwimConfig, SwimNode, identity::NodeIdentity,
    membership::InstanceId,
};
use rivven_transport::{
    CallCtx, LocalIdentity, QuicTransport,
    datagram::{GossipKeys, KeyRing},
    methods,
};

use super::Fixture;
use crate::support::{LIMIT, until};

/// Node that a thief asks.
pub(super) const ASKED: NodeId = 2;

/// Member whose name a thief uses without its key.
pub(super) const OTHER: NodeId = 3;

/// Vote (term, candidate, whether it leads), last log entry, and whether leadership is transferred.
type PreVoteRequest = ((u64, NodeId, bool), Option<(u64, u64)>, bool);

methods! {
    /// Call with which a node prepares an election, see `docs/formats/raft.md`. The answer is not read.
    PreVote = 0x0101, "raft.pre-vote", Control, 64 << 10 => 64 << 10, PreVoteRequest => ();
}

/// Thief with the certificate of a member.
pub(super) struct Thief {
    key: NodeIdentity,
    local: LocalIdentity,
    /// Address of the asked node.
    asked: PeerAddr,
}

impl Thief {
    /// Continues with another key and an empty data directory.
    pub(super) fn replace_key(&mut self, key: NodeIdentity) {
        self.key = key;
        self.local.instance = InstanceId::from_random([4; 16]);
    }

    /// Asks a node for its vote in the name of `candidate`. Returns the code of the refusal.
    pub(super) async fn ask_for_vote(&self, candidate: NodeId) -> Option<String> {
        let transport = QuicTransport::builder(self.key.clone(), self.local.clone());
        let transport = transport.start().unwrap();
        let ctx = CallCtx::timeout(LIMIT);
        let asked = async {
            // Reports a refused connection at once, while a call waits for a better one.
            transport.discover(self.asked.clone(), ctx).await?;
            let request = ((0, candidate, false), None, false);
            transport.call::<PreVote>(ASKED, &request, ctx).await
        };
        let answer = asked.await;
        transport.shutdown(Duration::ZERO).await;
        answer.err().map(|error| error.code().to_owned())
    }
}

impl Fixture {
    /// Uses a stolen or forged certificate of a member.
    pub(super) async fn impersonate(&self, key: NodeIdentity) -> Thief {
        let asked = ClusterConfig::from_yaml_file(&self.node(ASKED).spec().config).unwrap();
        Thief {
            local: self.identity_of(key.node()).await,
            key,
            asked: asked.bind_address.into(),
        }
    }

    /// Identity of a member, as all who read gossip know it.
    pub(super) async fn identity_of(&self, id: NodeId) -> LocalIdentity {
        let mut client = self.node(ASKED).client();
        let status = client.send(ops::Status).await.unwrap();
        let members = client.send(ops::Members::default()).await.unwrap().members;
        let member = members.iter().find(|member| member.node_id == id).unwrap();
        LocalIdentity {
            cluster: status.cluster_id.parse().unwrap(),
            node: id,
            instance: member.instance_id.parse().unwrap(),
            boot_epoch: BootEpoch(member.boot_epoch),
        }
    }

    /// Takes part in gossip with the identity `local` and stolen keys.
    async fn gossip_as(&self, local: LocalIdentity, keys: GossipKeys) -> SwimNode {
        let asked = ClusterConfig::from_yaml_file(&self.node(ASKED).spec().config).unwrap();
        let config = SwimConfig {
            bind_addr: "127.0.0.1:0".parse().unwrap(),
            known_peers: vec![SocketAddr::new(asked.bind_address.ip(), asked.gossip.bind_port).into()],
            protocol_period_ms: 200,
            suspect_timeout_ms: 800,
        };
        SwimNode::builder(config)
            .identity(local)
            .key(keys)
            // Keys of its own, so that its datagrams are no replays of those of the member.
            .without_boot_epoch()
            .start()
            .await
            .unwrap()
    }

    /// Waits until the thief has read about all members.
    pub(super) async fn until_known_to(&self, thief: &SwimNode) {
        until("the thief knows the members", async || {
            let is_known = |id| thief.member(id).is_some();
            anyhow::ensure!(
                self.harness.ids().into_iter().all(is_known),
                "{:?}",
                thief.members()
            );
            Ok(())
        })
        .await;
    }

    /// Gossip keys that a member uses.
    pub(super) fn gossip_keys(&self) -> GossipKeys {
        let file = self.node(ASKED).spec().data_dir.join("gossip.keys");
        let ring = KeyRing::from_text(&fs::read_to_string(file).unwrap()).unwrap();
        let keys = GossipKeys::empty();
        keys.set(Arc::new(ring));
        keys
    }

    /// Takes part in gossip as a member that does not exist.
    pub(super) async fn gossip_as_stranger(&self, keys: GossipKeys) -> SwimNode {
        let stranger = LocalIdentity {
            node: 99,
            instance: InstanceId::from_random([9; 16]),
            ..self.identity_of(ASKED).await
        };
        self.gossip_as(stranger, keys).await
    }

    /// Whether the members answer a thief with datagrams that the `stolen` keys do not open.
    pub(super) async fn is_gossip_unreadable(&self, stolen: &GossipKeys) -> bool {
        let thief = self.gossip_as_stranger(stolen.clone()).await;
        until("the thief is answered", async || {
            anyhow::ensure!(!thief.dropped().is_empty() || thief.members().len() > 1);
            Ok(())
        })
        .await;
        thief.members().len() == 1
    }

    /// Tells the members in the name of another one that it leaves, and waits until that has contradicted.
    pub(super) async fn forge_departure(&self) {
        let mut client = self.node(ASKED).client();
        let mut incarnation = async || {
            let members = client.send(ops::Members::default()).await?.members;
            let member = members.into_iter().find(|member| member.node_id == OTHER);
            let member = member.filter(|member| member.state == "alive");
            member.map(|member| member.incarnation).context("it is not alive")
        };
        let before = incarnation().await.unwrap();
        let thief = self
            .gossip_as(self.identity_of(OTHER).await, self.gossip_keys())
            .await;
        self.until_known_to(&thief).await;
        thief.leave().await;
        thief.shutdown().await;
        until("the member contradicts", async || {
            let now = incarnation().await?;
            anyhow::ensure!(now > before, "{now}");
            Ok(())
        })
        .await;
    }
}
