//! Effects of a member's state change: timers, gossip and events. Also suspicion timeouts and flapping.

use core::time::Duration;

use rivven_types::NodeId;

use super::{Swim, dissemination::REMEMBER, timer::Timer};
use crate::{
    Health, Incarnation, MemberEvent, MemberState, Time,
    suspicion::{Suspicion, log10_permille},
};

/// Approximate number of members that probe a suspect as soon as they hear of the suspicion.
///
/// Enough for three quick confirmations if the suspect is dead. Constant, so that large clusters do not overload the
/// suspect.
const SUSPECT_PROBERS: usize = 8;

/// Number of refuted suspicions after which a member counts as degraded.
const FLAPS: u32 = 3;

/// Upper limit for members whose flapping is counted.
pub(super) const MAX_FLAPS: usize = 1_024;

/// Number of accusers that make a suspicion count as flapping: a single accuser may be faulty itself.
const FLAP_ACCUSERS: usize = 2;

/// New state of a member.
#[derive(Clone, Debug)]
pub(super) struct Change {
    pub(super) incarnation: Incarnation,
    pub(super) state: MemberState,
    /// Time since the member died or left.
    pub(super) gone: Duration,
    /// Suspicion to store if the new state is suspect.
    pub(super) suspicion: Suspicion,
}

/// Further changes that came with a state change.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ChangeDetails {
    pub(super) restarted: bool,
    pub(super) updated: bool,
    /// Previous health, if it may have changed.
    pub(super) health_before: Option<Health>,
}

impl Swim {
    /// Changes the state of a known member and applies all effects. All state changes pass through here.
    pub(super) fn set_status(&mut self, now: Time, node: NodeId, change: Change, details: ChangeDetails) {
        let before = self.members.update(node, &mut self.rng, |member| {
            let before = (member.state, member.incarnation);
            (member.incarnation, member.state) = (change.incarnation, change.state);
            before
        });
        let Some((before, incarnation)) = before else {
            return;
        };
        let contradicted = change.state == MemberState::Alive
            && before != MemberState::Alive
            && incarnation.boot_epoch() == change.incarnation.boot_epoch();
        if contradicted {
            self.count_flap(now, node, before);
        }
        self.apply_effects(now, node, Some(before), change, details);
    }

    /// Applies the effects of a state change: timers, gossip and events.
    pub(super) fn apply_effects(
        &mut self,
        now: Time,
        node: NodeId,
        before: Option<MemberState>,
        change: Change,
        details: ChangeDetails,
    ) {
        let state = change.state;
        if state.is_live() {
            self.timers.clear(Timer::Forget(node));
        } else {
            let forget_at = now + REMEMBER.saturating_sub(change.gone);
            self.timers.set(Timer::Forget(node), forget_at);
            self.drop_fetch(node);
            self.backoffs.remove(&node);
        }
        if state == MemberState::Suspect {
            self.suspicions.insert(node, change.suspicion);
        } else {
            self.suspicions.remove(&node);
        }
        self.arm_suspicion(now, node);
        self.announce(now, node);
        self.emit_change(node, before, state, details);
    }

    fn emit_change(
        &mut self,
        node: NodeId,
        before: Option<MemberState>,
        state: MemberState,
        details: ChangeDetails,
    ) {
        let Some(view) = self.member(node) else { return };
        let confirmed = view.confirmed;
        let health = view.health;
        let changed = before != Some(state) || details.restarted;
        let health_changed = details.health_before.is_some_and(|before| before != health);
        match state {
            MemberState::Alive => {
                let view_again = health_changed.then(|| view.clone());
                if changed {
                    self.emit(MemberEvent::Alive(view));
                } else if details.updated {
                    self.emit(MemberEvent::Updated(view));
                }
                if let Some(view) = view_again {
                    self.emit_health(view);
                }
            }
            MemberState::Suspect => {
                let confirmation = confirmed.then(|| MemberEvent::Confirmed(view.clone()));
                self.emit(MemberEvent::Suspect(view));
                if let Some(confirmation) = confirmation {
                    self.emit(confirmation);
                }
            }
            MemberState::Dead => self.emit(MemberEvent::Dead(view)),
            MemberState::Left => self.emit(MemberEvent::Left(view)),
        }
    }

    fn emit_health(&mut self, view: crate::MemberView) {
        self.emit(match view.health {
            Health::Degraded => MemberEvent::Degraded(view),
            Health::Good => MemberEvent::Recovered(view),
        });
    }

    /// Adds a member that independently failed to reach the suspect.
    pub(super) fn confirm(&mut self, now: Time, node: NodeId, accuser: NodeId) {
        let count = self.live_count();
        let Some(suspicion) = self.suspicions.get_mut(&node) else {
            return;
        };
        let before = suspicion.is_confirmed(count);
        if accuser == node || !suspicion.accuse(accuser) {
            return;
        }
        let newly = suspicion.is_confirmed(count) && !before;
        self.arm_suspicion(now, node);
        self.announce(now, node);
        if newly && let Some(view) = self.member(node) {
            self.emit(MemberEvent::Confirmed(view));
        }
    }

    /// Reduces the timeout of the suspicion to its minimum, because another member has declared the suspect dead.
    pub(super) fn shorten_suspicion(&mut self, now: Time, node: NodeId) {
        if let Some(suspicion) = self.suspicions.get_mut(&node)
            && !suspicion.is_shortened
        {
            suspicion.is_shortened = true;
            self.arm_suspicion(now, node);
        }
    }

