//! Typed calls: their targets, their errors and their repeats.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::disallowed_methods,
    reason = "written like a program of a user, which fails by panicking"
)]

mod changes;
mod manual;

use std::{
    fmt::Debug,
    sync::{Arc, Mutex},
    time::Duration,
};

use bytes::Bytes;
use rivven_cluster::{Call, Cluster, Context, Error, NodeId, Outcome, Result, StartError, identity::Roles};
use rivven_sim::{Host, World, run};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

const SECOND: Duration = Duration::from_secs(1);

/// Declares the request `$name` as a call, with further constants.
macro_rules! call {
    ($name:ty, $text:expr => $answer:ty $(, $constant:item)*) => {
        impl rivven_cluster::Call for $name {
            const NAME: &str = $text;
            $($constant)*
            type Answer = $answer;
        }
    };
}
use call;

/// Asks which handler answers.
#[derive(Serialize, Deserialize)]
struct Who;
call!(Who, "test.who" => String);

/// Call that no node serves.
#[derive(Serialize, Deserialize)]
struct Misspelt;
call!(Misspelt, "test.woh" => String);

/// Starts `count` nodes, and runs `setup` on each.
async fn start(
    world: &World,
    count: u64,
    setup: impl Fn(&Cluster) -> Result<(), StartError> + Clone + Send + Sync + 'static,
) -> Vec<Host<Cluster>> {
    let hosts = world.cluster(count, move |node| {
        let setup = setup.clone();
        async move {
            let cluster = Cluster::start(node.config()).await?;
            setup(&cluster).map(|()| cluster)
        }
    });
    hosts.await
}

#[track_caller]
fn check_failed(answer: Result<impl Debug, Error>, code: &str, outcome: Outcome) {
    let error = answer.unwrap_err();
    assert_eq!((error.code(), error.outcome()), (code, outcome), "{error}");
}

#[test]
fn the_calls_of_the_manual_work_on_nodes_and_in_clients() {
    run(0, async |world| {
        let hosts = start(&world, 1, manual::serve).await;
        let client = world.client().await;
        assert_eq!(manual::ask(&client, "tea").await, Ok(Some(350)));
        assert_eq!(manual::ask(&client, "gin").await, Ok(None));
        let price = manual::Price { item: "tea".into() };
        let node = hosts[0].cluster().unwrap();
        assert_eq!(node.any_node().call(&price).await, Ok(Some(350)));
    });
}

#[test]
fn a_handler_gets_its_caller_its_deadline_and_the_shared_values() {
    run(0, async |world| {
        let hosts = start(&world, 2, |node| {
            node.serve(async |_: Who, cx: Context| {
                let is_in_time = (20 * SECOND..=30 * SECOND).contains(&cx.remaining());
                Ok(format!(
                    "{} {} {is_in_time}",
                    cx.shared::<&str>()?,
                    cx.caller().peer.node
                ))
            })
        });
        let hosts = hosts.await;
        let [first, second] = [0, 1].map(|at| hosts[at].cluster().unwrap());
        let target = first.node(2).with_timeout(30 * SECOND);
        check_failed(target.call(&Who).await, "not-shared", Outcome::Unknown);
        second.share("pool");
        assert_eq!(target.call(&Who).await.unwrap(), "pool 1 true");

        let value = Arc::new(());
        second.share(Arc::clone(&value));
        hosts[1].stop().await;
        assert_eq!(Arc::strong_count(&value), 1);
    });
}

#[test]
fn a_call_finds_the_node_that_serves_it_and_a_misspelt_one_fails_soon() {
    run(0, async |world| {
        let hosts = start(&world, 3, |_| Ok(())).await;
        let client = world.client().await;
        // Not the leader, which a client asks first.
        let at = usize::from(client.leader() == Some(1));
        let [serving, calling] = [at, 1 - at].map(|at| hosts[at].cluster().unwrap());
        let starting = async {
            sleep(SECOND).await;
            serving.serve(async |_: Who, _| Ok("late".to_owned())).unwrap();
        };
        let target = calling.node(serving.node_id());
        assert_eq!(tokio::join!(target.call(&Who), starting).0.unwrap(), "late");

        hosts[2].kill().await;
        sleep(20 * SECOND).await;
        for target in [client.any_node(), calling.any_node(), target] {
            let target = target.with_timeout(60 * SECOND);
            assert_eq!(target.call(&Who).await.unwrap(), "late");
            let began = Instant::now();
            check_failed(target.call(&Misspelt).await, "unknown-method", Outcome::NotDone);
            assert!(began.elapsed() < 10 * SECOND);
        }
    });
}

