//! [`BuiltInRows`]: the status rows of services that have dedicated types and fields in the released API.

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};

use super::{
    states::StateStatus,
    streams::{GroupStatus, StoreStatus, TopicStatus},
};

/// Maximum number of rows of each kind (states, topics, groups) in the report of a node.
const MAX_ROWS: usize = 200;

/// Status rows that `rivven-state`, `rivven-log`, `rivven-group` or similar services report on one node.
///
/// A node keeps at most 200 topics and 200 groups, and prefers those with the most lag. Groups with members take
/// precedence over groups without members.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct BuiltInRows {
    /// Replicas of states. Only `rivven-state` can report them.
    pub states: Vec<StateStatus>,
    /// Store of records.
    pub store: Option<StoreStatus>,
    /// Records by topic.
    pub topics: Vec<TopicStatus>,
    /// Consumer groups.
    pub groups: Vec<GroupStatus>,
}

impl BuiltInRows {
    /// Adds the rows of another service. Its rows about states are accepted only if `is_required` is set for that
    /// service, because the safety checks that precede a change of a state rely on those rows.
    pub(crate) fn merge(&mut self, other: Self, is_required: bool) {
        if is_required {
            self.states.extend(other.states);
            self.states.sort_by(|one, other| one.name.cmp(&other.name));
        }
        self.store = self.store.take().or(other.store);
        self.topics.extend(other.topics);
        self.groups.extend(other.groups);
        self.limit();
    }

    /// Drops the rows beyond the node's limits. A service with many rows should call this once, so that each report
    /// copies only the remaining rows.
    pub fn limit(&mut self) {
        self.states.truncate(MAX_ROWS);
        self.topics.sort_by_key(|topic| Reverse((topic.lag, topic.bytes)));
        self.topics.truncate(MAX_ROWS);
        self.groups.sort_by_key(|group| {
            let is_sum = group.summed_groups.is_some();
            Reverse((is_sum, group.members > 0, group.lag, group.members))
        });
        self.groups.truncate(MAX_ROWS);
    }
}
