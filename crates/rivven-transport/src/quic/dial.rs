//! Dialling: single attempts, and the task that keeps a connection to a peer while calls need one.

pub(super) mod carriers;
mod over_tcp;

use std::{mem, sync::Arc, time::Duration};

use quinn::{ConnectionError, VarInt};
use rivven_crypto::random_bytes;
use rivven_transport_rpc::internal::{Dialler, PauseLimit};
use rivven_types::NodeId;
use tokio::time::{Instant, sleep_until, timeout};
use tracing::{debug, info};

use self::carriers::Callee;
use super::{
    call_stream::{CallStream, CallStreams},
    carrier::Connection,
    class::{class_byte, classes, priority},
    config::bound_bulk,
    connect::{Tried, returns},
    control::control_outbound,
    dial_limit::DialPermit,
    explain::explain,
    hello::Purpose,
    hello_exchange::Dialled,
    outbound::Outbound,
    peer::Peer,
    route::{DialError, Link},
    shared::Shared,
};
use crate::{
    identity::NodeIdentity,
    limits::{HELLO_TIMEOUT, MAX_BACKOFF, MIN_BACKOFF, STABLE_AFTER, TCP_BACKOFF_STEPS},
};

/// Starts the task that dials `peer` for `purpose`, unless it runs already.
pub(super) fn keep_connected(shared: &Arc<Shared>, peer: &Arc<Peer>, purpose: Purpose) {
    if peer.route(purpose).start() {
        let supervising = supervise(Arc::clone(shared), Arc::clone(peer), purpose);
        shared.tasks.spawn_essential("dialler", supervising);
    }
}

/// Dials `peer` whenever calls of `purpose` need a connection, or the one in use is outdated. Ends once the peer is
/// denied.
async fn supervise(shared: Arc<Shared>, peer: Arc<Peer>, purpose: Purpose) {
    let route = peer.route(purpose);
    let watch = shared.trust.watch();
    let mut changes = (route.subscribe(), watch.subscribe());
    let mut denied = shared.denied.subscribe();
    let mut failures = 0_u32;
    let mut failed_at = Instant::now();
    let mut connected: Option<Instant> = None;
    let tried = Tried::default();
    let mut last_error = None;
    loop {
        while !route.needs_connection(&watch.current()) {
            if shared.is_denied(peer.node) {
                route.stop();
                // If the peer has just been allowed again, a call may rely on this task.
                if shared.is_denied(peer.node) || !route.start() {
                    return;
                }
            }
            if route.is_up() {
                connected.get_or_insert_with(Instant::now);
            }
            tokio::select! {
                biased;
                () = route.wanted.notified() => {}
                Ok(()) = changes.0.changed() => {}
                Ok(()) = changes.1.changed() => {}
                Ok(()) = denied.changed() => {}
            }
        }
        // A connection that fails soon counts as a failed attempt, so that a disagreement between two nodes does not
        // lead to attempts without pauses.
        if let Some(connected) = connected.take() {
            let failed = connected.elapsed() < STABLE_AFTER && route.has_failed();
            failures = if failed { failures.saturating_add(1) } else { 0 };
            failed_at = Instant::now();
        }
        if shared.uses_tcp() {
            failures = failures.min(TCP_BACKOFF_STEPS);
        }
        if failures > 0 {
            // The pause counts from the failure. A peer that failed long ago may have restarted, and may lead by now.
            let next_attempt = failed_at + backoff(failures, &shared.pause_limit);
            tokio::select! {
                biased;
                () = route.retry.notified() => failures = 0,
                () = returns(&shared, &tried) => {}
                () = sleep_until(next_attempt) => {}
            }
            if !route.needs_connection(&watch.current()) {
                continue;
            }
        }
        let permit = DialPermit::acquire(&shared, route).await;
        // The calls may have ended during the wait for the permit.
        if permit.has_waited() && !route.needs_connection(&watch.current()) {
            route.note(Link::Idle);
            continue;
        }
        route.begin_attempt(last_error.take());
        // Boxed, so that a connection does not keep the memory of its handshake.
        let dial = Box::pin(connect(&shared, &peer, purpose, (failures, &tried)));
        match permit.run(dial).await {
            Ok(()) => connected = Some(Instant::now()),
            Err(error) => {
                debug!(peer = peer.node, ?purpose, ?error, failures, "no connection");
                failures = failures.saturating_add(1);
                failed_at = Instant::now();
                last_error = Some(error.clone());
                route.note(Link::Failed(error));
            }
        }
    }
}

/// Random pause below a bound that doubles with each failure ("full jitter"), so that many nodes do not reconnect to a
/// restarted one at the same time.
fn backoff(failures: u32, limit: &PauseLimit) -> Duration {
    let bound = MIN_BACKOFF
        .saturating_mul(1_u32.checked_shl(failures).unwrap_or(u32::MAX))
        .min(MAX_BACKOFF);
    let random = random_bytes().map_or(u16::MAX, u16::from_be_bytes);
    limit
        .pause(bound)
        .mul_f64(f64::from(random) / f64::from(u16::MAX))
}

async fn connect(
    shared: &Arc<Shared>,
    peer: &Arc<Peer>,
    purpose: Purpose,
    (failures, tried): (u32, &Tried),
) -> Result<(), DialError> {
    let own = shared.trust.watch().current();
    let callee = Callee::Peer {
        peer,
        failures,
        tried,
    };
    let (connection, dialled) = carriers::connect(shared, callee, purpose).await?;
    adopt(shared, peer, purpose, (connection, dialled, own)).await
}

