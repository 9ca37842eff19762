//! The parts that a program adds to its node through an `App`: when they begin, and how they end.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "written like a program of a user, which fails by panicking"
)]

use std::{future::pending, time::Duration};

use rivven_node::{App, Call, Context, Result, start};
use rivven_sim::run;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

const SECOND: Duration = Duration::from_secs(1);

#[derive(Serialize, Deserialize)]
struct Price;

impl Call for Price {
    const NAME: &str = "shop.price";
    type Answer = u64;
}

#[test]
fn a_node_that_restarts_never_answers_without_its_parts() {
    fn setup(app: &mut App) -> Result<()> {
        app.serve(async |_: Price, cx: Context| Ok(*cx.shared::<u64>()?));
        app.share_with(async {
            sleep(2 * SECOND).await;
            Ok(5_u64)
        });
        Ok(())
    }
    run(0, async |world| {
        let hosts = world.cluster(1, |node| start(node.config(), setup)).await;
        let client = world.client().await;
        hosts[0].stop().await;
        sleep(SECOND).await;
        let any_node = client.any_node().with_timeout(60 * SECOND);
        let (price, ()) = tokio::join!(any_node.call(&Price), hosts[0].boot());
        assert_eq!(price.unwrap(), 5);
    });
}

#[test]
fn a_shutdown_gives_tasks_the_finish_time_and_a_drain_leaves_them_alone() {
    fn setup(app: &mut App) -> Result<()> {
        app.task("brief", async |_| Ok(()));
        app.task("deaf", async |_| pending().await);
        app.task("polite", async |cluster| {
            cluster.stopping().await;
            sleep(2 * SECOND).await;
            let name = format!("farewell/{}", cluster.node_id());
            cluster.key::<bool>(name).put(&true).await?;
            Ok(())
        });
        Ok(())
    }
    run(0, async |world| {
        let hosts = world.cluster(3, |node| start(node.config(), setup)).await;
        let node = hosts[0].cluster().unwrap();
        let farewell = hosts[1].cluster().unwrap().key::<bool>("farewell/1");
        let drain = node.drain(1, 30 * SECOND).await.unwrap();
        assert!(drain.blockers.is_empty(), "{drain:?}");
        assert_eq!(farewell.get().await.unwrap(), None);

        let began = Instant::now();
        let warnings = node.shutdown().await.warnings.join("\n");
        assert!(began.elapsed() >= node.lifecycle().finish_time());
        assert!(
            warnings.contains("deaf") && !warnings.contains("polite"),
            "{warnings}"
        );
        assert_eq!(farewell.get().await.unwrap(), Some(true));
        hosts[0].stop().await;
    });
}
