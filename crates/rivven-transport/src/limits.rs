//! Limits and timers of connections over QUIC and TCP. All are constants, because the nodes of a cluster must agree on
//! most of them.

use std::time::Duration;

use rivven_transport_rpc::{
    FairShare,
    internal::{IDLE_TIMEOUT, Load, Ticks},
};

/// Host names resolved concurrently, each on a thread that exists only while there is work.
pub(crate) const MAX_LOOKUPS: usize = 4;

/// [`MAX_LOOKUPS`] of all clients that share a thread.
pub(crate) const MAX_CLIENT_LOOKUPS: usize = 64;

/// Longest encoded rejection in bytes.
pub(crate) const MAX_REJECTION: usize = 16 << 10;

/// Number of queued frames on a call stream above which cancellations are dropped: twice the calls in flight.
pub(crate) const MAX_QUEUED: usize = 2 * (Load::MAX_OF_CORE.calls + Load::MAX_OF_PROGRAM.calls);

/// Maximum number of frames in one write.
pub(crate) const MAX_BATCH: usize = 256;

/// Size in bytes after which no further frame is added to a write.
pub(crate) const MAX_BATCH_BYTES: usize = 256 << 10;

/// Maximum number of chunks, of one packet each, taken from a stream at once.
pub(crate) const READ_CHUNKS: usize = 32;

/// Bodies up to this size in bytes are copied next to their header; larger ones are written in place.
pub(crate) const COPY_BELOW: usize = 4 << 10;

/// Timeout for handshake and hello of a peer that connects to this node.
pub(crate) const HELLO_TIMEOUT: Duration = Duration::from_secs(2);

/// Timeout for a peer's answer to this node's hello, after the handshake. Longer than [`HELLO_TIMEOUT`], so
/// that the peer gives up first, and this node does not abandon a connection that the peer may still accept.
pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

// Otherwise this node would abandon a connection that the peer may still accept.
const _: () = assert!(ANSWER_TIMEOUT.as_millis() > HELLO_TIMEOUT.as_millis());

/// Timeout for one connection attempt, name resolution included. Short, because each attempt starts with fast
/// retransmissions, which find a restarted peer sooner than the slow ones of an old attempt.
pub(crate) const DIAL_TIMEOUT: Duration = Duration::from_millis(1_500);

/// Interval of version probes while a call waits for a peer, during the first attempts.
pub(crate) const PROBE_INTERVAL: Duration = Duration::from_millis(10);

/// Interval of version probes during later attempts and in the pauses between them: 30 kB/s for each peer
/// that a call waits for.
pub(crate) const SLOW_PROBE_INTERVAL: Duration = Duration::from_millis(40);

/// Number of peers beyond which a member sends version probes less often, so that their sum stays about the same.
pub(crate) const FAST_PROBERS: usize = 4;

/// Largest factor by which version probes are slowed down.
pub(crate) const MAX_PROBE_SLOWDOWN: u32 = 16;

/// Number of consecutive attempts with [`PROBE_INTERVAL`]: 3 s, enough for a fast restart.
pub(crate) const QUICK_ATTEMPTS: u32 = 2;

/// Maximum number of peers probed concurrently, with packets of 1,200 bytes.
pub(crate) const MAX_VERSION_PROBES: usize = 16;

/// Time for which a host's report of a closed port remains valid. About as long as the host sends no further
/// report.
pub(crate) const PORT_REPORT_TTL: Duration = Duration::from_secs(1);

/// Longest wait of a new transfer for an earlier one of the same sender to release its permit: the sender
/// learns of the end before this node has finished it. Shorter than [`HELLO_TIMEOUT`], in which a transfer
/// must announce itself.
pub(crate) const TRANSFER_PERMIT_TIMEOUT: Duration = Duration::from_millis(250);

// Otherwise a transfer would time out while it waits for its permit.
const _: () = assert!(TRANSFER_PERMIT_TIMEOUT.as_millis() < HELLO_TIMEOUT.as_millis());

/// Longest time for which a replaced connection is kept for its calls in flight.
pub(crate) const DRAIN_TIME: Duration = Duration::from_secs(30);

