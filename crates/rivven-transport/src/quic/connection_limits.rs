//! Limits of connections that do not belong to peers. Each kind has its own limit, and each caller a share of
//! it.

use std::sync::Mutex;

use rivven_transport_rpc::{FairLimit, internal::KeyedLimits};
use tokio::sync::OwnedSemaphorePermit;

use super::{
    join_attempts::JoinAttempts,
    limits::{
        HANDSHAKES, JOINS, MAX_CLIENT_CONNECTIONS, MAX_CONNECTIONS_PER_CLIENT, MAX_DISCOVERY_CONNECTIONS,
        MAX_DISCOVERY_CONNECTIONS_PER_NODE, MAX_RENEWAL_CONNECTIONS, MAX_RENEWAL_CONNECTIONS_PER_NODE,
    },
};
use crate::identity::Subject;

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
            hellos: FairLimit::new(HANDSHAKES),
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
}

impl Kind {
    /// Maximum number of connections: of this kind, and of one subject.
    const fn limits(self) -> (usize, usize) {
        match self {
            Self::Client => (MAX_CLIENT_CONNECTIONS, MAX_CONNECTIONS_PER_CLIENT),
            Self::Expired => (MAX_RENEWAL_CONNECTIONS, MAX_RENEWAL_CONNECTIONS_PER_NODE),
            Self::Discovery => (MAX_DISCOVERY_CONNECTIONS, MAX_DISCOVERY_CONNECTIONS_PER_NODE),
        }
    }
}

/// Permits of a connection: one of its kind, and one of its subject.
pub(super) type ConnectionPermit = [OwnedSemaphorePermit; 2];

/// Limits of connections that do not belong to peers: in total, and for each subject.
#[derive(Debug, Default)]
pub(super) struct ConnectionLimits {
    total: KeyedLimits<Kind>,
    by_subject: KeyedLimits<(Kind, Subject)>,
}

impl ConnectionLimits {
    /// Permit for a connection of `subject`; `None` if the limit of the kind or the share of the subject is
    /// reached.
    pub(super) fn try_acquire(&self, kind: Kind, subject: &Subject) -> Option<ConnectionPermit> {
        let (all, one) = kind.limits();
        let total = self.total.try_acquire(kind, all)?;
        let share = self.by_subject.try_acquire((kind, subject.clone()), one)?;
        Some([total, share])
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
        let limits = ConnectionLimits::default();
        let mut one: Vec<_> = (0..MAX_CONNECTIONS_PER_CLIENT)
            .map(|_| limits.try_acquire(Kind::Client, &client(0)).unwrap())
            .collect();
        assert!(limits.try_acquire(Kind::Client, &client(0)).is_none());
        let mut others: Vec<_> = (MAX_CONNECTIONS_PER_CLIENT..MAX_CLIENT_CONNECTIONS)
            .map(|at| limits.try_acquire(Kind::Client, &client(at)).unwrap())
            .collect();
        assert!(
            limits
                .try_acquire(Kind::Client, &client(MAX_CLIENT_CONNECTIONS))
                .is_none()
        );
        // Connections for renewal and discovery are not affected.
        for (kind, all) in [
            (Kind::Expired, MAX_RENEWAL_CONNECTIONS),
            (Kind::Discovery, MAX_DISCOVERY_CONNECTIONS),
        ] {
            let of_one = kind.limits().1;
            let permits: Vec<_> = (0..all)
                .map(|at| {
                    limits
                        .try_acquire(kind, &Subject::Node((at / of_one) as u64))
                        .unwrap()
                })
                .collect();
            assert!(limits.try_acquire(kind, &Subject::Node(u64::MAX)).is_none());
            drop(permits);
            assert!(limits.try_acquire(kind, &Subject::Node(0)).is_some());
        }
        others.pop();
        assert!(
            limits.try_acquire(Kind::Client, &client(0)).is_none(),
            "it has its share"
        );
        one.pop();
        drop(limits.try_acquire(Kind::Client, &client(0)).unwrap());
    }
}
