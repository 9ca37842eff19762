//! Codes with which a connection is closed.

/// The connection is no longer needed.
pub(super) const DONE: u32 = 0;
/// Invalid frame.
pub(super) const PROTOCOL: u32 = 1;
/// The peer's hello message is malformed.
pub(super) const MALFORMED: u32 = 2;
/// No common protocol version.
pub(super) const VERSION: u32 = 3;
/// The peer belongs to another cluster.
pub(super) const OTHER_CLUSTER: u32 = 4;
/// The node id in the certificate, the id in the hello message and the expected id do not all match.
pub(super) const WRONG_NODE: u32 = 5;
/// The peer's boot epoch (its count of starts) is lower than the latest epoch known for that peer.
pub(super) const STALE_EPOCH: u32 = 6;
/// Another instance of this node is connected.
pub(super) const DUPLICATE_NODE: u32 = 7;
/// The table of peers, or a connection limit, is full.
pub(super) const TOO_MANY_PEERS: u32 = 8;
/// This connection is replaced, because a newer connection exists or the peer has restarted.
pub(super) const SUPERSEDED: u32 = 9;
/// The node is shutting down.
pub(super) const SHUTDOWN: u32 = 10;
/// The peer is no longer a member.
pub(super) const REMOVED: u32 = 11;
/// The peer's certificate has expired since the connection was made.
pub(super) const EXPIRED: u32 = 12;
/// The authority of the peer's certificate is no longer trusted.
pub(super) const UNTRUSTED: u32 = 13;
/// The peer has answered no ping.
pub(super) const SILENT: u32 = 14;
/// Too many join attempts from this address.
pub(super) const THROTTLED: u32 = 15;
/// The peer's certificate is revoked.
pub(super) const REVOKED: u32 = 16;