/// Maximum number of connections with a peer in each direction: two in use, and replaced ones with calls in flight.
/// Beyond it the oldest is closed.
pub(crate) const MAX_PEER_CONNECTIONS: usize = 10;

/// Time for calls to move to a new connection when the authority behind the old one is no longer trusted.
pub(crate) const HANDOVER_TIME: Duration = Duration::from_secs(1);

/// Interval between log messages about refusals with the same cause at the same address.
pub(crate) const REFUSAL_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Number of address and cause pairs distinguished in the log; further ones share one message.
pub(crate) const MAX_REFUSAL_KEYS: usize = 256;

/// Time for close frames to be sent after a shutdown.
pub(crate) const CLOSE_TIME: Duration = Duration::from_millis(300);

/// Shortest upper bound of the random pause between attempts; it doubles with each failure.
pub(crate) const MIN_BACKOFF: Duration = Duration::from_millis(50);

/// Longest upper bound of the random pause between attempts.
pub(crate) const MAX_BACKOFF: Duration = Duration::from_secs(5);

/// Connections that end sooner than this count as failed attempts.
pub(crate) const STABLE_AFTER: Duration = Duration::from_secs(1);

/// Interval at which a connection with calls is checked for silence, and pinged while that lasts.
pub(crate) const PING_INTERVAL: Duration = Ticks::INTERVAL;

/// Smallest number of pings without any packet from the peer after which a connection is closed. A dead peer nearby is
/// detected within `(MAX_MISSED_PINGS + 2) * PING_INTERVAL`, which is 600 ms.
pub(crate) const MAX_MISSED_PINGS: u32 = 4;

/// Timers of an endpoint and of the connections that it dials.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pace {
    /// Silence after which QUIC sends a keep-alive packet.
    pub(crate) keep_alive: Duration,
    /// Silence after which a connection is pinged in any case. QUIC's timer fails while the callers' runtime is blocked.
    pub(crate) max_silence: Duration,
    /// Silence after which both ends drop the connection.
    pub(crate) idle_timeout: Duration,
    /// Longest pause between two checks of a quiet connection.
    pub(crate) max_rest: Duration,
    /// Whether a call is pinged less often the longer it waits.
    pub(crate) backs_off: bool,
    /// Time without a call after which a connection is closed.
    pub(crate) max_unused: Duration,
    /// Interval of the standby's checks while there are few packets.
    pub(crate) standby: Duration,
    /// Longest pause between two checks of a connection whose calls are answered.
    pub(crate) max_busy_pause: Duration,
    /// Whether the deadlines of calls are checked at every tick while calls start. Otherwise a call with the earliest
    /// deadline wakes the check, which for a member would be every heartbeat.
    pub(crate) checks_deadlines_at_ticks: bool,
}

impl Pace {
    pub(crate) const fn of(is_member: bool) -> Self {
        if is_member { MEMBER_PACE } else { CLIENT_PACE }
    }
}

/// Timers of a member. It closes unused connections, or one round of calls would leave each pair of members sending
/// keep-alive packets.
pub(crate) const MEMBER_PACE: Pace = Pace {
    keep_alive: Duration::from_secs(2),
    max_silence: Duration::from_millis(2_500),
    idle_timeout: IDLE_TIMEOUT,
    max_rest: Duration::from_millis(500),
    backs_off: false,
    max_unused: Duration::from_secs(30),
    standby: PING_INTERVAL,
    max_busy_pause: PING_INTERVAL,
    checks_deadlines_at_ticks: true,
};

// The ping replaces a keep-alive packet that is overdue, and must leave before the connection is dropped.
const _: () = assert!(MEMBER_PACE.keep_alive.as_millis() < MEMBER_PACE.max_silence.as_millis());
const _: () = assert!(MEMBER_PACE.max_silence.as_millis() < MEMBER_PACE.idle_timeout.as_millis());

/// Timers of a client or operator. A node may have thousands of them, whose watches wait for long.
pub(crate) const CLIENT_PACE: Pace = Pace {
    keep_alive: Duration::from_secs(10),
    max_silence: Duration::from_secs(11),
    idle_timeout: Duration::from_secs(25),
    max_rest: Duration::from_secs(3),
    backs_off: true,
    max_unused: Duration::MAX,
    standby: Duration::from_secs(1),
    max_busy_pause: Duration::from_secs(1),
    checks_deadlines_at_ticks: false,
};

