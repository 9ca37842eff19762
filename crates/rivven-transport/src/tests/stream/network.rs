//! Tests of refused transfers.

use rivven_transport_rpc::TransferCtx;

use super::*;

transfers! {
    /// Transfer without a handler.
    Unknown = 0x8001, "unknown", 8 => 8, String => ();
    /// [`Unknown`] with a smaller limit for headers.
    Smaller = Unknown::ID, "smaller", 4 => 8, String => ();
}

async fn said(from: &Transport, to: NodeId, header: &str) -> String {
    let source = |_| async { Ok(Bytes::new()) };
    let ctx = TransferCtx::new().idle_timeout(ms(2_000));
    match from
        .send_stream::<Unknown, _, _>(to, &header.to_owned(), source, ctx)
        .await
    {
        Ok(()) => "ok".into(),
        Err(error) => {
            assert_eq!(error.outcome(), Outcome::NotDone, "{error}");
            error.code().into()
        }
    }
}

on_both_networks! { unsupported_transfers_are_refused }

async fn unsupported_transfers_are_refused(start: Start) {
    let router = Router::new();
    let [one, two] = start([Router::new(), router.clone()]);
    assert_eq!(said(&one, 2, "a").await, "unknown-transfer");
    assert_eq!(said(&one, 3, "a").await, "unreachable");
    assert_eq!(said(&one, 1, "a").await, "not-sent");
    assert_eq!(said(&one, 2, "far too long").await, "not-sent");
    router.register_transfer::<Smaller, _, _>(|caller, header, offered| async move {
        assert_eq!((caller.peer.node, header.as_str()), (1, "a"));
        let mut incoming = offered.accept_from(0).await;
        assert_eq!(incoming.chunk().await?, None);
        Ok(())
    });
    assert_eq!(said(&one, 2, "a").await, "ok");
    assert_eq!(said(&one, 2, "abcdef").await, "request-too-large");
    two.shutdown(Duration::ZERO).await;
    assert_ne!(said(&one, 2, "a").await, "ok");
}
