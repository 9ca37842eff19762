//! Replies kept for repeated proposals, within a limit that clients share fairly.

use std::sync::Arc;

use bytes::Bytes;
use rivven_kv::shared_map::SharedMap;
use serde::{Deserialize, Serialize};

/// Size limit in bytes of replies kept for repeated proposals, over all sessions. Beyond it, the client whose replies
/// take the most space loses its oldest ones. A repetition is then still not applied again, but its response is lost.
pub const MAX_SESSION_REPLY_BYTES: usize = 32 << 20;

/// Bytes counted per kept reply in addition to its content: the index entries.
const OVERHEAD_BYTES: usize = 128;

/// Session and sequence number of a proposal.
pub(super) type ProposalKey = (u64, u64);

/// Reply kept for repeated proposals.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct KeptReply {
    /// Index of the answered log entry.
    pub(super) index: u64,
    /// CRC32C of the command, to detect a number that is used for two commands.
    pub(super) crc: u32,
    pub(super) reply: Bytes,
}

impl KeptReply {
    const fn bytes(&self) -> usize {
        self.reply.len() + OVERHEAD_BYTES
    }
}

/// Client to which a session belongs, or `None` for all members together.
pub(super) type Owner = Option<Arc<str>>;

#[derive(Clone, Debug, Default)]
pub(super) struct KeptReplies {
    replies: SharedMap<ProposalKey, KeptReply>,
    /// Owners with at least one reply.
    owners: SharedMap<Owner, Owned>,
    bytes: usize,
}

/// Replies of one owner.
#[derive(Clone, Debug, Default)]
struct Owned {
    bytes: usize,
    /// By index of the answered log entry.
    by_age: SharedMap<u64, ProposalKey>,
}

impl KeptReplies {
    pub(super) fn get(&self, key: ProposalKey) -> Option<&KeptReply> {
        self.replies.get(&key)
    }

    /// All replies, sorted by session, then by sequence number.
    pub(super) fn iter(&self) -> impl Iterator<Item = (u64, u64, &KeptReply)> {
        self.replies.iter().map(|(&(id, seq), kept)| (id, seq, kept))
    }

    pub(super) const fn len(&self) -> usize {
        self.replies.len()
    }

    /// Stores a reply. Returns false, without any change, if the proposal or the log entry already has one.
    #[must_use]
    pub(super) fn insert(&mut self, owner: &Owner, key: ProposalKey, kept: KeptReply) -> bool {
        if self.replies.get(&key).is_some() {
            return false;
        }
        let bytes = kept.bytes();
        match self.owners.get_mut(owner) {
            Some(owned) if owned.by_age.get(&kept.index).is_some() => return false,
            Some(owned) => {
                owned.bytes += bytes;
                owned.by_age.insert(kept.index, key);
            }
            None => {
                let mut by_age = SharedMap::default();
                by_age.insert(kept.index, key);
                self.owners.insert(owner.clone(), Owned { bytes, by_age });
            }
        }
        self.bytes += bytes;
        self.replies.insert(key, kept);
        true
    }

    /// Drops the reply to a proposal, if it has one.
    pub(super) fn remove(&mut self, owner: &Owner, key: ProposalKey) {
        let Some(kept) = self.replies.remove(&key) else {
            return;
        };
        self.bytes -= kept.bytes();
        if let Some(owned) = self.owners.get_mut(owner) {
            owned.bytes -= kept.bytes();
            owned.by_age.remove(&kept.index);
            if owned.by_age.is_empty() {
                self.owners.remove(owner);
            }
        }
    }

    /// Drops the replies of a session.
    pub(super) fn drop_session(&mut self, owner: &Owner, session: u64) {
        while let Some((&key, _)) = self.replies.iter_from(|at| *at < (session, 0)).next()
            && key.0 == session
        {
            self.remove(owner, key);
        }
    }

    /// Drops replies until the rest is within the limit: the oldest of the owner with the most bytes if `fairly`,
    /// otherwise the oldest of all.
    pub(super) fn trim(&mut self, fairly: bool) {
        while self.bytes > MAX_SESSION_REPLY_BYTES {
            let oldest = |owned: &Owned| owned.by_age.first().map(|(index, key)| (*index, *key));
            let owners = self.owners.iter();
            let first = if fairly {
                owners.max_by_key(|(_, owned)| owned.bytes)
            } else {
                owners.min_by_key(|(_, owned)| oldest(owned))
            };
            let Some((owner, Some((_, key)))) = first.map(|(owner, owned)| (owner.clone(), oldest(owned)))
            else {
                return;
            };
            self.remove(&owner, key);
        }
    }
}
