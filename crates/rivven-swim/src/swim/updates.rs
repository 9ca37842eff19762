//! Applying member updates to the view.
//!
//! An update applies if its incarnation, then its state, is higher than the known one. This order is total, and only
//! the member itself increments its incarnation. Views therefore converge whatever the order of delivery, and old
//! updates have no effect. One exception: a reported death of a live member only starts a suspicion, which ends with
//! this node's own timeout.

use alloc::vec::Vec;
use core::{
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use rivven_types::{InstanceId, NodeId};

use super::{
    Incoming, MAX_MEMBERS, Swim,
    dissemination::REMEMBER,
    state::Problem,
    status::{Change, ChangeDetails},
};
use crate::{
    Health, Identity, Incarnation, MemberEvent, MemberState, Time,
    member::{Member, Rtt},
    meta::Meta,
    suspicion::Suspicion,
    wire::{Item, MemberUpdate, UpdateMeta},
};

/// Time for which a reported problem is not reported again.
const PROBLEM_MUTE: Duration = Duration::from_secs(60);

/// Upper limit for recently reported problems; at the limit, no further ones are reported.
pub(super) const MAX_MUTED: usize = 256;

/// Upper limit for the outdated updates of a page that this node answers with newer ones.
const MAX_OUTDATED: usize = 24;

/// Upper limit for ignored data directories; the oldest is dropped first.
const MAX_IGNORED: usize = 1_024;

/// Member that forwarded an update.
#[derive(Clone, Copy, Debug)]
struct Source {
    sender: Identity,
    from: SocketAddr,
}

impl Swim {
    /// Applies all updates of a payload. For a page of a view, returns the members about which the sender has outdated
    /// information.
    pub(super) fn apply_updates(
        &mut self,
        now: Time,
        incoming: &Incoming,
        items: &[Item<'_>],
    ) -> Vec<NodeId> {
        let source = Source {
            sender: incoming.sender,
            from: incoming.from,
        };
        let is_page = items.iter().any(|item| matches!(item, Item::Page(_)));
        let mut outdated = Vec::new();
        for item in items {
            let Item::Update(update) = item else { continue };
            let known = self.members.get(update.node).map(Member::version);
            let older = known.is_some_and(|known| (update.incarnation, update.state) < known);
            if is_page && older && outdated.len() < MAX_OUTDATED {
                outdated.push(update.node);
            }
            self.apply_update(now, update, &source);
        }
        outdated
    }

    /// Forgets `node` if it has the data directory `instance`.
    pub(super) fn forget_instance(&mut self, node: NodeId, instance: InstanceId) {
        if self
            .members
            .get(node)
            .is_some_and(|member| member.instance == instance)
        {
            self.forget(node);
        }
    }

    /// Executes [`Command::Ignore`](super::Command::Ignore).
    pub(super) fn ignore(&mut self, node: NodeId, instance: InstanceId) {
        if instance == self.me.identity.instance || self.ignored.contains(&instance) {
            return;
        }
        if self.ignored.len() == MAX_IGNORED {
            self.ignored.remove(0);
        }
        self.ignored.push(instance);
        self.forget_instance(node, instance);
    }

    /// Applies one update.
    fn apply_update(&mut self, now: Time, update: &MemberUpdate<'_>, source: &Source) {
        if self.ignored.contains(&update.instance) {
            return;
        }
        if update.node == self.me.identity.node {
            self.apply_update_about_self(now, update, source.from);
            return;
        }
        let first_hand = update.node == source.sender.node;
        if first_hand && !matches_sender(update, &source.sender) {
            return;
        }
        let observed = first_hand.then(|| source.from.ip());
        let Some(mut addr) = update.addr.resolve(observed) else {
            return;
        };
        // The member shares a host with a node that told it its loopback address. Use the address observed from here.
        if addr.ip().is_loopback() && observed.is_some_and(|ip| !ip.is_loopback() && !ip.is_unspecified()) {
            addr.set_ip(source.from.ip());
        }
        let Some(member) = self.members.get(update.node) else {
            if first_hand || update.incarnation.is_near(None) {
                self.add_member(now, update, addr);
            }
            return;
        };
        if member.instance != update.instance {
            self.report_conflict(now, update.node, update.instance, source.from);
            return;
        }
        if !first_hand && !update.incarnation.is_near(Some(member.incarnation)) {
            return;
        }
        let state = cautious_state(update, member);
        let known = member.version();
        let heard = (update.incarnation, state);
        let describes = heard == known && !member.meta.is_described() && update.meta != UpdateMeta::Unknown;
        if heard > known || describes && state == MemberState::Alive {
            self.accept_update(now, update, state, addr);
        } else if heard == known && state == MemberState::Suspect {
            for accuser in &update.accusers {
                self.confirm(now, update.node, *accuser);
            }
            if self.is_recent_death(update) {
                self.shorten_suspicion(now, update.node);
            }
        }
    }

    /// Refutes an update about this node, unless it is true.
    fn apply_update_about_self(&mut self, now: Time, update: &MemberUpdate<'_>, from: SocketAddr) {
        let me = self.me.identity;
        if update.instance != me.instance {
            self.report_conflict(now, me.node, update.instance, from);
            return;
        }
        let epoch = update.incarnation.boot_epoch();
        if epoch > me.boot_epoch {
            if self.may_report(now, me.node, Problem::Superseded) {
                self.emit(MemberEvent::Superseded { known: epoch });
            }
            return;
        }
        // The sender has not heard of this start yet.
        if epoch < me.boot_epoch {
            if !self.gossip.contains(me.node) {
                self.announce(now, me.node);
            }
            return;
        }
        let contradicted = (update.incarnation, update.state) > (self.me.incarnation, self.me.state());
        if contradicted && update.incarnation.is_near(Some(self.me.incarnation)) {
            if !self.me.leaving {
                self.worsen_health(now, 1);
            }
            // `worsen_health` may already have published a higher incarnation.
            let refuted = update.incarnation.max(self.me.incarnation).refuted();
            self.publish_incarnation(now, refuted);
        }
    }

    /// Handles a payload with this node's own id: sent by itself, or by another node with the same id.
    pub(super) fn handle_own_name(
        &mut self,
        now: Time,
        from: SocketAddr,
        sender: Identity,
        items: &[Item<'_>],
    ) {
        if sender.instance != self.me.identity.instance {
            self.report_conflict(now, sender.node, sender.instance, from);
            return;
        }
        for item in items {
            if let Item::Sync(sync) = item {
                self.forget_own_seed(sync.seq);
            }
        }
    }

    pub(super) fn report_conflict(&mut self, now: Time, node: NodeId, other: InstanceId, addr: SocketAddr) {
        let known = self
            .members
            .get(node)
            .map_or(self.me.identity.instance, |member| member.instance);
        if self.may_report(now, node, Problem::Conflict) {
            self.emit(MemberEvent::Conflict {
                node,
                known,
                other,
                addr,
            });
        }
    }

    /// Returns whether a problem with `node` may be reported. If so, it is then muted for a while.
    fn may_report(&mut self, now: Time, node: NodeId, problem: Problem) -> bool {
        self.muted.retain(|_, until| now < *until);
        let key = (node, problem);
        if self.muted.contains_key(&key) || self.muted.len() >= MAX_MUTED {
            return false;
        }
        self.muted.insert(key, now + PROBLEM_MUTE);
        true
    }

    /// Adds a new member.
    fn add_member(&mut self, now: Time, update: &MemberUpdate<'_>, addr: SocketAddr) {
        let gone = Duration::from_secs(update.gone_secs.into());
        // Other members are about to forget it, so do not add it again.
        let stale = !update.state.is_live() && gone >= REMEMBER;
        if stale || self.members.len() >= MAX_MEMBERS {
            return;
        }
        let identity = Identity {
            node: update.node,
            instance: update.instance,
            boot_epoch: update.incarnation.boot_epoch(),
        };
        let mut member = new_member(identity, addr, meta_of(update, None));
        member.incarnation = update.incarnation;
        member.state = update.state;
        member.reported_health = update.health;
        self.members.insert(member, &mut self.rng);
        let change = Change {
            incarnation: update.incarnation,
            state: update.state,
            gone: gone.min(REMEMBER),
            suspicion: self.suspicion_of(now, update),
        };
        self.apply_effects(now, update.node, None, change, ChangeDetails::default());
        self.want_meta(now, update.node);
        if update.state == MemberState::Suspect {
            self.maybe_probe_suspect(now, update.node);
        }
    }

    /// Applies a newer update to a known member.
    fn accept_update(&mut self, now: Time, update: &MemberUpdate<'_>, state: MemberState, addr: SocketAddr) {
        let gone = Duration::from_secs(update.gone_secs.into()).min(REMEMBER);
        let change = Change {
            incarnation: update.incarnation,
            state,
            gone,
            suspicion: self.suspicion_of(now, update),
        };
        let details = self.members.update(update.node, &mut self.rng, |member| {
            let restarted = update.incarnation.boot_epoch() > member.incarnation.boot_epoch();
            if restarted {
                member.rtt = Rtt::default();
                member.meta = Meta::Unknown;
                member.observed_health = Health::Good;
            }
            let before = member.health();
            member.reported_health = update.health;
            let meta = meta_of(update, Some(&member.meta));
            let redescribed = meta.bytes() != member.meta.bytes() && meta.bytes().is_some();
            if meta.is_described() || state == MemberState::Alive {
                member.meta = meta;
            }
            let moved = update.incarnation > member.incarnation && member.socket_addr() != addr;
            if moved {
                member.addr = addr.into();
            }
            ChangeDetails {
                restarted,
                updated: redescribed || moved,
                health_before: Some(before),
            }
        });
        if let Some(details) = details {
            self.set_status(now, update.node, change, details);
            self.want_meta(now, update.node);
            if state == MemberState::Suspect {
                self.maybe_probe_suspect(now, update.node);
            }
        }
    }

    /// Suspicion that starts if `update` is applied as one.
    fn suspicion_of(&self, now: Time, update: &MemberUpdate<'_>) -> Suspicion {
        let mut suspicion = Suspicion::new(now);
        for accuser in update.accusers.iter().filter(|accuser| **accuser != update.node) {
            suspicion.accuse(*accuser);
        }
        suspicion.is_shortened = self.is_recent_death(update);
        suspicion
    }

    /// Returns whether the update reports a recent death: other members have just waited for a refutation.
    ///
    /// This node then waits only the minimum time. An old death, as reported after a partition, does not shorten the
    /// suspicion: the member may be alive in the other partition, and needs time to refute.
    fn is_recent_death(&self, update: &MemberUpdate<'_>) -> bool {
        let age = Duration::from_secs(update.gone_secs.into());
        update.state == MemberState::Dead && age <= self.settings.recent_death_age()
    }
}

/// Creates a live member without further information.
pub(super) fn new_member(identity: Identity, addr: SocketAddr, meta: Meta) -> Member {
    Member {
        node: identity.node,
        instance: identity.instance,
        incarnation: Incarnation::first(identity.boot_epoch),
        meta,
        addr: addr.into(),
        rtt: Rtt::default(),
        list_index: 0,
        state: MemberState::Alive,
        reported_health: Health::Good,
        observed_health: Health::Good,
    }
}

/// Metadata of a member after `update`.
fn meta_of(update: &MemberUpdate<'_>, known: Option<&Meta>) -> Meta {
    match update.meta {
        UpdateMeta::Unknown => Meta::Unknown,
        UpdateMeta::Inline(bytes) => Meta::of(bytes),
        UpdateMeta::Digest(digest) => match known {
            Some(known) if known.digest() == Some(digest) => known.clone(),
            Some(_) | None => Meta::awaited(digest),
        },
    }
}

/// Returns whether an update that a member sends about itself is about the start that its envelope proves.
fn matches_sender(update: &MemberUpdate<'_>, sender: &Identity) -> bool {
    update.instance == sender.instance && update.incarnation.boot_epoch() == sender.boot_epoch
}

/// State to apply: the reported death of a live member becomes a suspicion, so that no single member can declare others
/// dead.
///
/// After a partition heals, each side remembers the other as dead; applying that would declare the whole cluster dead.
/// A faulty or malicious member could also remove any other. A suspicion gives the member time to refute.
fn cautious_state(update: &MemberUpdate<'_>, known: &Member) -> MemberState {
    if update.state == MemberState::Dead && known.is_live() {
        MemberState::Suspect
    } else {
        update.state
    }
}

/// Returns whether two addresses are equal, with IPv4-mapped IPv6 addresses treated as IPv4.
pub(super) fn same_addr(a: SocketAddr, b: SocketAddr) -> bool {
    let plain = |ip: IpAddr| ip.to_canonical();
    a.port() == b.port() && plain(a.ip()) == plain(b.ip())
}
