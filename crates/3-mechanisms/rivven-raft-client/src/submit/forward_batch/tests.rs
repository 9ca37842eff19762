//! Tests of batching and of the traces that batches carry.

use std::time::Duration;

use bytes::Bytes;
use rivven_transport_rpc::{Caller, LocalIdentity, MemoryNetwork, Router};
use rivven_types::{BootEpoch, ClusterId, InstanceId};

use super::*;

fn queue(sizes: &[usize]) -> PeerQueue {
    let queued = |(number, len): (u64, &usize)| QueuedProposal {
        number,
        proposal: WireProposal {
            namespace: 1,
            body: Bytes::from(vec![0; *len]),
        },
        deadline: Instant::now(),
        answer: oneshot::channel().0,
        trace: None,
    };
    let mut queue = PeerQueue::default();
    (0..).zip(sizes).map(queued).for_each(|queued| queue.push(queued));
    queue
}

#[test]
fn what_waits_goes_together_within_the_limits_of_a_message() {
    let check = |sizes: &[usize], expected: &[usize]| {
        let mut queue = queue(sizes);
        let mut next = 0;
        for expected in expected {
            let taken = queue.take();
            assert_eq!(taken.len(), *expected);
            for queued in taken {
                assert_eq!(queued.number, next, "in their order");
                next += 1;
            }
        }
        assert!(queue.take().is_empty());
    };
    check(&[], &[]);
    check(&[10; 3], &[3]);
    check(
        &[10; ProposeMany::MAX_PROPOSALS + 1],
        &[ProposeMany::MAX_PROPOSALS, 1],
    );
    check(&[BATCH_BYTES, 1, BATCH_BYTES / 2, BATCH_BYTES / 2, 1], &[1, 2, 2]);
    check(&[4 << 20, 4 << 20], &[1, 1]);
}

#[test]
fn a_message_leaves_beside_another_only_if_it_is_full() {
    let due = |sizes: &[usize], senders| {
        PeerQueue {
            senders,
            ..queue(sizes)
        }
        .is_due()
    };
    assert!(due(&[10], 0));
    assert!(!due(&[10; ProposeMany::MAX_PROPOSALS - 1], 1));
    for full in [&[10; ProposeMany::MAX_PROPOSALS][..], &[BATCH_BYTES]] {
        assert!(due(full, 1) && due(full, MAX_SENDERS - 1) && !due(full, MAX_SENDERS));
    }
    // Of two senders that finish, only one takes a batch that is not full.
    let mut queue = PeerQueue {
        senders: 2,
        ..queue(&[10; ProposeMany::MAX_PROPOSALS + 1])
    };
    assert_eq!(
        queue.next().map(|batch| batch.len()),
        Some(ProposeMany::MAX_PROPOSALS)
    );
    assert!(queue.next().is_none());
    assert_eq!(queue.next().map(|batch| batch.len()), Some(1));
    assert!(queue.next().is_none());
    assert_eq!((queue.senders, queue.bytes), (0, 0));
}

#[test]
fn what_is_taken_back_makes_no_message_full() {
    let mut queue = queue(&[BATCH_BYTES, 10]);
    assert!(queue.is_full() && queue.withdraw(0) && !queue.withdraw(0));
    assert!(!queue.is_full());
    assert_eq!(queue.take().len(), 1);
    assert_eq!(queue.bytes, 0);
}

/// Forwarder to node 2, which calls `seen` with each message and answers after 1 ms; and that node.
fn forwarder(seen: impl Fn(Caller, usize) + Send + Sync + 'static) -> (Arc<BatchForwarder>, Transport) {
    let network = MemoryNetwork::new();
    let router = Router::new();
    let identity = |node| LocalIdentity {
        cluster: ClusterId::from_bytes([1; 16]),
        node,
        instance: InstanceId::from_bytes([2; 16]),
        boot_epoch: BootEpoch(1),
    };
    router.register::<ProposeMany, _, _>(move |caller, proposals: Vec<WireProposal>| {
        seen(caller, proposals.len());
        async move {
            sleep(Duration::from_millis(1)).await;
            Ok(proposals.iter().map(|_| ProposeResponse::Overloaded).collect())
        }
    });
    let leader = network.join(identity(2), router).unwrap();
    let transport = network.join(identity(1), Router::new()).unwrap();
    (
        Arc::new(BatchForwarder::new(transport, TaskGroup::current())),
        leader,
    )
}

async fn forward(forwarder: &Arc<BatchForwarder>) -> Forwarded {
    let to = Destination {
        node: 2,
        kind: Kind::Ordinary,
    };
    let proposal = WireProposal {
        namespace: 1,
        body: Bytes::new(),
    };
    forwarder
        .forward_one(to, proposal, Instant::now() + Duration::from_secs(5))
        .await
}

#[tokio::test(start_paused = true)]
async fn callers_that_propose_again_at_once_end_up_in_one_message() {
    let sizes = Arc::<Mutex<Vec<usize>>>::default();
    let seen = Arc::clone(&sizes);
    let (forwarder, _leader) = forwarder(move |_, size| seen.lock().unwrap().push(size));
    let caller = async |late_ms| {
        sleep(Duration::from_millis(late_ms)).await;
        for _ in 0..20 {
            forward(&forwarder).await.unwrap();
        }
    };
    futures_util::future::join_all([0, 0, 3, 3].map(caller)).await;
    let sizes = sizes.lock().unwrap();
    assert!(sizes.iter().filter(|size| **size == 4).count() >= 15, "{sizes:?}");
}

#[tokio::test]
async fn a_message_carries_the_first_sampled_trace_among_its_proposals() {
    let seen = Arc::<Mutex<Vec<Option<TraceContext>>>>::default();
    let seeing = Arc::clone(&seen);
    let (forwarder, _leader) = forwarder(move |caller, _| seeing.lock().unwrap().push(caller.trace));
    let forward = || forward(&forwarder);
    let trace = |id, flags| TraceContext::new([id; 16], [1; 8], flags).unwrap();
    forward().await.unwrap();
    trace(1, 0).scope(forward()).await.unwrap();
    trace(2, 1).scope(forward()).await.unwrap();
    // The first sender has not started when the other two proposals arrive, so one message carries all.
    let none = forward();
    let first = trace(3, 1).scope(forward());
    let second = trace(4, 1).scope(forward());
    let together = tokio::join!(none, first, second);
    together.0.and(together.1).and(together.2).unwrap();
    let expected = [None, None, Some(trace(2, 1)), Some(trace(3, 1))];
    assert_eq!(*seen.lock().unwrap(), expected);
}

#[tokio::test(start_paused = true)]
async fn a_lone_caller_needs_no_sender_and_holds_up_nobody_while_it_is_not_polled() {
    use futures_util::FutureExt as _;

    let (forwarder, _leader) = forwarder(|_, _| {});
    for _ in 0..2 * LONE_PROPOSALS {
        forward(&forwarder).await.unwrap();
    }
    let mut lone = Box::pin(forward(&forwarder));
    assert!((&mut lone).now_or_never().is_none());
    assert!(forwarder.queues().is_empty());
    forward(&forwarder).await.unwrap();
    lone.await.unwrap();
    assert_eq!(forwarder.lone_proposals.load(Relaxed), 1);
}