#[test]
fn a_bad_name_or_a_second_handler_is_an_error_at_the_start() {
    #[derive(Serialize, Deserialize)]
    struct Namesake;
    call!(Namesake, Who::NAME => ());
    #[derive(Serialize, Deserialize)]
    struct Slashed;
    call!(Slashed, "shop/price" => ());

    run(0, async |world| {
        let node = start(&world, 1, |_| Ok(())).await[0].cluster().unwrap();
        let set = node.shards("set", 1, async |_| Ok(())).unwrap();
        node.serve(async |_: Who, _| Ok("first".to_owned())).unwrap();
        set.on(async |_, _: Who, _| Ok("first".to_owned())).unwrap();
        for refused in [
            node.serve(async |_: Namesake, _| Ok(())),
            node.serve(async |_: Slashed, _| Ok(())),
            set.on(async |_, _: Namesake, _| Ok(())),
            set.on(async |_, _: Slashed, _| Ok(())),
        ] {
            assert_eq!(refused.unwrap_err().code(), "service-invalid");
        }
        assert_eq!(node.any_node().call(&Who).await.unwrap(), "first");
    });
}

#[test]
fn one_call_is_served_by_several_sets_and_by_nodes() {
    run(0, async |world| {
        let hosts = start(&world, 2, |node| {
            for name in ["carts", "rooms"] {
                let set = node.shards(name, 4, async move |_| Ok(name))?;
                set.on(async |name: Arc<&'static str>, _: Who, cx: Context| {
                    Ok(format!("{name} {}", cx.id()))
                })?;
            }
            node.shards("mute", 1, async |_| Ok(()))?;
            node.serve(async |_: Who, _| Ok("node".to_owned()))
        });
        let node = hosts.await[0].cluster().unwrap();
        let client = world.client().await;
        for (target, answer) in [
            (client.owner("carts", "ann"), "carts ann"),
            (client.owner("rooms", "lobby"), "rooms lobby"),
            (node.owner("rooms", ""), "rooms "),
            (client.any_node(), "node"),
        ] {
            assert_eq!(target.with_timeout(60 * SECOND).call(&Who).await.unwrap(), answer);
        }
        let mute = client.owner("mute", "ann").with_timeout(60 * SECOND);
        check_failed(mute.call(&Who).await, "unknown-method", Outcome::NotDone);
        let long_key = client.owner("carts", "k".repeat(1 << 20));
        check_failed(long_key.call(&Who).await, "request-too-large", Outcome::NotDone);
    });
}

#[test]
fn a_failure_of_a_handler_ends_its_call_alone_with_an_unknown_outcome() {
    #[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
    enum Fail {
        Parse,
        OwnCode,
        InnerCall,
        Panic,
        Not,
    }
    call!(Fail, "test.fail" => ());

    async fn fail(how: Fail, cx: Context) -> Result<()> {
        assert_ne!(how, Fail::Panic, "as planned");
        match how {
            Fail::Parse => Ok("x".parse::<u8>().map(drop)?),
            Fail::OwnCode => Err(Error::new("sold-out", "no tea").into()),
            Fail::InnerCall => Ok(cx.any_node().call(&Misspelt).await.map(drop)?),
            Fail::Panic | Fail::Not => Ok(()),
        }
    }

    run(0, async |world| {
        world.allow_panics("as planned");
        let hosts = start(&world, 2, |node| node.serve(fail)).await;
        let node = hosts[0].cluster().unwrap();
        for target in [node.node(1), node.node(2)] {
            for (how, code) in [
                (Fail::Parse, "handler-failed"),
                (Fail::OwnCode, "sold-out"),
                (Fail::InnerCall, "handler-failed"),
                (Fail::Panic, "maybe-executed"),
            ] {
                check_failed(target.call(&how).await, code, Outcome::Unknown);
            }
            let error = target.call(&Fail::OwnCode).await.unwrap_err();
            assert!(error.explain().cause.ends_with("no tea"), "{error}");
            target.call(&Fail::Not).await.unwrap();
        }
    });
}

