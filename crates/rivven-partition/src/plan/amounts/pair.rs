//! [`Pair`]: evens out bytes or traffic between a fuller node (the *giver*) and an emptier node (the *taker*) by
//! *trades*. A trade moves one replica, or swaps two replicas.

use crate::{
    MAX_PARTITIONS_PER_TOPIC, MAX_TOPICS,
    cell::Slot,
    plan::{
        draft::{Amounts, Draft, Effort, Place, Topic},
        shares::Urgency::May,
    },
};

/// Cost limit for a *thrifty* move or swap, which is one that copies hardly more than necessary. For each byte by which
/// it brings the two nodes closer to their targets, it may copy at most this many bytes. When traffic is balanced, both
/// amounts are measured as traffic instead.
const THRIFTY_COST: f64 = 1.1;
/// Cost limit for a move or swap. For each byte of imbalance that it removes between the two nodes, it may copy at most
/// this many bytes. When traffic is balanced, both amounts are measured as traffic instead. Balancing rounds with
/// `is_thrifty` set use the stricter limit `THRIFTY_COST`.
const MAX_COST: f64 = 8.0;

/// A move or swap is skipped unless it removes at least this fraction of the imbalance between the two nodes. Balancing
/// rounds with `is_thrifty` set do not apply this minimum. They limit the amount of copied data instead
/// (`THRIFTY_COST`).
const MIN_GAIN: f64 = 1.0 / 64.0;

/// To find the second replica of a swap, the search tries the replicas that are closest to the ideal size. It tries
/// this many smaller replicas, and this many larger ones.
const SWAP_TRIES: usize = 4;

/// The search for moves and swaps stops early once it has found at least this many, provided that together they shift
/// enough bytes or traffic to balance the two nodes.
const ENOUGH_TRADES: usize = 64;

/// Quantity to even out.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Quantity {
    Bytes,
    Traffic,
}

/// Tolerated deviations of a node from its target, as fractions of the target.
pub(super) struct Tolerance {
    /// A node is too full if it exceeds its target by more than the fraction `far_above`. It is too empty if it falls
    /// short of its target by more than the fraction `far_below`. Balancing continues while any node is too full or too
    /// empty.
    pub(super) far_above: f64,
    pub(super) far_below: f64,
    /// Two nodes count as balanced, and exchange no replicas, if their deviations differ by less than this value. A
    /// node's deviation is its planned amount minus its target, as a fraction of the target.
    pub(super) aim: f64,
    /// Lower limit for the divisor when a node's deviation is computed as a fraction of its target. Without this limit,
    /// a few bytes on a node with a tiny target would look like a large deviation, and would cause moves.
    least_target: f64,
}

impl Quantity {
    pub(super) const fn tolerance(self) -> Tolerance {
        match self {
            Self::Bytes => Tolerance {
                far_above: 0.08,
                far_below: 0.15,
                aim: 0.03,
                least_target: 1_048_576.0,
            },
            // Traffic gets wider tolerances, because it varies from one plan to the next.
            Self::Traffic => Tolerance {
                far_above: 0.25,
                far_below: 0.5,
                aim: 0.1,
                least_target: 262_144.0,
            },
        }
    }

    const fn amounts(self, draft: &Draft) -> &Amounts {
        match self {
            Self::Bytes => &draft.bytes,
            Self::Traffic => &draft.traffic,
        }
    }

    fn scale(self, draft: &Draft, slot: Slot) -> f64 {
        self.amounts(draft)
            .targets
            .of(slot)
            .max(self.tolerance().least_target)
    }

    pub(super) fn was_far_below(self, draft: &Draft, slot: Slot) -> bool {
        let amounts = self.amounts(draft);
        amounts.targets.of(slot) - amounts.before.of(slot)
            > self.tolerance().far_below * self.scale(draft, slot)
    }

    /// Difference between the planned amount of a node and its target, as a fraction of the target.
    pub(super) fn deviation(self, draft: &Draft, slot: Slot) -> f64 {
        self.amounts(draft).gap(slot) / self.scale(draft, slot)
    }
}

/// Compact reference to a replica, as stored in a node's list of movable replicas. It packs two indexes into one
/// number: the index of the topic, and the index of the partition within that topic. The second index counts only the
/// partitions that the plan may change, so it can differ from the partition number.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Held(u32);

