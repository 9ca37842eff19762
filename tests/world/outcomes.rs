//! Makes each public kind of call fail at each point, counts the executions of its request, and compares them with its outcome.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::panic,
    reason = "written like a program of a user, which fails by panicking"
)]

use std::{
    collections::BTreeMap,
    future::{pending, ready},
    sync::{Arc, Mutex},
    time::Duration,
};

use futures_util::{FutureExt as _, future::join_all};
use rivven_cluster::{
    Client, Cluster, DataPlane, Lapsed, Lead, NodeId, Outcome, Release, Replica, StartError, TopicSpec,
    calls::{Requester, Retry},
    identity::{Role, Roles},
    shards::{OwnerMethod, Shard},
    transport::{CallCtx, CallError, Method, Rejection, methods},
};
use rivven_sim::{Host, World, run};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

const SECOND: Duration = Duration::from_secs(1);

/// Time limit of a call, which outlasts a fail-over and the timeout of a connection.
const LIMIT: Duration = Duration::from_secs(40);

/// Node that makes the calls of nodes. It owns no shard of the set `owners`.
const CALLER: NodeId = 3;

methods! {
    Once = 0x8000, "test.once", Client, 64 => 1, Request => (), Roles::ANY;
    Again = 0x8001, "test.again", Client, 64 => 1, Request => (), Roles::ANY, {
        const IS_IDEMPOTENT: bool = true;
    };
    OwnedOnce = 0x8002, "test.owned-once", Client, 64 => 1, Request => (), Roles::ANY;
    OwnedAgain = 0x8003, "test.owned-again", Client, 64 => 1, Request => (), Roles::ANY, {
        const IS_IDEMPOTENT: bool = true;
    };
    /// Makes the call from the handler of a shard, and notes its result.
    Forward = 0x8004, "test.forward", Client, 256 => 1, Request => ();
    Unserved = 0x8005, "test.unserved", Client, 0 => 0, () => ();
}

macro_rules! owned {
    ($($method:ty),*) => {$(
        impl OwnerMethod for $method {
            fn key(_: &Request) -> impl AsRef<[u8]> {
                "key"
            }
        }
    )*};
}

owned!(OwnedOnce, OwnedAgain, Forward);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum Way {
    Call,
    Any,
    Leader,
    Owner,
    /// `call` inside `Requester::retry`.
    Retried,
    /// `call_leader` inside `Requester::retry`.
    RetriedLeader,
    /// `call_owner` in the handler of a shard.
    Nested,
}

/// Point at which a call fails. A failure of the handler affects only its first execution.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum Point {
    Nowhere,
    BeforeSending,
    RefusedForGood,
    RefusedForLoad,
    FailsBeforeWork,
    FailsWithOwnCode,
    FailsWithIo,
    FailsWithLapse,
    PassesOnRefusal,
    CopiesCode(u8),
    Panics,
    Hangs,
    /// The handler fails, and the library refuses all further attempts.
    FailsThenRefused,
    NodeDies,
    AnswerLost,
}

