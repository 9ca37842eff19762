//! Anti-entropy: pulls the view of another member in pages. Joining nodes pull the whole view; nodes whose views keep
//! differing pull only the buckets that differ.

use alloc::vec::Vec;
use core::{net::SocketAddr, time::Duration};

use rivven_types::{NodeId, internal::Backoff};

use super::{
    Incoming, Reply, Swim, Transmit,
    state::{Pull, PullDelay},
    timer::Timer,
    updates::same_addr,
};
use crate::{
    Time,
    member::Member,
    table::{BUCKETS, view_order},
    wire::{Compare, Item, MAX_PAGE_LEN, PADDED_REQUEST_LEN, Page, Payload, Sync, WireAddr},
};

/// Upper limit for views pulled at once.
pub(super) const MAX_PULLS: usize = 16;

/// Upper limit for members with a delay because their view keeps differing.
pub(super) const MAX_BACKOFFS: usize = 128;

/// Number of requests for a page before the pull is abandoned.
const MAX_TRIES: u32 = 5;

/// Upper limit for the pages of one view; each has at least one member.
const MAX_PAGES: u32 = 10_000;

/// Number of members below which the whole view is pulled, because it takes no more space than the bucket sums.
const SMALL_VIEW: usize = 24;

/// Timeout of the first request for a page; doubles with each repetition.
const FIRST_WAIT: Duration = Duration::from_millis(100);

impl Swim {
    /// Pulls the views of known peers that are not live members: to join, and later to heal a partition.
    pub(super) fn ask_seeds(&mut self, now: Time) {
        let alone = self.members.live_count() == 0;
        let is_own = |seed: SocketAddr| self.own_seeds.iter().any(|own| same_addr(*own, seed));
        let mut unknown = self.seeds.clone();
        unknown.retain(|seed| !is_own(*seed));
        for member in self.members.iter().filter(|member| member.is_live()) {
            if unknown.is_empty() {
                break;
            }
            unknown.retain(|seed| !same_addr(member.socket_addr(), *seed));
        }
        for seed in unknown {
            self.pull(now, seed, None);
        }
        let wait = if alone {
            self.pull_state.seed_backoff.advance()
        } else {
            self.pull_state.seed_backoff.reset();
            self.settings.heal_interval()
        };
        if !self.seeds.is_empty() {
            self.timers.set(Timer::Seeds, now + wait);
        }
    }

    /// Removes a known peer that is this node: its request came back to this node.
    pub(super) fn forget_own_seed(&mut self, seq: u32) {
        if let Some(pull) = self.pulls.remove(&seq) {
            self.timers.clear(Timer::Sync(seq));
            if self.own_seeds.len() < self.seeds.len() {
                self.own_seeds.push(pull.to);
            }
        }
    }

    /// Starts to pull the view of the sender of `incoming`.
    pub(super) fn pull_from(&mut self, now: Time, incoming: &Incoming) {
        let node = incoming.sender.node;
        let known = self.members.get(node).map(Member::socket_addr);
        let to = known.unwrap_or(incoming.from);
        if !to.ip().is_unspecified() {
            self.pull(now, to, known.map(|_| node));
        }
    }

    /// Starts to pull the view of the member at address `to`.
    fn pull(&mut self, now: Time, to: SocketAddr, node: Option<NodeId>) {
        let busy = self.pulls.len() >= MAX_PULLS || self.pulls.values().any(|pull| pull.to == to);
        if busy || self.me.leaving {
            return;
        }
        let pull = Pull {
            to,
            node,
            after: None,
            compares: node.is_some() && self.members.len() >= SMALL_VIEW,
            streams: self.settings.streams,
            tries: 1,
            pages: 0,
        };
        self.pull_state.begun += 1;
        self.ask_page(now, pull);
    }

    fn ask_page(&mut self, now: Time, pull: Pull) {
        let seq = self.seq();
        let mut payload = Payload::new(self.settings.max_datagram);
        if pull.compares {
            let sums: Vec<u8> = self.members.sums().flatten().collect();
            let compare = Compare {
                seq,
                after: pull.after,
                sums: &sums,
            };
            payload.push(&Item::Compare(compare));
        } else {
            let sync = Sync {
                seq,
                after: pull.after,
            };
            payload.push(&Item::Sync(sync));
            // The first request announces this node.
            if pull.after.is_none() {
                self.push_update(now, &mut payload, self.me.identity.node);
            }
        }
        // The first page tells who the peer is and whether there are further pages; only these use a stream.
        let stream = pull.node.filter(|_| pull.streams && pull.after.is_some());
        let (transmit, wait) = match stream {
            Some(to) => {
                let id = u64::from(seq);
                (Transmit::Request { to, id }, self.settings.period * 5)
            }
            None => {
                payload.pad_to(PADDED_REQUEST_LEN);
                let wait = FIRST_WAIT * 2_u32.pow(pull.tries.saturating_sub(1));
                (Transmit::Datagram { to: pull.to }, wait)
            }
        };
        self.transmit(transmit, payload);
        self.pulls.insert(seq, pull);
        self.timers.set(Timer::Sync(seq), now + wait);
    }

