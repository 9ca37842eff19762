//! Makes one connection over the carrier of this endpoint, and exchanges the hellos.
//!
//! A client with [`Carrier::Auto`] chooses for each connection. TCP gets a head start, and QUIC joins the race once TCP
//! has failed or the head start is over (RFC 8305). So the client also reaches a node that has no TCP listener, or that
//! a firewall leaves only UDP.
//!
//! Once any node has answered over TCP, a refusal most likely means that the node is down. QUIC then begins only if the
//! node answers a version probe. Otherwise every client would end up on QUIC after a restart, because only the QUIC
//! handshake is still in progress when the node returns.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use rivven_types::PeerAddr;
use tokio::time::{Instant, sleep};

use super::over_tcp::{self, QUEUED_STAGGER};
use crate::{
    limits::{ANSWER_TIMEOUT, BUSY_HANDSHAKE_TIMEOUT, DIAL_STAGGER},
    quic::{
        carrier::{Carrier, Connection},
        connect::{Tried, listens_at, reach_peer, reach_until},
        hello::Purpose,
        hello_exchange::{Dialled, greet_until},
        peer::Peer,
        route::DialError,
        shared::{Shared, TcpClient},
        version_probe::Listens,
    },
};

/// Node to connect to.
#[derive(Clone, Copy)]
pub(in crate::quic) enum Callee<'a> {
    /// A known node, after `failures` failed attempts.
    Peer {
        peer: &'a Peer,
        failures: u32,
        tried: &'a Tried,
    },
    /// Whichever node answers at `remote`, to which `addr` resolves. A QUIC handshake that begins at once must end by
    /// `until`, and the hello by `deadline`.
    Address {
        addr: &'a PeerAddr,
        remote: SocketAddr,
        until: Instant,
        deadline: Instant,
    },
}

/// Connects to `callee`, and exchanges the hellos for `purpose`.
pub(in crate::quic) async fn connect(
    shared: &Arc<Shared>,
    callee: Callee<'_>,
    purpose: Purpose,
) -> Result<(Connection, Dialled), DialError> {
    let attempt = Attempt {
        shared,
        callee,
        purpose,
        began: Instant::now(),
    };
    let connection = match &shared.tcp_client {
        None => attempt.over_quic().await?,
        Some(client) if client.fallback.is_none() => {
            attempt.over_tcp(client, &AtomicBool::new(false)).await?
        }
        Some(client) => attempt.over_either(client).await?,
    };
    let may_fall_back = connection.carrier() == Carrier::Tcp && !shared.has_only_tcp();
    let full = match attempt.greet(connection).await {
        Err(full @ DialError::TooManyClients(_)) if may_fall_back => full,
        greeted => return greeted,
    };
    // A node with few open files takes fewer clients over TCP than over QUIC.
    match attempt.over_quic().await {
        Ok(connection) => attempt.greet(connection).await,
        Err(_) => Err(full),
    }
}

struct Attempt<'a> {
    shared: &'a Arc<Shared>,
    callee: Callee<'a>,
    purpose: Purpose,
    began: Instant,
}

/// Carrier whose attempt has ended first, with its result.
enum First {
    Tcp(Result<Connection, DialError>),
    Fallback(Result<Connection, DialError>),
}

