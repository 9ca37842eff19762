//! Keys and values of groups. See `docs/formats/groups.md`. Pure.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use rivven_cluster::{
    KvTxn, LeaderEpoch, NodeId, TopicId,
    keys::{KvCompare, KvOp},
};
use rivven_types::internal::{appended, encoding};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{
    error::GroupError,
    planted::is_planted,
    types::{
        Assignment, Grants, MAX_NAME_BYTES, MAX_SHARE, Offset, PartitionId, Sources, TIMEOUTS,
        check_group_name, check_topics,
    },
};

/// Prefix of the keys of all groups.
pub(crate) const GROUPS: &str = "rivven/groups/";

/// Key of the [`Head`].
pub(crate) const HEAD: &str = "rivven/group-coordinator";

/// First byte of every value.
const VERSION: u8 = 1;

/// Quota bytes of a member, in addition to its subscription. This is about the largest size of its key and names.
const MEMBER_BYTES: u64 = 1_024;

/// Number of distinct epochs. An epoch fits the positive `i32` that other protocols use.
const EPOCHS: u64 = i32::MAX as u64;

/// Stored state of a member.
///
/// A *stamp* is the last key revision that the coordinator knew, plus one. A stamp never exceeds the revision of the
/// write that stores it. So stamps keep rising across coordinators, deleted groups and restores.
///
/// A fencing token is the stamp of a grant. An epoch is the short form of a stamp.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(Hash))]
pub(crate) struct Record {
    /// Process that has the name. `None` while its share waits for a successor.
    pub(crate) id: Option<String>,
    pub(crate) attempt: u64,
    pub(crate) sources: Sources,
    pub(crate) session: Duration,
    pub(crate) revoke_timeout: Duration,
    /// Stamp of the last change of `assigned`. It is 0 before the first change, and 0 is never stored.
    pub(crate) stamp: u64,
    /// Stamp before `stamp`, or 0. The member has seen at least this stamp.
    pub(crate) previous: u64,
    pub(crate) assigned: Grants,
    /// Partitions that the member owns until it confirms their revocation. Disjoint from `assigned`.
    pub(crate) revoking: Grants,
    /// Stamp at which `revoking` was revoked.
    pub(crate) revoked_at: u64,
    /// Names of the topics in `assigned`.
    pub(crate) topics: BTreeMap<TopicId, String>,
    /// Client against whose quota the member counts, or `None` for a worker in a node.
    #[serde(deserialize_with = "appended")]
    pub(crate) client: Option<String>,
    /// See [`MemberInfo::host`](crate::MemberInfo::host).
    #[serde(deserialize_with = "appended", skip_serializing_if = "Option::is_none")]
    pub(crate) host: Option<String>,
}

impl Record {
    /// Decodes a record, and checks its limits. The check is needed because clients may write these keys, and a record
    /// that grows beyond the largest value would block the writes of all groups.
    pub(crate) fn decode(key: &str, value: &[u8]) -> Result<Self, GroupError> {
        let record: Self = decode(key, value)?;
        let names = [&record.id, &record.client, &record.host];
        let is_valid = TIMEOUTS.contains(&record.session)
            && TIMEOUTS.contains(&record.revoke_timeout)
            && names
                .into_iter()
                .flatten()
                .all(|name| name.len() <= MAX_NAME_BYTES)
            && record.assigned.len() + record.revoking.len() <= MAX_SHARE
            && record.sources.check().is_ok()
            && check_topics(record.topics.values().map(String::as_str)).is_ok();
        is_valid.then_some(record).ok_or_else(|| unreadable(key))
    }

    /// Decodes only the subscription, which precedes the partitions.
    pub(crate) fn decode_sources(key: &str, value: &[u8]) -> Result<Sources, GroupError> {
        let (_id, _attempt, sources): (Option<String>, u64, Sources) = decode(key, value)?;
        sources.check().map_err(|_| unreadable(key))?;
        Ok(sources)
    }

    pub(crate) fn assignment(&self) -> Assignment {
        Assignment {
            epoch: epoch(self.stamp),
            session: self.session,
            partitions: self.assigned.clone(),
            topics: self.topics.clone(),
        }
    }

    pub(crate) fn is_of(&self, id: &str) -> bool {
        self.id.as_deref() == Some(id)
    }

    /// Token of the member's grant of `partition`, revoked or not.
    pub(crate) fn token(&self, partition: &PartitionId) -> Option<u64> {
        let token = self.assigned.get(partition);
        token.or_else(|| self.revoking.get(partition)).copied()
    }

    /// Expands the epoch `presented` to a stamp: the latest stamp with that epoch that is not above this member's
    /// stamp.
    pub(crate) fn stamp_of(&self, presented: u32) -> Option<u64> {
        let presented = Some(u64::from(presented)).filter(|epoch| (1..=EPOCHS).contains(epoch))?;
        let behind = (u64::from(epoch(self.stamp)) + EPOCHS - presented) % EPOCHS;
        self.stamp.checked_sub(behind).filter(|stamp| *stamp > 0)
    }

