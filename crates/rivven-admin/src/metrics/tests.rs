//! Tests of the Prometheus output and of the limit on series.

use metrics::{counter, describe_counter, describe_histogram, gauge, histogram, with_local_recorder};

use super::*;

fn recorded(work: impl FnOnce()) -> String {
    let recorder = MetricsRecorder::default();
    with_local_recorder(&recorder, work);
    recorder.render()
}

#[test]
fn counters_and_gauges_of_one_name_stand_together() {
    let text = recorded(|| {
        describe_counter!("calls_total", Unit::Count, "Calls.");
        counter!("calls_total", "peer" => "2").increment(2);
        counter!("calls_total", "peer" => "1").increment(1);
        counter!("calls_total", "peer" => "2").increment(3);
        gauge!("up").set(1.5);
        gauge!("up").decrement(0.25);
    });
    let expected = "# HELP calls_total Calls.\n# TYPE calls_total counter\n\
                    calls_total{peer=\"1\"} 1\ncalls_total{peer=\"2\"} 5\n\
                    # TYPE up gauge\nup 1.25\n";
    assert!(text.starts_with(expected), "{text}");
    assert!(text.ends_with("rivven_metrics_refused_total 0\n"), "{text}");
}

#[test]
fn a_histogram_counts_each_value_in_every_bucket_above_it() {
    let text = recorded(|| {
        describe_histogram!("wait", Unit::Seconds, "Time.");
        for value in [0.000_05, 0.003, 100.0] {
            histogram!("wait", "class" => "raft").record(value);
        }
        histogram!("batch_bytes").record(5.0);
    });
    for line in [
        "wait_bucket{class=\"raft\",le=\"0.00005\"} 1",
        "wait_bucket{class=\"raft\",le=\"0.0025\"} 1",
        "wait_bucket{class=\"raft\",le=\"0.005\"} 2",
        "wait_bucket{class=\"raft\",le=\"10\"} 2",
        "wait_bucket{class=\"raft\",le=\"+Inf\"} 3",
        "wait_sum{class=\"raft\"} 100.00305",
        "wait_count{class=\"raft\"} 3",
        "batch_bytes_bucket{le=\"4\"} 0",
        "batch_bytes_bucket{le=\"16\"} 1",
    ] {
        assert!(text.lines().any(|found| found == line), "no {line:?} in\n{text}");
    }
}

#[test]
fn hostile_names_and_labels_cannot_forge_lines() {
    let text = recorded(|| counter!("a b\nc", "d\"" => "e\"\n\\f").increment(1));
    assert!(text.contains("\na_b_c{d_=\"e\\\"\\n\\\\f\"} 1\n"), "{text}");
}

#[test]
fn series_beyond_the_bound_are_refused_and_counted() {
    let text = recorded(|| {
        for number in 0..MAX_SERIES + 7 {
            counter!("many_total", "number" => number.to_string()).increment(1);
        }
        // Existing series are still updated.
        counter!("many_total", "number" => "0").increment(1);
    });
    assert_eq!(text.matches("many_total{").count(), MAX_SERIES);
    assert!(text.contains("many_total{number=\"0\"} 2\n"));
    assert!(text.ends_with("rivven_metrics_refused_total 7\n"));
}

fn report_lag(group: impl ToString) {
    gauge!("rivven_group_lag_records", "group" => group.to_string()).set(7.0);
}

#[test]
fn many_topics_leave_room_for_groups_and_free_space() {
    let text = recorded(|| {
        for topic in 0..MAX_SERIES {
            gauge!("rivven_stream_stored_bytes", "topic" => topic.to_string()).set(1.0);
            gauge!("rivven_stream_lag_records", "topic" => topic.to_string()).set(1.0);
        }
        report_lag("billing");
        gauge!("rivven_stream_disk_free_bytes").set(9.0);
    });
    assert!(text.contains("\nrivven_group_lag_records{group=\"billing\"} 7\n"));
    assert!(text.contains("\nrivven_stream_disk_free_bytes 9\n"));
}

