//! Series that an operator sees.

use std::{sync::atomic::Ordering::SeqCst, time::Duration};

use rivven_admin::MetricsRecorder;
use rivven_cluster::TopicSpec;
use rivven_log::{LogClient, METRICS};

use crate::nodes::{LogNodes, append, until};

/// Other tests of this process add to the counters, but not to the gauges of this topic.
#[tokio::test(flavor = "multi_thread")]
async fn sizes_and_lag_are_in_the_metrics() {
    let recorder = MetricsRecorder::install().unwrap();
    let value = |series: &str| {
        let text = recorder.render();
        let mut lines = text.lines();
        lines.find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')?.parse::<f64>().ok())
    };
    let reaches = async |series, range: std::ops::Range<f64>| {
        until(series, || value(series).filter(|value| range.contains(value))).await;
    };
    let stored = r#"rivven_stream_stored_bytes{topic="measured"}"#;
    let lag = r#"rivven_stream_lag_records{topic="measured"}"#;
    let rig = LogNodes::start_with(2, |options| {
        options.scrub_interval = Some(Duration::from_millis(200))
    })
    .await;
    let spec = TopicSpec::new(1)
        .replication_factor(2)
        .setting("min-in-sync-replicas", "1");
    rig.any()
        .partitions()
        .create_topic("measured", spec)
        .await
        .unwrap();
    let log = LogClient::from(&rig.client)
        .partition("measured", 0)
        .await
        .unwrap();
    append(&log, 0..10).await;
    reaches(stored, 100_000.0..110_000.0).await;

    let leader = rig.client.leader_of("measured", 0).await.unwrap().node;
    let follower = &rig.stores[&(3 - leader)];
    until("both have all", || {
        rig.replica(3 - leader).filter(|of| of.offsets.end == 10)
    })
    .await;
    until("the leader knows that", || {
        rig.replica(leader).filter(|of| of.lag == Some(0))
    })
    .await;
    follower.disk.is_full.store(true, SeqCst);
    append(&log, 10..30).await;
    reaches(lag, 20.0..21.0).await;
    follower.disk.is_full.store(false, SeqCst);
    mend_a_segment().await;
    for counter in METRICS.iter().filter(|metric| metric.name.ends_with("_total")) {
        reaches(counter.name, 30.0..f64::MAX).await;
    }
    rig.any().partitions().delete_topic("measured").await.unwrap();
    reaches(stored, 0.0..1.0).await;
}

async fn mend_a_segment() {
    let mut rig = LogNodes::plain(3).await;
    append(&rig.create(&[]).await, 0..40).await;
    let [_, follower, _] = rig.whole(40).await;
    let is_saved = || rig.replica(follower).filter(|of| of.watermark == 40);
    until("the checkpoint is saved", is_saved).await;
    rig.stop(follower).await;
    let segment = rig.segments(follower).remove(0);
    std::fs::remove_file(&segment).unwrap();
    rig.boot(follower).await;
    until("the segment is back", || segment.exists().then_some(())).await;
}
