//! Releases whose entities do not fit the stored states, or that lack a type or a call.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use rivven_cluster::{Cluster, Entity, Outcome, StartError, entities::Entities};
use rivven_sim::{Host, run};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::{Count, Counter, Report, SECOND, code, count, key_of, manual::Account};

const IDS: [&str; 6] = ["a", "b", "c", "d", "e", "f"];

/// The counter of a release that has changed the type of a field.
#[derive(Default, Serialize, Deserialize)]
struct Retyped {
    total: String,
}

impl Entity for Retyped {
    const NAME: &str = Counter::NAME;
    const SHARDS: u32 = Counter::SHARDS;
}

/// Restarts a node. Returns whether it becomes ready.
async fn restart(host: &Host<Cluster>) -> bool {
    host.stop().await;
    host.boot().await;
    while host.cluster().is_none() {
        sleep(SECOND / 100).await;
    }
    host.cluster().unwrap().wait_ready(30 * SECOND).await.is_ok()
}

#[test]
fn a_release_that_cannot_read_its_entities_is_not_ready_but_damaged_states_stop_nothing() {
    run(0, async |world| {
        let is_retyped = Arc::new(AtomicBool::new(false));
        let of_nodes = Arc::clone(&is_retyped);
        let hosts = world.cluster(3, move |node| {
            let is_retyped = of_nodes.load(Ordering::Relaxed);
            async move {
                let cluster = Cluster::start(node.config()).await?;
                if is_retyped {
                    cluster.serve_entities(Entities::<Retyped>::new())?;
                } else {
                    cluster.serve_entities(Entities::<Counter>::new().on::<Count>())?;
                }
                Ok::<_, StartError>(cluster)
            }
        });
        let hosts = hosts.await;
        world.end_history();
        let node = hosts[2].cluster().unwrap();
        for id in IDS {
            count(&node, id, Count::One).await.unwrap();
        }

        is_retyped.store(true, Ordering::Relaxed);
        assert!(!restart(&hosts[0]).await);
        for id in IDS {
            assert_eq!(count(&node, id, Count::One).await.unwrap(), 2);
        }
        is_retyped.store(false, Ordering::Relaxed);
        assert!(restart(&hosts[0]).await);

        for id in IDS {
            node.kv().put(key_of(id), "damaged").await.unwrap();
        }
        assert!(restart(&hosts[0]).await);
        assert_eq!(code(count(&node, "a", Count::One).await), "value-not-decodable");
        assert_eq!(count(&node, "new", Count::One).await.unwrap(), 1);
    });
}

#[test]
fn the_error_of_a_forgotten_type_or_call_names_it() {
    run(0, async |world| {
        let hosts = world.cluster(1, |node| Cluster::start(node.config())).await;
        let node = hosts[0].cluster().unwrap();
        node.serve_entities(Entities::<Counter>::new().on::<Count>())
            .unwrap();
        count(&node, "a", Count::One).await.unwrap();
        let no_call = node.entity::<Counter>("a").call(&Report(0, 0)).await.unwrap_err();
        let no_type = node.entity::<Account>("a").delete().await.unwrap_err();
        for (error, expected, names) in [
            (no_call, "unknown-method", ["counters.report", ".on::<"]),
            (no_type, "unknown-topic", ["accounts", "app.entities"]),
        ] {
            assert_eq!((error.code(), error.outcome()), (expected, Outcome::NotDone));
            let message = error.to_string();
            assert!(names.iter().all(|name| message.contains(*name)), "{message}");
        }
    });
}
