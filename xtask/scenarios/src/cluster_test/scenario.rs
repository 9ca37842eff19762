//! Names of the scenarios.

use clap::ValueEnum;

use super::{
    addresses, client, clocks,
    context::Context,
    cuts, deploy, disks, fail_over, foreign_nodes, fourth_node,
    hosts::{Capability, DISK_MB},
    idle_strangers, kafka, kill_leader, members, monitoring, nemesis,
    nemesis::{Extra, Spread},
    restart, smoke, upgrade,
};
use crate::drills::kubernetes;

/// Scenario: a fault, and the properties that must hold despite it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Scenario {
    /// form a cluster, write through every node, read through every other, agree on assignments
    Smoke,
    /// SIGKILL the Raft leader under load: writes continue, no acknowledged write is lost
    KillLeader,
    /// processes are killed and hosts vanish: measures the time until 100 and 10,000 partitions have leaders again
    FailOver,
    /// SIGKILL all nodes at once under load and restart them: no acknowledged write is lost
    RestartAll,
    /// SIGTERM one node after the other under load: no write fails after retries
    RollingRestart,
    /// nodes with certificates of another authority or cluster are refused, and both sides log it
    Stranger,
    /// strangers hold all connections and handshakes that a node allows: it answers an operator, and a restarted member
    IdleStrangers,
    /// under load, two nodes join, the leader is removed, and a lost disk is replaced: no acknowledged write is lost
    Members,
    /// all nodes share one name, which resolves late: they found one cluster once the number of founders is set
    OneName,
    /// a node is recovered, and returns with a new address behind the shared name: the old majority stops serving
    RecoveredElsewhere,
    /// nodes listen on one address, while the own name of each host resolves to loopback
    OwnName,
    /// the cluster forms and works with IPv6 only
    Ipv6Only,
    /// the first nameserver never answers: the cluster forms nevertheless
    SilentNameserver,
    /// a client on a host without a node writes and reads through every node; then the leader's host vanishes
    RemoteClient,
    /// a node restarts with a new address and becomes leader: clients of another node reach it
    NewAddress,
    /// two nodes restart with each other's address
    SwappedAddresses,
    /// the network drops packets above 1280 bytes: nodes find each other, and large values arrive
    SmallPackets,
    /// one host loses a tenth of its packets: no node is declared dead, no partition changes its leader, and writes
    /// continue
    PacketLoss,
    /// packets are lost from the leader to one node, then from all nodes to the leader: writes continue
    OneWay,
    /// clocks differ by half an hour without an effect; a node whose clock is hours slow reports it
    WrongClock,
    /// hosts are disconnected until the quorum is lost: no node is ready, no write is acknowledged, and all recover
    QuorumLost,
    /// the leader is suspended under load and continues: no acknowledged write is lost, no read is stale
    Suspended,
    /// all hosts lose power under load: no acknowledged write is lost
    PowerCut,
    /// syncs of the leader's disk fail under load: it stops, others continue, no acknowledged write is lost
    FailedDisk,
    /// a disk is full while its node restarts: the node reports it, and works again once there is space
    FullDisk,
    /// the same as `cargo xtask kubernetes --require`
    Pods,
    /// random faults of nodes, disks and links stay in place: the cluster serves, its verdict is true, all is
    /// linearizable
    Nemesis,
    /// the same with the bank and the ledger of rivven-state, and then a rolling upgrade that changes their command
    States,
    /// the same with records in `rivven-node`: each partition takes some, and none is lost, doubled or skipped by a group
    Records,
    /// `records`, while the clients over TCP go through HAProxy with the shipped file
    Haproxy,
    /// the same while the example `sales` counts the records in a state, with consumers that crash: each counts once
    ExactlyOnce,
    /// the same with the example `carts`, whose callers also ask nodes that are not the owner: no two owners act at once
    Shards,
    /// entities and typed keys through a kill, a pause, a cut, the nemesis, a broken release and a deploy that adds fields:
    /// no call is lost or doubled
    Entities,
    /// an application with calls, a service, a state, a lock, a singleton, a consumer and shards goes through restarts,
    /// drains, an upgrade of its types and a scale-down: nothing fails, is cut or is repeated
    Deploy,
    /// an operator makes two mistakes, and follows the advice of `status`: no data is mixed, destroyed or lost in
    /// silence
    Mistakes,
    /// the same with every kind of wrong directory, restore and clock
    AllMistakes,
    /// disks, memory and descriptors run out, and callers of each service are greedy: keys and locks go on, and the advice
    /// of `status` ends it
    Exhaustion,
    /// fixed faults, with etcd on the same hosts: prints how long each stops keys and partitions, and the verdict
    BesideEtcd,
    /// thin and flapping links, slow disks and starved processes under load: the sick node gives way and is named, and
    /// every second the verdict agrees with the clients
    UnderLoad,
    /// the same faults and load for etcd: prints when it serves again
    EtcdUnderLoad,
    /// kcat and confluent-kafka produce and consume through kills, a cut link, a hung disk and an added node: no
    /// record is lost, doubled or reordered, and no partition has two consumers in a group
    KafkaClients,
    /// Prometheus scrapes nodes with records: the queries of the dashboard give the true figures, and lag, a full disk and
    /// lost nodes fire their alerts until they end
    Monitoring,
    /// a fourth node joins three with topics that differ a thousandfold: a rebalance leaves no node with over 1.1 times
    /// the mean, copies at most 1.2 times what must move, and at most doubles the p99 of appends
    FourthNode,
    /// nodes of the previous release restart one by one with this one, and back, under load: no write fails
    Upgrade,
    /// `nemesis`, while every second node runs the previous release
    MixedNemesis,
    /// like `upgrade`, while clients of both releases produce and consume: no record is lost, doubled or held up
    UpgradeRecords,
    /// two hours on one cluster with the shipped program and every service: the nemesis, deploys, rollbacks to the previous
    /// release, scheduled backups and a restore. All is linearizable, no record is lost, and nothing grows
    Soak,
}

