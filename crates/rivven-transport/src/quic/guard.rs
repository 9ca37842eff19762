//! Continuous authorisation of connections: closes them when the peer's certificate expires, the peer is
//! removed, or its authority is no longer trusted.

use std::{collections::BTreeSet, net::SocketAddr, sync::Arc, time::Duration};

use quinn::VarInt;
use rivven_transport_pki::internal::{WallClock, record_of, rights_of};
use rivven_transport_rpc::plain_addr;
use rivven_types::NodeId;
use rustls_pki_types::{CertificateDer, UnixTime};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};
use tracing::warn;

use super::{
    carrier::Connection,
    hello::Refusal,
    trust::{Side, Trust, end_of},
};
use crate::{
    identity::{CertificateName, CertificateRecord, Revocations, RevokedBy, Rights, Subject},
    limits::{HANDOVER_TIME, RENEWAL_TIME},
};

/// Longest pause between two checks of a connection.
///
/// Timers stop while a machine sleeps and the wall clock may jump, so distant expiry dates are checked this
/// often too.
const RECHECK: Duration = Duration::from_secs(60);

/// Authenticated peer of a connection, with its certificate chain.
#[derive(Clone, Debug)]
pub(super) struct Certified {
    pub(super) name: CertificateName,
    pub(super) record: CertificateRecord,
    /// Permissions in the certificate of the peer.
    pub(super) rights: Rights,
    side: Side,
    chain: Vec<CertificateDer<'static>>,
    /// Time at which the connection must be closed because the peer's certificate is no longer valid.
    expires: UnixTime,
    /// Whether the peer's certificate had expired when it connected. Such a peer may call the renewal method only.
    pub(super) expired: bool,
    /// Whether this node's own certificate had expired when the connection was made.
    own_expired: bool,
}

/// Result of a connection check.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ConnectionAction {
    /// The connection stays. Check it again after this time at the latest.
    Keep(Duration),
    /// The connection is closed after [`HANDOVER_TIME`], which lets its calls move to a new connection.
    HandOver(Refusal),
    /// The connection is closed now.
    Close(Refusal),
}

/// Decides whether an existing connection may stay.
pub(super) fn action(
    subject: &Subject,
    expires: UnixTime,
    (denied, revoked): (&BTreeSet<NodeId>, Option<RevokedBy>),
    trusted: bool,
    now: UnixTime,
) -> ConnectionAction {
    let left = Duration::from_secs(expires.as_secs().saturating_sub(now.as_secs()));
    if denied.contains(&subject.node()) {
        ConnectionAction::Close(Refusal::Removed(subject.clone()))
    } else if let Some(by) = revoked {
        ConnectionAction::Close(Refusal::Revoked(subject.clone(), by))
    } else if left.is_zero() {
        ConnectionAction::Close(Refusal::Expired(subject.clone()))
    } else if !trusted {
        ConnectionAction::HandOver(Refusal::Untrusted(subject.clone()))
    } else {
        ConnectionAction::Keep(left.min(RECHECK))
    }
}

impl Certified {
    /// Authenticates the peer of `connection` by the certificate it has proven to own.
    pub(super) fn of(connection: &Connection, side: Side, trust: &Trust) -> Result<Self, Refusal> {
        let chain = connection.peer_chain().ok_or(Refusal::Nameless)?;
        Self::of_chain(chain, plain_addr(connection.remote_address()), side, trust)
    }

    /// Authenticates the peer at `remote`, which has proven to own the certificate `chain`. TLS has verified the chain.
    pub(super) fn of_chain(
        chain: Vec<CertificateDer<'static>>,
        remote: SocketAddr,
        side: Side,
        trust: &Trust,
    ) -> Result<Self, Refusal> {
        let identity = trust.watch().current();
        let leaf = chain.first().ok_or(Refusal::Nameless)?;
        let end = end_of(std::iter::once(leaf)).ok_or(Refusal::Nameless)?;
        let now = WallClock::now();
        // Only peers that connect to this node may use an expired certificate, see `Trust`.
        let expired = side == Side::Dialled && (end <= now.as_secs() || trust.has_ended(&chain, now));
        let end = if expired {
            now.as_secs().saturating_add(RENEWAL_TIME.as_secs())
        } else {
            end
        };
        let name = identity.template().name_of(leaf).map_err(|_| Refusal::Nameless)?;
        Ok(Self {
            record: record_of(&name.subject, leaf).ok_or(Refusal::Nameless)?,
            rights: rights_of(&name.subject, remote, leaf),
            name,
            side,
            expires: UnixTime::since_unix_epoch(Duration::from_secs(end)),
            expired,
            own_expired: identity.is_expired(),
            chain,
        })
    }

    /// Whether the peer is a member with a valid certificate.
    fn is_member(&self) -> bool {
        self.name.subject.is_member() && !self.expired
    }

