//! Choice of the node that a command asks over QUIC: the first one that is ready.
//!
//! A node with an empty disk, or one that is removed or cut off, answers too, but from a state that is not the
//! cluster's.

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;
use rivven_admin::internal::{AdminRequest, FAILED_CHECK_MARK, Operation as _, RemoteRequest, ops};
use rivven_cluster::{NodeId, PeerAddr};
use rivven_transport::{CallCtx, CallError, Transport};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};

/// Time limit for connecting to the addresses, and for the nodes to say whether they are ready.
const CHOICE_TIMEOUT: Duration = Duration::from_secs(5);

/// Longest delay before the next address is tried in parallel to those that have not answered yet.
const STAGGER: Duration = Duration::from_millis(200);

/// Time within which the last address is tried.
const ALL_WITHIN: Duration = Duration::from_secs(1);

/// Fitness of a node to answer for its cluster; the best comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fitness {
    Ready,
    /// Fails this number of readiness checks. A member without a quorum fails fewer than a node without a state.
    Unready(usize),
    /// Refuses the question, or does not answer it.
    Unknown,
}

/// Node to ask.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Choice {
    pub(super) fitness: Fitness,
    /// Position of its address in the list.
    position: usize,
    pub(super) node: NodeId,
}

/// Address at which no node has answered, with the cause.
pub(super) type Failure = (PeerAddr, CallError);

/// Returns the first node at `addresses` that is ready and not among `failed`, or else the fittest. The addresses are
/// tried one after the other with a short delay, so a sick node hardly costs time.
pub(super) async fn choose(
    transport: &Transport,
    addresses: &[PeerAddr],
    failed: &BTreeSet<NodeId>,
    deadline: Instant,
) -> Result<Choice, Vec<Failure>> {
    let ctx = CallCtx::until(deadline.min(Instant::now() + CHOICE_TIMEOUT));
    if let [only] = addresses
        && only.as_socket_addr().is_some()
    {
        // There is nothing to choose.
        if !failed.is_empty() {
            return Err(Vec::new());
        }
        let found = transport.discover(only.clone(), ctx).await;
        let node = found.map_err(|error| vec![(only.clone(), error)])?.node;
        let fitness = Fitness::Unknown;
        let position = 0;
        return Ok(Choice {
            fitness,
            position,
            node,
        });
    }
    let stagger = STAGGER.min(ALL_WITHIN / u32::try_from(addresses.len()).unwrap_or(u32::MAX).max(1));
    let mut dials = JoinSet::new();
    let mut delay = Duration::ZERO;
    for (position, address) in addresses.iter().cloned().enumerate() {
        let transport = transport.clone();
        let failed = failed.clone();
        dials.spawn(async move {
            // Even a timer of no length waits for the next millisecond.
            if !delay.is_zero() {
                sleep(delay).await;
            }
            let found = fittest_at(&transport, &address, &failed, ctx).await;
            (position, found.map_err(|error| (address, error)))
        });
        delay += stagger;
    }
    let mut choices = BTreeSet::new();
    let mut failures = Vec::new();
    while let Some(dialled) = dials.join_next().await {
        match dialled {
            Ok((position, Ok(Some((fitness, node))))) => {
                choices.insert(Choice {
                    fitness,
                    position,
                    node,
                });
                if fitness == Fitness::Ready {
                    break;
                }
            }
            Ok((position, Err(failure))) => failures.push((position, failure)),
            // A panic in the transport is in the log of this process.
            Ok((_, Ok(None))) | Err(_) => {}
        }
    }
    failures.sort_by_key(|(position, _)| *position);
    let failures = failures.into_iter().map(|(_, failure)| failure);
    choices.pop_first().ok_or_else(|| failures.collect())
}

/// Fittest node at an address, which may be a name of several nodes. `None` if all of them have failed before.
async fn fittest_at(
    transport: &Transport,
    address: &PeerAddr,
    failed: &BTreeSet<NodeId>,
    ctx: CallCtx,
) -> Result<Option<(Fitness, NodeId)>, CallError> {
    let first = transport.discover(address.clone(), ctx).await?.node;
    let mut asked = JoinSet::new();
    let mut best = None;
    let ask = |asked: &mut JoinSet<_>, node| {
        let transport = transport.clone();
        if !failed.contains(&node) {
            asked.spawn(async move { (fitness(&transport, node, ctx).await, node) });
        }
    };
    ask(&mut asked, first);
    let others = async {
        sleep(STAGGER).await;
        match address.as_socket_addr() {
            Some(_) => Vec::new(),
            None => transport
                .discover_all(address.clone(), ctx)
                .await
                .unwrap_or_default(),
        }
    };
    let mut others = Box::pin(others);
    let mut has_all = false;
    loop {
        tokio::select! {
            biased;
            Some(Ok(found)) = asked.join_next() => {
                best = best.into_iter().chain([found]).min();
                if found.0 == Fitness::Ready {
                    return Ok(best);
                }
            }
            others = &mut others, if !has_all => {
                has_all = true;
                let others = others.into_iter().filter_map(|(_, peer)| Some(peer.ok()?.node));
                others.filter(|node| *node != first).for_each(|node| ask(&mut asked, node));
            }
            else => return Ok(best),
        }
    }
}

/// Asks `node` whether it is ready, and reaches a quorum at this moment.
async fn fitness(transport: &Transport, node: NodeId, ctx: CallCtx) -> Fitness {
    let request = RemoteRequest {
        method: "GET".to_owned(),
        target: ops::Readyz.encode().target,
        headers: vec![("rivven-confirm".to_owned(), Bytes::from_static(b"quorum"))],
        body: Bytes::new(),
    };
    match transport.call::<AdminRequest>(node, &request, ctx).await {
        Ok(answer) if answer.status == 200 => Fitness::Ready,
        Ok(answer) if answer.status == 503 => {
            let lines = answer.part.bytes.split(|byte| *byte == b'\n');
            let failed = lines.filter(|line| line.starts_with(FAILED_CHECK_MARK.as_bytes()));
            Fitness::Unready(failed.count())
        }
        Ok(_) | Err(_) => Fitness::Unknown,
    }
}