impl Scenario {
    pub(super) fn name(self) -> String {
        let value = self.to_possible_value();
        value.map_or_else(String::new, |value| value.get_name().to_owned())
    }

    pub(super) fn about(self) -> String {
        let value = self.to_possible_value();
        let help = value.as_ref().and_then(|value| value.get_help());
        help.map_or_else(String::new, ToString::to_string)
    }

    /// Returns `false` if the scenario runs only when it is named, because it builds or needs further programs, or
    /// takes long.
    pub(super) const fn runs_by_default(self) -> bool {
        !self.starts_with_previous_release()
            && !matches!(
                self,
                Self::Nemesis
                    | Self::States
                    | Self::Records
                    | Self::Haproxy
                    | Self::ExactlyOnce
                    | Self::Shards
                    | Self::Entities
                    | Self::Deploy
                    | Self::Mistakes
                    | Self::AllMistakes
                    | Self::Exhaustion
                    | Self::BesideEtcd
                    | Self::UnderLoad
                    | Self::EtcdUnderLoad
                    | Self::KafkaClients
                    | Self::FourthNode
                    | Self::Monitoring
                    | Self::Pods
            )
    }

    /// Size of each disk. Long runs write many large values, and etcd preallocates 128 MB.
    pub(super) const fn disk_mb(self) -> u64 {
        match matches!(
            self,
            Self::Nemesis
                | Self::Soak
                | Self::MixedNemesis
                | Self::States
                | Self::Records
                | Self::Haproxy
                | Self::ExactlyOnce
                | Self::Shards
                | Self::Entities
                | Self::BesideEtcd
                | Self::UnderLoad
                | Self::EtcdUnderLoad
                | Self::FourthNode
                | Self::Monitoring
        ) {
            true => 2 * DISK_MB,
            false => DISK_MB,
        }
    }

    /// Whether the nodes start with the program of the previous release.
    pub(super) const fn starts_with_previous_release(self) -> bool {
        matches!(
            self,
            Self::Upgrade | Self::UpgradeRecords | Self::MixedNemesis | Self::Soak
        )
    }

    /// Part of the machine's `capability` that the scenario uses.
    pub(super) const fn uses(self, capability: Capability) -> Capability {
        match self {
            // Its client runs in this process, which reaches no simulated host.
            Self::Deploy => Capability::Loopback,
            _ => capability,
        }
    }