#[test]
fn a_handler_finishes_its_work_after_its_caller_has_gone() {
    run(0, async |world| {
        let hosts = start(&world, 2, |node| {
            node.serve(async |_: Who, cx: Context| {
                sleep(2 * SECOND).await;
                cx.key::<u64>("paid").update(|paid| *paid += 1).await?;
                Ok(String::new())
            })
        });
        let node = hosts.await[0].cluster().unwrap();
        for id in [1, 2] {
            let error = node.node(id).with_timeout(SECOND).call(&Who).await.unwrap_err();
            assert_eq!(error.outcome(), Outcome::Unknown);
        }
        sleep(10 * SECOND).await;
        assert_eq!(node.key::<u64>("paid").get().await, Ok(Some(2)));
    });
}

#[test]
fn only_an_idempotent_call_is_repeated_after_its_node_has_died() {
    #[derive(Serialize, Deserialize)]
    struct Slow<const IS_IDEMPOTENT: bool>;
    call!(Slow<false>, "test.pay" => ());
    call!(Slow<true>, "test.read" => (), const IS_IDEMPOTENT: bool = true;);

    /// Kills the node that runs `request` first. Returns the answer, and the number of runs.
    async fn with_kill<C: Call<Answer = ()>>(world: &World, request: C) -> (Result<(), Error>, usize) {
        let runs = Arc::new(Mutex::new(Vec::<NodeId>::new()));
        let of_nodes = Arc::clone(&runs);
        let hosts = start(world, 3, move |node| {
            let runs = Arc::clone(&of_nodes);
            let id = node.node_id();
            node.serve(async move |_: C, _| {
                runs.lock().unwrap().push(id);
                sleep(2 * SECOND).await;
                Ok(())
            })
        });
        let hosts = hosts.await;
        let target = world.client().await.any_node().with_timeout(120 * SECOND);
        let kill = async {
            sleep(SECOND).await;
            let first = runs.lock().unwrap()[0];
            hosts.iter().find(|host| host.id() == first).unwrap().kill().await;
        };
        let (answer, ()) = tokio::join!(target.call(&request), kill);
        let count = runs.lock().unwrap().len();
        (answer, count)
    }

    run(0, async |world| {
        let (answer, runs) = with_kill(&world, Slow::<false>).await;
        assert_eq!((answer.unwrap_err().outcome(), runs), (Outcome::Unknown, 1));
    });
    run(0, async |world| {
        assert_eq!(with_kill(&world, Slow::<true>).await, (Ok(()), 2))
    });
}

/// Reaches the limit "encoded request or answer of a typed call".
#[test]
fn the_size_and_the_roles_of_a_call_are_limited() {
    /// Returns this many bytes more than it gets.
    #[derive(Serialize, Deserialize)]
    struct Grow(Bytes, usize);
    call!(Grow, "test.grow" => Bytes, const ROLES: Roles = Roles::NODE;);

    run(0, async |world| {
        let hosts = start(&world, 2, |node| {
            node.serve(async |grow: Grow, _| Ok(Bytes::from(vec![0; grow.0.len() + grow.1])))
        });
        let target = hosts.await[0].cluster().unwrap().node(2);
        let grow = |bytes: usize, by| Grow(vec![0; bytes].into(), by);
        // The heads of the items take 7 bytes of the request, and 5 of the answer.
        let most = (1 << 20) - 7;
        assert_eq!(target.call(&grow(most, 2)).await.unwrap().len(), most + 2);
        check_failed(
            target.call(&grow(most + 1, 0)).await,
            "request-too-large",
            Outcome::NotDone,
        );
        check_failed(
            target.call(&grow(most, 3)).await,
            "response-too-large",
            Outcome::Unknown,
        );
        let of_client = world.client().await.node(2);
        check_failed(
            of_client.call(&grow(0, 0)).await,
            "role-not-allowed",
            Outcome::NotDone,
        );
    });
}
