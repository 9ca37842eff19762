//! Simulation of founding: nodes start in any order, find some of the others, lose messages and restart. Exactly one
//! founding must result, accepted by every node.
//!
//! `Discovery`, `Planner` and `decide` are the production code. The simulation replaces the drivers and runs them one
//! step at a time, so that a crash or another node's step can occur between any two.

use std::{
    assert_matches,
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use rivven_cluster_config::settings::Rule;
use rivven_transport::{LocalIdentity, PeerIdentity};
use rivven_types::{BootEpoch, ClusterId, InstanceId, NodeId, PeerAddr, internal::SplitMix64};
use tokio::time::Instant;

use super::{
    Founder, Founding, FoundingId, Report, View,
    accept::{Decision, Findings, decide},
    discovery::Discovery,
    permit::PermitState,
    plan::{PeerReply, Planner, Step, Wait},
};

/// Number of steps with faults.
const FAULTY: u64 = 600;

/// Maximum number of steps without faults until the founding must be complete.
const CALM: u64 = 5_000;

/// Simulated duration of a step.
const STEP: Duration = Duration::from_millis(20);

/// Simulated machine: its disk and its process.
struct Host {
    local: LocalIdentity,
    rule: Rule,
    peers: Vec<PeerAddr>,
    accepted: Option<Founding>,
    /// Whether Raft was initialised on this host.
    initialised: bool,
    process: Option<Process>,
}

struct Process {
    addr: PeerAddr,
    began: Instant,
    discovery: Discovery,
    findings: Findings,
    callers: BTreeSet<NodeId>,
    activity: Activity,
    waits: Option<Wait>,
}

impl Process {
    fn report(&self, rule: Rule, joins: bool) -> Report {
        Report {
            rule,
            joins,
            addr: Some(self.addr.clone()),
            nodes_at: self.discovery.nodes_at(),
        }
    }
}

/// Current activity of a process.
enum Activity {
    /// Queries the listed nodes; the map holds the answers so far.
    Query(Vec<NodeId>, BTreeMap<NodeId, PeerReply>),
    /// Asks the listed nodes to accept its founding.
    Propose(Vec<NodeId>),
}

struct World {
    chance: SplitMix64,
    now: Instant,
    hosts: BTreeMap<NodeId, Host>,
    /// Number of processes started so far. Each gets its own address.
    started: u32,
    proposed: u32,
    faults: bool,
    /// Whether hosts can reach themselves by their own names. Debian hosts and some behind NAT cannot.
    mirrors: bool,
}

fn service() -> PeerAddr {
    "rivven:9093".parse().unwrap()
}

fn own_name(node: NodeId) -> PeerAddr {
    format!("rivven-{node}.rivven:9093").parse().unwrap()
}

impl World {
    /// Creates `count` hosts with the founders rule `rule` and the configured `peers`.
    fn new(seed: u64, count: u64, rule: Rule, peers: &[PeerAddr]) -> Self {
        let host = |node: NodeId| Host {
            local: LocalIdentity {
                cluster: ClusterId::from_bytes([9; 16]),
                node,
                instance: InstanceId::from_bytes([u8::try_from(node).unwrap(); 16]),
                boot_epoch: BootEpoch(1),
            },
            rule,
            peers: peers.to_vec(),
            accepted: None,
            initialised: false,
            process: None,
        };
        Self {
            chance: SplitMix64(seed),
            now: Instant::now(),
            hosts: (1..=count).map(|node| (node, host(node))).collect(),
            started: 0,
            proposed: 0,
            faults: true,
            mirrors: seed.is_multiple_of(2),
        }
    }

    /// Runs the steps with faults, then up to `calm` steps without, until every host has accepted a founding.
    fn run(&mut self, calm: u64) {
        for step in 0..FAULTY + calm {
            self.faults = step < FAULTY;
            if !self.faults
                && self.hosts.values().all(|host| host.accepted.is_some())
                && self.foundings().len() == 1
            {
                return;
            }
            self.now += STEP;
            let at = self.below(self.hosts.len());
            let node = *self.hosts.keys().nth(at).unwrap();
            self.step(node);
            assert!(
                self.foundings().len() <= 1,
                "two clusters: {:?}",
                self.foundings()
            );
        }
    }

    /// Foundings with an initialised cluster.
    fn foundings(&self) -> BTreeSet<String> {
        let initialised = self.hosts.values().filter(|host| host.initialised);
        initialised
            .map(|host| host.accepted.as_ref().unwrap().id.to_string())
            .collect()
    }

    fn step(&mut self, node: NodeId) {
        let crashes = self.faults && self.percent(4);
        let looks = self.percent(30);
        let host = self.hosts.get_mut(&node).unwrap();
        if host.process.is_none() {
            // Processes start at different times.
            if !self.faults || self.percent(10) {
                self.start(node);
            }
        } else if crashes {
            host.process = None;
        } else if looks {
            self.look(node);
        } else {
            self.act(node);
        }
    }

    fn start(&mut self, node: NodeId) {
        self.started += 1;
        let host = self.hosts.get_mut(&node).unwrap();
        let addr = format!("10.{}.{}.{node}:9093", self.started / 250, self.started % 250);
        host.process = Some(Process {
            addr: addr.parse().unwrap(),
            began: self.now,
            discovery: Discovery::new(host.peers.iter().cloned()),
            findings: Findings::default(),
            callers: BTreeSet::new(),
            activity: Activity::Query(Vec::new(), BTreeMap::new()),
            waits: None,
        });
    }

    fn below(&mut self, limit: usize) -> usize {
        usize::try_from(self.chance.below(limit as u64)).unwrap()
    }

    fn percent(&mut self, cases: usize) -> bool {
        self.below(100) < cases
    }

    /// Whether a message is delivered.
    fn arrives(&mut self) -> bool {
        !self.faults || self.percent(80)
    }

    /// Dials one configured address. The resolver may return only some of its nodes, and some may not answer.
    fn look(&mut self, node: NodeId) {
        let peers = self.hosts[&node].peers.clone();
        if peers.is_empty() {
            return;
        }
        let configured = peers[self.below(peers.len())].clone();
        let mirrors = self.mirrors;
        let behind = |host: &&Host| {
            let other = host.local.node;
            configured == service() || (configured == own_name(other) && (mirrors || other != node))
        };
        let up = self.hosts.values().filter(behind).filter_map(|host| {
            let identity = PeerIdentity {
                node: host.local.node,
                instance: host.local.instance,
                boot_epoch: host.local.boot_epoch,
            };
            Some((host.process.as_ref()?.addr.clone(), identity))
        });
        let mut answers: Vec<_> = up.collect();
        answers.retain(|_| !self.faults || self.percent(50));
        let now = self.now;
        let host = self.hosts.get_mut(&node).unwrap();
        let process = host.process.as_mut().unwrap();
        process.discovery.tried(&configured, &answers, now);
    }

    /// Runs one step of a process: queries one node, decides, or asks one node to accept.
    fn act(&mut self, node: NodeId) {
        let host = self.hosts.get_mut(&node).unwrap();
        let process = host.process.as_mut().unwrap();
        let led = host
            .accepted
            .as_ref()
            .map(|founding| founding.is_led_by(&host.local));
        match (led, &mut process.activity) {
            (Some(false), _) => {}
            (Some(true), _) if host.initialised => {}
            (Some(true), Activity::Query(..)) => {
                process.findings = Findings {
                    resolved: None,
                    report: Some(process.report(host.rule, false)),
                    looked: true,
                };
                let founders = host.accepted.as_ref().unwrap().founders.keys().copied();
                process.activity = Activity::Propose(founders.filter(|founder| *founder != node).collect());
            }
            (Some(true), Activity::Propose(left)) => match left.pop() {
                None => host.initialised = true,
                Some(founder) => self.propose(node, founder),
            },
            (None, Activity::Query(left, _)) => match left.pop() {
                Some(peer) => self.query(node, peer),
                None => self.decide(node),
            },
            (None, Activity::Propose(_)) => unreachable!("nothing was accepted"),
        }
    }

    /// Queries the view and report of `peer`.
    fn query(&mut self, node: NodeId, peer: NodeId) {
        let asked = self.arrives();
        let answered = self.arrives();
        let Some(host) = self
            .hosts
            .get_mut(&peer)
            .filter(|host| asked && host.process.is_some())
        else {
            return;
        };
        let process = host.process.as_mut().unwrap();
        process.callers.insert(node);
        let resolved = process
            .findings
            .resolved
            .clone()
            .map_or(View::Looking, View::Resolved);
        let reply = PeerReply {
            instance: host.local.instance,
            view: host.accepted.clone().map_or(resolved, View::Accepted),
            report: process.findings.report.clone(),
            permit: PermitState::Usable,
        };
        let asker = self.hosts.get_mut(&node).unwrap().process.as_mut().unwrap();
        if let (true, Activity::Query(_, answers)) = (answered, &mut asker.activity) {
            answers.insert(peer, reply);
        }
    }

    /// Decides by the answers of a round, and starts the next.
    fn decide(&mut self, node: NodeId) {
        let host = self.hosts.get_mut(&node).unwrap();
        let process = host.process.as_mut().unwrap();
        let mut next: BTreeSet<NodeId> = process.discovery.nodes().into_keys().collect();
        next.extend(&process.callers);
        next.remove(&node);
        let activity = Activity::Query(next.into_iter().collect(), BTreeMap::new());
        let Activity::Query(_, replies) = std::mem::replace(&mut process.activity, activity) else {
            unreachable!("a round hears");
        };
        let planner = Planner {
            local: &host.local,
            rule: host.rule,
            permit: PermitState::Usable,
            discovery: &process.discovery,
            replies: &replies,
            waited: self.now - process.began,
            may_have_run: false,
        };
        let step = planner.next();
        process.findings = Findings {
            resolved: planner.founders().ok(),
            report: Some(process.report(host.rule, matches!(step, Step::Join(_)))),
            looked: process.discovery.all_tried(),
        };
        match step {
            Step::Wait(wait) => process.waits = Some(wait),
            Step::Found(mut founders) => {
                let instance = host.local.instance;
                let addr = process.addr.clone();
                founders.insert(node, Founder { instance, addr });
                self.proposed += 1;
                let id = FoundingId::from_random(u128::from(self.proposed).to_be_bytes());
                let founding = Founding::new(id, founders);
                assert!(
                    self.accepts(node, node, &founding),
                    "a node refuses its own founding"
                );
            }
            Step::Join(contacts) => {
                let (contact, founding) = contacts[self.below(contacts.len())].clone();
                let exists = self.foundings().contains(&founding.id.to_string());
                if exists && self.hosts[&contact].process.is_some() {
                    self.hosts.get_mut(&node).unwrap().accepted = Some(founding);
                }
            }
        }
    }

    /// Asks a founder to accept. Without an answer, the next round asks again.
    fn propose(&mut self, node: NodeId, founder: NodeId) {
        let founding = self.hosts[&node].accepted.clone().unwrap();
        let accepted = self.arrives() && self.accepts(founder, node, &founding) && self.arrives();
        if !accepted {
            let process = self.hosts.get_mut(&node).unwrap().process.as_mut().unwrap();
            process.activity = Activity::Query(Vec::new(), BTreeMap::new());
        }
    }

    /// Lets a node decide on a founding and, if it accepts, write it to its disk.
    fn accepts(&mut self, node: NodeId, proposer: NodeId, founding: &Founding) -> bool {
        let host = self.hosts.get_mut(&node).unwrap();
        let Some(process) = &host.process else {
            return false;
        };
        match decide(
            &host.local,
            host.accepted.as_ref(),
            &process.findings,
            (proposer, founding),
        ) {
            Ok(Decision::AlreadyAccepted) => true,
            Ok(Decision::Accept) => {
                host.accepted = Some(founding.clone());
                true
            }
            Err(_) => false,
        }
    }
}

/// Runs `check` for many seeds and prints the seed of a failure.
fn sweep(few: u64, orders: u64, check: impl Fn(u64)) {
    // `cargo xtask ci --long` sets the variable.
    let orders = std::env::var_os("RIVVEN_SWEEPS").map_or(few, |_| orders);
    for seed in 0..orders {
        let run = std::panic::AssertUnwindSafe(|| check(seed));
        if let Err(panic) = std::panic::catch_unwind(run) {
            eprintln!("seed {seed}");
            std::panic::resume_unwind(panic);
        }
    }
}

/// Asserts that all hosts end in one cluster, founded by the nodes 1 to `founders`.
fn ends_in_one(mut world: World, founders: u64) {
    world.run(CALM);
    let waits = |host: &Host| host.process.as_ref().and_then(|process| process.waits.clone());
    let state: Vec<_> = world
        .hosts
        .iter()
        .map(|(node, host)| (node, &host.accepted, waits(host)))
        .collect();
    assert_eq!(world.foundings().len(), 1, "no cluster: {state:#?}");
    let ids: BTreeSet<_> = world
        .hosts
        .values()
        .map(|host| host.accepted.as_ref().unwrap().id.to_string())
        .collect();
    assert_eq!(ids, world.foundings(), "{state:#?}");
    let founding = world.hosts[&1].accepted.as_ref().unwrap();
    assert!(founding.founders.keys().copied().eq(1..=founders), "{state:#?}");
}

#[test]
fn counted_founders_behind_one_name_found_one_cluster() {
    sweep(200, 10_000, |seed| {
        let founders = [1, 2, 3, 3, 5][usize::try_from(seed % 5).unwrap()];
        let joiners = seed % 3;
        let peers = match seed % 4 {
            0 => vec![service(), own_name(1)],
            _ => vec![service()],
        };
        let world = World::new(seed, founders + joiners, Rule::Count(founders), &peers);
        ends_in_one(world, founders);
    });
}

#[test]
fn founders_with_a_name_each_found_one_cluster() {
    sweep(100, 3_000, |seed| {
        let founders = 2 + seed % 3;
        let peers: Vec<PeerAddr> = (1..=founders).map(own_name).collect();
        let world = World::new(seed, founders, Rule::Peers, &peers);
        ends_in_one(world, founders);
    });
}

#[test]
fn nodes_behind_one_name_found_nothing_unless_they_are_counted() {
    sweep(20, 300, |seed| {
        let mut world = World::new(seed, 2 + seed % 4, Rule::Peers, &[service()]);
        world.run(CALM / 10);
        for (node, host) in &world.hosts {
            assert!(
                host.accepted.is_none(),
                "node {node} accepted {:?}",
                host.accepted
            );
            let waits = host.process.as_ref().unwrap().waits.as_ref();
            assert_matches!(waits, Some(Wait::NeedsOperator(problem)) if problem.message.contains("set `raft.founders`"),
                "node {node} waits for {waits:?}");
        }
    });
}
