//! Calls that call back, and hot keys, over QUIC and TCP.

use futures_util::future::try_join_all;
use rivven_transport_rpc::CallChain;
use tokio::sync::watch;

use super::*;
use crate::identity::Roles;

methods! {
    /// Calls its caller back, until no hop is left.
    Hop = 0x8200, "hop", Client, 16 => 0, u8 => ();
    /// Hangs if the request says so.
    Take = 0x8200, "take", Client, 16 => 0, bool => (), Roles::ANY;
}

/// Sends 400 chains of calls each way between this release and a node that speaks `versions`.
async fn chains_end(versions: hello::Versions, hops: u8) {
    let ca = authority();
    let (sender, begun) = watch::channel(0);
    let nodes = [(1, hello::VERSIONS), (2, versions)].map(|(node, versions)| {
        let router = Router::new();
        let mut builder = quic(identity(&ca, node)).router(router.clone());
        builder.versions = versions;
        let transport = builder.start().unwrap();
        let state = (transport.clone(), sender.clone(), begun.clone());
        router.serve(
            Hop,
            &state,
            move |(transport, sender, mut begun), left: u8| async move {
                // No handler calls back before the outermost calls have filled their lanes.
                sender.send_modify(|count| *count += 1);
                begun.wait_for(|count| *count >= 2 * 176).await.unwrap();
                let Some(left) = left.checked_sub(1) else {
                    return Ok(());
                };
                let answer = transport.call::<Hop>(3 - node, &left, ctx(120_000)).await;
                answer.map_err(Rejection::maybe_executed)
            },
        );
        transport
    });
    introduce(&nodes[0], &nodes[1]);
    introduce(&nodes[1], &nodes[0]);
    let chain = |number: usize| {
        let from = &nodes[number % 2];
        from.call::<Hop>(3 - from.local().node, &hops, ctx(120_000))
    };
    try_join_all((0..800).map(chain)).await.unwrap();
    for node in nodes {
        node.shutdown(Duration::ZERO).await;
    }
}

#[tokio::test]
async fn calls_that_call_back_do_not_deadlock() {
    chains_end(hello::VERSIONS, 3).await;
}

#[tokio::test]
async fn calls_that_call_back_do_not_deadlock_beside_release_0_1_5() {
    chains_end((1, 2), 1).await;
}

#[tokio::test]
async fn a_hot_key_leaves_its_client_calls_and_memory_for_other_keys() {
    for carrier in [Carrier::Quic, Carrier::Tcp] {
        let ca = authority();
        let router = Router::new();
        // The share of one client holds 179 calls, and that of one key 71.
        router.admission().set_memory_limit(1_920 << 10);
        router.register::<Take, _, _>(async |_, hangs: bool| {
            if hangs {
                std::future::pending::<()>().await;
            }
            Ok(())
        });
        let node = quic(identity(&ca, 1)).router(router).tcp_clients(true);
        let node = node.start().unwrap();
        let app = quic(identity_of(&ca, &client("app"))).carrier(carrier);
        let app = app.start().unwrap();
        let address = node.local_addr().unwrap();
        app.discover(address.into(), ctx(60_000)).await.unwrap();
        let take = async |key, hangs: bool| {
            let call = app.call::<Take>(1, &hangs, ctx(120_000));
            CallChain::default().with_key(key).scope(call).await
        };
        let mut hot: futures_util::stream::FuturesUnordered<_> = (0..300).map(|_| take(7, true)).collect();
        for _ in 0..200 {
            let refused = futures_util::StreamExt::next(&mut hot).await.unwrap();
            assert_eq!(refused.unwrap_err().code(), "overloaded");
        }
        take(8, false).await.unwrap();
    }
}
