//! Ready nodes in the process of a test, from `Cluster::dev` and `rivven_node::dev`.

use std::{path::PathBuf, sync::OnceLock};

use rivven_node::{
    App, Cluster, Result, TopicSpec, dev, dev_with,
    groups::{Groups, Subscription},
    records::LogClient,
};
use tokio::{runtime::Runtime, time::timeout};

use crate::support::{LIMIT, until};

/// Directory of the cluster whose node runs `app`.
fn dir_of(app: &App) -> PathBuf {
    let data_dir = app.cluster_config().data_dir.as_ref().unwrap();
    data_dir.parent().unwrap().to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn two_clusters_run_side_by_side_and_a_dropped_handle_stops_no_node() {
    let (three, one) = tokio::join!(Cluster::dev::<3>(), Cluster::dev::<1>());
    let [first, second, third] = three.unwrap();
    let [other] = one.unwrap();
    drop(second);
    third.kill().await;

    // Only the second node can complete the quorum.
    let client = first.dev_client().await.unwrap();
    let greeting = client.key::<String>("greeting").with_timeout(LIMIT);
    greeting.put(&"hello".to_owned()).await.unwrap();
    let elsewhere = other.key::<String>("greeting").with_timeout(LIMIT);
    assert_eq!(elsewhere.get().await.unwrap(), None);
}

#[test]
fn the_directory_is_removed_at_the_end_even_if_a_task_holds_its_node() {
    let dir = OnceLock::new();
    let setup = |app: &mut App| -> Result<()> {
        dir.get_or_init(|| dir_of(app));
        app.task("holder", async |cluster| {
            cluster.stopping().await;
            Ok(())
        });
        Ok(())
    };
    let runtime = Runtime::new().unwrap();
    let [node] = runtime.block_on(dev(setup)).unwrap();
    assert!(dir.get().unwrap().exists());
    drop(node);
    drop(runtime);
    let removed = until("the directory is removed", async || {
        anyhow::ensure!(!dir.get().unwrap().exists());
        Ok(())
    });
    Runtime::new().unwrap().block_on(removed);
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_read_their_sections_and_have_records_and_groups() {
    let setup = |app: &mut App| -> Result<()> {
        assert_eq!(app.config::<Vec<u32>>("prices")?, [5, 6]);
        Ok(())
    };
    let [node] = dev_with("prices: [5, 6]\ncluster: { profile: lan }", setup)
        .await
        .unwrap();
    until("the topic exists", async || {
        Ok(node
            .partitions()
            .ensure_topic("orders", TopicSpec::new(1))
            .await?)
    })
    .await;
    until("a record is stored", async || {
        let orders = LogClient::from(&node).partition("orders", 0).await?;
        Ok(orders.append("one pizza").await?)
    })
    .await;
    let group = Groups::from(&node).group("billing").unwrap();
    let mut worker = until("a worker joins", async || {
        Ok(group.join(Subscription::shards(1)).await?)
    })
    .await;
    let claim = timeout(LIMIT, worker.next()).await.unwrap().unwrap();
    assert_eq!(claim.partition().number, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fault_of_the_program_is_the_error_of_the_start() {
    let of_task = dev::<1>(|app| {
        app.task("till", async |_| Err("it is empty".into()));
        Ok(())
    });
    let error = of_task.await.unwrap_err();
    assert_eq!(error.code(), "node-failed");
    assert!(error.to_string().contains("it is empty"), "{error}");

    let of_step = dev::<1>(|app| {
        app.on_start(|_| panic!("the till is broken"));
        Ok(())
    });
    assert_eq!(of_step.await.unwrap_err().code(), "setup-failed");

    let refused = dev_with::<1>("prizes: []", |_| Ok(())).await.unwrap_err();
    assert_eq!(refused.code(), "config-unknown-key");
    let refused = dev_with::<1>("cluster: { node_id: 7 }", |_| Ok(()))
        .await
        .unwrap_err();
    assert_eq!(refused.code(), "config-invalid-value");
}