    /// Capability of the machine that the scenario needs.
    pub(super) const fn needs(self) -> Capability {
        use Scenario::{
            FailedDisk, IdleStrangers, KillLeader, Members, Pods, PowerCut, RestartAll, RollingRestart,
            Smoke, Stranger, Suspended, Upgrade,
        };
        if matches!(
            self,
            PowerCut
                | FailedDisk
                | Pods
                | Self::Nemesis
                | Self::MixedNemesis
                | Self::States
                | Self::Records
                | Self::Haproxy
                | Self::ExactlyOnce
                | Self::Shards
                | Self::Entities
                | Self::Mistakes
                | Self::AllMistakes
                | Self::Exhaustion
                | Self::BesideEtcd
                | Self::UnderLoad
                | Self::EtcdUnderLoad
                | Self::KafkaClients
                | Self::UpgradeRecords
                | Self::Soak
        ) {
            Capability::Disks
        } else if matches!(
            self,
            Smoke
                | KillLeader
                | RestartAll
                | RollingRestart
                | Stranger
                | IdleStrangers
                | Members
                | Suspended
                | Upgrade
                | Self::Deploy
        ) {
            Capability::Loopback
        } else {
            Capability::Hosts
        }
    }

    pub(super) async fn run(self, context: &mut Context<'_>) -> anyhow::Result<()> {
        match self {
            Self::Smoke => smoke::run(context).await,
            Self::KillLeader => kill_leader::run(context).await,
            Self::FailOver => fail_over::run(context).await,
            Self::RestartAll => restart::all(context).await,
            Self::RollingRestart => restart::rolling(context).await,
            Self::Stranger => foreign_nodes::run(context).await,
            Self::IdleStrangers => idle_strangers::run(context).await,
            Self::Members => members::run(context).await,
            Self::WrongClock => clocks::run(context).await,
            Self::OneName => addresses::one_name(context).await,
            Self::RecoveredElsewhere => addresses::recovered_elsewhere(context).await,
            Self::OwnName => addresses::own_name(context).await,
            Self::Ipv6Only => addresses::ipv6_only(context).await,
            Self::SilentNameserver => addresses::silent_nameserver(context).await,
            Self::RemoteClient => client::run(context).await,
            Self::NewAddress => addresses::new_address(context).await,
            Self::SwappedAddresses => addresses::swapped(context).await,
            Self::SmallPackets => cuts::small_packets(context).await,
            Self::PacketLoss => cuts::packet_loss(context).await,
            Self::OneWay => cuts::one_way(context).await,
            Self::QuorumLost => cuts::quorum_lost(context).await,
            Self::Suspended => cuts::suspended(context).await,
            Self::PowerCut => disks::power_cut(context).await,
            Self::FailedDisk => disks::failed(context).await,
            Self::FullDisk => disks::full(context).await,
            Self::Pods => kubernetes::main(context.root, &kubernetes::Args::required(context.binary.clone())),
            Self::Nemesis => nemesis::random::run(context, Extra::Nothing).await,
            Self::States => nemesis::random::run(context, Extra::States).await,
            Self::Records => nemesis::random::run(context, Extra::Records).await,
            Self::Haproxy => nemesis::random::run_behind(context, Extra::Records, Spread::ByHaproxy).await,
            Self::ExactlyOnce => nemesis::random::run(context, Extra::CountedRecords).await,
            Self::Shards => nemesis::random::run(context, Extra::Shards).await,
            Self::Entities => nemesis::random::run(context, Extra::Entities).await,
            Self::Deploy => deploy::run(context).await,
            Self::Mistakes => nemesis::mistakes::some(context).await,
            Self::AllMistakes => nemesis::mistakes::all(context).await,
            Self::Exhaustion => nemesis::mistakes::exhaustion(context).await,
            Self::BesideEtcd => nemesis::comparison::run(context).await,
            Self::UnderLoad => nemesis::under_load::run(context).await,
            Self::EtcdUnderLoad => nemesis::under_load::run_etcd(context).await,
            Self::KafkaClients => kafka::run(context).await,
            Self::FourthNode => fourth_node::run(context).await,
            Self::Monitoring => monitoring::run(context).await,
            Self::Upgrade => upgrade::rolling(context).await,
            Self::MixedNemesis => upgrade::mixed_nemesis(context).await,
            Self::UpgradeRecords => upgrade::records::run(context).await,
            Self::Soak => Box::pin(nemesis::soak::run(context)).await,
        }
    }
}