const _: () = assert!(MAX_TOPICS < (u32::MAX / MAX_PARTITIONS_PER_TOPIC) as usize);

impl Held {
    pub(super) const fn new(topic: u32, offset: u32) -> Self {
        Self(topic * MAX_PARTITIONS_PER_TOPIC + offset)
    }

    const fn topic(self) -> usize {
        (self.0 / MAX_PARTITIONS_PER_TOPIC) as usize
    }

    const fn offset(self) -> usize {
        (self.0 % MAX_PARTITIONS_PER_TOPIC) as usize
    }
}

/// Replica that can move from one node of a pair to the other node.
#[derive(Clone, Copy)]
struct Offer<'a> {
    held: Held,
    topic: &'a Topic<'a>,
    place: Place,
    amount: f64,
    bytes: f64,
    /// Extra copying that the plan needs if this replica moves. The value is negative if the replica returns to the
    /// node that had it before the plan, because that saves a copy.
    ///
    /// When bytes are balanced, a copy costs the replica's size. When traffic is balanced, a copy costs the replica's
    /// traffic, in bytes per second.
    cost: f64,
}

#[derive(Clone, Copy)]
struct Trade<'a> {
    given: Offer<'a>,
    returned: Option<Offer<'a>>,
    score: f64,
}

/// Restrictions on the moves and swaps in one round of balancing.
///
/// - With `is_direct`, data is copied only to nodes that were far below their targets before the plan.
/// - With `is_thrifty`, a move or swap may copy hardly more than the imbalance that it removes.
#[derive(Clone, Copy)]
pub(super) struct Kind {
    pub(super) is_direct: bool,
    pub(super) is_thrifty: bool,
}

pub(super) struct Pair<'a> {
    pub(super) draft: &'a mut Draft,
    pub(super) topics: &'a [Topic<'a>],
    pub(super) quantity: Quantity,
    pub(super) kind: Kind,
    pub(super) giver: Slot,
    pub(super) taker: Slot,
}

