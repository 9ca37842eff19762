//! [`Groups`] and [`Group`]: handles, and the operations that only use keys.
#![allow(
    clippy::missing_errors_doc,
    reason = "`Group` describes the errors of all methods"
)]

use std::{collections::BTreeMap, sync::Arc};

use rivven_cluster::{
    Client, Cluster, Consistency, KeyRange, Kv, KvCompare, KvOp, KvOpResult, KvTxn, WriteError,
};

use crate::{
    error::GroupError,
    link::Link,
    offsets::{MAX_TXN_OPS, puts},
    record::{self, GROUPS, Record, decode_offset},
    types::{Assignment, Offset, PartitionId, check_group_name},
};

/// Groups of a cluster: `Groups::from(&client)` or `Groups::from(&cluster)`.
///
/// Make one for each client or node, and clone it: clones share what they know of the coordinator, and limit their
/// calls together.
#[derive(Clone, Debug)]
pub struct Groups(Arc<Link>);

impl From<&Client> for Groups {
    fn from(client: &Client) -> Self {
        Self(Arc::new(Link::new(client.into())))
    }
}

impl From<&Cluster> for Groups {
    fn from(cluster: &Cluster) -> Self {
        Self(Arc::new(Link::new(cluster.into())))
    }
}

impl Groups {
    /// Handle to the group `name`, of 1 to 200 ASCII letters, digits and characters of `._-`. A group exists while it
    /// has members or offsets, or has [begun](Group::begin) a topic.
    pub fn group(&self, name: impl Into<String>) -> Result<Group, GroupError> {
        let name = name.into();
        let link = Arc::clone(&self.0);
        check_group_name(&name)?;
        Ok(Group { name, link })
    }

    /// Names of all groups, sorted. Takes one read for each, and the permission to read `rivven/groups/`.
    pub async fn list(&self) -> Result<Vec<String>, GroupError> {
        group_names(&self.0.kv, Consistency::Linearizable).await
    }
}

/// Names of all groups, sorted. Reads only the first key of each.
pub(crate) async fn group_names(kv: &Kv, consistency: Consistency) -> Result<Vec<String>, GroupError> {
    let mut names = Vec::new();
    let mut range = KeyRange::prefix(GROUPS);
    while let Some((key, _)) = kv.range(&range, None, 1, consistency).await?.entries.pop() {
        let (name, rest) = record::group_and_rest(&key);
        names.extend(
            name.filter(|name| check_group_name(name).is_ok())
                .map(str::to_owned),
        );
        range = rest;
        tokio::task::coop::consume_budget().await;
    }
    names.sort();
    Ok(names)
}

/// One group. From [`Groups::group`]; cheap to clone.
///
/// A client needs the permission for the keys `rivven/groups/NAME/`: to read them for members and offsets, and to write
/// them for everything else.
///
/// # Errors
/// All methods fail with [`GroupError`], and can be repeated.
#[derive(Clone, Debug)]
pub struct Group {
    pub(crate) name: String,
    pub(crate) link: Arc<Link>,
}

/// Member of a group, from [`Group::describe`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemberInfo {
    /// Stable name, or else the id.
    pub name: String,
    /// Id of the process. `None` if it has stopped, and its share waits for a successor.
    pub id: Option<String>,
    /// Topics that it subscribes to.
    pub topics: Vec<String>,
    /// Partitions that it may work on.
    pub assignment: Assignment,
    /// Partitions that it has yet to give up.
    pub revoking: Vec<PartitionId>,
}

impl Group {
    /// Name of the group.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Whether the group has members or offsets, or has [begun](Self::begin) a topic.
    pub async fn exists(&self) -> Result<bool, GroupError> {
        let prefix = record::group_prefix(&self.name);
        let first = self.link.kv.list(&prefix, 1, Consistency::Linearizable).await?;
        Ok(!first.is_empty())
    }

