//! Tests of transfers that end early, or during a shutdown of the sender.

use bytes::Bytes;
use futures_util::future::join_all;
use rivven_transport_rpc::{MAX_TRANSFERS, TransferCtx, TransferSpec};

use super::*;

fn nodes() -> [Node; 2] {
    let ca = authority();
    let [one, two] = [1, 2].map(|id| Node::start(identity(&ca, id)));
    introduce(&one, &two);
    [one, two]
}

async fn bulk_echo(from: &Transport) {
    let echoed = from.call::<BulkEcho>(2, &vec![7], ctx(5_000)).await;
    assert_eq!(echoed.unwrap(), [7]);
}

#[tokio::test]
async fn transfers_dropped_before_their_first_byte_do_not_close_the_connection() {
    let [one, _two] = nodes();
    bulk_echo(&one).await;
    for _ in 0..50 {
        let until = Instant::now() + Duration::from_secs(5);
        let spec = TransferSpec::of::<Count>();
        let pipe = one.transport.network().open_transfer(2, spec, until).await;
        drop(pipe.unwrap());
    }
    bulk_echo(&one).await;
    assert_eq!(one.dialled(2), 1, "the connection was replaced");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transfer_can_start_as_soon_as_another_has_ended() {
    let [one, _two] = nodes();
    let sending = (0..MAX_TRANSFERS).map(|_| async {
        for _ in 0..200 {
            let source = async |_| Ok(Bytes::new());
            let sent = one.send_stream::<Count, _, _>(2, &(), source, TransferCtx::new());
            assert_eq!(sent.await.unwrap(), 0);
        }
    });
    join_all(sending).await;
}

#[tokio::test]
async fn a_shutdown_waits_for_the_transfers_that_the_node_sends() {
    const CHUNKS: u64 = 20;
    let [one, _two] = nodes();
    let begun = tokio::sync::Notify::new();
    let source = async |offset: u64| {
        begun.notify_one();
        sleep(Duration::from_millis(10)).await;
        Ok(Bytes::from(vec![7; usize::from(offset < CHUNKS * 1_000) * 1_000]))
    };
    let sent = one.send_stream::<Count, _, _>(2, &(), source, TransferCtx::new());
    let shutdown = async {
        begun.notified().await;
        one.shutdown(Duration::from_secs(10)).await;
    };
    let (sent, ()) = tokio::join!(sent, shutdown);
    assert_eq!(sent.unwrap(), CHUNKS * 1_000);
}
