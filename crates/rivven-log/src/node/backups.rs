//! Reports two things in the node's status: when each topic's records were last backed up, and whether a restore is
//! unfinished.

use std::{collections::BTreeMap, time::Duration};

use rivven_cluster::{Consistency, HealthState, KvTxn, TopicId, keys::KvOp, services::ServiceFinding};
use rivven_types::{Explanation, codes};

use super::state::Node;
use crate::wire::{RESTORING_SETTING, SAVED_RECORDS};

/// Timeout for reading or removing the cluster keys that hold the backup times.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The time of each topic's last backup is stored in a key, which outlives the topic. Each run of the periodic
/// maintenance removes at most this many keys of deleted topics.
const MAX_REMOVED: usize = 128;

const RESTORING_REMEDY: &str = "wait while a node or a command loads it. If `rivven-node backup restore` was interrupted, repeat that command, or \
     delete the topic";

/// Error of a call to a topic that is being restored.
pub(super) fn restoring(topic: &str) -> Explanation {
    let cause = format!("topic `{topic}` serves no client until its restore is finished");
    Explanation::new(codes::TOPIC_RESTORING, cause).with_remedy(RESTORING_REMEDY)
}

impl Node {
    pub(super) fn is_restoring(&self, id: TopicId) -> bool {
        let map = self.partitions.assignments();
        map.topic_of(id)
            .is_some_and(|topic| topic.settings.get(RESTORING_SETTING).is_some())
    }

    /// Status finding for the first topic whose restore is not finished.
    fn unfinished_restore(&self) -> Option<ServiceFinding> {
        let map = self.partitions.assignments();
        let topic = map
            .topics()
            .find(|topic| topic.settings.get(RESTORING_SETTING).is_some())?;
        let cause = restoring(topic.name.as_str()).cause;
        let finding = ServiceFinding::new(codes::TOPIC_RESTORING.as_str(), HealthState::Healthy, cause);
        Some(finding.with_remedy(RESTORING_REMEDY))
    }

    /// Reads the time of each topic's last backup, and removes the stored times of deleted topics.
    pub(super) async fn review_backups(&self) {
        let kv = self.kv.clone().with_timeout(TIMEOUT);
        let most = self.partitions.assignments().topics().count() + MAX_REMOVED;
        let Ok(entries) = kv.list(SAVED_RECORDS, most, Consistency::Stale).await else {
            return;
        };
        // Read the map after the keys. A topic that has a key but is missing from the map is then certainly deleted.
        let map = self.partitions.assignments();
        let mut times_s = BTreeMap::new();
        let mut obsolete = KvTxn::new();
        for (key, entry) in entries {
            let Some(id) = key.strip_prefix(SAVED_RECORDS).and_then(|id| id.parse().ok()) else {
                continue;
            };
            let time_ms = str::from_utf8(&entry.value)
                .ok()
                .and_then(|text| text.parse::<u64>().ok());
            match map.topic_of(TopicId(id)) {
                Some(topic) => times_s.extend(time_ms.map(|ms| (topic.name.to_string(), ms / 1_000))),
                None if obsolete.then.len() < MAX_REMOVED => obsolete.then.push(KvOp::delete(key)),
                None => {}
            }
        }
        drop(map);
        self.service.set_backups(times_s, self.unfinished_restore());
        if !obsolete.then.is_empty() {
            // Ignore a failure, because the next periodic upkeep tries again.
            let _ = kv.txn(obsolete).await;
        }
    }
}
