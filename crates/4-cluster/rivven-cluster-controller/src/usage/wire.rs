//! Call that asks a node for the sizes of its replicas.

use rivven_partition::{NodeUsage, TopicId};
use rivven_transport::methods;
use serde::{Deserialize, Serialize};

/// Maximum number of replicas in one page of sizes. After a full page, the caller asks for the next page.
pub const MAX_PAGE_REPLICAS: usize = 4_096;

methods! {
    /// Returns a page of the receiver's replica sizes, or `None` if its data plane reports no sizes.
    pub AskUsage = 0x0251, "cluster.usage", Client, 32 => 256 << 10, Question => Option<Page>;
}

/// Selects which replicas an answer lists individually.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Detail {
    /// No replica.
    Nothing,
    /// Replicas of those partitions that are being moved, or that have an out-of-sync replica.
    Unsettled,
    /// Every replica.
    All,
}

/// Request for one page of sizes.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Question {
    /// Replicas to list.
    pub detail: Detail,
    /// Last replica of the previous page.
    pub after: Option<(TopicId, u32)>,
}

/// Sizes of a node, and of some of its replicas.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Page {
    /// Size of all replicas.
    pub bytes: u64,
    /// Rate at which data is copied to replicas that are not in sync.
    pub fill_bytes_per_second: u64,
    /// Capacity of the storage, if it is known.
    pub capacity_bytes: Option<u64>,
    /// Limit of the copy rate, if there is one.
    pub copy_bytes_per_second: Option<u64>,
    /// Sizes of replicas, in ascending order of keys.
    pub replicas: Vec<Row>,
}

/// Size and traffic of one replica.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Row {
    /// Topic and number of the partition.
    pub key: (TopicId, u32),
    /// Size of its data.
    pub bytes: u64,
    /// Rate of its writes.
    pub bytes_per_second: u64,
}

impl Page {
    pub(super) fn node_usage(&self) -> NodeUsage {
        let mut usage = NodeUsage::default();
        usage.bytes = self.bytes;
        usage.fill_bytes_per_second = self.fill_bytes_per_second;
        usage.limits.capacity_bytes = self.capacity_bytes;
        usage.limits.copy_bytes_per_second = self.copy_bytes_per_second;
        usage
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_call_keeps_its_format() {
        let key = (TopicId(7), 8);
        let question = Question {
            detail: Detail::All,
            after: Some(key),
        };
        assert_eq!(postcard::to_vec(&question).unwrap(), [2, 1, 7, 8]);
        let page = Page {
            bytes: 3,
            fill_bytes_per_second: 4,
            capacity_bytes: Some(5),
            copy_bytes_per_second: None,
            replicas: vec![Row {
                key,
                bytes: 9,
                bytes_per_second: 10,
            }],
        };
        assert_eq!(
            postcard::to_vec(&Some(page)).unwrap(),
            [1, 3, 4, 1, 5, 0, 1, 7, 8, 9, 10]
        );
    }
}
