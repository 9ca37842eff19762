//! [`Waiting`]: decides when the operator takes an action that is advised. No I/O happens here.
//!
//! Many problems end by themselves, so an action must have been advised for a while. The more drastic it is, the longer.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use rivven_cluster::advice::{Action, ActionKind};
use tokio::time::Instant;

/// Reading times for which a restart must be advised, also that of a salvage.
const RESTART_READINGS: u32 = 3;

/// Reading times for which a last resort must be advised while no other action is taken. Advice that was absent for as
/// long begins anew.
const LAST_RESORT_READINGS: u32 = 6;

/// Reading times without an action, after which earlier ones are taken again.
const REPEAT_READINGS: u32 = 20;

pub(super) struct Waiting {
    reading_time: Duration,
    advised: BTreeMap<Action, Advised>,
    taken: BTreeSet<Action>,
    last_taken: Instant,
}

struct Advised {
    first: Instant,
    last: Instant,
}

impl Waiting {
    pub(super) const fn new(reading_time: Duration, now: Instant) -> Self {
        Self {
            reading_time,
            advised: BTreeMap::new(),
            taken: BTreeSet::new(),
            last_taken: now,
        }
    }

    /// Notes the actions that are advised now. Returns those to try, in their order, and last resorts last.
    pub(super) fn due<'a>(&mut self, actions: impl Iterator<Item = &'a Action>, now: Instant) -> Vec<Action> {
        let last_resort_time = LAST_RESORT_READINGS * self.reading_time;
        if now - self.last_taken > REPEAT_READINGS * self.reading_time {
            self.taken.clear();
        }
        let mut actions = Vec::from_iter(actions);
        // A slow command delays the next look, and ends no advice.
        self.advised
            .retain(|action, advised| actions.contains(&action) || now - advised.last < last_resort_time);
        actions.sort_by_key(|action| action.is_last_resort);
        let mut due = Vec::new();
        for action in actions {
            let advised = Advised {
                first: now,
                last: now,
            };
            let advised = self.advised.entry(action.clone()).or_insert(advised);
            advised.last = now;
            let is_due = match action.kind {
                _ if action.is_last_resort => now - advised.first.max(self.last_taken) >= last_resort_time,
                ActionKind::Restart | ActionKind::SalvageStore => {
                    now - advised.first >= RESTART_READINGS * self.reading_time
                }
                _ => now - advised.first >= self.reading_time,
            };
            if is_due && !self.taken.contains(action) && !due.contains(action) {
                due.push(action.clone());
            }
        }
        due
    }

    pub(super) fn taken(&mut self, action: Action, now: Instant) {
        self.last_taken = now;
        // Further nodes of the other cluster may start later.
        if action.kind != ActionKind::StopOtherCluster {
            self.taken.insert(action);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_last_resort_waits_until_nothing_else_has_been_done_for_a_while() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let recover = Action::new(ActionKind::Recover).as_last_resort();
        let restart = Action::new(ActionKind::Restart).on(1);
        let reset = Action::new(ActionKind::ResetDataDir).on(2);
        let advice = [recover.clone(), restart.clone(), reset.clone()];
        let mut waiting = Waiting::new(Duration::from_secs(1), start);
        assert_eq!(waiting.due(advice.iter(), at(0)), []);
        assert_eq!(waiting.due(advice.iter(), at(1)), std::slice::from_ref(&reset));
        waiting.taken(reset, at(2));
        assert_eq!(waiting.due(advice.iter(), at(7)), std::slice::from_ref(&restart));
        assert_eq!(waiting.due(advice.iter(), at(8)), [restart, recover]);
    }
}
