//! Codes with which a connection is closed.

/// The connection is no longer needed.
pub(crate) const DONE: u32 = 0;
/// Invalid frame.
pub(crate) const PROTOCOL: u32 = 1;
/// The peer's hello message is malformed.
pub(crate) const MALFORMED: u32 = 2;
/// No common protocol version.
pub(crate) const VERSION: u32 = 3;
/// The peer belongs to another cluster.
pub(crate) const OTHER_CLUSTER: u32 = 4;
/// The node id in the certificate, the id in the hello message and the expected id do not all match.
pub(crate) const WRONG_NODE: u32 = 5;
/// The peer's boot epoch (its count of starts) is lower than the latest epoch known for that peer.
pub(crate) const STALE_EPOCH: u32 = 6;
/// Another instance of this node is connected.
pub(crate) const DUPLICATE_NODE: u32 = 7;
/// The table of peers, or a connection limit, is full.
pub(crate) const TOO_MANY_PEERS: u32 = 8;
/// This connection is replaced, because a newer connection exists or the peer has restarted.
pub(crate) const SUPERSEDED: u32 = 9;
/// The node is shutting down.
pub(crate) const SHUTDOWN: u32 = 10;
/// The peer is no longer a member.
pub(crate) const REMOVED: u32 = 11;
/// The peer's certificate has expired since the connection was made.
pub(crate) const EXPIRED: u32 = 12;
/// The authority of the peer's certificate is no longer trusted.
pub(crate) const UNTRUSTED: u32 = 13;
/// The peer has answered no ping.
pub(crate) const SILENT: u32 = 14;
/// Too many join attempts from this address.
pub(crate) const THROTTLED: u32 = 15;
/// The peer's certificate is revoked.
pub(crate) const REVOKED: u32 = 16;
