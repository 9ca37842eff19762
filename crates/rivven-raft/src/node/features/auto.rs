//! Automatic finalisation of feature levels that every member has supported for long enough.

use std::{collections::BTreeMap, sync::Weak, time::Duration};

use rivven_raft_client::{ObservedResult, OwnChange};
use tokio::time::{Instant, sleep};

use super::FeatureView;
use crate::node::Inner;

/// Interval at which the leader asks the members, unless levels are to be finalised sooner.
const LOOK: Duration = Duration::from_secs(10);

/// Shortest interval between two requests to the members.
const MIN_LOOK: Duration = Duration::from_millis(100);

/// Levels that every member supports but that are not finalised, with the time since when.
#[derive(Debug, Default)]
struct Agreed(BTreeMap<String, (u32, Instant)>);

impl Agreed {
    /// Updates the levels from the members' answers. Returns those that all members have supported for `after`
    /// without interruption. A silent member interrupts, because it may be returning to an earlier release.
    fn update(&mut self, view: &FeatureView, now: Instant, after: Duration) -> Vec<(String, u32)> {
        let mut next = BTreeMap::new();
        if view.silent.is_empty() {
            for (name, levels) in &view.features {
                let common = levels.common();
                if common <= levels.finalized {
                    continue;
                }
                let before = self.0.get(name).filter(|(level, _)| *level == common);
                let since = before.map_or(now, |(_, since)| *since);
                next.insert(name.clone(), (common, since));
            }
        }
        self.0 = next;
        let due = self.0.iter().filter(|(_, (_, since))| now - *since >= after);
        due.map(|(name, (level, _))| (name.clone(), *level)).collect()
    }
}

/// Finalises levels that every member has supported for `after`, while this node leads. Ends with the node.
pub(crate) async fn finalize_when_agreed(node: Weak<Inner>, after: Duration) {
    let mut agreed = Agreed::default();
    loop {
        sleep(after.clamp(MIN_LOOK, LOOK)).await;
        // The node is not held during the pause, so that dropping its last handle stops it.
        let Some(node) = node.upgrade() else { return };
        if node.status().leader != Some(node.node_id) {
            agreed = Agreed::default();
            continue;
        }
        let view = node.features().await;
        for (feature, level) in agreed.update(&view, Instant::now(), after) {
            let node_id = node.node_id;
            match node.finalize_feature(&feature, level).await {
                Ok(level) => {
                    tracing::info!(
                        node_id,
                        feature,
                        level,
                        "finalised a feature level that every member supports"
                    );
                    let change = OwnChange::Finalize(&feature, level);
                    node.driver.report(change, ObservedResult::Applied(None));
                }
                Err(error) => {
                    tracing::warn!(node_id, feature, level, %error, "could not finalise a feature level; it is retried")
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::node::features::FeatureLevels;

    const AFTER: Duration = Duration::from_secs(60);

    fn view(finalized: u32, supported: [u32; 2], silent: bool) -> FeatureView {
        let levels = FeatureLevels {
            finalized,
            supported: (1..).zip(supported).collect(),
        };
        FeatureView {
            features: BTreeMap::from([("adds".to_owned(), levels)]),
            silent: silent.then_some(3).into_iter().collect::<BTreeSet<_>>(),
        }
    }

    #[test]
    fn a_level_is_ripe_once_all_have_supported_it_without_a_break() {
        let begin = Instant::now();
        let mut agreed = Agreed::default();
        let mut at = |seconds, view: &FeatureView| {
            let due = agreed.update(view, begin + Duration::from_secs(seconds), AFTER);
            due.into_iter().map(|(_, level)| level).collect::<Vec<_>>()
        };
        let all = view(1, [2, 2], false);
        assert_eq!(at(0, &view(1, [2, 1], false)), [0; 0], "one is behind");
        assert_eq!(at(10, &all), [0; 0]);
        assert_eq!(at(69, &all), [0; 0]);
        assert_eq!(at(70, &all), [2]);
        assert_eq!(at(80, &all), [2], "as long as it is not done");
        assert_eq!(at(90, &view(2, [2, 2], false)), [0; 0], "done");
        // If a member falls silent or returns to the previous release, the time starts again.
        for broken in [view(1, [2, 2], true), view(1, [1, 2], false)] {
            assert_eq!(at(100, &all), [0; 0]);
            assert_eq!(at(159, &broken), [0; 0]);
            assert_eq!(at(160, &all), [0; 0]);
            assert_eq!(at(220, &all), [2]);
            assert_eq!(at(221, &broken), [0; 0]);
        }
        // A new level starts its own time.
        assert_eq!(at(300, &all), [0; 0]);
        assert_eq!(at(360, &view(1, [3, 3], false)), [0; 0]);
        assert_eq!(at(420, &view(1, [3, 3], false)), [3]);
    }
}