impl Attempt<'_> {
    async fn over_either(&self, client: &TcpClient) -> Result<Connection, DialError> {
        if !client.has_connected.load(Ordering::Relaxed) {
            return self.race(client, self.over_quic()).await;
        }
        let fallback = async {
            match self.listens().await? {
                Listens::Already => self.over_quic().await,
                Listens::Newly => self.race(client, self.over_quic()).await,
            }
        };
        self.race(client, fallback).await
    }

    /// Tries TCP, and also `fallback` once TCP has failed or its head start is over.
    async fn race(
        &self,
        client: &TcpClient,
        fallback: impl Future<Output = Result<Connection, DialError>>,
    ) -> Result<Connection, DialError> {
        let is_accepted = AtomicBool::new(false);
        let mut tcp = Box::pin(self.over_tcp(client, &is_accepted));
        let mut fallback = Box::pin(fallback);
        let delayed = async {
            sleep(DIAL_STAGGER).await;
            // The node may just be busy with the handshakes of other clients.
            if is_accepted.load(Ordering::Relaxed) {
                let wait = QUEUED_STAGGER + self.shared.handshake_delay();
                sleep(self.shared.pause_limit.handshake_wait(wait)).await;
            }
            fallback.as_mut().await
        };
        let first = tokio::select! {
            biased;
            ended = &mut tcp => First::Tcp(ended),
            ended = delayed => First::Fallback(ended),
        };
        let errors = match first {
            First::Tcp(Err(error @ DialError::Unreachable(_))) => {
                self.note_tcp_failure(client, &error);
                match fallback.await {
                    Ok(connection) => return Ok(connection),
                    Err(of_fallback) => (error, of_fallback),
                }
            }
            First::Fallback(Err(of_fallback @ DialError::Unreachable(_))) => match tcp.await {
                Ok(connection) => return Ok(connection),
                Err(error) => (error, of_fallback),
            },
            First::Tcp(ended) | First::Fallback(ended) => return ended,
        };
        Err(most_telling(errors, is_accepted.load(Ordering::Relaxed)))
    }

    /// Makes the node count as down while the fallback has had no answer, so that calls go elsewhere meanwhile.
    fn note_tcp_failure(&self, client: &TcpClient, error: &DialError) {
        if let Callee::Peer { peer, .. } = self.callee
            && client.has_connected.load(Ordering::Relaxed)
        {
            peer.route(self.purpose).begin_attempt(Some(error.clone()));
        }
    }

    /// Sets `is_accepted` once the node's own address has accepted a TCP connection.
    async fn over_tcp(&self, client: &TcpClient, is_accepted: &AtomicBool) -> Result<Connection, DialError> {
        let shared = self.shared;
        let connection = match self.callee {
            Callee::Peer { peer, .. } => {
                let route = peer.route(self.purpose);
                Box::pin(over_tcp::reach_peer(shared, client, peer, route, is_accepted)).await?
            }
            Callee::Address { addr, remote, .. } => {
                Box::pin(over_tcp::reach_any(shared, client, addr, remote, is_accepted)).await?
            }
        };
        client.has_connected.store(true, Ordering::Relaxed);
        Ok(connection)
    }

    async fn over_quic(&self) -> Result<Connection, DialError> {
        match self.callee {
            Callee::Peer {
                peer,
                failures,
                tried,
            } => {
                let route = peer.route(self.purpose);
                Box::pin(reach_peer(self.shared, peer, route, (failures, tried))).await
            }
            Callee::Address {
                remote,
                until,
                deadline,
                ..
            } => {
                let until = deadline.min(until + self.began.elapsed());
                Box::pin(reach_until(until, self.shared, remote, None)).await
            }
        }
    }

    /// Waits until the node answers a version probe.
    async fn listens(&self) -> Result<Listens, DialError> {
        let addrs = match self.callee {
            Callee::Peer { peer, .. } => peer.addrs(),
            Callee::Address { remote, .. } => vec![remote.into()],
        };
        let since = Box::pin(listens_at(self.shared, addrs)).await?;
        if let Callee::Peer { peer, .. } = self.callee {
            peer.route(self.purpose).note_answer();
        }
        Ok(since)
    }

    async fn greet(&self, connection: Connection) -> Result<(Connection, Dialled), DialError> {
        let now = Instant::now();
        let until = match self.callee {
            // The node has just answered. A client that gave up now would waste that handshake.
            Callee::Peer { .. } if !self.shared.is_member() => now + BUSY_HANDSHAKE_TIMEOUT,
            Callee::Peer { .. } => now + ANSWER_TIMEOUT,
            // The hello has its own time, because on a long path the handshake has taken most of `until`.
            Callee::Address { deadline, .. } => deadline.min(now + ANSWER_TIMEOUT),
        };
        let dialled = greet_until(until, self.shared, &connection, self.purpose).await?;
        Ok((connection, dialled))
    }
}

/// Error of an attempt that has failed over both carriers. A closed TCP port is not worth a mention, because nodes need
/// not listen there.
fn most_telling(errors: (DialError, DialError), has_tcp_accepted: bool) -> DialError {
    match errors {
        (DialError::Unreachable(tcp), DialError::Unreachable(quic)) if has_tcp_accepted && tcp != quic => {
            DialError::Unreachable(format!("{tcp}, and over QUIC {quic}"))
        }
        (DialError::Unreachable(_), of_quic) => of_quic,
        (of_tcp, _) => of_tcp,
    }
}