// The same order as for a member.
const _: () = assert!(CLIENT_PACE.keep_alive.as_millis() < CLIENT_PACE.max_silence.as_millis());
const _: () = assert!(CLIENT_PACE.max_silence.as_millis() < CLIENT_PACE.idle_timeout.as_millis());

/// Shortest time between two stateless resets, by which a restarted node tells its clients to connect again. Thousands
/// of them may send at the same moment. A reset is shorter than the packet that causes it.
pub(crate) const RESET_INTERVAL: Duration = Duration::from_micros(20);

/// Round-trip time assumed before the first measurement.
pub(crate) const INITIAL_RTT: Duration = Duration::from_millis(20);

/// [`INITIAL_RTT`] of a handshake in a crowd, where a late answer is more likely than a lost packet. The first packets are
/// repeated after three times as long.
pub(crate) const CROWDED_RTT: Duration = Duration::from_millis(150);

/// Round trips after which a packet counts as lost if a later one was acknowledged. The number of later packets is
/// ignored, as in RACK (RFC 8985): a path that reorders would otherwise carry many packets twice.
///
/// Two round trips are the longest that RACK waits. QUIC measures the round trip with the newest acknowledged packet,
/// which is often one that has overtaken others. So on a path that reorders, the measured round trip is too short.
pub(crate) const LOSS_AFTER_ROUND_TRIPS: f32 = 2.0;

/// Maximum number of concurrent incoming handshakes.
pub(crate) const MAX_HANDSHAKES: usize = 256;

/// Shares of the incoming handshakes: a source has half of them. The protected time is that of a handshake over a slow
/// path. Without a permit, a handshake waits in `quic::admission` unread.
pub(crate) const HANDSHAKES: FairShare = FairShare {
    permits: MAX_HANDSHAKES,
    per_source: MAX_HANDSHAKES / 2,
    protected: Duration::from_millis(250),
};

/// Further shares for handshakes from the known addresses of members. Each needs two connections, and may dial twice.
pub(crate) const MEMBER_HANDSHAKES: FairShare = FairShare {
    permits: 64,
    per_source: 4,
    ..HANDSHAKES
};

/// Maximum number of handshakes that wait for a permit: the work of a few seconds. Beyond it the oldest is dropped.
pub(crate) const MAX_WAITING_HANDSHAKES: usize = 2_048;

/// Bytes of further packets that are kept for a waiting handshake: its repetitions, and the close frame of a peer that
/// gives up.
pub(crate) const MAX_WAITING_BYTES: u64 = 16 << 10;

/// Interval at which waiting handshakes look for permits.
pub(crate) const ADMISSION_INTERVAL: Duration = Duration::from_millis(10);

/// Shares of the peers that have proven their certificates, and have not sent their hellos yet: a holder has half.
///
/// Their handshakes are paid for, so none is replaced. A further peer keeps its permit of [`HANDSHAKES`] instead, which
/// holds back the next handshake.
pub(crate) const HELLOS: FairShare = FairShare {
    protected: BUSY_HANDSHAKE_TIMEOUT,
    ..HANDSHAKES
};

/// Number of concurrent incoming handshakes above which a peer must first prove its address (RFC 9000,
/// section 8.1.2).
pub(crate) const RETRY_ABOVE: usize = 64;

/// Maximum number of streams that a peer may have open on a connection: hello, one per class, and transfers.
pub(crate) const MAX_STREAMS: u32 = 8;

/// Flow-control window of a stream in bytes.
pub(crate) const STREAM_WINDOW: u32 = 4 << 20;

/// Flow-control window of a connection in bytes: the sum of all streams, so blocked readers of some streams
/// do not affect the others. It fills only if a peer's calls are not read.
pub(crate) const CONNECTION_WINDOW: u32 = MAX_STREAMS * STREAM_WINDOW;

/// Maximum number of bytes that a connection keeps for retransmission.
pub(crate) const SEND_WINDOW: u64 = 16 << 20;

