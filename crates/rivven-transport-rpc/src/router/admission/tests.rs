//! Calls of clients through a router, in paused time.

use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::{sync::watch, task::JoinSet};

use super::*;
use crate::{
    BootEpoch, CallError, Caller, Class, InstanceId, Method, Outcome, PeerIdentity, Router,
    identity::{Access, AccessRole, KeyGrant, Principal, Role, Roles},
    methods,
};

const MIB: usize = 1 << 20;

/// Name of a file, and the length of the answer.
type Request = (String, usize);

methods! {
    Fetch = 0x8000, "fetch", Client, 64 => 2 << 20, Request => String, Roles::ANY, {
        const DECLARATION: Option<Declaration<Request, String>> = Declaration::reads(
            |(name, _)| format!("files/{name}"),
            |_, _| Err(Rejection::new("not-granted", "")),
            Cost::READ,
        );
    };
    Change = 0x8001, "change", Client, 2 << 20 => 2 << 20, Request => String, Roles::ANY, {
        const DECLARATION: Option<Declaration<Request, String>> = Declaration::open(Cost::WRITE);
    };
    Renew = 0x8002, "renew", Client, 64 => 2 << 20, Request => String, Roles::ANY, {
        const DECLARATION: Option<Declaration<Request, String>> = Declaration::open(Cost::CORE_WRITE);
    };
    Poll = 0x8003, "poll", Client, 64 => 2 << 20, Request => String, Roles::ANY, {
        const DECLARATION: Option<Declaration<Request, String>> = Declaration::open(Cost::READ.building(MIB));
    };
    OfProgram = 0x8004, "of-program", Client, 64 => 2 << 20, Request => String, Roles::ANY;
    Append = 0x8005, "append", Client, 64 => 64, Request => String, Roles::ANY, {
        const DECLARATION: Option<Declaration<Request, String>> = Declaration::open(Cost::APPEND);
    };
    Undeclared = 0x07ff, "undeclared", Client, 64 => 64, Request => String, Roles::ANY;
}

/// Router with 16 MiB, of which one client gets 6 for the answers of services.
#[derive(Clone)]
struct Node {
    router: Router,
    handled: Arc<AtomicUsize>,
}

impl Node {
    fn new() -> Self {
        let node = Self {
            router: Router::new(),
            handled: Arc::default(),
        };
        node.router.admission().set_memory_limit(16 * MIB);
        node.serve::<Fetch>();
        node.serve::<Change>();
        node.serve::<Renew>();
        node.serve::<OfProgram>();
        node.serve::<Append>();
        node.serve::<Undeclared>();
        node
    }

    fn serve<M: Method<Request = Request, Response = String>>(&self) {
        let handled = Arc::clone(&self.handled);
        self.router.register::<M, _, _>(move |_, (_, len)| {
            handled.fetch_add(1, Ordering::Relaxed);
            std::future::ready(Ok("x".repeat(len)))
        });
    }

    fn handled(&self) -> usize {
        self.handled.load(Ordering::Relaxed)
    }

    async fn call_as<M: Method>(&self, rights: Rights, name: &str, len: usize) -> Result<Bytes, Rejection> {
        let peer = PeerIdentity {
            node: 1,
            instance: InstanceId::from_bytes([1; 16]),
            boot_epoch: BootEpoch(1),
        };
        let deadline = Instant::now() + Duration::from_secs(10);
        let caller = Caller {
            peer,
            role: Some(Role::Client),
            rights,
            deadline,
            trace: None,
        };
        let body = postcard::to_vec(&(name, len)).unwrap();
        self.router.dispatch(caller, M::ID, body.into()).await
    }

    async fn call<M: Method>(&self, client: &str, len: usize) -> Result<Bytes, Rejection> {
        self.call_as::<M>(Rights::of(principal(client)), "own", len).await
    }

    /// Answers that `client` gets and does not read, until a call fails.
    async fn stall<M: Method>(&self, client: &str) -> (Vec<Bytes>, Rejection) {
        let mut unread = Vec::new();
        loop {
            match self.call::<M>(client, MIB - 16).await {
                Ok(answer) => unread.push(answer),
                Err(rejection) => return (unread, rejection),
            }
            assert!(unread.len() < 100, "nothing limits the answers");
        }
    }
}

/// Client that may read its own files, and call `OfProgram`.
fn principal(name: &str) -> Arc<Principal> {
    let grants = [("files/own", false), ("rivven/methods/of-program/", true)];
    principal_with(name, AccessRole::Client, &grants)
}

fn principal_with(name: &str, role: AccessRole, grants: &[(&str, bool)]) -> Arc<Principal> {
    let grant = |&(prefix, may_write): &(&str, bool)| KeyGrant {
        prefix: prefix.into(),
        may_write,
    };
    Arc::new(Principal {
        name: name.to_owned(),
        address: None,
        access: Access::new(role, grants.iter().map(grant).collect()).unwrap(),
    })
}

