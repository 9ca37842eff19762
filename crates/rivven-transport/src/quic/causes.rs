//! Finds out why a connection has failed, by searching the error message for fixed phrases.
//!
//! Searching is necessary because the cause is passed on only as text: in a [`CallError`](crate::CallError), in the
//! peer's close frame, and in a node's health report. Every error message for one of these causes is therefore built
//! from the constants of this module.
//!
//! Do not change the phrases. They are part of the protocol, because nodes of earlier releases write and search for
//! them too.

/// Part of every message about a certificate whose validity has ended.
pub(super) const EXPIRED: &str = "expired";

/// Part of every message about a revoked certificate.
pub(super) const REVOKED: &str = "revoked";

/// Phrase in the error message which says that the peer does not trust the issuer of this node's certificate.
pub(super) const UNKNOWN_AUTHORITY: &str = "does not know the authority";

/// Names of the errors with which rustls refuses a certificate from an untrusted authority. They appear verbatim in
/// this node's error messages.
const RUSTLS_OTHER_AUTHORITY: [&str; 3] = [
    "UnknownIssuer",
    "BadSignature",
    "UnsupportedSignatureAlgorithmForPublicKey",
];

/// Phrase in the error message which says that the path's MTU is too small for QUIC's handshake packets.
pub(super) const PATH_MTU: &str = "the MTU of the path";

/// Phrase in the error message with which a node is refused because its boot epoch (its count of starts) has gone
/// backwards.
pub(super) const ROLLED_BACK: &str = "its disk was rolled back";

/// Phrase that appears in an error message only if the peer has refused this node. It distinguishes that case from a
/// refusal of the peer by this node.
pub(super) const BY_PEER: &str = "refused this node";

/// Whether `cause` says that the certificate of this node or of the peer has expired.
#[must_use]
pub fn says_certificate_expired(cause: &str) -> bool {
    cause.contains("certificate") && cause.contains(EXPIRED)
}

/// Whether `cause` says that a certificate is revoked.
#[must_use]
pub fn says_certificate_revoked(cause: &str) -> bool {
    cause.contains(REVOKED)
}

/// Whether `cause` says that this node or the peer does not trust the issuer of the other side's certificate.
#[must_use]
pub fn says_other_authority(cause: &str) -> bool {
    cause.contains(UNKNOWN_AUTHORITY) || RUSTLS_OTHER_AUTHORITY.iter().any(|name| cause.contains(name))
}

/// Whether `cause` says that the MTU of the path to the peer is too small for QUIC.
#[must_use]
pub fn says_mtu_too_small(cause: &str) -> bool {
    cause.contains(PATH_MTU)
}

/// Whether `cause` says that the peer has refused this node, because the peer has already seen this node with a higher
/// boot epoch.
#[must_use]
pub fn says_this_node_rolled_back(cause: &str) -> bool {
    cause.contains(ROLLED_BACK) && cause.contains(BY_PEER)
}

/// Whether `cause` says that this node has refused the peer, because this node has already seen the peer with a higher
/// boot epoch.
#[must_use]
pub fn says_peer_rolled_back(cause: &str) -> bool {
    cause.contains(ROLLED_BACK) && !cause.contains(BY_PEER)
}

#[cfg(test)]
mod tests {
    use rivven_types::BootEpoch;

    use super::*;
    use crate::{
        identity::{RevokedBy, Subject},
        quic::{hello::Refusal, mtu_probe},
    };

    /// Checks that `text` is recognised as the cause `expected`, and as no other cause.
    #[track_caller]
    fn check(text: &str, expected: &str) {
        let causes = [
            ("expired", says_certificate_expired(text)),
            ("revoked", says_certificate_revoked(text)),
            ("authority", says_other_authority(text)),
            ("mtu", says_mtu_too_small(text)),
            ("this node", says_this_node_rolled_back(text)),
            ("peer", says_peer_rolled_back(text)),
        ];
        for (cause, is_recognised) in causes {
            assert_eq!(is_recognised, cause == expected, "{cause}: {text}");
        }
    }

    #[test]
    fn the_messages_of_this_release_are_recognised() {
        let stale = Refusal::StaleEpoch {
            claimed: BootEpoch(5),
            latest: BootEpoch(6),
        };
        let revoked = Refusal::Revoked(Subject::Node(2), RevokedBy::Key);
        check(&stale.to_string(), "peer");
        check(&revoked.to_string(), "revoked");
        check(&Refusal::Expired(Subject::Node(2)).to_string(), "expired");
        check(&mtu_probe::cause("127.0.0.1:9093".parse().unwrap()), "mtu");
    }

    #[test]
    fn the_messages_of_earlier_releases_are_recognised() {
        let stale = "the peer's boot epoch went back from 6 to 5: its disk was rolled back";
        check(stale, "peer");
        check(&format!("the peer refused this node: {stale}"), "this node");
        check("the certificate of node 2 has expired", "expired");
        check("the certificate of node 2 is revoked", "revoked");
        check(
            "it does not know the authority of this node's certificate",
            "authority",
        );
        check("the MTU of the path to 127.0.0.1:9093 is too small", "mtu");
    }
}