/// Uses `connection`, on which this node has shown the identity `own`, for all further calls of `purpose`.
pub(super) async fn adopt(
    shared: &Arc<Shared>,
    peer: &Arc<Peer>,
    purpose: Purpose,
    (connection, mut dialled, own): (Connection, Dialled, NodeIdentity),
) -> Result<(), DialError> {
    let streams = open_streams(shared, (peer.node, dialled.version), &connection, purpose)
        .await
        .map_err(|error| DialError::Unreachable(explain(&error).to_string()))?;
    if purpose == Purpose::Bulk {
        bound_bulk(&connection);
    }
    let outbound = Outbound::new(connection, streams, own, mem::take(&mut dialled.early_answers));
    peer.route(purpose).replace(&outbound);
    let running = run(outbound, Arc::clone(peer), purpose, dialled, Arc::clone(shared));
    shared.tasks.spawn_essential("peer-connection", running);
    Ok(())
}

/// Opens one stream for each class of `purpose`. Closes the connection if the peer does not allow them.
async fn open_streams(
    shared: &Shared,
    (node, version): (NodeId, u16),
    connection: &Connection,
    purpose: Purpose,
) -> Result<CallStreams, ConnectionError> {
    let tasks = (&shared.streams, &shared.tasks);
    let opening = async {
        let mut streams = Vec::new();
        for class in classes(purpose) {
            let (mut send, recv) = connection.open_bi().await?;
            send.set_priority(priority(*class));
            if send.write_all(&[class_byte(*class)]).await.is_err() {
                // Peers do not stop call streams, so the connection has ended.
                let ended = connection.close_reason();
                return Err(ended.unwrap_or(ConnectionError::LocallyClosed));
            }
            streams.push((*class, (send, recv)));
        }
        // Start tasks only once all streams are open. Nothing would end the tasks of a connection that is not adopted.
        let start = |(class, halves)| {
            let stream = CallStream::start(
                tasks,
                (shared.ticks, shared.pace),
                (class, node, version),
                connection,
                halves,
            );
            (class, stream)
        };
        Ok(streams.into_iter().map(start).collect())
    };
    // The handshake contains the number of allowed streams, so this only waits for a peer that allows too few.
    let opened = timeout(HELLO_TIMEOUT, opening).await;
    opened.unwrap_or_else(|_| {
        connection.close(
            VarInt::from_u32(crate::close::PROTOCOL),
            b"too few streams allowed for calls",
        );
        Err(ConnectionError::LocallyClosed)
    })
}

/// Monitors `outbound` until it ends. Then its calls fail, and its route becomes free.
async fn run(
    outbound: Arc<Outbound>,
    peer: Arc<Peer>,
    purpose: Purpose,
    dialled: Dialled,
    shared: Arc<Shared>,
) {
    let Dialled {
        identity: _,
        subject,
        version: _,
        control,
        early_answers: _,
        registration: _registration,
    } = dialled;
    info!(peer = %subject, ?purpose, carrier = %outbound.connection.carrier(), dialled = true, "connected");
    let _counted = Dialler::Us.connected(purpose.label());
    let _failing = FailOnDrop(&outbound);
    let route = peer.route(purpose);
    control_outbound(&shared, &outbound, (peer.node, route), control).await;
    let error = outbound.connection.closed().await;
    let cause = explain(&error).to_string();
    outbound.fail(&cause);
    info!(peer = %subject, ?purpose, cause, "disconnected");
    route.vacate(&outbound, state_after(&error, cause));
}

/// Fails the calls of a connection whose task is aborted.
struct FailOnDrop<'a>(&'a Outbound);

impl Drop for FailOnDrop<'_> {
    fn drop(&mut self) {
        self.0.fail("this node is shut down");
    }
}

/// State of the route after a connection that ended with `error`: failed, unless the peer may still be reachable.
fn state_after(error: &ConnectionError, cause: String) -> Link {
    let is_revoked = matches!(error, ConnectionError::ApplicationClosed(frame)
        if frame.error_code == VarInt::from_u32(crate::close::REVOKED));
    if is_revoked {
        return Link::Failed(DialError::Revoked(cause));
    }
    let orderly = match error {
        ConnectionError::ApplicationClosed(frame) => [
            crate::close::DONE,
            crate::close::SHUTDOWN,
            crate::close::SUPERSEDED,
        ]
        .map(VarInt::from_u32)
        .contains(&frame.error_code),
        // The peer has restarted.
        ConnectionError::Reset => true,
        ConnectionError::LocallyClosed
        | ConnectionError::VersionMismatch
        | ConnectionError::TransportError(_)
        | ConnectionError::ConnectionClosed(_)
        | ConnectionError::TimedOut
        | ConnectionError::CidsExhausted => false,
    };
    if orderly {
        Link::Idle
    } else {
        Link::Failed(DialError::unreachable(explain(error).fault, cause))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_to_their_bound_and_never_beyond() {
        for (failures, bound) in [(0, MIN_BACKOFF), (3, MIN_BACKOFF * 8), (40, MAX_BACKOFF)] {
            for _ in 0..100 {
                assert!(backoff(failures, &PauseLimit::default()) <= bound);
            }
        }
    }
}