impl<'a> Pair<'a> {
    /// Moves or swaps replicas between the two nodes, and updates the replica lists of both. Returns whether any
    /// replica has moved.
    ///
    /// If `is_thrifty` is set, considers only moves and swaps that copy hardly more than necessary, and applies as many
    /// of them as possible. Otherwise applies only the single best move or swap.
    pub(super) fn trade(&mut self, [of_giver, of_taker]: [&mut Vec<Held>; 2], effort: &mut Effort) -> bool {
        let mut trades = self.search(of_giver, of_taker, effort);
        trades.sort_by(|a, b| b.score.total_cmp(&a.score));
        let mut all_given = Vec::new();
        let mut all_returned = Vec::new();
        // A node's replica count of a topic must stay at its fair share, rounded down or up, so the count can change by
        // at most one. This set holds the topics whose counts have already changed in this call. Any further move or
        // swap that would change their counts is skipped.
        let mut shifted_topics = std::collections::BTreeSet::new();
        for Trade { given, returned, .. } in trades {
            let is_open = |offer: Offer<'_>, from, to| {
                self.draft.holder(offer.place) == from && self.draft.fits(offer.topic, offer.place, to)
            };
            if self.judge(given, returned).is_none()
                || !is_open(given, self.giver, self.taker)
                || returned.is_some_and(|returned| !is_open(returned, self.taker, self.giver))
            {
                continue;
            }
            if returned.is_none_or(|returned| returned.held.topic() != given.held.topic()) {
                let topics = returned.iter().chain([&given]).map(|offer| offer.held.topic());
                if topics.clone().any(|topic| shifted_topics.contains(&topic)) {
                    continue;
                }
                shifted_topics.extend(topics);
            }
            self.draft.put(given.topic, given.place, self.taker);
            all_given.push(given.held);
            if let Some(returned) = returned {
                self.draft.put(returned.topic, returned.place, self.giver);
                all_returned.push(returned.held);
            }
            if !self.kind.is_thrifty {
                break;
            }
        }
        transfer(&mut all_given, of_giver, of_taker);
        transfer(&mut all_returned, of_taker, of_giver);
        !all_given.is_empty()
    }

    /// Finds the possible moves and swaps between the two nodes.
    ///
    /// Each topic must stay evenly spread. Swapping two replicas of the same topic always keeps it so. A replica is
    /// *loose* if its topic stays evenly spread even when the replica moves alone. Only loose replicas are moved alone,
    /// or swapped with a replica of another topic.
    fn search(&self, mut of_giver: &[Held], mut of_taker: &[Held], effort: &mut Effort) -> Vec<Trade<'a>> {
        let mut trades = Vec::new();
        let mut found = 0.0;
        let mut given = Vec::new();
        let mut returned = Vec::new();
        let mut loose_given = Vec::new();
        let mut loose_returned = Vec::new();
        while let Some(index) = of_giver
            .first()
            .into_iter()
            .chain(of_taker.first())
            .min()
            .map(|held| held.topic())
            && let Some(topic) = self.topics.get(index)
        {
            let on_giver = take_topic(&mut of_giver, index);
            let on_taker = take_topic(&mut of_taker, index);
            effort.spend(on_giver.len() + on_taker.len());
            let giver_gap = self.topic_gap(topic, self.giver, on_giver);
            let taker_gap = self.topic_gap(topic, self.taker, on_taker);
            given.clear();
            given.extend(
                on_giver
                    .iter()
                    .filter_map(|held| self.offer(topic, *held, self.giver, self.taker)),
            );
            returned.clear();
            returned.extend(
                on_taker
                    .iter()
                    .filter_map(|held| self.offer(topic, *held, self.taker, self.giver)),
            );
            let known = trades.len();
            self.find_swaps(&given, &mut returned, &mut trades);
            if May.gives(giver_gap) && May.takes(taker_gap) {
                trades.extend(given.iter().filter_map(|offer| self.judge(*offer, None)));
                loose_given.append(&mut given);
            } else if May.takes(giver_gap) && May.gives(taker_gap) {
                loose_returned.append(&mut returned);
            }
            found += trades
                .iter()
                .skip(known)
                .map(|trade| trade.score)
                .fold(0.0, f64::max);
            if trades.len() >= ENOUGH_TRADES && found >= self.wanted() {
                return trades;
            }
        }
        self.find_swaps(&loose_given, &mut loose_returned, &mut trades);
        trades
    }

    fn topic_gap(&self, topic: &Topic<'_>, slot: Slot, free: &[Held]) -> f64 {
        let fixed = topic.span.fixed.iter().filter(|fixed| fixed.slot == slot);
        (free.len() + fixed.count()) as f64 - self.draft.shares.of(topic.span, slot)
    }

    fn offer(&self, topic: &'a Topic<'a>, held: Held, from: Slot, to: Slot) -> Option<Offer<'a>> {
        let at = topic.span.free.start + held.offset();
        let position = self.draft.layout.set(at).iter().position(|slot| *slot == from)?;
        let place = Place { at, position };
        let is_direct = || self.quantity.was_far_below(self.draft, to) || !self.draft.is_copy(place, to);
        if self.kind.is_direct && !is_direct() || !self.draft.fits(topic, place, to) {
            return None;
        }
        let load = self.draft.load(topic, at);
        let amount = match self.quantity {
            Quantity::Bytes => load.bytes as f64,
            Quantity::Traffic => load.bytes_per_second as f64,
        };
        let copies = f64::from(self.draft.is_copy(place, to)) - f64::from(self.draft.is_copy(place, from));
        Some(Offer {
            held,
            topic,
            place,
            amount,
            bytes: load.bytes as f64,
            cost: copies * amount,
        })
    }

    /// For each replica in `given`, finds the best replica in `returned` to swap it with, and adds that swap to
    /// `trades`.
    fn find_swaps(&self, given: &[Offer<'a>], returned: &mut [Offer<'a>], trades: &mut Vec<Trade<'a>>) {
        // A candidate saves a copy if the swap moves it back to the node that had it before the plan. Such candidates
        // are rare, and a search by size among all candidates could miss them. So search these candidates and the
        // remaining ones separately.
        let saves = |offer: &Offer<'_>| offer.cost < 0.0;
        returned.sort_unstable_by(|a, b| saves(a).cmp(&saves(b)).then(a.amount.total_cmp(&b.amount)));
        for returned in returned.chunk_by(|a, b| saves(a) == saves(b)) {
            let wanted = self.wanted();
            for offer in given {
                let best = returned.partition_point(|other| other.amount < offer.amount - wanted);
                let near = returned
                    .iter()
                    .take(best + SWAP_TRIES)
                    .skip(best.saturating_sub(SWAP_TRIES));
                let swaps = near.filter_map(|other| self.judge(*offer, Some(*other)));
                trades.extend(swaps.max_by(|a, b| a.score.total_cmp(&b.score)));
            }
        }
    }

    /// Bytes or traffic that must move from the giving node to the taking node, so that both deviate from their targets
    /// by the same fraction.
    fn levelling(&self) -> f64 {
        let amounts = self.quantity.amounts(self.draft);
        let giver_scale = self.quantity.scale(self.draft, self.giver);
        let taker_scale = self.quantity.scale(self.draft, self.taker);
        (amounts.gap(self.giver) * taker_scale - amounts.gap(self.taker) * giver_scale)
            / (giver_scale + taker_scale)
    }

    /// Bytes or traffic that a move or swap should ideally shift from the giving node to the taking node.
    fn wanted(&self) -> f64 {
        let amounts = self.quantity.amounts(self.draft);
        match self.kind.is_thrifty {
            true => amounts.gap(self.giver).min(-amounts.gap(self.taker)),
            false => self.levelling(),
        }
    }

    /// Scores the move of `given`, or its swap with `returned`. Returns `None` if the balance improves too little to
    /// justify the copies.
    fn judge(&self, given: Offer<'a>, returned: Option<Offer<'a>>) -> Option<Trade<'a>> {
        let moved = given.amount - returned.map_or(0.0, |offer| offer.amount);
        let cost = given.cost + returned.map_or(0.0, |offer| offer.cost);
        let amounts = self.quantity.amounts(self.draft);
        let above = amounts.gap(self.giver);
        let below = -amounts.gap(self.taker);
        // `closed` is how much closer to its target each node comes, averaged over the two nodes.
        let closed = (above.abs() - (above - moved).abs() + below.abs() - (below - moved).abs()) / 2.0;
        if self.kind.is_thrifty && (closed < 1.0 || cost > THRIFTY_COST * closed) {
            return None;
        }
        // `gain` is how much the move or swap reduces the imbalance between the two nodes.
        let levelling = self.levelling();
        let gain = moved.min(2.0 * levelling - moved);
        if gain < 1.0 || !self.kind.is_thrifty && (cost > MAX_COST * gain || gain < MIN_GAIN * levelling) {
            return None;
        }
        let bytes = given.bytes - returned.map_or(0.0, |offer| offer.bytes);
        let keeps_bytes = || self.keeps_bytes(self.giver, -bytes) && self.keeps_bytes(self.taker, bytes);
        let score = closed + gain - THRIFTY_COST * cost;
        (self.quantity == Quantity::Bytes || keeps_bytes()).then_some(Trade {
            given,
            returned,
            score,
        })
    }

    /// Whether the node at `slot` can change its size by `change` bytes without upsetting the balance of bytes. That is
    /// the case if the node ends up no further from its target size than before, or within the tolerance. A larger
    /// change could make a later plan move replicas of this node again.
    fn keeps_bytes(&self, slot: Slot, change: f64) -> bool {
        let gap = self.draft.bytes.gap(slot);
        let tolerated = Quantity::Bytes.tolerance().aim * Quantity::Bytes.scale(self.draft, slot);
        (gap + change).abs() <= gap.abs().max(tolerated)
    }
}

/// Removes the leading entries of `list` that belong to the topic with the index `topic`, and returns them.
fn take_topic<'a>(list: &mut &'a [Held], topic: usize) -> &'a [Held] {
    let count = list.iter().take_while(|held| held.topic() == topic).count();
    list.split_off(..count).unwrap_or_default()
}

/// Moves the entries in `moved` from the list `from` to the list `to`. Both lists stay in ascending order.
fn transfer(moved: &mut [Held], from: &mut Vec<Held>, to: &mut Vec<Held>) {
    if moved.is_empty() {
        return;
    }
    moved.sort_unstable();
    let mut left = moved.iter().peekable();
    from.retain(|held| left.next_if_eq(&held).is_none());
    to.extend_from_slice(moved);
    to.sort();
}
