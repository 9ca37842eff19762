//! Cache of replies that did not fit into the response to their proposals, until the proposers fetch them.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use tokio::time::Instant;

/// Size limit in bytes of cached replies. Beyond it, the client whose replies take the most space loses its oldest
/// ones. It learns that the command was applied, but not its reply.
const MAX_BYTES: usize = 64 << 20;

/// Lifetime of a cached reply. Proposers fetch it at once.
const KEEP: Duration = Duration::from_secs(10);

#[derive(Debug)]
struct Cached {
    until: Instant,
    /// Client that proposed the command, or `None` for a member.
    client: Option<String>,
    reply: Bytes,
}

/// Replies by ticket, oldest first.
#[derive(Debug, Default)]
pub(crate) struct ReplyCache {
    last: u32,
    replies: BTreeMap<u64, Cached>,
    bytes: usize,
}

impl ReplyCache {
    /// Stores the reply to a command of `client`, or of a member, and returns its ticket, which contains bits of
    /// `secret` so that it cannot be guessed.
    pub(crate) fn put(&mut self, client: Option<String>, reply: Bytes, secret: u64, now: Instant) -> u64 {
        self.bytes += reply.len();
        self.last = self.last.wrapping_add(1);
        let ticket = u64::from(self.last) << 32 | secret >> 32;
        let until = now + KEEP;
        let cached = Cached { until, client, reply };
        self.replies.insert(ticket, cached);
        self.sweep(now);
        ticket
    }

    /// Removes and returns the reply of `ticket`.
    pub(crate) fn take(&mut self, ticket: u64, now: Instant) -> Option<Bytes> {
        self.sweep(now);
        self.remove(ticket)
    }

    fn remove(&mut self, ticket: u64) -> Option<Bytes> {
        let Cached { reply, .. } = self.replies.remove(&ticket)?;
        self.bytes -= reply.len();
        Some(reply)
    }

    /// Drops expired replies, and those beyond the size limit.
    fn sweep(&mut self, now: Instant) {
        while let Some((&oldest, _)) = self
            .replies
            .first_key_value()
            .filter(|(_, first)| first.until <= now)
        {
            self.remove(oldest);
        }
        while self.bytes > MAX_BYTES
            && let Some(oldest) = self.oldest_of_largest()
        {
            self.remove(oldest);
        }
    }

    /// Ticket of the oldest reply of the client whose replies take the most space.
    fn oldest_of_largest(&self) -> Option<u64> {
        let mut clients = BTreeMap::new();
        for (&ticket, Cached { client, reply, .. }) in &self.replies {
            let (bytes, _) = clients.entry(client).or_insert((0, ticket));
            *bytes += reply.len();
        }
        let (_, (_, oldest)) = clients.into_iter().max_by_key(|(_, (bytes, _))| *bytes)?;
        Some(oldest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reply_is_given_once_and_only_for_a_while() {
        let mut cache = ReplyCache::default();
        let now = Instant::now();
        let one = cache.put(None, Bytes::from_static(b"one"), 7 << 32, now);
        let two = cache.put(None, Bytes::from_static(b"two"), 7 << 32, now);
        assert_eq!(cache.take(one, now).as_deref(), Some(&b"one"[..]));
        assert_eq!(cache.take(one, now), None);
        assert_eq!(cache.take(two ^ 1, now), None, "a ticket is not guessed");
        assert_eq!(cache.take(two, now + KEEP), None);
        assert_eq!(cache.bytes, 0);
    }

    #[test]
    fn the_client_with_the_largest_replies_loses_its_oldest() {
        let mut cache = ReplyCache::default();
        let now = Instant::now();
        let mut put = |client: Option<&str>, bytes| {
            cache.put(client.map(str::to_owned), Bytes::from(vec![0; bytes]), 0, now)
        };
        let others = [put(None, MAX_BYTES / 5), put(Some("modest"), MAX_BYTES / 5)];
        let greedy = [(); 4].map(|()| put(Some("greedy"), MAX_BYTES / 4));
        let mut is_kept = |ticket| cache.take(ticket, now).is_some();
        assert_eq!(others.map(&mut is_kept), [true, true]);
        assert_eq!(greedy.map(&mut is_kept), [false, false, true, true]);
        assert_eq!(cache.bytes, 0);
    }
}
