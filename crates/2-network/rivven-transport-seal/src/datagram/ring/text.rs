//! Text format of a key ring, on disk and between nodes.
//!
//! ```text
//! rivven-gossip-keys 0 <term> <step> <since_ms> <removals> <urgent: 0 or 1>
//! previous <epoch> <64 hexadecimal digits>
//! current <epoch> <64 hexadecimal digits>
//! next <epoch> <64 hexadecimal digits>
//! ```
//!
//! The lines `previous` and `next` are optional. Each ring has exactly one encoding: text that differs from
//! the encoding of the parsed ring is refused.

use std::fmt::Write as _;

use zeroize::Zeroizing;

use super::{EpochKey, KeyRing, RingError};
use crate::{datagram::GossipKey, secret_file};

/// Start of the first line; 0 is the format version, which is unstable.
const HEADER: &str = "rivven-gossip-keys 0";

/// Longest text in bytes: a header of five numbers, and three lines of a number and a key.
pub(crate) const MAX_RING_TEXT: usize = 512;

impl KeyRing {
    /// Encodes the ring as text. Secret.
    #[must_use]
    pub fn to_text(&self) -> Zeroizing<String> {
        // Allocated once: growing the string would leave copies of keys in memory that are not wiped.
        let mut text = Zeroizing::new(String::with_capacity(MAX_RING_TEXT));
        // Writing to a string cannot fail.
        let _ = writeln!(
            text,
            "{HEADER} {} {} {} {} {}",
            self.version.term,
            self.version.step,
            self.since_ms,
            self.removals,
            u8::from(self.urgent)
        );
        let keys = [
            ("previous", self.previous.as_ref()),
            ("current", Some(&self.current)),
            ("next", self.next.as_ref()),
        ];
        for (name, key) in keys {
            if let Some(key) = key {
                let digits = secret_file::to_hex(&key.key.0);
                let _ = writeln!(text, "{name} {} {}", key.epoch, digits.as_str());
            }
        }
        text
    }

    /// Parses the text written by [`Self::to_text`].
    ///
    /// # Errors
    /// [`RingError::Malformed`].
    pub fn from_text(text: &str) -> Result<Self, RingError> {
        let ring = parse(text).ok_or(RingError::Malformed)?;
        // Rejects signs, leading zeros and missing line ends.
        if ring.to_text().as_str() == text {
            Ok(ring)
        } else {
            Err(RingError::Malformed)
        }
    }
}

fn parse(text: &str) -> Option<KeyRing> {
    if text.len() > MAX_RING_TEXT {
        return None;
    }
    let mut lines = text.lines().peekable();
    let mut numbers = lines.next()?.strip_prefix(HEADER)?.split_ascii_whitespace();
    let mut number = || numbers.next()?.parse::<u64>().ok();
    let term = number()?;
    let step = number()?;
    let since_ms = number()?;
    let removals = number()?;
    let urgent = number()?;
    let mut key = |name: &str| {
        let fields = lines.peek()?.strip_prefix(name)?.strip_prefix(' ')?;
        let (epoch, digits) = fields.split_once(' ')?;
        let key = EpochKey {
            epoch: epoch.parse().ok()?,
            key: GossipKey(secret_file::from_hex(digits)?),
        };
        lines.next();
        Some(key)
    };
    let previous = key("previous");
    let mut ring = KeyRing::unversioned(key("current")?);
    ring.next = key("next");
    ring.previous = previous;
    let epochs: Vec<u64> = [&ring.previous, &Some(ring.current.clone()), &ring.next]
        .into_iter()
        .flatten()
        .map(EpochKey::epoch)
        .collect();
    // Epochs are consecutive, so their low 32 bits tell the keys of one ring apart.
    let rises = |[one, other]: &[u64; 2]| one.checked_add(1) == Some(*other);
    if !epochs.array_windows().all(rises) || urgent > 1 {
        return None;
    }
    (ring.since_ms, ring.removals, ring.urgent) = (since_ms, removals, urgent == 1);
    Some(ring.versioned(term, step))
}
