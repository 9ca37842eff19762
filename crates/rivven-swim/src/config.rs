//! [`SwimConfig`]: user configuration; [`Settings`]: its validated form for the protocol core.

use alloc::vec::Vec;
use core::{net::SocketAddr, time::Duration};

use rivven_types::{PeerAddr, explain};

use crate::{
    meta::MAX_META_LEN,
    wire::{MAX_DATAGRAM_LEN, MIN_DATAGRAM_LEN},
};

/// Configuration of a member: addresses, known peers and failure detection times.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SwimConfig {
    /// UDP address to listen on; port 0 selects a free port.
    ///
    /// `0.0.0.0` is never sent to others: without an advertised address, they use the address that they observe.
    pub bind_addr: PeerAddr,
    /// Members to contact for joining. They are contacted again from time to time, to heal a partition.
    ///
    /// Names are resolved in the background and repeatedly; the node starts even if none of them resolves or answers.
    /// The list may contain this node's own address. At most 64 entries.
    pub known_peers: Vec<PeerAddr>,
    /// Interval between probes of random members (protocol period), in milliseconds: 20 to 60,000, usually 1,000.
    ///
    /// A shorter period detects failures sooner and sends more datagrams. Gossip is sent five times per period.
    pub protocol_period_ms: u64,
    /// Time after which an unconfirmed suspect is declared dead, in milliseconds.
    ///
    /// At least two protocol periods, usually five. Multiplied by `log10` of the cluster size if there are more than
    /// ten members. Suspicions confirmed by several members end sooner, after about two periods. A timeout that is too
    /// short declares slow members dead.
    pub suspect_timeout_ms: u64,
}

/// Invalid setting. Nothing was started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ConfigError {
    /// `protocol_period_ms` is outside 20 to 60,000.
    ProtocolPeriod(u64),
    /// `suspect_timeout_ms` is shorter than two protocol periods or longer than an hour.
    SuspectTimeout(u64),
    /// `known_peers` has more than 64 entries.
    TooManyPeers(usize),
    /// The metadata is longer than [`MAX_META_LEN`] bytes.
    MetaTooLong(usize),
    /// The datagram limit is outside the range of the wire format.
    DatagramLimit(usize),
}

explain! {
    impl ConfigError -> &'static str {
        Self::ProtocolPeriod(ms) => GOSSIP_PROTOCOL_PERIOD("protocol_period_ms is {ms}")
            remedy("choose 20 to 60000, usually 1000"),
        Self::SuspectTimeout(ms) => GOSSIP_SUSPECT_TIMEOUT("suspect_timeout_ms is {ms}")
            remedy("choose at least twice protocol_period_ms, usually five times, and at most 3600000"),
        Self::TooManyPeers(count) => GOSSIP_TOO_MANY_PEERS("known_peers has {count} entries")
            remedy("list at most {MAX_SEEDS}, a few are enough"),
        Self::MetaTooLong(len) => GOSSIP_META_TOO_LONG("the metadata has {len} bytes")
            remedy("at most {MAX_META_LEN} fit"),
        Self::DatagramLimit(len) => GOSSIP_DATAGRAM_LIMIT("the datagram limit is {len}")
            remedy("choose {MIN_DATAGRAM_LEN} to {MAX_DATAGRAM_LEN}"),
    }
}

impl core::error::Error for ConfigError {}

/// Upper limit for the known peers, and for the addresses that they resolve to.
pub(crate) const MAX_SEEDS: usize = 64;

/// Validated settings of the protocol core, made from [`SwimConfig`].
#[derive(Clone, Debug)]
pub struct Settings {
    pub(crate) period: Duration,
    pub(crate) suspect_timeout: Duration,
    pub(crate) max_datagram: usize,
    pub(crate) bound: SocketAddr,
    pub(crate) advertised: Option<SocketAddr>,
    pub(crate) streams: bool,
}

impl Settings {
    /// Validates `config`. `bound` is the actual address of the socket.
    ///
    /// # Errors
    /// The first invalid setting.
    pub fn new(config: &SwimConfig, bound: SocketAddr) -> Result<Self, ConfigError> {
        const HOUR_MS: u64 = 3_600_000;
        let period = config.protocol_period_ms;
        let suspect = config.suspect_timeout_ms;
        if !(20..=60_000).contains(&period) {
            return Err(ConfigError::ProtocolPeriod(period));
        }
        if !(2 * period..=HOUR_MS).contains(&suspect) {
            return Err(ConfigError::SuspectTimeout(suspect));
        }
        if config.known_peers.len() > MAX_SEEDS {
            return Err(ConfigError::TooManyPeers(config.known_peers.len()));
        }
        Ok(Self {
            period: Duration::from_millis(period),
            suspect_timeout: Duration::from_millis(suspect),
            max_datagram: MAX_DATAGRAM_LEN,
            bound,
            advertised: (!bound.ip().is_unspecified()).then_some(bound),
            streams: false,
        })
    }

    /// Sets the address sent to others, in place of the bound one.
    #[must_use]
    pub const fn advertised(mut self, addr: SocketAddr) -> Self {
        self.advertised = Some(addr);
        self
    }

    /// Sets the longest payload to send, without the overhead of the seal. Default: [`MAX_DATAGRAM_LEN`].
    ///
    /// # Errors
    /// [`ConfigError::DatagramLimit`] below [`MIN_DATAGRAM_LEN`] or above [`MAX_DATAGRAM_LEN`].
    pub const fn max_datagram(mut self, len: usize) -> Result<Self, ConfigError> {
        if len < MIN_DATAGRAM_LEN || len > MAX_DATAGRAM_LEN {
            return Err(ConfigError::DatagramLimit(len));
        }
        self.max_datagram = len;
        Ok(self)
    }

    /// Enables reliable streams to members, and with them [`Transmit::Request`](crate::Transmit::Request).
    #[must_use]
    pub const fn with_streams(mut self) -> Self {
        self.streams = true;
        self
    }

    /// Interval of gossip rounds: five per period.
    pub(crate) fn gossip_interval(&self) -> Duration {
        self.period / 5
    }

    /// Interval of attempts to reach dead members and known peers: 15 periods.
    pub(crate) fn heal_interval(&self) -> Duration {
        self.period * 15
    }

    /// Time without a new suspicion after which a flapping member counts as stable.
    pub(crate) fn flapping_timeout(&self) -> Duration {
        self.period * 60
    }

    /// Time for which this node blames itself if it hears from no member at all.
    pub(crate) fn silence_grace(&self) -> Duration {
        self.period * 30
    }

    /// Maximum age of a reported death that shortens the suspicion of the member.
    pub(crate) fn recent_death_age(&self) -> Duration {
        self.period * 5
    }

    /// Limits of the first timeout of a probe: 50 to 500 ms with a period of one second.
    ///
    /// Never below 20 ms, except that the upper limit is half a period: schedulers of busy machines can take that long.
    pub(crate) fn probe_timeout_bounds(&self) -> (Duration, Duration) {
        let max = self.period / 2;
        ((self.period / 20).max(Duration::from_millis(20)).min(max), max)
    }

    /// Delay of this node's own timers above which it assumes that it was paused.
    pub(crate) fn lag_tolerance(&self) -> Duration {
        (self.period / 10).max(Duration::from_millis(100))
    }
}
