//! Checks of a peer, in both directions. One check runs before this node sends a call or a transfer to the peer. The
//! other check runs before this node handles a call or a transfer from the peer.

use std::sync::Arc;

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use futures_util::future::BoxFuture;

use crate::{Caller, Rejection};

/// Result of checking a peer. `None` lets the call pass at once. `Some` makes the call wait for the future, whose
/// result allows or refuses the call.
pub type PeerVerdict<E> = Option<BoxFuture<'static, Result<(), E>>>;

type Check = Box<dyn Fn(&Caller, &'static str) -> PeerVerdict<Rejection> + Send + Sync>;

type Answer = BoxFuture<'static, Result<Bytes, Rejection>>;

/// Optional check that a router runs on the caller before it handles a call. All clones refer to the same check.
#[derive(Clone, Default)]
pub(crate) struct CallerCheck(Arc<ArcSwapOption<Check>>);

impl CallerCheck {
    pub(crate) fn set(&self, check: Option<Check>) {
        self.0.store(check.map(Arc::new));
    }

    /// Checks `caller`, and runs `handler` of the method `name` only if the check passes.
    pub(crate) fn then(
        &self,
        caller: Caller,
        name: &'static str,
        handler: impl FnOnce(Caller) -> Answer,
    ) -> Answer {
        let verdict = self.0.load().as_ref().and_then(|check| check(&caller, name));
        // Creating the handler's future before the check has passed is safe, because it does nothing until it is
        // polled.
        let answer = handler(caller);
        match verdict {
            None => answer,
            Some(verdict) => Box::pin(async move {
                verdict.await?;
                answer.await
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{
        future::ready,
        sync::atomic::{AtomicU32, Ordering},
        time::Duration,
    };

    use futures_util::FutureExt as _;

    use super::*;
    use crate::{
        BootEpoch, CallCtx, CallError, ClusterId, InstanceId, LocalIdentity, MemoryNetwork, Router, Transfer,
        TransferCtx, Transport, methods,
    };

    methods! {
        Act = 0x8000, "act", Client, 0 => 0, () => ();
    }

    struct Upload;

    impl Transfer for Upload {
        const ID: u16 = 0x8000;
        const NAME: &'static str = "upload";
        const MAX_HEADER: usize = 0;
        const MAX_RECEIPT: usize = 0;
        type Header = ();
        type Receipt = ();
    }

    /// Whether a call and a transfer to node 1 succeed.
    async fn reaches(from: &Transport) -> [bool; 2] {
        let time = Duration::from_secs(1);
        let call = from.call::<Act>(1, &(), CallCtx::timeout(time)).await;
        let source = |_| ready(Ok(Bytes::new()));
        let transfer = from
            .send_stream::<Upload, _, _>(1, &(), source, TransferCtx::new())
            .await;
        [call.is_ok(), transfer.is_ok()]
    }

    #[tokio::test(start_paused = true)]
    async fn no_handler_runs_for_a_peer_that_either_end_refuses() {
        let network = MemoryNetwork::new();
        let router = Router::new();
        let handled = Arc::new(AtomicU32::new(0));
        let count = |handled: Arc<AtomicU32>| {
            move || {
                handled.fetch_add(1, Ordering::Relaxed);
                ready(Ok(()))
            }
        };
        let act = count(Arc::clone(&handled));
        let upload = count(Arc::clone(&handled));
        router.register::<Act, _, _>(move |_, ()| act());
        router.register_transfer::<Upload, _, _>(move |_, (), _| upload());
        router.check_callers(|caller, _| {
            (caller.peer.node == 2).then(|| ready(Err(Rejection::new("no", ""))).boxed())
        });
        let [_server, refused, refusing, admitted] = [1, 2, 3, 4].map(|node| {
            let identity = LocalIdentity {
                cluster: ClusterId::from_bytes([1; 16]),
                node,
                instance: InstanceId::from_bytes([1; 16]),
                boot_epoch: BootEpoch(1),
            };
            network.join(identity, router.clone()).unwrap()
        });
        refusing.check_callees(|_, _, _, _| Some(ready(Err(CallError::Deadline)).boxed()));
        admitted.check_callees(|_, _, _, _| Some(ready(Ok(())).boxed()));
        assert_eq!(
            [reaches(&refused).await, reaches(&refusing).await],
            [[false; 2]; 2]
        );
        assert_eq!(handled.load(Ordering::Relaxed), 0);
        assert_eq!(reaches(&admitted).await, [true; 2]);
    }
}
