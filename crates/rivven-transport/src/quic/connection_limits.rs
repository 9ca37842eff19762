//! Limits of connections that do not belong to peers. Each kind has its own limit, and each caller a share of
//! it.

use std::{sync::Mutex, time::Duration};

use rivven_transport_rpc::{FairLimit, internal::KeyedLimits};
use rivven_types::internal::lock;
use tokio::{sync::OwnedSemaphorePermit, time::Instant};

use super::join_attempts::JoinAttempts;
use crate::{
    identity::Subject,
    limits::{
        HANDSHAKES, HELLOS, JOINS, MAX_DISCOVERY_CONNECTIONS, MAX_DISCOVERY_CONNECTIONS_PER_NODE,
        MAX_RENEWAL_CONNECTIONS, MAX_RENEWAL_CONNECTIONS_PER_NODE,
    },
};

/// Time for which the refusal of a client is reported.
const REFUSAL_REPORTED_FOR: Duration = Duration::from_secs(30);

/// Limits of connections until both hellos, and of those of joining nodes, which send none.
pub(super) struct IncomingLimits {
    /// Permits for handshakes, until the peer has proven a certificate.
    pub(super) handshakes: FairLimit,
    /// Permits for hellos of peers with a certificate.
    pub(super) hellos: FairLimit<Subject>,
    /// Permits for connections of joining nodes.
    pub(super) joins: FairLimit,
    pub(super) join_attempts: Mutex<JoinAttempts>,
}

impl Default for IncomingLimits {
    fn default() -> Self {
        Self {
            handshakes: FairLimit::new(HANDSHAKES),
            hellos: FairLimit::new(HELLOS),
            joins: FairLimit::new(JOINS),
            join_attempts: Mutex::default(),
        }
    }
}

/// Kind of a limited connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    /// Connection of an operator or client.
    Client,
    /// Connection of a member with an expired certificate, which may renew it.
    Expired,
    /// Connection of a member for discovery only.
    Discovery,
    /// Connection of an operator or client over TCP, which also counts as [`Self::Client`].
    Tcp,
}

/// Shares of the open files for TCP, so that no number of clients takes those that the stores need.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TcpBudget {
    pub(super) handshakes: usize,
    pub(super) clients: usize,
    /// Connections that are passed on to another node. Each takes two files.
    pub(super) relays: usize,
}

impl TcpBudget {
    /// The first 1,024 files belong to the node. Its HTTP API takes most of the next 8,192, and none beyond.
    pub(super) fn of(open_files: usize) -> Self {
        let spare = open_files.saturating_sub(1_024);
        let files = (spare / 8)
            .max(spare.saturating_sub(8_192) / 4 * 3)
            .clamp(64, 1 << 22);
        Self {
            handshakes: (files / 4).min(HANDSHAKES.permits),
            clients: files / 2,
            relays: files / 4,
        }
    }
}

/// Permits of a connection: one of its kind, and one of its subject.
pub(super) type ConnectionPermit = [OwnedSemaphorePermit; 2];

/// Limits of connections that do not belong to peers: in total, and for each subject.
#[derive(Debug)]
pub(super) struct ConnectionLimits {
    max_clients: usize,
    pub(super) tcp: TcpBudget,
    total: KeyedLimits<Kind>,
    by_subject: KeyedLimits<(Kind, Subject)>,
    /// Latest refusal of a client.
    client_refusal: Mutex<Option<(Instant, String)>>,
}

impl ConnectionLimits {
    pub(super) fn new(max_clients: usize) -> Self {
        Self {
            max_clients: max_clients.clamp(1, tokio::sync::Semaphore::MAX_PERMITS),
            tcp: TcpBudget::of(rivven_disk::max_open_files()),
            total: KeyedLimits::default(),
            by_subject: KeyedLimits::default(),
            client_refusal: Mutex::default(),
        }
    }

    /// Maximum number of connections: of a kind, and of one subject. The replicas of a program often share a
    /// certificate, so one client may have most connections, but cannot exclude the others.
    const fn limits(&self, kind: Kind) -> (usize, usize) {
        match kind {
            Kind::Client => (self.max_clients, self.max_clients - self.max_clients / 4),
            Kind::Tcp => (self.tcp.clients, self.tcp.clients - self.tcp.clients / 4),
            Kind::Expired => (MAX_RENEWAL_CONNECTIONS, MAX_RENEWAL_CONNECTIONS_PER_NODE),
            Kind::Discovery => (MAX_DISCOVERY_CONNECTIONS, MAX_DISCOVERY_CONNECTIONS_PER_NODE),
        }
    }

    /// Permit for a connection of `subject`.
    ///
    /// # Errors
    /// The limit that is reached, with a remedy.
    pub(super) fn try_acquire(&self, kind: Kind, subject: &Subject) -> Result<ConnectionPermit, String> {
        let (all, one) = self.limits(kind);
        let total = self.total.try_acquire(kind, all);
        let limit = match (total, self.by_subject.try_acquire((kind, subject.clone()), one)) {
            (Some(total), Some(share)) => return Ok([total, share]),
            (None, _) => format!("the limit is {all} in all"),
            (_, None) => format!("the limit is {one} for one certificate"),
        };
        let limit = match kind {
            Kind::Client => {
                format!("{limit}; share one client in each program, or raise `max_client_connections`")
            }
            Kind::Tcp => format!("{limit} over TCP; raise the node's limit of open files"),
            Kind::Expired | Kind::Discovery => return Err(limit),
        };
        self.note_refusal(format!("a connection of {subject} was refused: {limit}"));
        Err(limit)
    }

    pub(super) fn note_refusal(&self, refusal: String) {
        *lock(&self.client_refusal) = Some((Instant::now(), refusal));
    }

    /// Latest refusal of a client, if it is recent.
    pub(super) fn client_refusal(&self) -> Option<String> {
        let (at, refusal) = lock(&self.client_refusal).clone()?;
        (at.elapsed() < REFUSAL_REPORTED_FOR).then_some(refusal)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client(number: usize) -> Subject {
        crate::tests::client(&format!("c{number}"))
    }

    #[test]
    fn connections_are_limited_per_kind_and_per_subject() {
        let limits = ConnectionLimits::new(40);
        let mut one: Vec<_> = (0..30)
            .map(|_| limits.try_acquire(Kind::Client, &client(0)).unwrap())
            .collect();
        assert!(limits.try_acquire(Kind::Client, &client(0)).is_err());
        let mut others: Vec<_> = (30..40)
            .map(|at| limits.try_acquire(Kind::Client, &client(at)).unwrap())
            .collect();
        assert!(limits.try_acquire(Kind::Client, &client(40)).is_err());
        // Connections for renewal and discovery are not affected.
        for (kind, all) in [
            (Kind::Expired, MAX_RENEWAL_CONNECTIONS),
            (Kind::Discovery, MAX_DISCOVERY_CONNECTIONS),
        ] {
            let of_one = limits.limits(kind).1;
            let permits: Vec<_> = (0..all)
                .map(|at| {
                    limits
                        .try_acquire(kind, &Subject::Node((at / of_one) as u64))
                        .unwrap()
                })
                .collect();
            assert!(limits.try_acquire(kind, &Subject::Node(u64::MAX)).is_err());
            drop(permits);
            assert!(limits.try_acquire(kind, &Subject::Node(0)).is_ok());
        }
        others.pop();
        assert!(
            limits.try_acquire(Kind::Client, &client(0)).is_err(),
            "it has its share"
        );
        one.pop();
        drop(limits.try_acquire(Kind::Client, &client(0)).unwrap());
    }
}
