//! Work that must not hold up the move of its shard.

use std::{
    future::pending,
    sync::{Arc, Mutex},
};

use futures_util::future::join_all;
use rivven_cluster::{
    Call, Cluster, Context, NodeId, Outcome, Result, StartError,
    calls::Requester,
    identity::Roles,
    shards::{OwnerMethod, Shard, ShardOwner},
    transport::{CallCtx, methods},
};
use rivven_sim::run;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::{SECOND, SET, Who, key_of};

const SHARDS: u32 = 4;

methods! {
    /// Long poll that never answers by itself.
    Listen = 0x8102, "test.listen", Client, 64 => 0, String => (), Roles::ANY, {
        fn without_wait(key: &String) -> Option<String> {
            Some(key.clone())
        }
    };
    /// Answers once its shard moves.
    AwaitMove = 0x8103, "test.await-move", Client, 64 => 0, String => (), Roles::ANY;
}

impl OwnerMethod for Listen {
    fn key(key: &String) -> impl AsRef<[u8]> {
        key
    }
}

impl OwnerMethod for AwaitMove {
    fn key(key: &String) -> impl AsRef<[u8]> {
        key
    }
}

/// Calls a key of each shard that it loses, and notes who has answered.
struct LastWords {
    requester: Requester,
    answers: Arc<Mutex<Vec<Option<NodeId>>>>,
}

impl ShardOwner for LastWords {
    type Data = Shard;

    async fn gain(&self, shard: Shard) -> Result<Shard> {
        Ok(shard)
    }

    async fn lose(&self, shard: Arc<Shard>) {
        assert!(shard.is_moving());
        let key = key_of(shard.number(), SHARDS);
        let ctx = CallCtx::timeout(30 * SECOND);
        let answer = self.requester.call_owner::<Who>(SET, &key, ctx).await;
        self.answers.lock().unwrap().push(answer.ok());
    }
}

#[test]
fn long_polls_and_a_lose_that_calls_its_own_shard_stall_no_move() {
    run(0, async |world| {
        let hosts = world.cluster(3, |node| Cluster::start(node.config())).await;
        let answers = Arc::new(Mutex::new(Vec::new()));
        let serve = |node: &Cluster| {
            let owner = LastWords {
                requester: Requester::from(node),
                answers: Arc::clone(&answers),
            };
            let id = node.node_id();
            let shards = node.shards(SET, SHARDS, owner)?;
            shards.serve(Who, move |_, _| async move { Ok(id) })?;
            shards.serve(Listen, |_, _| pending())?;
            shards.serve(AwaitMove, |shard, _| async move {
                shard.moving().await;
                Ok(())
            })
        };
        let [first, second, caller] = [0, 1, 2].map(|at| hosts[at].cluster().unwrap());
        serve(&first).unwrap();
        sleep(5 * SECOND).await;
        serve(&second).unwrap();
        sleep(10 * SECOND).await;
        answers.lock().unwrap().clear();

        let is_of_first = |number: &u32| caller.partitions().leader(SET, *number).unwrap().node == 1;
        let key = key_of((0..SHARDS).find(is_of_first).unwrap(), SHARDS);
        let ctx = CallCtx::timeout(30 * SECOND);
        let shutdown = async {
            sleep(SECOND).await;
            first.shutdown().await
        };
        let began = Instant::now();
        let (listened, awaited, report) = tokio::join!(
            caller.call_owner::<Listen>(SET, &key, ctx),
            caller.call_owner::<AwaitMove>(SET, &key, ctx),
            shutdown
        );
        assert!(began.elapsed() < 4 * SECOND, "{:?}", began.elapsed());
        assert_eq!(listened.unwrap_err().outcome(), Outcome::Unknown);
        awaited.unwrap();
        assert_eq!(report.warnings, [""; 0]);
        assert_eq!(*answers.lock().unwrap(), [Some(1), Some(1)]);
    });
}

#[test]
fn a_shutdown_names_every_shard_whose_work_it_cuts() {
    run(0, async |world| {
        let hosts = world.cluster(1, async |node| {
            let cluster = Cluster::start(node.config()).await?;
            let shards = cluster.shards(SET, SHARDS, async |_| Ok(()))?;
            shards.serve(Listen, |_, _| pending())?;
            Ok::<_, StartError>(cluster)
        });
        let hosts = hosts.await;
        let node = hosts[0].cluster().unwrap();
        node.shards("stuck", SHARDS, Stuck).unwrap();
        sleep(5 * SECOND).await;
        let listen = async |number| {
            let ctx = CallCtx::timeout(30 * SECOND);
            node.call_owner::<Listen>(SET, &key_of(number, SHARDS), ctx).await
        };
        let shutdown = async {
            sleep(SECOND).await;
            node.shutdown().await
        };
        let (_, report) = tokio::join!(join_all((0..SHARDS).map(listen)), shutdown);
        let warnings = report.warnings.join("\n");
        for number in 0..SHARDS {
            assert!(warnings.contains(&format!("stuck/{number}")), "{warnings}");
        }
        assert!(!warnings.contains("set/"), "{warnings}");
    });
}

/// Never ends its `lose`.
struct Stuck;

impl ShardOwner for Stuck {
    type Data = ();

    async fn gain(&self, _: Shard) -> Result<()> {
        Ok(())
    }

    async fn lose(&self, _: Arc<()>) {
        pending().await
    }
}

/// Waits a second, and then calls the next of these sets.
#[derive(Serialize, Deserialize)]
struct Relay(Vec<String>);

impl Call for Relay {
    const NAME: &str = "test.relay";
    type Answer = ();
}

async fn relay(_: Arc<()>, Relay(mut sets): Relay, cx: Context) -> Result<()> {
    sleep(SECOND).await;
    if let Some(set) = sets.pop() {
        // The context names the waiting shards in any task.
        tokio::spawn(async move { cx.owner(set, "key").call(&Relay(sets)).await }).await??;
    }
    Ok(())
}

#[test]
fn a_chain_that_returns_to_a_moving_shard_through_another_stalls_no_move() {
    run(0, async |world| {
        let hosts = world.cluster(3, |node| Cluster::start(node.config())).await;
        let [first, second, third] = [0, 1, 2].map(|at| hosts[at].cluster().unwrap());
        for (node, set) in [(&first, "moves"), (&second, "moves"), (&third, "stays")] {
            node.shards(set, 1, async |_| Ok(())).unwrap().on(relay).unwrap();
            sleep(3 * SECOND).await;
        }
        let owner = || third.partitions().leader("moves", 0).unwrap().node;
        let before = owner();
        let target = third.owner("moves", "key");
        let request = Relay(vec!["moves".into(), "stays".into()]);
        let drain = async {
            sleep(SECOND / 2).await;
            third.drain(before, 10 * SECOND).await.unwrap();
        };
        let (answer, ()) = tokio::join!(target.call(&request), drain);
        answer.unwrap();
        assert_ne!(owner(), before);
    });
}