    fn action(&self, trust: &Trust, denied: &BTreeSet<NodeId>, revoked: &Revocations) -> ConnectionAction {
        let now = WallClock::now();
        // An authority of the chain may have expired since the connection was made.
        let has_ended = self.side == Side::Dialled && !self.expired && trust.has_ended(&self.chain, now);
        let trusted = !has_ended && trust.verify(self.side, &self.chain, now).is_ok();
        let revoked = revoked.find(&self.record, now.as_secs());
        action(&self.name.subject, self.expires, (denied, revoked), trusted, now)
    }
}

/// Reason to close the connection of an authenticated peer.
#[derive(Debug)]
pub(super) enum End {
    /// This node's own certificate was renewed. The next connection uses it and has no restrictions.
    Renewed,
    /// The peer is no longer authorised.
    Refused(Refusal),
}

/// Lists of refused nodes and certificates, which may change at any time.
pub(super) type Refused = (
    watch::Receiver<Arc<BTreeSet<NodeId>>>,
    watch::Receiver<Arc<Revocations>>,
);

/// Closes `connection` as soon as its peer is no longer authorised. Reports the reason on both sides.
pub(super) async fn guard(connection: Connection, certified: Certified, trust: Arc<Trust>, refused: Refused) {
    let end = tokio::select! {
        biased;
        _ = connection.closed() => return,
        end = end_of_authorisation(&certified, &trust, refused) => end,
    };
    match end {
        Some(End::Renewed) => connection.close(VarInt::from_u32(crate::close::DONE), b"certificate renewed"),
        Some(End::Refused(refusal)) => {
            let remote = plain_addr(connection.remote_address());
            warn!(%remote, peer = %certified.name.subject, reason = %refusal, "refused connection");
            connection.close(refusal.close_code(), refusal.to_string().as_bytes());
        }
        None => {}
    }
}

/// Waits until the connection of an authenticated peer must be closed. `None` if this node is stopping.
pub(super) async fn end_of_authorisation(
    certified: &Certified,
    trust: &Trust,
    (mut denied, mut revoked): Refused,
) -> Option<End> {
    let mut identity = trust.watch().subscribe();
    let mut handover = None;
    loop {
        let action = {
            let denied = denied.borrow_and_update().clone();
            let renewed = !identity.borrow_and_update().is_expired();
            if certified.own_expired && renewed {
                return Some(End::Renewed);
            }
            let revoked = revoked.borrow_and_update().clone();
            certified.action(trust, &denied, &revoked)
        };
        // A member whose certificate is from a trusted authority gets a new connection in the meantime.
        let allowed = if certified.is_member() {
            HANDOVER_TIME
        } else {
            Duration::ZERO
        };
        let pause = match action {
            ConnectionAction::Keep(pause) => {
                handover = None;
                pause
            }
            ConnectionAction::HandOver(_)
                if handover.get_or_insert_with(Instant::now).elapsed() < allowed =>
            {
                allowed
            }
            ConnectionAction::HandOver(refusal) | ConnectionAction::Close(refusal) => {
                return Some(End::Refused(refusal));
            }
        };
        tokio::select! {
            biased;
            changed = denied.changed() => changed.ok()?,
            changed = revoked.changed() => changed.ok()?,
            changed = identity.changed() => changed.ok()?,
            () = sleep(pause) => {}
        }
    }
}

/// Nodes that must not have a connection, as a watchable value.
pub(super) type Denied = watch::Sender<Arc<BTreeSet<NodeId>>>;

/// Revoked certificates, as a watchable value.
pub(super) type Revoked = watch::Sender<Arc<Revocations>>;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_ends_if_the_peer_is_expired_removed_or_untrusted() {
        let subject = Subject::Node(7);
        let at = |secs| UnixTime::since_unix_epoch(Duration::from_secs(secs));
        let none = BTreeSet::new();
        let seven = BTreeSet::from([7]);
        let check = |denied, trusted, now, expected| {
            let action = action(&subject, at(1000), (denied, None), trusted, at(now));
            assert_eq!(action, expected);
        };
        check(&none, true, 0, ConnectionAction::Keep(RECHECK));
        check(&none, true, 999, ConnectionAction::Keep(Duration::from_secs(1)));
        check(
            &none,
            true,
            1000,
            ConnectionAction::Close(Refusal::Expired(Subject::Node(7))),
        );
        check(
            &seven,
            true,
            0,
            ConnectionAction::Close(Refusal::Removed(Subject::Node(7))),
        );
        check(
            &none,
            false,
            0,
            ConnectionAction::HandOver(Refusal::Untrusted(Subject::Node(7))),
        );
        assert_eq!(
            action(&subject, at(1000), (&none, Some(RevokedBy::Key)), true, at(0)),
            ConnectionAction::Close(Refusal::Revoked(Subject::Node(7), RevokedBy::Key))
        );
        // The most informative reason takes precedence.
        check(
            &seven,
            false,
            2000,
            ConnectionAction::Close(Refusal::Removed(Subject::Node(7))),
        );
        check(
            &none,
            false,
            2000,
            ConnectionAction::Close(Refusal::Expired(Subject::Node(7))),
        );
    }
}