    pub(super) fn retry_pull(&mut self, now: Time, seq: u32) {
        let Some(pull) = self.pulls.remove(&seq) else {
            return;
        };
        self.timers.clear(Timer::Sync(seq));
        if pull.tries < MAX_TRIES && !self.me.leaving {
            let tries = pull.tries + 1;
            // Do not use streams again after a failure.
            let streams = pull.streams && pull.after.is_none();
            self.ask_page(
                now,
                Pull {
                    tries,
                    streams,
                    ..pull
                },
            );
        }
    }

    /// Handles a page, whose updates are already applied: sends newer information in return, and requests the next
    /// page.
    pub(super) fn handle_page(&mut self, now: Time, incoming: &Incoming, page: Page, outdated: &[NodeId]) {
        let Some(pull) = self.pulls.remove(&page.seq) else {
            return;
        };
        self.timers.clear(Timer::Sync(page.seq));
        self.observe(now, page.observed);
        if !outdated.is_empty() {
            let mut payload = Payload::new(self.settings.max_datagram);
            for node in outdated {
                self.push_update(now, &mut payload, *node);
            }
            self.transmit(Transmit::Datagram { to: pull.to }, payload);
        }
        // Accept only increasing positions, so that no peer can keep this node asking forever.
        let onwards = page.next.filter(|next| {
            let after = pull.after.map(view_order);
            after.is_none_or(|after| view_order(*next) > after)
        });
        if onwards.is_some() && pull.pages < MAX_PAGES {
            let known = self.members.contains(incoming.sender.node);
            let next = Pull {
                node: known.then_some(incoming.sender.node),
                after: onwards,
                tries: 1,
                pages: pull.pages + 1,
                ..pull
            };
            self.ask_page(now, next);
        }
    }

    /// Answers with a page of as many members after `after` as fit. A response by datagram is at most three times as
    /// long as the request, because the request's source address may be forged.
    pub(super) fn handle_sync(
        &mut self,
        now: Time,
        incoming: &Incoming,
        seq: u32,
        after: Option<NodeId>,
        sums: Option<&[u8]>,
    ) {
        if incoming.reply == Reply::None {
            return;
        }
        let mut payload = Payload::new(self.answer_budget(incoming, true));
        payload.reserve(MAX_PAGE_LEN);
        self.push_update_unless_alive(now, &mut payload, incoming.sender.node);
        let next = self.push_view(now, &mut payload, after, sums);
        payload.reserve(-MAX_PAGE_LEN);
        let observed = WireAddr::new(incoming.from);
        // If not even one update fits, send no page: the peer would request it forever.
        if next != Next::Stuck
            && payload.push(&Item::Page(Page {
                seq,
                next: next.into(),
                observed,
            }))
        {
            self.answer(incoming, payload);
        }
    }

    /// Fills `payload` with the updates of a page, in view order.
    fn push_view(
        &self,
        now: Time,
        payload: &mut Payload,
        after: Option<NodeId>,
        sums: Option<&[u8]>,
    ) -> Next {
        let me = self.me.identity.node;
        let (my_bucket, _) = view_order(me);
        let after = after.map(view_order);
        let first = after.map_or(0, |(bucket, _)| bucket);
        let mut last = None;
        for (bucket, sum) in self.members.sums().enumerate().take(BUCKETS).skip(first) {
            let theirs = sums.map(|sums| sums.get(4 * bucket..4 * bucket + 4));
            if theirs.is_some_and(|theirs| theirs == Some(&sum[..])) {
                continue;
            }
            let mut nodes: Vec<NodeId> = self.members.bucket(bucket).collect();
            if bucket == my_bucket {
                nodes.insert(nodes.partition_point(|node| *node < me), me);
            }
            for node in nodes {
                if after.is_some_and(|after| (bucket, node) <= after) {
                    continue;
                }
                if !self.push_update(now, payload, node) {
                    return last.map_or(Next::Stuck, Next::After);
                }
                last = Some(node);
            }
        }
        Next::End
    }

    /// Compares view digests. Pulls the differences if they persist although gossip has had time to spread.
    pub(super) fn compare_digest(&mut self, now: Time, incoming: &Incoming, digest: [u8; 8]) {
        let node = incoming.sender.node;
        if digest == self.members.digest().to_le_bytes() {
            self.pull_state.differs_since = None;
            self.backoffs.remove(&node);
            return;
        }
        let since = *self.pull_state.differs_since.get_or_insert(now);
        let settling = !self.gossip.is_empty() && now.since(since) < self.settings.period;
        let backoff = self.backoffs.get(&node).copied();
        let too_soon = backoff.is_some_and(|backoff| now < backoff.not_before);
        if settling || now < self.pull_state.not_before || too_soon {
            return;
        }
        self.pull_state.not_before = now + self.settings.period;
        let first = Backoff::new(self.settings.period, self.settings.period * 60);
        let mut spacing = backoff.map_or(first, |backoff| backoff.spacing);
        if backoff.is_some() || self.backoffs.len() < MAX_BACKOFFS {
            let not_before = now + spacing.advance();
            self.backoffs.insert(node, PullDelay { not_before, spacing });
        }
        self.pull_from(now, incoming);
    }
}

/// Position of the next page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Next {
    End,
    After(NodeId),
    Stuck,
}

impl From<Next> for Option<NodeId> {
    fn from(next: Next) -> Self {
        match next {
            Next::After(node) => Some(node),
            Next::End | Next::Stuck => None,
        }
    }
}
