//! Calls for the leaders of partitions. The bytes are part of the wire format, see `docs/formats/cluster.md`.

use std::time::Duration;

use rivven_partition::TopicId;
use rivven_transport::{
    admission::{Cost, Declaration},
    identity::Roles,
    methods,
};
use serde::{Deserialize, Serialize};

use super::leaders::{Endpoints, Leadership, TopicLeaders};

/// Longest time that a node delays its answer to [`AskLeaders`] while nothing changes.
pub(super) const ASK_WAIT: Duration = Duration::from_secs(20);

/// Longest time that a node delays its answer to [`FollowLeaders`] while nothing changes.
pub(super) const FOLLOW_WAIT: Duration = Duration::from_secs(60);

/// Maximum number of topics in a [`Request`], which then fits its limit even with the longest names.
pub(super) const MAX_TOPICS: usize = 10_000;

/// Separator of names in a [`Request`], which no topic name contains.
pub(super) const SEPARATOR: char = ' ';

methods! {
    /// Leaders of a topic's partitions, once they have changed since a generation.
    pub(crate) AskLeaders = 0x0208, "cluster.leaders", Client, 512 => 4 << 20, (String, Option<u64>) => TopicLeaders, Roles::ANY, {
        const DECLARATION: Option<Declaration<Self::Request, Self::Response>> = Declaration::open(Cost::CORE_READ);
        const IS_IDEMPOTENT: bool = true;
    };
    /// Changes of the leaders of many topics, once there are some. `None`: the node lags behind the client.
    pub(super) FollowLeaders = 0x0230, "cluster.follow-leaders", Client, 3 << 20 => 4 << 20, Request => Option<Delta>, Roles::ANY, {
        const DECLARATION: Option<Declaration<Self::Request, Self::Response>> = Declaration::open(Cost::CORE_READ);
        const IS_IDEMPOTENT: bool = true;
    };
}

/// Topics of a client, each of which it knows at a generation from `oldest` to `newest`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Request {
    pub(super) oldest: u64,
    pub(super) newest: u64,
    /// Whether the node delays its answer until there is a change.
    pub(super) waits: bool,
    /// Topics whose ids the client does not know, mostly deleted ones; each name is followed by [`SEPARATOR`].
    pub(super) names: String,
    /// Runs of consecutive ids: the distance from the end of the previous run, or from 0, and the length.
    pub(super) runs: Vec<(u64, u32)>,
}

/// Changes from the oldest generation of a [`Request`] up to `generation`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Delta {
    pub(super) generation: u64,
    /// Changes by the position of the topic in the request, where the names precede the ids; ascending. A name without
    /// a change belongs to no topic.
    pub(super) topics: Vec<(usize, Change)>,
    /// Endpoints that have changed, and those of the leaders in `topics`.
    pub(super) endpoints: Endpoints,
}

/// Change of one topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Change {
    /// Partitions with another leader or epoch.
    Moved(Vec<(u32, Leadership)>),
    /// All partitions: the topic is new or has grown, or the node no longer knows the changes.
    Whole(TopicId, Vec<Leadership>),
    /// No topic has this id any more.
    Deleted,
    /// The answer has no room for the change. The client asks again.
    Postponed,
}

impl Request {
    /// Sets the ids, which are ascending.
    pub(super) fn set_ids(&mut self, ids: impl Iterator<Item = TopicId>) {
        let mut end = 0;
        for TopicId(id) in ids {
            match self.runs.last_mut().filter(|_| id == end) {
                Some((_, length)) => *length += 1,
                None => self.runs.push((id.saturating_sub(end), 1)),
            }
            end = id.saturating_add(1);
        }
    }

    /// Ids in ascending order.
    pub(super) fn ids(&self) -> impl Iterator<Item = TopicId> {
        let runs = self.runs.iter().scan(0_u64, |end, (distance, length)| {
            let first = end.saturating_add(*distance);
            *end = first.saturating_add((*length).into());
            Some(first..*end)
        });
        runs.flatten().map(TopicId)
    }
}
