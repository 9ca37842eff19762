//! This node's own state: identity, address, metadata and local health.

use alloc::vec::Vec;
use core::net::SocketAddr;

use rivven_types::AddrScope;

use super::{MAX_HEALTH, Swim, timer::Timer};
use crate::{
    ConfigError, Health, Incarnation, MAX_META_LEN, MemberState, MemberView, Time,
    member::fingerprint,
    meta::{MAX_INLINE_META, MetaDigest},
    wire::{Item, MemberUpdate, UpdateMeta, WireAddr},
};

/// Local health value at which this node reports itself as degraded.
const DEGRADED_FROM: u32 = 4;

/// Local health value at which this node reports itself as healthy again.
const RECOVERED_AT: u32 = 1;

/// Minimum number of periods between such reports, because each one is gossiped to all members.
const HEALTH_HOLD_PERIODS: u32 = 10;

impl Swim {
    /// Replaces the metadata that others see in [`MemberView::meta`].
    ///
    /// Up to 64 bytes are gossiped; longer metadata is fetched from this node by every member.
    ///
    /// # Errors
    /// [`ConfigError::MetaTooLong`]; nothing changed.
    pub fn set_meta(&mut self, now: Time, meta: &[u8]) -> Result<(), ConfigError> {
        if meta.len() > MAX_META_LEN {
            return Err(ConfigError::MetaTooLong(meta.len()));
        }
        self.notice_lag(now);
        if meta != self.me.meta {
            self.me.meta = meta.to_vec();
            self.me.meta_digest = MetaDigest::of(meta);
            self.publish_incarnation(now, self.me.incarnation.refuted());
        }
        Ok(())
    }

    /// Leaves the cluster: stops probing and gossips the departure.
    pub(super) fn leave(&mut self, now: Time) {
        if self.me.leaving {
            return;
        }
        self.me.leaving = true;
        self.refresh_own_fingerprint();
        self.timers.clear(Timer::Period);
        self.timers.clear(Timer::Heal);
        self.timers.clear(Timer::Seeds);
        self.gossip.announce(self.me.identity.node);
        self.timers.set(Timer::Gossip, now);
    }

    /// Publishes a new incarnation of this node.
    pub(super) fn publish_incarnation(&mut self, now: Time, incarnation: Incarnation) {
        self.me.incarnation = incarnation;
        self.refresh_own_fingerprint();
        self.announce(now, self.me.identity.node);
    }

    /// Changes the address of this node.
    pub(super) fn set_own_addr(&mut self, now: Time, addr: SocketAddr) {
        let before = self.me.addr.replace(addr);
        if before.is_some_and(|before| before != addr) {
            // Other members accept a new address only with a new incarnation.
            self.publish_incarnation(now, self.me.incarnation.refuted());
        }
    }

    /// Handles the address that a peer has observed for this node. Ignored if an address is configured.
    pub(super) fn observe(&mut self, now: Time, observed: WireAddr) {
        if self.settings.advertised.is_some() {
            return;
        }
        let Some(ip) = observed.resolve(None).map(|addr| addr.ip()) else {
            return;
        };
        // A peer on the same host observes a loopback address, which is useless for other hosts.
        let known = self.me.addr.map(|addr| AddrScope::of(addr.ip()));
        if known < Some(AddrScope::of(ip)) {
            self.set_own_addr(now, SocketAddr::new(ip, self.settings.bound.port()));
        }
    }

    /// Increases the local health counter: this node missed something (Lifeguard, section IV-A).
    pub(super) fn worsen_health(&mut self, now: Time, by: u32) {
        self.health = self.health.saturating_add(by).min(MAX_HEALTH);
        self.publish_health(now);
    }

    /// Decreases the local health counter: this node works correctly.
    pub(super) fn improve_health(&mut self, now: Time) {
        self.health = self.health.saturating_sub(1);
        self.publish_health(now);
    }

    /// Publishes a changed health of this node, if the last change was long enough ago.
    fn publish_health(&mut self, now: Time) {
        let health = match self.me.health {
            Health::Good if self.health >= DEGRADED_FROM => Health::Degraded,
            Health::Degraded if self.health <= RECOVERED_AT => Health::Good,
            unchanged @ (Health::Good | Health::Degraded) => unchanged,
        };
        let hold = self.settings.period * HEALTH_HOLD_PERIODS;
        if health != self.me.health && now >= self.me.health_since + hold && !self.me.leaving {
            self.me.health = health;
            self.me.health_since = now;
            self.publish_incarnation(now, self.me.incarnation.refuted());
        }
    }

    pub(super) fn accuses_me(&self, items: &[Item<'_>]) -> bool {
        let me = self.me.identity.node;
        items
            .iter()
            .any(|item| matches!(item, Item::Update(update) if update.node == me))
    }

    pub(super) fn own_view(&self) -> MemberView {
        MemberView {
            node: self.me.identity.node,
            instance: self.me.identity.instance,
            boot_epoch: self.me.identity.boot_epoch,
            incarnation: self.me.incarnation,
            state: self.me.state(),
            confirmed: false,
            health: self.me.health,
            addr: self.me.addr.unwrap_or(self.settings.bound),
            meta: self.me.meta.clone(),
        }
    }

    pub(super) fn refresh_own_fingerprint(&mut self) {
        let node = self.me.identity.node;
        let state = self.me.state();
        let described = state == MemberState::Alive;
        let new = fingerprint(node, self.me.incarnation, state, described);
        self.members.add_sum(node, new.wrapping_sub(self.me.fingerprint));
        self.me.fingerprint = new;
    }

    pub(super) fn own_update(&self) -> MemberUpdate<'_> {
        let meta = if self.me.leaving {
            UpdateMeta::Unknown
        } else if self.me.meta.len() <= MAX_INLINE_META {
            UpdateMeta::Inline(&self.me.meta)
        } else {
            UpdateMeta::Digest(self.me.meta_digest)
        };
        MemberUpdate {
            node: self.me.identity.node,
            instance: self.me.identity.instance,
            incarnation: self.me.incarnation,
            state: self.me.state(),
            health: self.me.health,
            addr: self
                .me
                .addr
                .map_or(WireAddr::Observe(self.settings.bound.port()), WireAddr::new),
            gone_secs: 0,
            accusers: Vec::new(),
            meta,
        }
    }
}
