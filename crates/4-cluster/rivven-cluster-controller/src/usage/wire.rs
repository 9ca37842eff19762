//! Call that asks a node for the sizes of its replicas.

use rivven_partition::{NodeUsage, TopicId};
use rivven_transport::methods;
use serde::{Deserialize, Serialize};

/// Maximum number of replicas in one page of sizes. After a full page, the caller asks for the next page.
pub(crate) const MAX_PAGE_REPLICAS: usize = 4_096;

methods! {
    /// Returns a page of the receiver's replica sizes, or `None` if its data plane reports no sizes.
    pub(crate) AskUsage = 0x0251, "cluster.usage", Client, 32 => 256 << 10, Question => Option<Page>;
}

/// Selects which replicas an answer lists individually.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Detail {
    Nothing,
    /// Replicas of those partitions that are being moved, or that have an out-of-sync replica.
    Unsettled,
    All,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Question {
    pub(crate) detail: Detail,
    /// Last replica of the previous page.
    pub(crate) after: Option<(TopicId, u32)>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Page {
    pub(crate) bytes: u64,
    pub(crate) fill_bytes_per_second: u64,
    pub(crate) capacity_bytes: Option<u64>,
    pub(crate) copy_bytes_per_second: Option<u64>,
    /// Sizes of replicas, in ascending order of keys.
    pub(crate) replicas: Vec<Row>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Row {
    pub(crate) key: (TopicId, u32),
    pub(crate) bytes: u64,
    pub(crate) bytes_per_second: u64,
}

impl Page {
    pub(crate) fn node_usage(&self) -> NodeUsage {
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
