//! Tests of the decision after the end of a core.

use std::assert_matches;

use super::*;

fn full() -> StoreError {
    StoreError::Full {
        path: "log".into(),
        source: io::ErrorKind::StorageFull.into(),
    }
}

fn check(log: Option<StoreError>, fault: Option<Fault>, not_restored: u32) -> Next {
    decide(log.as_ref(), fault.as_ref(), not_restored, || {
        "final error".into()
    })
}

#[test]
fn only_a_lack_of_room_and_a_useless_snapshot_are_outlived() {
    assert_matches!(check(Some(full()), None, 0), Next::AwaitDiskSpace(cause) if cause.contains("make room"));
    let closed = StoreError::Closed { path: "log".into() };
    assert_matches!(check(Some(closed), None, 0), Next::Stop(cause) if cause.contains("closed"));
    // The store's first error counts, even if later calls only report that it is poisoned.
    let poisoned = StoreError::Poisoned {
        cause: Arc::new(full()),
    };
    assert_matches!(check(Some(poisoned), None, 0), Next::AwaitDiskSpace(_));
    let fault = Fault::Full("no room".into());
    assert_eq!(
        check(None, Some(fault), 0),
        Next::AwaitDiskSpace("no room".into())
    );
    let fault = || Some(Fault::NotRestored("set aside".into()));
    assert_eq!(check(None, fault(), 1), Next::Restart("set aside".into()));
    assert_matches!(check(None, fault(), MAX_NOT_RESTORED), Next::Stop(cause) if cause.contains("replace"));
    assert_eq!(check(None, None, 0), Next::Stop("final error".into()));
}
