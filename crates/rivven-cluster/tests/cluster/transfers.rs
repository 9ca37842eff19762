//! Bulk transfers between two nodes.

use std::io;

use bytes::Bytes;
use rivven_cluster::transport::{Transfer, TransferCtx};

use crate::common::new_rig;

/// Content whose header is the offset that the receiver already has; the receipt counts the bytes.
struct Rest;

impl Transfer for Rest {
    const ID: u16 = 0x8000;
    const NAME: &'static str = "rest";
    const MAX_HEADER: usize = 16;
    const MAX_RECEIPT: usize = 16;
    type Header = u64;
    type Receipt = u64;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_sends_megabytes_to_another_from_the_offset_that_it_asks_for() {
    let nodes = new_rig(2).start_all().await;
    let router = nodes[1].router();
    router.register_transfer::<Rest, _, _>(|_, offset, offered| async move {
        let mut incoming = offered.accept_from(offset).await;
        let mut received = 0;
        while let Some(chunk) = incoming.chunk().await? {
            received += chunk.len() as u64;
        }
        Ok(received)
    });
    let content = Bytes::from(vec![7; 5 << 20]);
    let from = |offset: u64| {
        let rest = content.slice(usize::try_from(offset).unwrap()..);
        async { Ok::<_, io::Error>(rest) }
    };
    let ctx = TransferCtx::new();
    let sent = nodes[0].send_stream::<Rest, _, _>(2, &1_000, from, ctx).await;
    assert_eq!(sent.unwrap(), (5 << 20) - 1_000);
    for node in nodes {
        node.kill().await;
    }
}