    /// Handles a failed probe: suspects `node`, or confirms an existing suspicion.
    pub(super) fn accuse(&mut self, now: Time, node: NodeId, probed: Incarnation) {
        let me = self.me.identity.node;
        let Some(member) = self.members.get(node).filter(|m| m.incarnation == probed) else {
            return;
        };
        match member.state {
            MemberState::Alive => {
                let mut suspicion = Suspicion::new(now);
                suspicion.accuse(me);
                let change = Change {
                    incarnation: probed,
                    state: MemberState::Suspect,
                    gone: Duration::ZERO,
                    suspicion,
                };
                self.set_status(now, node, change, ChangeDetails::default());
            }
            MemberState::Suspect => self.confirm(now, node, me),
            MemberState::Dead | MemberState::Left => {}
        }
    }

    /// Sets the timer of the suspicion of `node`, or clears it if there is none.
    pub(super) fn arm_suspicion(&mut self, now: Time, node: NodeId) {
        match self.suspicion_ends(node) {
            Some(at) => self.timers.set(Timer::Suspicion(node), at.max(now)),
            None => self.timers.clear(Timer::Suspicion(node)),
        }
    }

    fn suspicion_ends(&self, node: NodeId) -> Option<Time> {
        let (min, max) = self.suspicion_bounds();
        let suspicion = self.suspicions.get(&node)?;
        Some(suspicion.ends(min, max, self.live_count()))
    }

    /// Minimum and maximum duration of a suspicion. Long enough for gossip to reach the suspect and return, and
    /// therefore longer in larger clusters.
    fn suspicion_bounds(&self) -> (Duration, Duration) {
        const ROUND_TRIPS: u32 = 3;
        let count = self.live_count();
        let max = self.settings.suspect_timeout * log10_permille(count).max(1000) / 1000;
        // Each round multiplies the informed members by about four; the first and the last round reach few.
        let rounds = count.ilog2() / 2 + 2;
        let spread = self.settings.gossip_interval() * rounds * ROUND_TRIPS;
        let min = (self.settings.period * 2).max(spread);
        // A node with bad local health, while others are healthy, may have missed the refutation. This extends
        // Lifeguard, where a member that loses most packets declares others dead on its own.
        let others_do_well = self.members.live_count() > self.suspicions.len();
        let scale = if others_do_well { 1 + self.health / 2 } else { 1 };
        (min.min(max) * scale, max * scale)
    }

    /// Handles a suspicion timeout: declares the member dead, unless the timeout has been extended since.
    pub(super) fn declare_dead(&mut self, now: Time, node: NodeId) {
        if self.suspicion_ends(node).is_some_and(|ends| ends > now) {
            self.arm_suspicion(now, node);
            return;
        }
        let Some(member) = self.members.get(node) else {
            return;
        };
        if member.state == MemberState::Suspect {
            let change = Change {
                incarnation: member.incarnation,
                state: MemberState::Dead,
                gone: Duration::ZERO,
                suspicion: Suspicion::new(now),
            };
            self.set_status(now, node, change, ChangeDetails::default());
        }
    }

    pub(super) fn forget(&mut self, node: NodeId) {
        if self.members.remove(node) {
            self.gossip.forget(node);
            self.suspicions.remove(&node);
            self.flaps.remove(&node);
            self.backoffs.remove(&node);
            self.drop_fetch(node);
            for timer in [Timer::Flapping(node), Timer::Suspicion(node), Timer::Forget(node)] {
                self.timers.clear(timer);
            }
            self.emit(MemberEvent::Forgotten(node));
        }
    }

    /// Probes a new suspect with a probability of about [`SUSPECT_PROBERS`] / cluster size. The suspect then learns of
    /// the suspicion and refutes it, or confirmations end it soon.
    pub(super) fn maybe_probe_suspect(&mut self, now: Time, suspect: NodeId) {
        if self.rng.below(self.live_count()) < SUSPECT_PROBERS {
            self.probe_on_hint(now, suspect);
        }
    }

    /// Counts a refuted suspicion or death.
    fn count_flap(&mut self, now: Time, node: NodeId, before: MemberState) {
        let accuser_count = self.suspicions.get(&node).map_or(0, |s| s.accusers().len());
        let grave = before == MemberState::Dead || accuser_count >= FLAP_ACCUSERS;
        let has_space = self.flaps.contains_key(&node) || self.flaps.len() < MAX_FLAPS;
        if !grave || !has_space {
            return;
        }
        let count = self.flaps.entry(node).or_default();
        *count = count.saturating_add(1);
        let flapping = *count >= FLAPS;
        self.timers
            .set(Timer::Flapping(node), now + self.settings.flapping_timeout());
        if flapping {
            self.set_observed_health(node, Health::Degraded);
        }
    }

    /// Ends the flapping of a member that was not suspected for a while.
    pub(super) fn end_flapping(&mut self, node: NodeId) {
        self.flaps.remove(&node);
        self.set_observed_health(node, Health::Good);
    }

    fn set_observed_health(&mut self, node: NodeId, health: Health) {
        let Some(member) = self.members.get_mut(node) else {
            return;
        };
        let before = member.health();
        member.observed_health = health;
        let after = member.health();
        let alive = member.is_live();
        if before != after
            && alive
            && let Some(view) = self.member(node)
        {
            self.emit_health(view);
        }
    }
}