#[tokio::test(start_paused = true)]
async fn a_method_without_a_declaration_needs_the_grant_of_its_name() {
    let node = Node::new();
    let audited = Arc::new(AtomicUsize::new(0));
    let refusals = Arc::clone(&audited);
    node.router
        .observe_refusals(move |_| _ = refusals.fetch_add(1, Ordering::Relaxed));
    for (role, grants, is_served) in [
        (AccessRole::Client, &[][..], true),
        (AccessRole::Admin, &[], true),
        (AccessRole::Client, &[("rivven/methods/", true)], true),
        (AccessRole::Viewer, &[("rivven/methods/of-program/", true)], true),
        (AccessRole::Viewer, &[], false),
        (AccessRole::Manager, &[], false),
        (AccessRole::Client, &[("jobs/", true)], false),
        (AccessRole::Client, &[("", false)], false),
        (AccessRole::Client, &[("rivven/methods/of/", true)], false),
    ] {
        let rights = Rights::of(principal_with("a", role, grants));
        let answer = node.call_as::<OfProgram>(rights, "own", 1).await;
        let seen = (
            answer.err().map(|refusal| refusal.code),
            node.handled.swap(0, Ordering::Relaxed),
            audited.swap(0, Ordering::Relaxed),
        );
        let expected = match is_served {
            true => (None, 1, 0),
            false => (Some("method-not-granted".to_owned()), 0, 1),
        };
        assert_eq!(seen, expected, "{role} with {grants:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn no_handler_runs_without_the_grant() {
    let node = Node::new();
    let foreign = node.call_as::<Fetch>(Rights::of(principal("a")), "foreign", 1);
    assert_eq!(foreign.await.unwrap_err().code, "not-granted");
    assert_eq!(node.handled(), 0);
    node.call::<Fetch>("a", 1).await.unwrap();
    node.call_as::<Fetch>(Rights::MEMBER, "foreign", 1).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn rights_hold_in_a_task_that_the_handler_spawns() {
    let node = Node::new();
    node.router.register::<Change, _, _>(async |caller: Caller, _| {
        let tasks = crate::TaskGroup::current();
        let check = tasks.spawn(async move {
            let rights = caller.rights;
            format!("{} {}", rights.name(), rights.allows_keys("files/foreign", false))
        });
        Ok(check.await.unwrap().unwrap())
    });
    let answer = node.call::<Change>("a", 1).await.unwrap();
    assert_eq!(postcard::from_bytes::<String>(&answer).unwrap(), "a false");
}

#[test]
fn an_undeclared_method_of_this_project_is_served_only_to_members() {
    let node = Node::new();
    let is_served = |id, role| node.router.refuse(id, Class::Client, (role, false), 0).is_none();
    assert!(is_served(Undeclared::ID, Role::Node));
    assert!(!is_served(Undeclared::ID, Role::Client));
    assert!(!is_served(Undeclared::ID, Role::Operator));
    assert!(is_served(OfProgram::ID, Role::Client));
}

#[tokio::test(start_paused = true)]
async fn unread_answers_stop_only_the_services_of_their_client() {
    let node = Node::new();
    let (unread, rejection) = node.stall::<Fetch>("a").await;
    assert_eq!((unread.len(), &*rejection.code), (6, "overloaded"));
    assert!(rejection.message.contains("16 MiB"), "{rejection:?}");

    let began = Instant::now();
    node.call::<Fetch>("b", MIB).await.unwrap();
    node.call::<Renew>("a", MIB).await.unwrap();
    node.call_as::<Fetch>(Rights::MEMBER, "own", MIB).await.unwrap();
    assert_eq!(began.elapsed(), Duration::ZERO);
    drop(unread);
    assert_eq!(node.router.admission().memory_used(), 0);
}

#[tokio::test(start_paused = true)]
async fn large_unread_answers_of_the_core_are_limited_too() {
    let node = Node::new();
    let (unread, _) = node.stall::<Renew>("a").await;
    assert!((1..16).contains(&unread.len()), "{} answers", unread.len());
}

#[tokio::test(start_paused = true)]
async fn a_call_that_a_handler_makes_to_its_node_takes_no_further_memory() {
    let node = Node::new();
    let admission = node.router.admission().clone();
    node.router
        .register::<Poll, _, _>(move |_, _| std::future::ready(Ok(admission.memory_used().to_string())));
    let rights = Rights::of(principal("a"));
    let deadline = Instant::now() + Duration::from_secs(10);
    let inner = || async {
        let answer = node.call_as::<Poll>(Rights::MEMBER, "own", 0).await?;
        Ok::<_, Rejection>(((), answer))
    };
    let cost = Cost::READ.building(MIB);
    let outer = node.router.admission().serve(&rights, cost, 0, deadline, inner);

    let ((), used_by_nested) = outer.await.unwrap();
    let used_by_single = node.call::<Poll>("a", 0).await.unwrap();
    let text: &str = postcard::from_bytes(&used_by_single).unwrap();
    assert!(text.parse::<usize>().unwrap() >= MIB);
    assert_eq!(used_by_nested, used_by_single);
}

#[tokio::test(start_paused = true)]
async fn a_caller_without_a_certificate_has_no_grant() {
    let node = Node::new();
    let rights = Rights::without_certificate(([192, 0, 2, 1], 1).into());
    let refusal = node.call_as::<Fetch>(rights, "own", 1).await.unwrap_err();
    assert_eq!(refusal.code, "not-granted");
    assert_eq!(node.handled(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_read_waits_for_memory_and_a_write_never_runs_twice() {
    let node = Node::new();
    let (unread, _) = node.stall::<Fetch>("a").await;
    let before = node.handled();
    let dropped = node.call::<Change>("a", MIB).await.unwrap_err();
    assert_eq!(CallError::Rejected(dropped).outcome(), Outcome::Unknown);
    assert_eq!(node.handled(), before + 1);

    let reading = async {
        sleep(Duration::from_secs(1)).await;
        drop(unread);
    };
    let (answer, ()) = tokio::join!(node.call::<Fetch>("a", MIB), reading);
    assert!(answer.unwrap().len() > MIB);
}

#[tokio::test(start_paused = true)]
async fn a_method_of_a_program_has_the_guard_of_memory_and_no_rate() {
    let node = Node::new();
    node.router.admission().set_quotas(|_| Some(1));
    let began = Instant::now();
    assert_eq!(node.stall::<OfProgram>("a").await.0.len(), 6);
    assert_eq!(began.elapsed(), Duration::ZERO);
}

#[test]
fn requests_are_refused_at_the_share_except_small_ones_of_the_core() {
    let node = Node::new();
    let client = principal("a");
    let take = |id, len| node.router.take_request(id, &client, len);
    let held: Vec<_> = std::iter::from_fn(|| take(Change::ID, 0).ok())
        .take(10_000)
        .collect();
    assert_eq!(held.len(), 6 * MIB / CALL_BYTES);
    assert_eq!(take(Change::ID, MIB).unwrap_err().code, "overloaded");
    node.router.admission().set_memory_limit(0);
    assert!(take(Renew::ID, 64).is_ok());
}

#[tokio::test(start_paused = true)]
async fn answers_count_against_the_rate_and_never_slow_the_core() {
    let node = Node::new();
    node.router
        .admission()
        .set_quotas(|quota| (quota == Quota::Requests).then_some(100));
    let began = Instant::now();
    for _ in 0..5 {
        node.call::<Fetch>("a", 400 << 10).await.unwrap();
    }
    assert_eq!(began.elapsed().as_secs(), 3);

    node.router.admission().set_quotas(|_| Some(1));
    node.call::<Fetch>("a", MIB).await.unwrap();
    let began = Instant::now();
    assert_eq!(
        node.call::<Fetch>("a", 1).await.unwrap_err().code,
        "request-quota"
    );
    node.call::<Renew>("a", 1).await.unwrap();
    node.call::<Fetch>("b", 1).await.unwrap();
    assert_eq!(began.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn appends_beyond_the_quota_of_their_client_are_refused_before_the_handler() {
    let node = Node::new();
    // Each request has 5 bytes.
    node.router
        .admission()
        .set_quotas(|quota| (quota == Quota::AppendBytes).then_some(10));
    for _ in 0..2 {
        node.call::<Append>("a", 1).await.unwrap();
    }
    let rejection = node.call::<Append>("a", 1).await.unwrap_err();
    assert_eq!(rejection.code, "append-quota");
    assert_eq!(node.handled(), 2);

    node.call::<Append>("b", 1).await.unwrap();
    node.call_as::<Append>(Rights::MEMBER, "own", 1).await.unwrap();
    sleep(Duration::from_millis(500)).await;
    node.call::<Append>("a", 1).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn long_polls_wait_without_memory_and_build_their_answers_within_it() {
    let node = Node::new();
    let news = watch::Sender::new(false);
    let waiting = news.subscribe();
    let admission = node.router.admission().clone();
    node.router.register::<Poll, _, _>(move |_, (_, len)| {
        let mut waiting = waiting.clone();
        let admission = admission.clone();
        async move {
            idle(async { waiting.wait_for(|has_news| *has_news).await.is_ok() }).await;
            sleep(Duration::from_millis(1)).await;
            assert!((MIB..=6 * MIB).contains(&admission.memory_used()));
            Ok("x".repeat(len))
        }
    });
    let mut polls = JoinSet::new();
    for _ in 0..100 {
        let node = node.clone();
        polls.spawn(async move { node.call::<Poll>("a", MIB / 2).await.map(drop) });
    }
    sleep(Duration::from_secs(1)).await;
    assert_eq!(node.router.admission().memory_used(), 0);
    news.send_replace(true);
    assert_eq!(polls.join_all().await, vec![Ok(()); 100]);
}
