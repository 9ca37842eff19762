//! Guards of every method that clients may call over QUIC, on a node with records, groups, a state and the admin API.
//!
//! The methods come from the node's router, so a new one is tested without a line here. It is expected to need a grant
//! and to count against a quota, unless one of the two lists below says why not. `rivven-node` has the same tests for the
//! routes of the HTTP API.

#![allow(
    clippy::unwrap_used,
    clippy::panic,
    reason = "helpers of tests fail by panicking"
)]

use std::{
    io::{self, Read, Write},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use cluster_rig::Rig;
use futures_util::future::join_all;
use rivven_admin::{AdminOptions, AdminService, AdminToken};
use rivven_cluster::{
    Client, Cluster, TopicSpec,
    identity::{Access, AccessRole, KeyGrant, Principal, Rights, Role, Roles},
    transport::{
        BootEpoch, CallCtx, Caller, ClusterId, InstanceId, LocalIdentity, MemoryNetwork, Method, MethodSpec,
        PeerIdentity, Rejection, Router, admission::Cost, decode::MAX_DEPTH, methods,
    },
};
use rivven_log::{Log, LogOptions, SegmentStore};
use rivven_raft::{ApplyCtx, RaftConfig, RaftNode, StateMachine};
use rivven_raft_client::{
    command::NAMESPACE_APPLICATION,
    wire::{ProposeMany, ProposeResponse, WireProposal},
};
use rivven_state::prelude::*;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout, timeout_at};

const LIMIT: Duration = Duration::from_secs(60);

/// Memory budget of a node with 256 MiB.
const BUDGET: usize = 64 << 20;

/// Methods whose request names no single prefix of keys.
const WITHOUT_ONE_GRANT: &[&str] = &[
    // These show no data of clients.
    "raft.members",
    "raft.check-relay",
    "raft.stay",
    "cluster.leaders",
    "cluster.follow-leaders",
    "cluster.entity-mark",
    "cluster.founding",
    "state.locate",
    // These continue a call that was checked.
    "raft.held-reply",
    "admin.continue",
    // These check each of their items.
    "raft.propose-many",
    "raft.relay-proposals",
    "raft.query",
    "raft.query-many",
    "raft.relay-query",
    "raft.poll-watches",
    "admin.request",
    "log.append-many",
    "log.read-many",
];

/// Beginnings of the names of methods that must go on while a client is beyond the quotas of services.
const OF_THE_CORE: &[&str] = &["raft.", "cluster.", "admin.", "group.heartbeat", "state.locate"];

/// Recursive type, as a command, a query and the request of a method.
#[derive(Clone, Debug, Serialize, Deserialize)]
enum Filter {
    All,
    Not(Box<Self>),
}

/// Bytes of a [`Filter`] with this number of levels. A value that deep could be neither encoded nor dropped.
struct Nested(usize);

impl Serialize for Nested {
    fn serialize<S: serde::Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        use serde::ser::SerializeTuple as _;
        /// Variants of `Filter`, without their values.
        #[derive(Serialize)]
        enum Level {
            All,
            Not,
        }
        let mut bytes = out.serialize_tuple(self.0)?;
        (1..self.0).try_for_each(|_| bytes.serialize_element(&Level::Not))?;
        bytes.serialize_element(&Level::All)?;
        bytes.end()
    }
}

/// Lets a handle send any bytes, as a faulty client would.
impl<'de> Deserialize<'de> for Nested {
    fn deserialize<D: serde::Deserializer<'de>>(_: D) -> Result<Self, D::Error> {
        Ok(Self(0))
    }
}

/// Number of commands.
#[derive(Default, Serialize, Deserialize)]
struct Count(u64);

impl State for Count {
    type Command = Filter;
    type Answer = ();
    type Query = Filter;
    type Reply = u64;

    fn apply(&mut self, _: Filter) {
        self.0 += 1;
    }

    fn query(&self, _: Filter) -> u64 {
        self.0
    }
}

impl StateMachine for Count {
    type Command = Filter;
    type Response = ();
    type Snapshot = ();