    /// Whether process `id`, which has seen `stamp`, may commit an offset of `partition`.
    ///
    /// The presented stamp must lie between the stamp of the grant and the member's current stamp (KIP-1251). So a
    /// change of other partitions never causes a commit to be refused.
    pub(crate) fn may_commit(&self, id: &str, stamp: u64, partition: &PartitionId) -> bool {
        let is_granted = |token| (token..=self.stamp).contains(&stamp) || is_planted("group-old-token");
        self.is_of(id) && self.token(partition).is_some_and(is_granted)
    }
}

/// Short form of `stamp`, from 1 to `i32::MAX`.
pub(crate) fn epoch(stamp: u64) -> u32 {
    u32::try_from(stamp.saturating_sub(1) % EPOCHS + 1).unwrap_or(1)
}

/// Identifies the current coordinator and its last write.
///
/// Every write of a coordinator replaces the head, on the condition that the head is unchanged since the coordinator's
/// previous write. This fences earlier coordinators, and delayed duplicates of the current coordinator's writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Head {
    pub(crate) node: NodeId,
    /// Fencing token of the singleton.
    pub(crate) token: u64,
    /// Revision of the previous head.
    pub(crate) after: u64,
}

impl Head {
    /// Transaction that writes this head together with `changes`. If the stored head has changed, it reads that head.
    pub(crate) fn txn(&self, changes: Vec<KvOp>) -> KvTxn {
        let mut txn = KvTxn::new().otherwise(KvOp::get(HEAD));
        if !is_planted("group-unfenced-write") {
            txn = txn.when(KvCompare::mod_revision(HEAD, self.after));
        }
        txn.then = changes;
        txn.then(KvOp::put(HEAD, encode(self)))
    }
}

pub(crate) fn encode(value: &impl Serialize) -> Bytes {
    // Encoding fails only for maps of unknown length, and no stored value contains such a map.
    encoding::append(value, vec![VERSION]).unwrap_or_default().into()
}

pub(crate) fn decode<T: DeserializeOwned>(key: &str, value: &[u8]) -> Result<T, GroupError> {
    match value {
        [VERSION, body @ ..] => encoding::from_bytes(body).map_err(|_| unreadable(key)),
        _ => Err(unreadable(key)),
    }
}

/// Stored form of an [`Offset`].
#[derive(Serialize, Deserialize)]
struct StoredOffset {
    offset: Offset,
    #[serde(deserialize_with = "appended", skip_serializing_if = "Option::is_none")]
    epoch: Option<LeaderEpoch>,
}

pub(crate) fn encode_offset(offset: &Offset) -> Bytes {
    let epoch = offset.epoch;
    let offset = offset.clone();
    encode(&StoredOffset { offset, epoch })
}

pub(crate) fn decode_offset(key: &str, value: &[u8]) -> Result<Offset, GroupError> {
    let StoredOffset { offset, epoch } = decode(key, value)?;
    Ok(Offset { epoch, ..offset })
}

/// Bytes for which a member with `sources` counts against the quota of its client.
pub(crate) fn quota_bytes(sources: &Sources) -> u64 {
    MEMBER_BYTES + encode(sources).len() as u64
}

pub(crate) fn unreadable(key: &str) -> GroupError {
    GroupError::Unreadable { key: key.to_owned() }
}

/// Prefix of all keys of `group`. Permission for this prefix is permission to use the group.
pub(crate) fn group_prefix(group: &str) -> String {
    format!("{GROUPS}{group}/")
}

/// Key that exists while `group` has members.
pub(crate) fn active_key(group: &str) -> String {
    format!("{GROUPS}{group}/active")
}

/// Key that stores when the coordinator first found `group` without members. It is written only while
/// `group-retention-time` is set.
pub(crate) fn idle_key(group: &str) -> String {
    format!("{GROUPS}{group}/idle")
}

/// Key of a member's [`Record`]. An empty `name` gives the prefix of all member keys of the group.
pub(crate) fn member_key(group: &str, name: &str) -> String {
    format!("{GROUPS}{group}/members/{name}")
}

/// Key of the last partition that `topic` had when `group` began to read it.
pub(crate) fn began_key(group: &str, topic: &str) -> String {
    format!("{GROUPS}{group}/began/{topic}")
}

pub(crate) fn offsets_prefix(group: &str) -> String {
    format!("{GROUPS}{group}/offsets/")
}

pub(crate) fn topic_offsets_prefix(group: &str, TopicId(topic): TopicId) -> String {
    format!("{}{topic}/", offsets_prefix(group))
}

pub(crate) fn offset_key(group: &str, PartitionId { topic, number }: PartitionId) -> String {
    match topic {
        Some(topic) => format!("{}{number}", topic_offsets_prefix(group, topic)),
        None => format!("{}shards/{number}", offsets_prefix(group)),
    }
}

/// Partition of an offset, from its key without [`offsets_prefix`].
pub(crate) fn partition_of(suffix: &str) -> Option<PartitionId> {
    let (topic, number) = suffix.split_once('/')?;
    let number = number.parse().ok()?;
    Some(match topic {
        "shards" => PartitionId::shard(number),
        topic => PartitionId::of(TopicId(topic.parse().ok()?), number),
    })
}

/// Group of `key`, and the rest of the key after [`group_prefix`]. `None` for a stray key.
pub(crate) fn split_key(key: &str) -> Option<(&str, &str)> {
    let parts = key.strip_prefix(GROUPS)?.split_once('/');
    parts.filter(|(group, _)| check_group_name(group).is_ok())
}
