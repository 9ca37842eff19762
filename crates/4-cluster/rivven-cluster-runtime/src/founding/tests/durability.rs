//! Durability of an accepted founding.

use std::sync::Arc;

use rivven_cluster_config::settings::Rule;
use rivven_transport::TaskGroup;

use super::*;

#[test]
fn a_founding_remembers_a_bounded_number_of_those_given_up_and_so_does_its_file() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("founding.json");
    let mut last = founding(7, THREE);
    for id in 10..40 {
        last = recovered(id, &last);
    }
    assert_eq!(last.predecessors.len(), MAX_PREDECESSORS);
    assert_eq!(last.predecessors[0], FoundingId::from_random([38; 16]));
    assert!(last.names(&local()) && last.is_led_by(&local()));
    file::write(&path, &local(), &last).unwrap();
    assert_eq!(file::read(&path, &local()).unwrap(), Some(last));
}

#[tokio::test]
async fn an_acceptance_survives_a_restart_and_belongs_to_its_directory() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("founding.json");
    let open = |local| Founders::open(local, dir.path(), dir.path(), TaskGroup::current());
    let founders = Arc::new(open(local()).unwrap());
    founders.set_findings(Findings {
        resolved: Some(set(THREE)),
        report: Some(report(Rule::Peers)),
        looked: true,
    });
    let refused = Arc::clone(&founders).proposed(3, founding(7, THREE)).await;
    assert_eq!(refused.unwrap_err().code, "not-lowest");
    assert!(!path.exists());
    Arc::clone(&founders)
        .proposed(1, founding(7, THREE))
        .await
        .unwrap();
    assert_eq!(*founders.wait_accepted().await, founding(7, THREE));

    Arc::clone(&founders).joined(founding(7, THREE)).await.unwrap();
    let refused = Arc::clone(&founders).joined(founding(8, THREE)).await;
    assert_eq!(refused.unwrap_err().code, "other-founding");

    let again = open(local()).unwrap();
    assert_eq!(again.accepted().as_deref(), Some(&founding(7, THREE)));
    let other_node = LocalIdentity { node: 3, ..local() };
    assert_eq!(open(other_node).unwrap_err().code(), "foreign-founding");

    let text = std::fs::read_to_string(&path).unwrap();
    let copy = path.with_extension("copy");
    for bit in (0..text.len() * 8).step_by(5) {
        let mut damaged = text.clone().into_bytes();
        damaged[bit / 8] ^= 1 << (bit % 8);
        std::fs::write(&path, damaged).unwrap();
        assert_eq!(
            file::read(&path, &local()).unwrap(),
            Some(founding(7, THREE)),
            "bit {bit}"
        );
    }
    std::fs::remove_file(&path).unwrap();
    drop(open(local()).unwrap());
    assert_eq!(std::fs::read_to_string(&path).unwrap(), text);

    std::fs::write(&copy, "damaged too").unwrap();
    for damaged in [
        &text[..text.len() / 2],
        "{}",
        "",
        &text.replace("\"version\": 0", "\"version\": 1"),
    ] {
        std::fs::write(&path, damaged).unwrap();
        assert_eq!(
            open(local()).unwrap_err().code(),
            "data-file-unusable",
            "{damaged}"
        );
    }
}

/// A founding that was acknowledged, or read after a restart, is never lost.
#[tokio::test]
async fn an_acceptance_survives_failed_syncs_and_power_cuts() {
    let rounds = std::env::var_os("RIVVEN_SWEEPS").map_or(100, |_| 10_000);
    let mut failed = 0;
    for seed in 0..rounds {
        let disk = rivven_disk::SimulatedFiles::mount(seed);
        disk.fail_syncs(2 + seed % 4);
        let mut known: Option<Founding> = None;
        for life in 0..8_u8 {
            if let Ok(founders) = Founders::open(local(), disk.path(), disk.path(), TaskGroup::current()) {
                let founders = Arc::new(founders);
                founders.set_findings(Findings {
                    resolved: None,
                    report: Some(report(Rule::Count(3))),
                    looked: true,
                });
                let shown = founders.accepted().map(|founding| Founding::clone(&founding));
                assert!(
                    known.is_none() || shown == known,
                    "seed {seed}, life {life}: {shown:?}, not {known:?}"
                );
                known = shown;
                let another = founding(life, THREE);
                if founders.proposed(1, another.clone()).await.is_ok() {
                    assert_eq!(known, None, "seed {seed}, life {life}: a second founding");
                    known = Some(another);
                }
            }
            match (seed >> life) % 3 {
                0 => disk.cut_power(),
                1 => disk.kill(),
                _ => {}
            }
        }
        failed += disk.failed_syncs();
    }
    assert!(failed > rounds / 2, "only {failed} syncs failed");
}

#[test]
fn an_unreadable_founding_is_taken_from_its_copy_and_never_counts_as_missing() {
    let disk = rivven_disk::SimulatedFiles::mount(1);
    let path = disk.path().join("founding.json");
    file::write(&path, &local(), &founding(7, THREE)).unwrap();
    disk.make_unreadable(&path, 0).unwrap();
    assert_eq!(file::read(&path, &local()).unwrap(), Some(founding(7, THREE)));
    disk.make_unreadable(&path.with_extension("copy"), 0).unwrap();
    file::read(&path, &local()).unwrap_err();
}
