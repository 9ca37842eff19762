//! Control stream of a connection: carries both hellos, then pings and requests to leave the connection.
//!
//! The dialling node pings a silent peer. The accepting node answers, and asks the dialling node to
//! leave the connection when its certificate changes or it shuts down.

use std::{future::pending, pin::pin, sync::Arc, time::Duration};

use quinn::{VarInt, WriteError};
use rivven_crypto::random_bytes;
use rivven_types::{NodeId, internal::lock};
use tokio::{
    io::AsyncReadExt as _,
    sync::mpsc,
    time::{Instant, sleep},
};
use tracing::{debug, warn};

use super::{
    carrier::{Connection, RecvStream, SendStream},
    congestion::black_hole_signal,
    control_message::{GoAway, LEN, Message},
    crowd::queue_of,
    frame::FrameError,
    outbound::{Leave, Outbound},
    ping_check::{Counts, PingAction, PingCheck, tolerated_pings},
    route::{Link, Route},
    shared::Shared,
    udp_check::UdpCheck,
};
use crate::{
    identity::NodeIdentity,
    limits::{DRAIN_TIME, MAX_ROUND_TRIP, PING_INTERVAL, TCP_SILENCE},
};

/// Maximum number of unsent pongs; further pings are not answered.
const MAX_QUEUED_PONGS: usize = 4;

/// Cause with which a connection is closed if its path is a [black hole](super::black_hole::BlackHole).
const DROPS_FULL_PACKETS: &str = "the path passes small packets, but drops those of 1,200 bytes";

/// Control stream, both directions.
pub(super) type Streams = (SendStream, RecvStream);

/// Handles the control stream of an outbound connection until the connection ends.
///
/// Closes the connection if the peer answers no pings, if the path drops all full packets, or when the connection is
/// unused or replaced and its last call has ended. Runs on the transport's own thread, so pings do not depend on the
/// caller's runtime.
pub(super) async fn control_outbound(
    shared: &Shared,
    outbound: &Arc<Outbound>,
    (peer, route): (NodeId, &Route),
    (mut send, recv): Streams,
) {
    let connection = &outbound.connection;
    *lock(&route.queue) = Duration::ZERO;
    let receive = |message| match message {
        // Any packet of the peer counts as a sign of life.
        Message::Pong(number) => {
            // Members must find a dead peer in time, and are few.
            if let Some(queue) = queue_of(number).filter(|_| !shared.is_member()) {
                *lock(&route.queue) = queue;
                *lock(&shared.last_queue) = queue;
            }
            Ok(())
        }
        Message::GoAway(reason) => {
            route.go_away(outbound, reason);
            Ok(())
        }
        Message::Ping(_) | Message::Done => Err(FrameError::Direction),
    };
    let replaced_too_long = async {
        match outbound.left().await {
            Leave::Replaced => sleep(DRAIN_TIME).await,
            // The peer closes the connection.
            Leave::Shutdown => pending().await,
        }
    };
    send.set_priority(i32::MAX);
    tokio::select! {
        biased;
        _ = connection.closed() => {}
        error = receive_messages(recv, receive) => violated(connection, peer, &error),
        written = send_pings(shared, outbound, (peer, route), &mut send) => if let Err(error) = written {
            violated(connection, peer, &error.to_string());
        },
        () = drops_full_packets(connection) => {
            outbound.fail(DROPS_FULL_PACKETS);
            close_for_dropped_packets(connection, peer);
        }
        () = replaced_too_long => {
            debug!(peer, "closing connection: calls on the replaced connection take too long");
            connection.close(VarInt::from_u32(crate::close::DONE), b"replaced for too long");
        }
    }
}

/// Sends pings until the connection is closed. Closes it when it was replaced and its last call has ended.
async fn send_pings(
    shared: &Shared,
    outbound: &Arc<Outbound>,
    (peer, route): (NodeId, &Route),
    send: &mut SendStream,
) -> Result<(), WriteError> {
    let connection = &outbound.connection;
    let is_tcp = connection.as_quic().is_none();
    let may_probe = is_tcp && !shared.has_only_tcp();
    let mut udp = UdpCheck::new(shared.local_addr, connection.remote_address(), may_probe);
    let mut check = PingCheck::new(shared.pace, Instant::now());
    let mut number = 0;
    let mut done = false;
    let mut rest = None;
    let mut pause = PING_INTERVAL;
    loop {
        let tick = async {
            if let Some(rest) = rest.take()
                && !outbound
                    .is_called_before(shared.ticks.after(rest), check.started())
                    .await
            {
                return;
            }
            shared.ticks.sleep(pause).await;
        };
        tokio::select! {
            biased;
            why = outbound.drained(), if !done => {
                if why == Leave::Replaced {
                    connection.close(VarInt::from_u32(crate::close::DONE), b"replaced");
                    return Ok(());
                }
                done = true;
                send.write_all(&Message::Done.encode()).await?;
                continue;
            }
            () = udp.run() => {}
            () = tick => {}
        }
        let round_trip = connection.rtt().min(MAX_ROUND_TRIP);
        let over_quic = tolerated_pings(shared.silence, round_trip);
        let tolerated = match is_tcp && !udp.confirms_silence() {
            true => tolerated_pings(shared.silence.max(TCP_SILENCE), round_trip),
            false => over_quic,
        };
        check.expect_queue(*lock(&route.queue));
        let counts = Counts {
            received: connection.arrivals(),
            started: outbound.started_calls(),
            // The end of a peer that is shutting down is of interest too.
            waiting: outbound.waiting() + usize::from(done),
        };
        let action = check.tick(Instant::now(), counts, tolerated);
        udp.update(check.unanswered() >= over_quic / 2);
        pause = check.pause(if udp.is_off() { tolerated } else { over_quic });
        match action {
            PingAction::Wait => {}
            PingAction::Rest(time) => rest = Some(time),
            PingAction::Ping => {
                number += 1;
                send.write_all(&Message::Ping(number).encode()).await?;
                if let Some(standby) = shared.standby.upgrade() {
                    standby.check_soon();
                }
            }
            PingAction::Unused => {
                route.vacate(outbound, Link::Idle);
                outbound.leave(Leave::Replaced);
            }
            PingAction::Dead => {
                warn!(
                    peer,
                    missed = tolerated,
                    "closing connection: the peer does not answer pings"
                );
                outbound.fail(match udp.confirms_silence() {
                    true => "the peer fell silent: it answered no ping, and no probe over UDP",
                    false => "the peer fell silent: it answered no ping",
                });
                connection.close(VarInt::from_u32(crate::close::SILENT), b"pings were not answered");
                return Ok(());
            }
        }
    }
}