/// Codes after which some caller repeats a call, or falls back to another method.
const CODES: [&str; 8] = [
    "overloaded",
    "request-quota",
    "shutting-down",
    "unknown-method",
    "unknown-topic",
    "leadership-superseded",
    "not-open",
    "unreachable",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Case {
    way: Way,
    point: Point,
    is_from_client: bool,
    is_idempotent: bool,
}

/// Case, and padding.
type Request = (Case, String);

/// Observations that all nodes share.
#[derive(Default)]
struct Seen {
    /// Nodes on which the handler has begun.
    executions: BTreeMap<Case, Vec<NodeId>>,
    results: BTreeMap<Case, Result<(), CallError>>,
    /// Code with which all nodes refuse the methods under test.
    refusal: Option<&'static str>,
    leads: BTreeMap<NodeId, Lead>,
    /// Id of the client in the network.
    client: NodeId,
}

type Shared = Arc<Mutex<Seen>>;

fn cases(point: Point) -> Vec<Case> {
    let ways = [
        Way::Call,
        Way::Any,
        Way::Leader,
        Way::Owner,
        Way::Retried,
        Way::RetriedLeader,
        Way::Nested,
    ];
    let mut cases = Vec::new();
    for way in ways {
        for (is_from_client, is_idempotent) in [(false, false), (false, true), (true, false), (true, true)] {
            if way != Way::Nested || !is_from_client {
                cases.push(Case {
                    way,
                    point,
                    is_from_client,
                    is_idempotent,
                });
            }
        }
    }
    cases
}

async fn handle(seen: Shared, node: Requester, case: Case) -> Result<(), Rejection> {
    let id = node.node_id().unwrap();
    let count = {
        let mut seen = seen.lock().unwrap();
        let executions = seen.executions.entry(case).or_default();
        executions.push(id);
        executions.len()
    };
    if count > 1 {
        return Ok(());
    }
    if case.point != Point::FailsBeforeWork {
        sleep(SECOND).await;
    }
    match case.point {
        Point::Nowhere
        | Point::BeforeSending
        | Point::RefusedForGood
        | Point::RefusedForLoad
        | Point::AnswerLost
        | Point::NodeDies => Ok(()),
        Point::FailsBeforeWork | Point::FailsWithOwnCode => Err(Rejection::new("sold-out", "order less")),
        Point::FailsWithIo => Err(std::io::Error::other("the sync has failed").into()),
        Point::FailsWithLapse | Point::FailsThenRefused => Err(Lapsed::Superseded.into()),
        Point::PassesOnRefusal => match node.call::<Unserved>(id, &(), CallCtx::timeout(SECOND)).await {
            Err(CallError::Rejected(refusal)) => Err(refusal),
            other => panic!("not refused: {other:?}"),
        },
        Point::CopiesCode(index) => Err(Rejection::new(CODES[usize::from(index)], "copied")),
        Point::Panics => panic!("as planned"),
        Point::Hangs => pending().await,
    }
}

async fn call<M, O>(from: &Requester, case: Case, node: NodeId) -> Result<(), CallError>
where
    M: Method<Request = Request, Response = ()>,
    O: OwnerMethod<Request = Request, Response = ()>,
{
    let padding = if case.point == Point::BeforeSending {
        100
    } else {
        0
    };
    let request = &(case, "x".repeat(padding));
    let ctx = CallCtx::timeout(LIMIT);
    let mut retry = match case.is_idempotent {
        true => Retry::until(ctx.deadline).idempotent(),
        false => Retry::until(ctx.deadline),
    };
    match case.way {
        Way::Call => from.call::<M>(node, request, ctx).await,
        Way::Any => from.call_any::<M>(request, ctx).await,
        Way::Leader => from.call_leader::<M>("topic", 0, request, ctx).await,
        Way::Owner | Way::Nested => from.call_owner::<O>("owners", request, ctx).await,
        Way::Retried => {
            from.retry(&mut retry, || from.call::<M>(node, request, ctx))
                .await
        }
        Way::RetriedLeader => {
            from.retry(&mut retry, || from.call_leader::<M>("topic", 0, request, ctx))
                .await
        }
    }
}

/// Makes the call of `case`, and notes its result. `node` is the target of the ways that name one.
async fn call_and_note(seen: Shared, from: Requester, case: Case, node: NodeId) {
    let result = match case.is_idempotent {
        true => call::<Again, OwnedAgain>(&from, case, node).await,
        false => call::<Once, OwnedOnce>(&from, case, node).await,
    };
    seen.lock().unwrap().results.insert(case, result);
}

/// Data plane that needs a second to open a partition.
struct Plane(Shared);

impl DataPlane for Plane {
    async fn lead(&self, lead: &Lead) {
        self.0.lock().unwrap().leads.insert(lead.me().node, lead.clone());
        sleep(SECOND).await;
        let lead = lead.clone();
        rivven_cluster::transport::TaskGroup::current().spawn(async move {
            while let Some(late) = lead.late().await {
                let _ = lead.report(&[lead.in_sync(), late].concat()).await;
            }
        });
    }

    async fn release(&self, _: &Release) {}

    async fn close(&self, _: &Replica) {}
}

fn serve(cluster: &Cluster, seen: &Shared) -> Result<(), StartError> {
    let state = (Arc::clone(seen), Requester::from(cluster));
    let handler = |(seen, node): (Shared, Requester), (case, _): Request| handle(seen, node, case);
    let router = cluster.router();
    router.serve(Once, &state, handler);
    router.serve(Again, &state, handler);
    let of_check = Arc::clone(seen);
    router.check_callers(move |caller, name| {
        let mut seen = of_check.lock().unwrap();
        if caller.role == Some(Role::Client) {
            seen.client = caller.peer.node;
        }
        let is_tested = [Once::NAME, Again::NAME, OwnedOnce::NAME, OwnedAgain::NAME].contains(&name);
        let code = seen.refusal.filter(|_| is_tested)?;
        Some(ready(Err(Rejection::new(code, "refused"))).boxed())
    });
    let gain = move |_: Shard| ready(Ok(state.clone()));
    if cluster.node_id() == CALLER {
        return cluster
            .shards("callers", 1, gain)?
            .serve(Forward, |state, (case, _)| {
                call_and_note(Arc::clone(&state.0), state.1.clone(), case, 0)
                    .map(Ok)
                    .boxed()
            });
    }
    let owners = cluster.shards("owners", 1, gain)?;
    let owner = move |state: Arc<(Shared, Requester)>, request| handler((*state).clone(), request);
    owners.serve(OwnedOnce, owner)?;
    owners.serve(OwnedAgain, owner)
}

struct Rig {
    world: World,
    hosts: Vec<Host<Cluster>>,
    client: Client,
    seen: Shared,
}

impl Rig {
    async fn start(world: World) -> Self {
        world.allow_panics("as planned");
        let seen = Shared::default();
        let of_nodes = Arc::clone(&seen);
        let hosts = world.cluster(3, move |node| {
            let seen = Arc::clone(&of_nodes);
            async move {
                let cluster = Cluster::start_with(node.config(), Plane(Arc::clone(&seen))).await?;
                serve(&cluster, &seen)?;
                Ok::<_, StartError>(cluster)
            }
        });
        let hosts = hosts.await;
        let topics = hosts[0].cluster().unwrap().partitions();
        let spec = TopicSpec::new(1).replication_factor(3);
        topics.create_topic("topic", spec).await.unwrap();
        let client = world.client().await;
        sleep(5 * SECOND).await;
        Self {
            world,
            hosts,
            client,
            seen,
        }
    }

    fn caller(&self) -> Cluster {
        self.hosts[2].cluster().unwrap()
    }

    async fn call(&self, case: Case) {
        let from = match case.is_from_client {
            true => Requester::from(&self.client),
            false => Requester::from(&self.caller()),
        };
        if case.way == Way::Nested {
            let request = (case, String::new());
            let forwarded = from.call_owner::<Forward>("callers", &request, CallCtx::timeout(2 * LIMIT));
            return forwarded.await.unwrap();
        }
        call_and_note(Arc::clone(&self.seen), from, case, 1).await;
    }

    /// Makes the calls of `cases` at once, beside `fault`. Checks each against the rules and against `expected`, which
    /// returns the number of executions and the result.
    async fn check(
        &self,
        cases: &[Case],
        fault: impl Future<Output = ()>,
        expected: impl Fn(Case) -> (usize, Result<(), Outcome>),
    ) {
        tokio::join!(join_all(cases.iter().map(|case| self.call(*case))), fault);
        let mut seen = self.seen.lock().unwrap();
        seen.refusal = None;
        for case in cases {
            let count = seen.executions.remove(case).map_or(0, |nodes| nodes.len());
            let result = seen.results.remove(case).unwrap();
            let outcome = result.as_ref().copied().map_err(CallError::outcome);
            let what = format!("{case:?}: {count} executions, {result:?}");
            assert!(count <= 1 || case.is_idempotent, "repeated: {what}");
            assert!(count == 0 || outcome != Err(Outcome::NotDone), "done: {what}");
            assert_eq!((count, outcome), expected(*case), "{what}");
            if matches!(case.point, Point::FailsBeforeWork | Point::FailsWithOwnCode) {
                assert_eq!(result.unwrap_err().code(), "sold-out", "{what}");
            }
        }
    }

    /// Makes all nodes refuse the calls with `code` from now on, and for `time`.
    fn refuse(&self, code: &'static str, time: Duration) -> impl Future<Output = ()> {
        self.seen.lock().unwrap().refusal = Some(code);
        sleep(time).map(|()| self.seen.lock().unwrap().refusal = None)
    }
}

impl Case {
    /// Whether the call makes more than one attempt.
    fn retries(self) -> bool {
        self.way != Way::Call && (self.way != Way::Any || self.is_from_client)
    }

    /// Executions and result if the first execution ends with an unknown outcome.
    fn after_unknown(self) -> (usize, Result<(), Outcome>) {
        match self.is_idempotent && self.retries() {
            true => (2, Ok(())),
            false => UNKNOWN,
        }
    }
}

const DONE: (usize, Result<(), Outcome>) = (1, Ok(()));
const NOT_DONE: (usize, Result<(), Outcome>) = (0, Err(Outcome::NotDone));
const UNKNOWN: (usize, Result<(), Outcome>) = (1, Err(Outcome::Unknown));

#[test]
fn a_call_that_the_library_refuses_is_not_done() {
    run(0, async |world| {
        let rig = Rig::start(world).await;
        rig.check(&cases(Point::Nowhere), ready(()), |_| DONE).await;
        rig.check(&cases(Point::BeforeSending), ready(()), |_| NOT_DONE)
            .await;
        let refusal = rig.refuse("closed", SECOND);
        rig.check(&cases(Point::RefusedForGood), refusal, |_| NOT_DONE)
            .await;
        let refusal = rig.refuse("overloaded", SECOND);
        let expected = |case: Case| if case.retries() { DONE } else { NOT_DONE };
        rig.check(&cases(Point::RefusedForLoad), refusal, expected).await;
    });
}

#[test]
fn a_call_whose_handler_fails_has_an_unknown_outcome() {
    run(0, async |world| {
        let rig = Rig::start(world).await;
        for point in [
            Point::FailsBeforeWork,
            Point::FailsWithOwnCode,
            Point::FailsWithIo,
            Point::Hangs,
        ] {
            rig.check(&cases(point), ready(()), |_| UNKNOWN).await;
        }
        let copies = (0..).zip(CODES).map(|(index, _)| Point::CopiesCode(index));
        for point in copies.chain([Point::FailsWithLapse, Point::PassesOnRefusal, Point::Panics]) {
            rig.check(&cases(point), ready(()), Case::after_unknown).await;
        }
        for code in ["closed", "overloaded"] {
            let refusal = async {
                sleep(SECOND / 2).await;
                rig.refuse(code, LIMIT).await;
            };
            rig.check(&cases(Point::FailsThenRefused), refusal, |_| UNKNOWN)
                .await;
        }
    });
}

/// Checks each way to call another node against the loss of that node, or of its answers, during the handler.
async fn lose_answers(world: World, point: Point) {
    let rig = Rig::start(world).await;
    let is_remote = |case: &Case| case.way != Way::Any || case.is_from_client;
    let (once, again): (Vec<_>, Vec<_>) = cases(point)
        .into_iter()
        .filter(is_remote)
        .partition(|case| !case.is_idempotent);
    for pair in once.into_iter().zip(again).map(<[Case; 2]>::from) {
        while rig.caller().partitions().leader("topic", 0).unwrap().node == CALLER {
            let lead = rig.seen.lock().unwrap().leads[&CALLER].clone();
            lead.resign().await.unwrap();
            sleep(5 * SECOND).await;
        }
        let fault = async {
            sleep(SECOND / 2).await;
            let node = rig.seen.lock().unwrap().executions[&pair[0]][0];
            let host = rig.hosts.iter().find(|host| host.id() == node).unwrap();
            match (point, pair[0].is_from_client) {
                (Point::NodeDies, _) => host.kill().await,
                (_, true) => rig.world.network().cut(node, rig.seen.lock().unwrap().client),
                (_, false) => rig.world.network().cut(node, CALLER),
            }
            sleep(LIMIT / 2).await;
            rig.world.settle().await;
        };
        rig.check(&pair, fault, Case::after_unknown).await;
        sleep(5 * SECOND).await;
    }
}

#[test]
fn a_call_whose_node_dies_has_an_unknown_outcome() {
    run(0, |world| lose_answers(world, Point::NodeDies));
}

#[test]
fn a_call_whose_answer_is_lost_has_an_unknown_outcome() {
    run(0, |world| lose_answers(world, Point::AnswerLost));
}

#[test]
fn no_call_reaches_a_handler_before_its_node_leads_or_afterwards() {
    run(0, async |world| {
        let rig = Rig::start(world).await;
        for host in &rig.hosts {
            let id = host.id();
            host.cluster()
                .unwrap()
                .router()
                .serve(Once, &rig.seen, move |seen, _| {
                    let lead = seen.lock().unwrap().leads.get(&id).cloned();
                    let checked = lead.ok_or(Lapsed::NotOpen).and_then(|lead| lead.check());
                    ready(checked.map(drop).map_err(Rejection::from))
                });
        }
        let leader = || rig.caller().partitions().leader("topic", 0).unwrap();
        let first = leader();
        let resign = async {
            sleep(SECOND).await;
            let lead = rig.seen.lock().unwrap().leads[&first.node].clone();
            lead.resign().await.unwrap();
        };
        let request = (cases(Point::Nowhere)[0], String::new());
        let call = async |from: Requester| {
            for _ in 0..1_000 {
                from.call_leader::<Once>("topic", 0, &request, CallCtx::timeout(LIMIT))
                    .await
                    .unwrap();
                sleep(Duration::from_millis(2)).await;
            }
        };
        tokio::join!(
            resign,
            call(Requester::from(&rig.client)),
            call(Requester::from(&rig.caller()))
        );
        assert_ne!(leader().node, first.node);
    });
}