    fn apply(&mut self, _: &ApplyCtx, _: Filter) {}
    fn snapshot(&self) {}
    fn encode_snapshot((): &(), _: &mut dyn Write) -> io::Result<()> {
        Ok(())
    }
    fn decode_snapshot(_: &mut dyn Read) -> io::Result<()> {
        Ok(())
    }
    fn restore(&mut self, (): ()) {}
}

methods! {
    Matches = 0x8000, "matches", Client, 1 << 20 => 16, Filter => (), Roles::ANY;
    MatchesNested = 0x8000, "matches", Client, 1 << 20 => 16, Nested => (), Roles::ANY;
    /// Never answers.
    Upload = 0x8001, "upload", Client, 2 << 20 => 16, Bytes => (), Roles::ANY;
}

/// Node with all services. Its topic and its state are called `a`.
struct Node {
    cluster: Cluster,
    _admin: AdminService,
    rig: Rig,
}

impl Node {
    async fn start() -> Self {
        let rig = Rig::new(1);
        let config = rig.config(1);
        let store = SegmentStore::open(rig.path().join("records")).unwrap();
        let log = Log::open(store, LogOptions::default()).unwrap();
        let builder = Cluster::builder(config)
            .data_plane(log)
            .state("a", Count::default());
        let cluster = builder.start().await.unwrap();
        rivven_group::serve(&cluster).unwrap();
        let options = AdminOptions {
            token: AdminToken::from_random([7; 32]),
            host_names: Vec::new(),
            metrics: None,
        };
        let admin = AdminService::new(cluster.clone(), options).with_remote_operators();
        cluster.wait_ready(LIMIT).await.unwrap();
        let topic = TopicSpec::new(1).replication_factor(1);
        cluster.partitions().ensure_topic("a", topic).await.unwrap();
        Self {
            cluster,
            _admin: admin,
            rig,
        }
    }

    async fn client(&self) -> Client {
        self.rig.client().await
    }

    /// Methods of this project that a client may call.
    fn methods(&self) -> Vec<MethodSpec> {
        let router = self.cluster.router();
        let served = (0..0x8000).filter_map(|id| router.spec(id));
        let methods: Vec<_> = served.filter(|spec| spec.roles.contains(Role::Client)).collect();
        for listed in WITHOUT_ONE_GRANT {
            assert!(
                methods.iter().any(|spec| spec.name == *listed),
                "{listed} is not served"
            );
        }
        methods
    }

    /// Answer to a call of `sender` with any bytes. `None` if the handler still waits after a second.
    async fn call(
        &self,
        sender: &Arc<Principal>,
        method: &MethodSpec,
        body: Vec<u8>,
    ) -> Option<Result<Bytes, Rejection>> {
        let deadline = Instant::now() + Duration::from_secs(1);
        let router = self.cluster.router();
        let client = caller(Role::Client, Rights::of(Arc::clone(sender)), deadline);
        let answer = router.dispatch(client, method.id, body.into());
        timeout_at(deadline, answer).await.ok()
    }
}

fn caller(role: Role, rights: Rights, deadline: Instant) -> Caller {
    let peer = PeerIdentity {
        node: 1 << 40,
        instance: InstanceId::from_bytes([1; 16]),
        boot_epoch: BootEpoch(1),
    };
    Caller {
        peer,
        role: Some(role),
        rights,
        deadline,
        trace: None,
    }
}

/// Client that may write the keys with `prefix`.
fn sender(name: &str, prefix: &str) -> Arc<Principal> {
    let grant = KeyGrant {
        prefix: prefix.to_owned(),
        may_write: true,
    };
    Arc::new(Principal {
        name: name.to_owned(),
        address: None,
        access: Access::new(AccessRole::Client, vec![grant]).unwrap(),
    })
}