    /// Stores that the group begins to read `topic`, unless it has begun earlier. `last` is the last partition that the
    /// topic has now, or `None` if it does not exist. Returns the one that it had when the group began.
    ///
    /// A reader that starts at the end or at a time needs this for a partition without an offset. If the partition is
    /// beyond the result or has another topic id, it is younger than the group: read it from its beginning.
    ///
    /// The result is `None` for a group that had offsets in the topic before the first call.
    pub async fn begin(
        &self,
        topic: &str,
        last: Option<PartitionId>,
    ) -> Result<Option<PartitionId>, GroupError> {
        let kv = &self.link.kv;
        let key = record::began_key(&self.name, topic);
        if let Some(entry) = kv.get(&key, Consistency::Linearizable).await? {
            return record::decode(&key, &entry.value);
        }
        let mut has_offsets = false;
        if let Some(id) = last.and_then(|last| last.topic) {
            let prefix = format!("{}{}/", record::offsets_prefix(&self.name), id.0);
            has_offsets = !kv.list(&prefix, 1, Consistency::Linearizable).await?.is_empty();
        }
        let last = last.filter(|_| !has_offsets);
        // Of several members that begin at once, the first decides.
        let txn = KvTxn::new()
            .when(KvCompare::absent(key.clone()))
            .then(KvOp::put(key.clone(), record::encode(&last)));
        match kv.txn(txn).await {
            Ok(committed) if committed.succeeded => Ok(last),
            Ok(_) => match kv.get(&key, Consistency::Linearizable).await? {
                Some(entry) => record::decode(&key, &entry.value),
                // The group was deleted meanwhile.
                None => Ok(last),
            },
            // A client at its quota of keys can still replace its offsets, which give the same result next time.
            Err(WriteError::Refused(_)) if has_offsets => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Members at one moment, sorted by name.
    pub async fn describe(&self) -> Result<Vec<MemberInfo>, GroupError> {
        let prefix = record::member_key(&self.name, "");
        let entries = self
            .link
            .kv
            .list(&prefix, usize::MAX, Consistency::Linearizable)
            .await?;
        let members = entries.iter().map(|(key, entry)| {
            let record = Record::decode(key, &entry.value)?;
            Ok(MemberInfo {
                name: key.strip_prefix(&prefix).unwrap_or_default().to_owned(),
                topics: record.sources.topics().map(str::to_owned).collect(),
                assignment: record.assignment(),
                revoking: record.revoking.into_keys().collect(),
                id: record.id,
            })
        });
        members.collect()
    }

    /// Last committed offset of `partition`.
    pub async fn offset(&self, partition: PartitionId) -> Result<Option<Offset>, GroupError> {
        let key = record::offset_key(&self.name, partition);
        let entry = self.link.kv.get(&key, Consistency::Linearizable).await?;
        entry.map(|entry| decode_offset(&key, &entry.value)).transpose()
    }

    /// All committed offsets at one moment, including those of deleted topics.
    pub async fn offsets(&self) -> Result<BTreeMap<PartitionId, Offset>, GroupError> {
        let prefix = record::offsets_prefix(&self.name);
        let entries = self
            .link
            .kv
            .list(&prefix, usize::MAX, Consistency::Linearizable)
            .await?;
        let offsets = entries.iter().map(|(key, entry)| {
            let partition = key.strip_prefix(&prefix).and_then(record::partition_of);
            Ok((
                partition.ok_or_else(|| record::unreadable(key))?,
                decode_offset(key, &entry.value)?,
            ))
        });
        offsets.collect()
    }

    /// Sets offsets of a group without members, or fails with [`GroupError::NotEmpty`]. Each 128 are set atomically.
    pub async fn reset(&self, offsets: &[(PartitionId, Offset)]) -> Result<(), GroupError> {
        for puts in puts(&self.name, offsets)?.chunks(MAX_TXN_OPS) {
            self.while_empty(puts.to_vec()).await?;
        }
        Ok(())
    }

    /// Deletes a group without members and all its offsets, or fails with [`GroupError::NotEmpty`].
    ///
    /// Each 10,000 offsets are deleted atomically. If it fails in between, the group still exists with the rest.
    pub async fn delete(&self) -> Result<(), GroupError> {
        let range = KeyRange::prefix(record::group_prefix(&self.name));
        loop {
            let range = range.clone();
            let results = self.while_empty(vec![KvOp::DeleteRange { range }]).await?;
            if !matches!(results.first(), Some(KvOpResult::Deleted { more: true, .. })) {
                return Ok(());
            }
        }
    }

    async fn while_empty(&self, ops: Vec<KvOp>) -> Result<Vec<KvOpResult>, GroupError> {
        let mut txn = KvTxn::new().when(KvCompare::absent(record::active_key(&self.name)));
        txn.then = ops;
        let committed = self.link.kv.txn(txn).await?;
        committed
            .succeeded
            .then_some(committed.results)
            .ok_or(GroupError::NotEmpty)
    }
}
