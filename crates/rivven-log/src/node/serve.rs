//! Handlers for the calls of clients and of leaders.

mod appends;
mod led;
mod pieces;
mod reads;
mod restores;

use std::{ops::Range, sync::Arc};

use rivven_cluster::{
    Lapsed,
    transport::{Rejection, Router},
};
use rivven_types::internal::lock;
use tokio::time::timeout;

use self::led::{Led, NEW_LEADER_TIMEOUT, Stop, respond};
use super::state::Node;
use crate::{
    error::Refusal,
    wire::{
        Append, AppendMany, CatchUp, DeleteBefore, KnowsDirectory, Read, ReadMany, Replicate, Restore, Target,
    },
};

pub(super) fn register(router: &Router, node: &Arc<Node>) {
    let appender = Arc::clone(node);
    router.register::<AppendMany, _, _>(move |caller, requests| {
        let node = Arc::clone(&appender);
        async move { Ok(appends::append_many(&node, &caller.rights, requests).await) }
    });
    let reader = Arc::clone(node);
    router.register::<ReadMany, _, _>(move |caller, request| {
        let node = Arc::clone(&reader);
        async move { Ok(reads::read_many(&node, &caller.rights, request).await) }
    });
    router.serve(DeleteBefore, node, async |node, (target, offset)| {
        respond(delete_before(&node, target, offset).await)
    });
    router.serve(Restore, node, async |node, (target, saved)| {
        respond(restores::restore(&node, &target, saved).await)
    });
    router.serve(Append, node, async |node, request| {
        respond(appends::single_append(&node, request).await)
    });
    router.serve(Read, node, async |node, request| {
        respond(reads::read(&node, request).await)
    });
    router.serve(KnowsDirectory, node, async |node, (target, directories)| {
        let map = node.partitions.assignments();
        let mut known = map
            .nodes()
            .flat_map(|of| of.former.iter().chain([&of.registration.instance]));
        respond(Led::find(&node, &target).map(|_| known.any(|known| directories.contains(known))))
    });
    router.serve(Replicate, node, async |node, pieces| {
        Ok(pieces::replicate(&node, pieces).await)
    });
    router.serve(CatchUp, node, async |node, piece| {
        Ok(pieces::catch_up(&node, piece).await)
    });
}

/// Deletes the committed records below `offset`, and returns the start of the log.
async fn delete_before(node: &Arc<Node>, target: Target, offset: u64) -> Result<u64, Stop> {
    let topic = target.topic.clone();
    let mut led = Led::find(node, &target)?;
    let available = deletable(&mut led, offset).await?;
    if offset > available.end {
        return Err(Refusal::OffsetOutOfRange { offset, available }.into());
    }
    let position = led
        .replica
        .leading(led.lead.epoch(), |leading| leading.core.position_at(offset));
    if let Some(position) = position
        .ok_or(Lapsed::Superseded)?
        .filter(|_| offset > available.start)
    {
        let is_stored = Box::pin(node.delete_before(&topic, &led.replica, position)).await;
        // A leader that was elected before the write may not know it yet, so the client repeats the call there.
        if !is_stored.map_err(|error| Stop::Rejected(Rejection::maybe_executed(error)))?
            || led.lead.check().is_err()
        {
            return Err(Stop::Rejected(Rejection::maybe_executed(Lapsed::Unconfirmed)));
        }
    }
    Ok(lock(&led.replica.state).start())
}

/// Offsets of the records that are known to be committed.
///
/// A new leader learns the end of its log only once enough replicas are in sync, and full disks keep them from that. So
/// the known end must do then, if it covers `offset` or the caller asks for it with [`u64::MAX`].
async fn deletable(led: &mut Led, offset: u64) -> Result<Range<u64>, Lapsed> {
    led.confirm().await?;
    let current = timeout(NEW_LEADER_TIMEOUT, led.until(|known| known.is_current)).await;
    let known_end = led.status.borrow().watermark.offset;
    match current.map_err(|_| Lapsed::Unconfirmed)? {
        Err(Lapsed::TooFewInSync) if offset <= known_end || offset == u64::MAX => {}
        Err(lapsed) => return Err(lapsed),
        Ok(_) => {}
    }
    led.lead.check()?;
    let start = lock(&led.replica.state).start();
    Ok(start..known_end.max(start))
}