/// Request about the topic, group or state `a`. Zeros decode as the least value of any further field.
fn least_request() -> Vec<u8> {
    [&b"\x01a"[..], &[0; 62]].concat()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_method_refuses_a_client_without_the_grant() {
    let node = Node::start().await;
    for method in node.methods() {
        if WITHOUT_ONE_GRANT.contains(&method.name) {
            continue;
        }
        let granted = node
            .call(&sender("app", "rivven/"), &method, least_request())
            .await;
        let refused = node
            .call(&sender("app", "other/"), &method, least_request())
            .await;
        assert!(refused.is_some(), "{} waits", method.name);
        assert_ne!(refused, granted, "{}", method.name);
    }
    node.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_method_of_a_service_stops_at_the_quota_and_none_of_the_core() {
    let node = Node::start().await;
    let greedy = sender("greedy", "rivven/");
    let router = node.cluster.router();
    let admission = router.admission();
    admission.set_quotas(|_| Some(1));
    for cost in [Cost::WRITE, Cost::APPEND] {
        let nothing = || async { Ok::<_, Rejection>(((), Bytes::new())) };
        let rights = Rights::of(Arc::clone(&greedy));
        let using_up = admission.serve(&rights, cost, 1 << 20, Instant::now() + LIMIT, nothing);
        using_up.await.unwrap();
    }
    for method in node.methods() {
        let answer = node.call(&greedy, &method, least_request()).await;
        let is_stopped = matches!(&answer, Some(Err(rejection)) if rejection.code.ends_with("-quota"));
        let is_of_core = OF_THE_CORE.iter().any(|name| method.name.starts_with(name));
        assert_eq!(is_stopped, !is_of_core, "{}: {answer:?}", method.name);
    }
    node.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_method_survives_the_largest_and_the_deepest_input() {
    let node = Node::start().await;
    let router = node.cluster.router();
    let app = sender("app", "rivven/");
    for method in node.methods() {
        let too_large = router.refuse(
            method.id,
            method.class,
            (Role::Client, false),
            method.max_request + 1,
        );
        assert_eq!(too_large.unwrap().code, "request-too-large", "{}", method.name);
        // Empty values, one more level with each byte, and the longest lists.
        for byte in [0, 1, 0x7f, 0xff] {
            node.call(&app, &method, vec![byte; method.max_request]).await;
        }
    }
    node.cluster.kv().put("still", "here").await.unwrap();
    node.cluster.shutdown().await;
}

/// Reaches the limit "memory for the requests and answers of one client".
#[tokio::test(flavor = "multi_thread")]
async fn stalled_callers_of_every_method_stay_within_the_budget() {
    let node = Node::start().await;
    let router = node.cluster.router();
    let admission = router.admission();
    let greedy = sender("greedy", "rivven/");
    let other = sender("other", "rivven/");
    for method in node.methods() {
        // The node sets its own limit again every ten seconds.
        let (stalled, used) = loop {
            admission.set_memory_limit(BUDGET);
            let before = admission.memory_used();
            let take = |sender| router.take_request(method.id, sender, method.max_request);
            let stalled: Vec<_> = (0..500).filter_map(|_| take(&greedy).ok()).collect();
            let used = admission.memory_used().saturating_sub(before);
            assert!(take(&other).is_ok(), "{}", method.name);
            if admission.memory_limit() == BUDGET {
                break (stalled, used);
            }
        };
        let bytes = stalled.len() * method.max_request;
        assert!(
            bytes.max(used) <= BUDGET / 2,
            "{}: {bytes} and {used} bytes",
            method.name
        );
    }
    node.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_whose_requests_fill_its_share_is_refused_over_quic_and_keeps_its_keys() {
    let node = Node::start().await;
    let router = node.cluster.router();
    router.register::<Upload, _, _>(|_, _| std::future::pending());
    let client = node.client().await;
    let keep_limit = async {
        loop {
            router.admission().set_memory_limit(8 << 20);
            sleep(Duration::from_millis(10)).await;
        }
    };
    let body = Bytes::from(vec![0; 1 << 20]);
    let upload = || client.call::<Upload>(1, &body, CallCtx::timeout(LIMIT));
    let checks = async {
        let mut uploads: futures_util::stream::FuturesUnordered<_> = (0..8).map(|_| upload()).collect();
        let refused = futures_util::StreamExt::next(&mut uploads)
            .await
            .unwrap()
            .unwrap_err();
        assert_eq!(refused.code(), "overloaded", "{refused}");
        client.kv().put("large", vec![0; 100_000]).await.unwrap();
        drop(uploads);
        while router.admission().memory_used() >= 1 << 20 {
            sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::select! {
        biased;
        () = keep_limit => {}
        checked = timeout(LIMIT, checks) => checked.unwrap(),
    }
    node.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn deep_queries_commands_and_requests_of_a_program_fail_alone() {
    /// Messages of [`Count`], as a faulty client has them.
    struct Faulty;
    impl rivven_state::Messages for Faulty {
        type Command = Nested;
        type Answer = ();
        type Query = Nested;
        type Reply = u64;
    }
    let node = Node::start().await;
    node.cluster
        .router()
        .register::<Matches, _, _>(async |_, _| Ok(()));
    let client = node.client().await;
    let state = client.state::<Faulty>("a").unwrap();
    let too_deep = |message: String| assert!(message.contains("nested deeper"), "{message}");

    assert_eq!(state.query(Linearizable, Nested(100)).await, Ok(0));
    let depths = [MAX_DEPTH + 1, 300_000];
    for error in join_all(depths.map(|depth| state.query(Linearizable, Nested(depth)))).await {
        too_deep(error.unwrap_err().to_string());
    }
    let call = async |depth| {
        client
            .call::<MatchesNested>(1, &Nested(depth), CallCtx::timeout(LIMIT))
            .await
    };
    call(100).await.unwrap();
    too_deep(call(300_000).await.unwrap_err().to_string());

    // A handle checks its commands, so only the bytes of a batch can be that deep.
    let propose = node
        .methods()
        .into_iter()
        .find(|spec| spec.name == "state.propose")
        .unwrap();
    let command = postcard::to_vec(&Nested(300_000)).unwrap();
    // Proposer, number, earlier index, version and commands, as in `docs/formats/state.md`.
    let batch = ([7_u8; 16], 1_u64, 0_u64, 1_u32, vec![command]);
    let request = postcard::to_vec(&("a", false, batch)).unwrap();
    let answer = node.call(&sender("app", "rivven/"), &propose, request).await;
    too_deep(String::from_utf8_lossy(&answer.unwrap().unwrap()).into_owned());

    let chain = |levels| (1..levels).fold(Filter::All, |inner, _| Filter::Not(Box::new(inner)));
    let state = client.state::<Count>("a").unwrap();
    too_deep(state.propose(chain(MAX_DEPTH + 1)).await.unwrap_err().to_string());
    state.propose(chain(100)).await.unwrap();
    assert_eq!(state.query(Linearizable, Filter::All).await, Ok(1));
    node.cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_deep_command_of_a_state_machine_is_refused_by_its_proposer_and_by_the_leader() {
    let router = Router::new();
    let identity = LocalIdentity {
        cluster: ClusterId::from_bytes([1; 16]),
        node: 1,
        instance: InstanceId::from_bytes([1; 16]),
        boot_epoch: BootEpoch(1),
    };
    let network = MemoryNetwork::new();
    let transport = network.join(identity, router.clone()).unwrap();
    let config = RaftConfig {
        node_id: 1,
        peers: Vec::new(),
        election_timeout_ms: 150..300,
        heartbeat_interval_ms: 50,
    };
    let builder = RaftNode::builder(config).transport(transport, router.clone());
    let node = builder.state_machine(Count::default()).start().await.unwrap();

    let chain = (0..MAX_DEPTH).fold(Filter::All, |inner, _| Filter::Not(Box::new(inner)));
    let refused = node.propose(chain).await.unwrap_err();
    assert!(refused.to_string().contains("nested deeper"), "{refused}");

    let proposal = WireProposal {
        namespace: NAMESPACE_APPLICATION,
        body: postcard::to_vec(&Nested(300_000)).unwrap().into(),
    };
    let request = postcard::to_vec(&vec![proposal]).unwrap();
    let mut member = caller(Role::Node, Rights::MEMBER, Instant::now() + LIMIT);
    member.peer.node = 1;
    let answer = router
        .dispatch(member, ProposeMany::ID, request.into())
        .await
        .unwrap();
    match &postcard::from_bytes::<Vec<ProposeResponse>>(&answer).unwrap()[..] {
        [ProposeResponse::Refused(refusal)] => {
            assert!(refusal.message.contains("nested deeper"), "{refusal}")
        }
        other => panic!("{other:?}"),
    }
}
