//! Tests of the answers that a node puts into its hello.

use super::*;
use crate::identity::Roles;

methods! {
    /// Returns the number of its earlier executions.
    Early = 0x8200, "early", Client, 0 => 16, () => usize, Roles::ANY, {
        const IS_ANSWERED_EARLY: bool = true;
    };
    /// The same for members only.
    EarlyForNodes = 0x8201, "early-for-nodes", Client, 0 => 16, () => usize, Roles::NODE, {
        const IS_ANSWERED_EARLY: bool = true;
    };
}

/// Starts node 1, whose handlers take `delay`. Returns it with the number of handlers that have begun.
fn node(ca: &CertificateAuthority, delay: Duration) -> (Transport, Arc<AtomicUsize>) {
    let begun = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&begun);
    let handler = move |_, ()| {
        let earlier = counted.fetch_add(1, Ordering::SeqCst);
        async move {
            if !delay.is_zero() {
                sleep(delay).await;
            }
            Ok(earlier)
        }
    };
    let router = Router::new();
    router.register::<Early, _, _>(handler.clone());
    router.register::<EarlyForNodes, _, _>(handler);
    let node = quic(identity(ca, 1)).router(router).tcp_clients(true);
    (node.start().unwrap(), begun)
}

fn client_of(ca: &CertificateAuthority, node: &Transport, carrier: Carrier) -> Transport {
    let client = quic(identity_of(ca, &client("app"))).carrier(carrier);
    let client = client.start().unwrap();
    client.set_address(1, node.local_addr().unwrap().into());
    client
}

#[tokio::test]
async fn the_hello_answers_the_first_call_of_a_client_but_nothing_that_it_may_not_call() {
    let ca = authority();
    for carrier in [Carrier::Quic, Carrier::Tcp] {
        let (node, begun) = node(&ca, Duration::ZERO);
        let client = client_of(&ca, &node, carrier);
        assert_eq!(client.call::<Early>(1, &(), ctx(10_000)).await.unwrap(), 0);
        assert_eq!(client.call::<Early>(1, &(), ctx(10_000)).await.unwrap(), 1);
        let refused = client.call::<EarlyForNodes>(1, &(), ctx(10_000)).await;
        assert_eq!(refused.unwrap_err().code(), "role-not-allowed");
        assert_eq!(begun.load(Ordering::SeqCst), 2);

        let other = client_of(&ca, &node, carrier);
        other
            .discover(node.local_addr().unwrap().into(), ctx(10_000))
            .await
            .unwrap();
        assert_eq!(begun.load(Ordering::SeqCst), 3, "before any call");
    }
}

#[tokio::test]
async fn a_slow_handler_does_not_hold_up_the_hello() {
    let ca = authority();
    let (node, _) = node(&ca, Duration::from_millis(500));
    let client = client_of(&ca, &node, Carrier::Quic);
    let earlier = client.call::<Early>(1, &(), ctx(10_000)).await.unwrap();
    assert_eq!(earlier, 1, "the call has run the handler again");
}
