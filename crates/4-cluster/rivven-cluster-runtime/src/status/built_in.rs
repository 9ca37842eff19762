//! [`BuiltInRows`]: status rows for replicated states, the record store, topics and consumer groups. The public API has
//! dedicated types and fields for these rows.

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
    /// Status of each replica of a replicated state. Only `rivven-state` can report these rows.
    pub states: Vec<StateStatus>,
    /// Size and free space of the node's record store.
    pub store: Option<StoreStatus>,
    /// Record count, size and lag of each topic.
    pub topics: Vec<TopicStatus>,
    /// Consumer groups.
    pub groups: Vec<GroupStatus>,
}

impl BuiltInRows {
    /// Adds the rows that another service has reported. `is_required` says whether that service is a required service,
    /// such as `rivven-state`.
    ///
    /// Rows about replicated states are ignored unless they come from a required service. The reason is that safety
    /// checks rely on these rows before an operator changes a state.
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

    /// Drops the rows that exceed the limits of a node's report. A service with many rows should call this before it
    /// caches the rows, so that each report has fewer rows to copy.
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