/// Rate in bytes per second that a bulk connection can reach. Determines its send window, see
/// `quic::config::bound_bulk`.
pub(crate) const BULK_RATE: f64 = 512e6;

/// Smallest send window of a bulk connection in bytes.
pub(crate) const MIN_BULK_WINDOW: u64 = 512 << 10;

/// Requested size of the socket's buffers in bytes.
pub(crate) const SOCKET_BUFFER: usize = 4 << 20;

/// Longest round trip from which time limits are derived. A packet that is in flight while the process is suspended
/// measures the whole pause.
pub(crate) const MAX_ROUND_TRIP: Duration = Duration::from_secs(10);

/// Maximum number of known peers.
pub(crate) const MAX_PEERS: usize = 10_000;

/// Maximum number of addresses tried for one host name, such as a Kubernetes service with many pods.
pub(crate) const MAX_ADDRESSES: usize = 64;

/// Maximum number of known addresses per peer, each of which may be a host name.
pub(crate) const MAX_PEER_ADDRESSES: usize = 4;

/// Longest pause before the next address is tried in parallel to those that have not answered yet (RFC 8305,
/// section 5).
pub(crate) const DIAL_STAGGER: Duration = Duration::from_millis(100);

/// Longest wait for this host to report that no process listens at the address of its own name.
pub(crate) const OWN_NAME_TIMEOUT: Duration = Duration::from_millis(50);

/// Maximum number of host names being resolved or waiting for a thread; further ones fail immediately.
pub(crate) const MAX_NAMES: usize = 64;

/// Longest time for which the answer of a slow resolver is cached.
pub(crate) const MAX_LOOKUP_AGE: Duration = Duration::from_secs(30);

/// Default of the maximum number of connections of operators and clients.
pub(crate) const MAX_CLIENT_CONNECTIONS: usize = 8_000;

/// Maximum number of connections of members with an expired certificate. Each lasts at most [`RENEWAL_TIME`].
pub(crate) const MAX_RENEWAL_CONNECTIONS: usize = 1_024;

/// Maximum number of such connections per member. It needs one, but earlier ones may not have timed out yet.
pub(crate) const MAX_RENEWAL_CONNECTIONS_PER_NODE: usize = 4;

/// Maximum number of connections for discovery. Each lasts at most [`HELLO_TIMEOUT`].
pub(crate) const MAX_DISCOVERY_CONNECTIONS: usize = 1_024;

/// Maximum number of connections for discovery per member.
pub(crate) const MAX_DISCOVERY_CONNECTIONS_PER_NODE: usize = 16;

/// Shares of the concurrent connections of joining nodes.
pub(crate) const JOINS: FairShare = FairShare {
    permits: 16,
    per_source: 8,
    protected: Duration::from_secs(1),
};

/// Longest duration of a join connection.
pub(crate) const JOIN_CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Number of failed join attempts that one source may make at once.
pub(crate) const MAX_JOIN_ATTEMPTS: u32 = 5;

/// Time in which a source regains one join attempt.
pub(crate) const JOIN_ATTEMPT_INTERVAL: Duration = Duration::from_secs(10);

/// Maximum number of sources whose join attempts are counted.
pub(crate) const MAX_JOIN_SOURCES: usize = 1_024;

/// Longest duration of a connection that was made with an expired certificate.
pub(crate) const RENEWAL_TIME: Duration = Duration::from_secs(10);

/// Time for a handshake that may wait behind many others: in the queue of a TCP listener, or when a crowd of clients
/// returns. Giving it up sooner would only make the node do its work again.
pub(crate) const BUSY_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// Silence that a client tolerates over TCP. A ping waits behind all earlier bytes and their retransmissions, and only the
/// node's own runtime answers it. The end of a process needs no pings, because its host closes the connection.
pub(crate) const TCP_SILENCE: Duration = Duration::from_secs(4);

/// Number of failures after which the pause between two attempts over TCP stops growing, at up to 1.6 s. No version probes
/// tell such a client that a node is back.
pub(crate) const TCP_BACKOFF_STEPS: u32 = 5;
