//! [`GroupScan`]: reads many groups from the key-value store, with one call per page of keys.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use rivven_cluster::{Consistency, Kv, KvEntry, TopicId, keys::KeyRange};

use crate::{
    error::GroupError,
    record::{GROUPS, Record, decode, decode_offset, partition_of, split_key, unreadable},
    types::{PartitionId, Sources},
};

/// Maximum number of keys that one read fetches.
const PAGE_KEYS: usize = 256;

/// Scan of groups in key order, from [`Groups::scan`](crate::Groups::scan). It is not a consistent snapshot: the groups
/// are read at different moments.
#[derive(Debug)]
pub struct GroupScan {
    kv: Kv,
    consistency: Consistency,
    page: VecDeque<(String, KvEntry)>,
    /// Range of the keys after the current page, or `None` after the last page.
    rest: Option<KeyRange>,
    /// Group whose keys are being read. It is kept in the scan, so that a cancelled or failed read loses no keys.
    current: Option<GroupInfo>,
}

/// Subscriptions and offsets of one group.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct GroupInfo {
    /// Name of the group.
    pub name: String,
    /// Number of members.
    pub members: u64,
    /// Topics that a member subscribes to.
    pub topics: BTreeSet<String>,
    /// Whether the group uses numbered shards, which belong to no topic. True if the group has an offset for a shard,
    /// or if a member subscribes to shards.
    pub has_shards: bool,
    /// Committed positions.
    pub offsets: BTreeMap<PartitionId, u64>,
    /// First error from decoding the group's member and offset entries. The other fields leave out the entries that
    /// cannot be decoded.
    pub unreadable: Option<GroupError>,
    /// Topics that the group has [begun](crate::Group::begin) to read.
    pub(crate) begun: Vec<String>,
    /// Revision of the group's key `active`, which exists only while the group has members; 0 if that key is absent.
    pub(crate) active_revision: u64,
    /// Highest revision of the group's keys, not counting the key `idle`. 0 if the group has no other key.
    pub(crate) last_revision: u64,
    /// Highest number of commits to any one partition.
    pub(crate) commits: u64,
    pub(crate) idle: Option<IdleMark>,
}

/// Content of a group's key `idle`, which records since when the group has been unused.
#[derive(Clone, Copy, Debug)]
pub(crate) struct IdleMark {
    /// Time since which the group is idle, or `None` if the mark cannot be decoded.
    pub(crate) since_ms: Option<u64>,
    pub(crate) revision: u64,
}

impl GroupScan {
    /// Scan of the groups whose names begin with `prefix`.
    pub(crate) fn new(kv: &Kv, prefix: &str, consistency: Consistency) -> Self {
        Self {
            kv: kv.clone(),
            consistency,
            page: VecDeque::new(),
            rest: Some(KeyRange::prefix(format!("{GROUPS}{prefix}"))),
            current: None,
        }
    }

    /// Skips all groups up to and including `group`, for example to continue an earlier scan.
    pub fn skip_past(&mut self, group: &str) {
        // `0` is the character after `/`, so `next` sorts directly after all keys of `group`.
        let next = format!("{GROUPS}{group}0");
        self.current
            .take_if(|current| format!("{GROUPS}{}/", current.name) < next);
        let skipped = self.page.partition_point(|(key, _)| *key < next);
        self.page.drain(..skipped);
        self.rest = self.rest.take().and_then(|rest| {
            let start = rest.start().max(&next);
            let end = rest.end().filter(|end| start < *end)?;
            Some(KeyRange::from_to(start, end))
        });
    }

    /// Next group, or `None` after the last. Cancel safe.
    ///
    /// # Errors
    /// [`GroupError::Read`]. The call can be repeated.
    pub async fn next(&mut self) -> Result<Option<GroupInfo>, GroupError> {
        while let Some((key, entry)) = self.next_key().await? {
            let Some((name, suffix)) = split_key(&key) else {
                continue;
            };
            let complete = self.current.take_if(|current| current.name != name);
            let current = self.current.get_or_insert_with(|| GroupInfo::named(name));
            if let Err(error) = current.add(&key, suffix, &entry) {
                current.unreadable.get_or_insert(error);
            }
            if complete.is_some() {
                return Ok(complete);
            }
        }
        Ok(self.current.take())
    }

    pub(crate) async fn next_key(&mut self) -> Result<Option<(String, KvEntry)>, GroupError> {
        if let Some(rest) = self.rest.as_ref().filter(|_| self.page.is_empty()) {
            // Yield explicitly, because a local read never yields. Otherwise a long scan could starve the task that
            // renews the coordinator's lease.
            tokio::task::yield_now().await;
            let page = self.kv.page(rest, None, PAGE_KEYS, self.consistency).await?;
            let last = page.entries.last().filter(|_| page.more);
            self.rest = last.map(|(key, _)| rest.after(key));
            self.page = page.entries.into();
        }
        Ok(self.page.pop_front())
    }
}

impl GroupInfo {
    pub(crate) fn named(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            ..Self::default()
        }
    }

    /// Whether the group has members, and none of them subscribes to `topic`. The topic's records then do not count as
    /// lag of the group.
    #[must_use]
    pub fn has_left(&self, topic: &str) -> bool {
        self.members > 0 && !self.topics.contains(topic)
    }

    pub(crate) fn topics_with_offsets(&self) -> BTreeSet<TopicId> {
        self.offsets
            .keys()
            .filter_map(|partition| partition.topic)
            .collect()
    }

    /// Adds one key of the group. `suffix` is the part of `key` after the group's prefix.
    fn add(&mut self, key: &str, suffix: &str, entry: &KvEntry) -> Result<(), GroupError> {
        if suffix == "idle" {
            self.idle = Some(IdleMark {
                since_ms: decode(key, &entry.value).ok(),
                revision: entry.mod_revision,
            });
            return Ok(());
        }
        self.last_revision = self.last_revision.max(entry.mod_revision);
        match suffix.split_once('/') {
            None if suffix == "active" => self.active_revision = entry.mod_revision,
            Some(("began", topic)) => self.begun.push(topic.to_owned()),
            Some(("members", _)) => {
                self.members += 1;
                let sources = Record::decode_sources(key, &entry.value)?;
                self.has_shards |= matches!(sources, Sources::Shards(_));
                self.topics.extend(sources.topics().map(str::to_owned));
            }
            Some(("offsets", partition)) => {
                let partition = partition_of(partition).ok_or_else(|| unreadable(key))?;
                let offset = decode_offset(key, &entry.value)?;
                self.has_shards |= partition.topic.is_none();
                self.offsets.insert(partition, offset.position);
                self.commits = self.commits.max(entry.version);
            }
            Some(_) | None => {}
        }
        Ok(())
    }
}
