//! Test of the limit on frames under way. `rivven-transport` tests the behaviour that all networks share.

use std::time::Duration;

use rivven_types::{BootEpoch, ClusterId, InstanceId, internal::lock};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::{
    LinkProfile, MemoryNetwork,
    endpoint::Delivery,
    limits::MAX_UNDER_WAY,
    link::{Frame, Kind},
    serve::send,
};
use crate::{CallCtx, Class, LocalIdentity, Router, methods};

methods! {
    /// Answers at once.
    Ping = 0x8000, "ping", Client, 16 => 16, () => ();
}

#[tokio::test(start_paused = true)]
async fn frames_over_the_limit_of_a_mailbox_are_dropped_and_counted() {
    let network = MemoryNetwork::new();
    let [one, _two] = [1, 2].map(|node| {
        let router = Router::new();
        router.register::<Ping, _, _>(|_, ()| async { Ok(()) });
        let local = LocalIdentity {
            cluster: ClusterId::from_bytes([1; 16]),
            node: u64::from(node),
            instance: InstanceId::from_bytes([node; 16]),
            boot_epoch: BootEpoch(1),
        };
        network.join(local, router).unwrap()
    });
    let slow = LinkProfile {
        delay: Duration::from_secs(1),
        ..LinkProfile::default()
    };
    network.link(1, 2, slow);
    let peer = lock(&network.0).endpoints[&2].clone();
    let frame = Frame {
        kind: Kind::Cancel,
        class: Class::Client,
        method: 1,
        len: 0,
    };
    for _ in 0..MAX_UNDER_WAY + 3 {
        send(
            &network.0,
            1,
            &peer,
            frame,
            Delivery::Cancel(CancellationToken::new()),
        );
    }
    assert_eq!(network.stats().overflowed, 3);
    sleep(Duration::from_millis(1_100)).await;
    let ctx = CallCtx::timeout(Duration::from_secs(2));
    one.call::<Ping>(2, &(), ctx).await.unwrap();
}
