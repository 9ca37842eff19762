//! Fetching long metadata in parts, from the member that it belongs to.

use alloc::vec::Vec;
use core::time::Duration;

use rivven_types::NodeId;

use super::{Incoming, Swim, Transmit, state::Fetch, timer::Timer};
use crate::{
    MemberEvent, Time,
    meta::{Meta, MetaDigest},
    wire::{Item, MetaGet, MetaPart, Payload},
};

/// Upper limit for fetches in progress.
const MAX_ACTIVE: usize = 4;

/// Number of consecutive requests for a part before the fetch pauses.
const MAX_TRIES: u32 = 4;

/// Bytes of a payload besides the content of a part: version, header, digest, offset and length.
const PART_OVERHEAD: usize = 32;

impl Swim {
    /// Starts to fetch the metadata of `node`, if only its digest is known.
    pub(super) fn want_meta(&mut self, now: Time, node: NodeId) {
        let Some(digest) = self.members.get(node).and_then(|m| m.meta.missing()) else {
            self.drop_fetch(node);
            return;
        };
        if self
            .fetches
            .all
            .get(&node)
            .is_some_and(|fetch| fetch.digest == digest)
        {
            return;
        }
        self.drop_fetch(node);
        let fetch = Fetch {
            digest,
            bytes: Vec::new(),
            tries: 0,
            active: false,
        };
        self.fetches.all.insert(node, fetch);
        self.timers.set(Timer::Fetch(node), now);
    }

    pub(super) fn drop_fetch(&mut self, node: NodeId) {
        if let Some(fetch) = self.fetches.all.remove(&node) {
            self.fetches.active -= usize::from(fetch.active);
            self.timers.clear(Timer::Fetch(node));
        }
    }

    /// Requests the next part. Waits if too many fetches are in progress, and pauses after too many requests without an
    /// answer.
    pub(super) fn retry_fetch(&mut self, now: Time, node: NodeId) {
        let wait = self.settings.gossip_interval();
        let pause = self.settings.heal_interval();
        let busy = self.fetches.active >= MAX_ACTIVE;
        let Some(fetch) = self.fetches.all.get_mut(&node) else {
            return;
        };
        if !fetch.active && busy {
            self.timers.set(Timer::Fetch(node), now + wait);
            return;
        }
        if fetch.tries == MAX_TRIES {
            fetch.tries = 0;
            self.fetches.active -= usize::from(core::mem::take(&mut fetch.active));
            self.timers.set(Timer::Fetch(node), now + pause);
            return;
        }
        fetch.tries += 1;
        if !core::mem::replace(&mut fetch.active, true) {
            self.fetches.active += 1;
        }
        self.ask_part(now, node, wait);
    }

    fn ask_part(&mut self, now: Time, node: NodeId, wait: Duration) {
        let Some((fetch, member)) = self.fetches.all.get(&node).zip(self.members.get(node)) else {
            return;
        };
        let get = MetaGet {
            digest: fetch.digest,
            offset: u16::try_from(fetch.bytes.len()).unwrap_or(u16::MAX),
        };
        let to = member.socket_addr();
        let mut payload = Payload::new(self.settings.max_datagram);
        payload.push(&Item::MetaGet(get));
        self.transmit(Transmit::Datagram { to }, payload);
        self.timers.set(Timer::Fetch(node), now + wait);
    }

    /// Answers with a part of this node's metadata, or with an update about this node if the metadata has changed.
    pub(super) fn handle_meta_get(&mut self, now: Time, incoming: &Incoming, get: MetaGet) {
        if !self.members.contains(incoming.sender.node) {
            return;
        }
        let mut payload = Payload::new(self.answer_budget(incoming, false));
        if get.digest == self.me.meta_digest && !self.me.leaving {
            let rest = self.me.meta.get(usize::from(get.offset)..).unwrap_or_default();
            let free = payload.free_len().saturating_sub(PART_OVERHEAD);
            let bytes = rest.get(..free.min(rest.len())).unwrap_or_default();
            payload.push(&Item::MetaPart(MetaPart {
                digest: get.digest,
                offset: get.offset,
                bytes,
            }));
        } else {
            self.push_update(now, &mut payload, self.me.identity.node);
        }
        self.answer(incoming, payload);
    }

    pub(super) fn handle_meta_part(&mut self, now: Time, incoming: &Incoming, part: &MetaPart<'_>) {
        let node = incoming.sender.node;
        let Some(fetch) = self.fetches.all.get_mut(&node) else {
            return;
        };
        let next = fetch.digest == part.digest && fetch.bytes.len() == usize::from(part.offset);
        if !next || !fetch.active || part.bytes.is_empty() {
            return;
        }
        fetch.bytes.extend_from_slice(part.bytes);
        fetch.tries = 0;
        if fetch.bytes.len() < usize::from(fetch.digest.len) {
            self.ask_part(now, node, self.settings.gossip_interval());
            return;
        }
        let digest = fetch.digest;
        let bytes = core::mem::take(&mut fetch.bytes);
        if MetaDigest::of(&bytes) != digest {
            // The parts belong to different versions, or the member is faulty: fetch again after a pause.
            fetch.tries = MAX_TRIES;
            return;
        }
        self.drop_fetch(node);
        if let Some(member) = self.members.get_mut(node) {
            member.meta = Meta::of(&bytes);
            let alive = member.is_live();
            if alive && let Some(view) = self.member(node) {
                self.emit(MemberEvent::Updated(view));
            }
        }
    }
}
