//! Many groups that nobody uses, beside one that runs.

use futures_util::{StreamExt as _, stream};
use rivven_cluster::{Client, ClientConfig};
use rivven_group::{Groups, PartitionId, Subscription};
use serde_json::{Value, json};

use crate::{
    streams::Shell,
    support::{LIMIT, fails, prints, until},
};

/// More than one request deletes.
const JOBS: usize = 520;

#[tokio::test(flavor = "multi_thread")]
async fn a_live_group_is_shown_first_and_outlasts_the_deletion_of_the_others() {
    let mut shell = Shell::start(1).await;
    prints(&mut shell.admin("topic create old --partitions 1 --replication-factor 1"));
    shell.app("produce old", b"a\nb\nc\n");
    shell.app("produce orders", b"a\n");
    let server = shell.server().parse().unwrap();
    let config = ClientConfig::new(shell.0.dir().join("tls/client-app"), vec![server]);
    let client = Client::connect(config).await.unwrap();
    let groups = Groups::from(&client);
    let unread = async |topic| {
        (
            PartitionId::of(client.topic_id(topic).await.unwrap(), 0),
            0.into(),
        )
    };
    let offsets = [unread("old").await, unread("orders").await];
    let live = groups.group("job-live").unwrap();
    live.reset(&offsets).await.unwrap();
    let _worker = live
        .join(Subscription::topics(["orders"]).session(LIMIT))
        .await
        .unwrap();
    let run_job = async |job| {
        groups
            .group(format!("job-{job}"))
            .unwrap()
            .reset(&offsets)
            .await
            .unwrap()
    };
    stream::iter(0..JOBS).for_each_concurrent(32, &run_job).await;
    assert_eq!(groups.list().await.unwrap().len(), JOBS + 1);

    until("the dead groups are summed", async || {
        let status = shell.admin("status").output()?.stdout;
        let status = Vec::from_iter(std::str::from_utf8(&status)?.split_whitespace()).join(" ");
        let rows = ["MEMBERS LAG job-live 1 1 ", "511 more without members 0 2044"];
        anyhow::ensure!(rows.iter().all(|row| status.contains(row)), "{status}");
        let metrics = shell.0.client(1)?.text("/metrics").await?.1;
        let series = [
            "{group=\"job-live\"} 1\n",
            "rivven_group_idle 520\n",
            "summed_lag_records 1480\n",
        ];
        anyhow::ensure!(series.iter().all(|line| metrics.contains(line)), "{metrics}");
        Ok(())
    })
    .await;

    let advice = "group delete job-live --topic old";
    assert!(prints(&mut shell.admin("group describe job-live")).contains(advice));
    assert_eq!(
        live.delete_offsets("orders", offsets[1].0.topic.unwrap())
            .await
            .unwrap_err()
            .code(),
        "group-not-empty"
    );
    fails(
        &mut shell.admin("group delete job-live --topic orders"),
        1,
        "group-not-empty",
    );
    fails(
        &mut shell.admin("group delete job-1 job-live"),
        1,
        "group-not-empty",
    );
    fails(&mut shell.admin("group delete job-1 typo"), 1, "unknown-group");
    fails(
        &mut shell.admin("group delete --all --confirm job-"),
        2,
        "not-confirmed",
    );
    assert_eq!(
        prints(&mut shell.admin(advice)),
        "deleted 1 offset of 1 group in old\n"
    );
    let plan = prints(&mut shell.admin("group delete --prefix job- --plan"));
    assert!(
        plan.contains("would delete 520 groups with 1040 offsets"),
        "{plan}"
    );
    assert_eq!(
        prints(&mut shell.admin("group delete --prefix job- --confirm job-")),
        "deleted 520 groups with 1040 offsets\nin use, and kept: job-live\n"
    );
    let listed: Value = serde_json::from_str(&prints(&mut shell.admin("group list -o json"))).unwrap();
    assert_eq!(
        listed["groups"],
        json!([{"name": "job-live", "members": 1, "topics": ["orders"], "lag": 1}])
    );
    shell.0.stop_all().await.unwrap();
}
