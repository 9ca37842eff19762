//! The simulation of whole clusters, as a user runs it.

mod backups;
mod bursts;
mod checks;
mod deploys;
mod failing_items;
mod groups;
mod outcomes;
mod requesters;
mod restarts;
mod shards;
mod shop;
#[path = "../examples/simulate.rs"]
mod simulate;
mod stock;

use std::time::Duration;

use rivven_sim::Faults;
use rivven_tests::sim::{
    broker::{
        append_through_short_outage, large_records_are_slowed_and_cost_no_replica,
        no_acknowledged_record_is_lost,
    },
    operator::{self, no_mistake_mixes_destroys_or_hides},
};

#[test]
fn the_log_loses_no_acknowledged_record() {
    rivven_sim::run(0..2, |world| {
        no_acknowledged_record_is_lost(world, 3, Duration::from_secs(15), Faults::everything())
    });
}

#[test]
fn the_log_slows_large_records_before_a_healthy_follower_falls_behind() {
    rivven_sim::run(0, large_records_are_slowed_and_cost_no_replica);
}

#[test]
fn the_log_soon_repeats_calls_that_a_short_outage_has_lost() {
    rivven_sim::run(0, append_through_short_outage);
}

#[test]
fn empty_or_foreign_stores_on_all_nodes_cost_no_record() {
    rivven_sim::run(0..2, |world| {
        let mistakes =
            operator::named("store-empty-all-stopped-late,store-other-founding-all-stopped-gone").unwrap();
        no_mistake_mixes_destroys_or_hides(world, 3, Duration::from_secs(1), mistakes)
    });
}

#[test]
fn files_replaced_under_running_nodes_a_second_restore_and_a_wrong_clock_cost_nothing() {
    rivven_sim::run(0..4, |world| {
        let names = "data-other-founding-most-running,store-other-node-one-running,restore-twice,clock+13h";
        no_mistake_mixes_destroys_or_hides(world, 3, Duration::from_secs(1), operator::named(names).unwrap())
    });
}

/// Provokes and resolves `disk-nearly-full` and `open-files-exhausted`.
#[test]
fn keys_and_locks_go_on_without_free_space_and_without_descriptors() {
    rivven_sim::run(0, |world| async move {
        operator::make_mistakes(&world, 3, &operator::named("exhaust-disk-by-records").unwrap()).await;
    });
    for (name, problem) in [
        ("exhaust-disk-by-program-all", "disk-nearly-full"),
        ("exhaust-descriptors-all", "open-files-exhausted"),
    ] {
        rivven_sim::run(1, move |world| async move {
            let outcome = operator::make_mistakes(&world, 3, &operator::named(name).unwrap()).await;
            assert!(outcome.followed.contains(problem), "{outcome:?}");
        });
    }
}

#[test]
fn a_directory_without_its_founding_or_its_identity_does_not_start() {
    use rivven_cluster::Cluster;

    rivven_sim::run(0..2, |world| async move {
        let (names, cause) = match world.seed() {
            0 => (&["founding.json", "founding.copy"][..], "missing beside a log"),
            _ => (
                &["identity.json", "identity.copy", "log.redb"][..],
                "owner is unknown",
            ),
        };
        let start = |node: rivven_sim::Node| async move {
            Ok::<_, String>(
                Cluster::start(node.config())
                    .await
                    .map_err(|error| error.to_string()),
            )
        };
        let host = world.cluster(1, start).await.remove(0);
        let lose = |dir: std::path::PathBuf| async move {
            for name in names {
                std::fs::remove_file(dir.join(name)).unwrap();
            }
        };
        host.offline(rivven_sim::Volume::DataDir, lose).await;
        host.boot().await;
        let refusal = (*host.program().unwrap()).clone().unwrap_err();
        assert!(refusal.contains(cause), "{refusal}");
    });
}

#[test]
fn the_counter_of_the_example_never_goes_back() {
    simulate::main();
}
