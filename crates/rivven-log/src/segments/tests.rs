mod crashes;

use rivven_cluster::{TopicId, disk::SimulatedFiles};

use super::SegmentStore;
use crate::conformance;

const REPLICA: (TopicId, u32) = (TopicId(7), 3);

#[test]
fn conforms_on_a_real_disk() {
    let dir = tempfile::tempdir().unwrap();
    conformance::check(1, || {
        Ok(SegmentStore::open(dir.path())?.with_segment_bytes(100_000))
    })
    .unwrap();
    assert_eq!(
        std::fs::read_dir(dir.path()).unwrap().count(),
        2,
        "format and lock"
    );
}

#[test]
fn conforms_with_power_cuts() {
    for (seed, segment_bytes) in (0..).zip([1, 1000, 5000, 200_000, u64::MAX]) {
        let disk = SimulatedFiles::mount(seed);
        let open = || {
            disk.cut_power();
            Ok(SegmentStore::open(disk.path())?.with_segment_bytes(segment_bytes))
        };
        conformance::check(seed, open).unwrap();
    }
}