/// Handles the control stream of an inbound connection until the connection ends. `own` is the identity that this node
/// has shown on it.
pub(super) async fn control_inbound(
    shared: Arc<Shared>,
    connection: Connection,
    (peer, is_client): (NodeId, bool),
    own: NodeIdentity,
    (mut send, recv): Streams,
) {
    let (pongs, mut queued) = mpsc::channel(MAX_QUEUED_PONGS);
    // A shutdown waits until the peer has all answers.
    let mut unfinished = Some(shared.inbound.token());
    shared.crowd.count(shared.inbound.len());
    let mut notices = shared.crowd.notices();
    let finished = connection.clone();
    let receive = move |message| match message {
        Message::Ping(number) => {
            // A peer that does not read its pongs gets no more of them.
            let _ = pongs.try_send(Message::Pong(number));
            Ok(())
        }
        Message::Done => {
            if is_client {
                finished.close(VarInt::from_u32(crate::close::SHUTDOWN), b"shutting down");
            }
            drop(unfinished.take());
            Ok(())
        }
        Message::Pong(_) | Message::GoAway(_) => Err(FrameError::Direction),
    };
    let writing = async {
        let mut renewed = false;
        let mut closing = false;
        let mut leaves = pin!(turn_to_leave(&shared, is_client));
        loop {
            let message = tokio::select! {
                biased;
                () = &mut leaves, if !closing => {
                    closing = true;
                    Message::GoAway(GoAway::Shutdown)
                }
                () = changed(&shared, &own), if !renewed && !closing => {
                    renewed = true;
                    Message::GoAway(GoAway::Renew)
                }
                Some(pong) = queued.recv() => pong,
                Some(number) = notices.next() => Message::Pong(number),
            };
            if let Err(error) = send.write_all(&message.encode()).await {
                return error;
            }
        }
    };
    tokio::select! {
        biased;
        _ = connection.closed() => {}
        error = receive_messages(recv, receive) => violated(&connection, peer, &error),
        error = writing => violated(&connection, peer, &error.to_string()),
        () = drops_full_packets(&connection) => close_for_dropped_packets(&connection, peer),
    }
    shared.crowd.count(shared.inbound.len());
}

/// Waits until this node shuts down. A client of a crowd then waits for a random part of the crowd's farewell.
async fn turn_to_leave(shared: &Shared, is_client: bool) {
    shared.closing.cancelled().await;
    let farewell = shared.crowd.farewell();
    if is_client && !farewell.is_zero() {
        let random = random_bytes().map_or(0, u16::from_be_bytes);
        sleep(farewell * u32::from(random) / u32::from(u16::MAX)).await;
    }
}

/// Waits until this node's certificate or authorities differ from `own`.
async fn changed(shared: &Shared, own: &NodeIdentity) {
    let watch = shared.trust.watch();
    let mut changes = watch.subscribe();
    while own.is(&watch.current()) && changes.changed().await.is_ok() {}
}

/// Passes messages to `receive` until the stream ends or a message is invalid. Returns the reason.
async fn receive_messages(
    mut recv: RecvStream,
    mut receive: impl FnMut(Message) -> Result<(), FrameError>,
) -> String {
    loop {
        let mut bytes = [0; LEN];
        if let Err(error) = recv.read_exact(&mut bytes).await {
            return error.to_string();
        }
        if let Err(error) = Message::decode(bytes).and_then(&mut receive) {
            return error.to_string();
        }
    }
}

/// Waits until none of this node's full packets reach the peer. Never returns for a connection over TCP.
async fn drops_full_packets(connection: &Connection) {
    match connection.as_quic().and_then(black_hole_signal) {
        Some(signal) => signal.cancelled().await,
        None => pending().await,
    }
}

fn close_for_dropped_packets(connection: &Connection, peer: NodeId) {
    warn!(peer, "closing connection: {DROPS_FULL_PACKETS}");
    // A new code would not do, because release 0.1.5 takes an unknown code for a refusal.
    connection.close(
        VarInt::from_u32(crate::close::DONE),
        DROPS_FULL_PACKETS.as_bytes(),
    );
}

/// Closes a connection whose control stream ended before it.
fn violated(connection: &Connection, peer: NodeId, error: &str) {
    if connection.close_reason().is_none() {
        warn!(peer, error, "closing connection: its control stream ended");
        connection.close(
            VarInt::from_u32(crate::close::PROTOCOL),
            b"the control stream ended",
        );
    }
}