#[cfg(feature = "streams")]
#[test]
fn all_metrics_of_topics_and_groups_are_limited() {
    let metrics = rivven_group::METRICS.iter().chain(rivven_log::METRICS);
    let labelled = metrics.filter(|metric| !metric.labels.is_empty());
    let mut names: Vec<_> = labelled.map(|metric| metric.name).collect();
    names.sort_unstable();
    assert_eq!(names, PER_TOPIC_OR_GROUP);
}

#[tokio::test(start_paused = true)]
async fn groups_that_are_no_longer_reported_give_their_room_to_new_ones() {
    let recorder = MetricsRecorder::default();
    let held = with_local_recorder(&recorder, || gauge!("own", "group" => "of the program"));
    for _ in 0..2 {
        with_local_recorder(&recorder, || (0..MAX_SERIES).for_each(report_lag));
        for _ in 0..6 {
            tokio::time::advance(Duration::from_secs(60)).await;
            with_local_recorder(&recorder, || report_lag(0));
        }
        assert_eq!(recorder.render().matches("rivven_group_lag_records{").count(), 1);
    }
    with_local_recorder(&recorder, || report_lag("billing"));
    held.set(3.0);
    let text = recorder.render();
    assert!(text.contains("{group=\"billing\"} 7\n"), "{text}");
    assert!(text.contains("\nown{group=\"of the program\"} 3\n"), "{text}");
}

#[tokio::test(start_paused = true)]
async fn a_new_group_replaces_those_that_are_gone_before_they_expire() {
    let recorder = MetricsRecorder::default();
    with_local_recorder(&recorder, || (0..MAX_SERIES).for_each(report_lag));
    tokio::time::advance(CROWDED_EXPIRY).await;
    with_local_recorder(&recorder, || report_lag("billing"));
    assert!(recorder.render().contains("{group=\"billing\"} 7\n"));
}

#[test]
fn the_series_of_a_peer_go_with_its_last_handle() {
    let recorder = MetricsRecorder::default();
    let handle = with_local_recorder(&recorder, || {
        counter!("rivven_transport_transfer_bytes_total", "peer" => "4").increment(1);
        gauge!("rivven_raft_follower_lag_entries", "peer" => "4")
    });
    assert!(
        recorder
            .render()
            .contains("rivven_transport_transfer_bytes_total{peer=\"4\"} 1\n")
    );
    drop(handle);
    assert!(!recorder.render().contains("peer=\"4\""));
}

#[test]
fn one_name_is_of_one_kind() {
    let text = recorded(|| {
        counter!("thing").increment(1);
        gauge!("thing").set(9.0);
    });
    assert!(text.contains("# TYPE thing counter\nthing 1\n"), "{text}");
}

#[test]
fn a_metric_of_a_library_appears_once_with_its_description() {
    let text = recorded(|| gauge!("rivven_raft_members_voters").set(3.0));
    let expected = "# HELP rivven_raft_members_voters Voters, as applied by this node.\n\
                    # TYPE rivven_raft_members_voters gauge\nrivven_raft_members_voters 3\n";
    assert!(text.starts_with(expected), "{text}");
    assert_eq!(text.matches("raft_members_voters 3").count(), 1, "{text}");
}

#[test]
fn every_metric_has_a_name_of_its_own_with_its_unit() {
    let mut names = BTreeSet::new();
    for metric in names::reported_metrics() {
        let name = metric.name;
        let is_counter = metric.kind == rivven_types::MetricKind::Counter;
        assert_eq!(name.ends_with("_total"), is_counter, "{name}");
        assert!(
            name.starts_with("rivven_") && metric.help.ends_with('.'),
            "{name}"
        );
        assert!(names.insert(name), "{name} has two definitions");
    }
}
