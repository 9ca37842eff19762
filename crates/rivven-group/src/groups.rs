//! [`Groups`] and [`Group`]: handles, and the operations that only use keys.
#![allow(
    clippy::missing_errors_doc,
    reason = "`Group` describes the errors of all methods"
)]

mod evict;
pub(crate) mod scan;

use std::{collections::BTreeMap, sync::Arc};

use rivven_cluster::{
    Client, Cluster, Consistency, Kv, KvTxn, TopicId, WriteError,
    identity::Rights,
    keys::{KeyRange, KvCompare, KvOp, KvOpResult},
};

use self::scan::{GroupInfo, GroupScan};
use crate::{
    error::GroupError,
    link::Link,
    offsets::{MAX_TXN_OPS, puts},
    record::{self, Record, decode_offset},
    types::{Assignment, Offset, PartitionId, check_group_name},
};

/// Groups of a cluster: `Groups::from(&client)` or `Groups::from(&cluster)`.
///
/// Create one handle for each client or node, and clone it. Clones share the coordinator's last known location, and a
/// common limit on calls.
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
    /// Makes the handle of a node act for a caller: its keys and members count against that caller's quota.
    #[must_use]
    #[doc(hidden)]
    pub fn on_behalf_of(&self, rights: Rights) -> Self {
        Self(Arc::new(self.0.on_behalf_of(rights)))
    }

    /// Handle to the group `name`, of 1 to 200 ASCII letters, digits and characters of `._-`. A group exists while it
    /// has members or offsets, or has [begun](Group::begin) a topic.
    pub fn group(&self, name: impl Into<String>) -> Result<Group, GroupError> {
        let name = name.into();
        let link = Arc::clone(&self.0);
        check_group_name(&name)?;
        Ok(Group { name, link })
    }

    /// Names of all groups, sorted. Requires the permission to read `rivven/groups/`.
    pub async fn list(&self) -> Result<Vec<String>, GroupError> {
        let mut names = Vec::new();
        let mut scan = self.scan("");
        while let Some((key, _)) = scan.next_key().await? {
            if let Some((name, _)) = record::split_key(&key) {
                scan.skip_past(name);
                names.push(name.to_owned());
            }
        }
        names.sort();
        Ok(names)
    }

    /// Subscriptions and offsets of the groups whose names begin with `prefix`. Requires the permission to read
    /// `rivven/groups/PREFIX`.
    #[must_use]
    #[doc(hidden)]
    pub fn scan(&self, prefix: &str) -> GroupScan {
        let mut scan = GroupScan::new(&self.0.kv, prefix, Consistency::Linearizable);
        // A prefix with a slash matches no group name, but would match the keys inside a group. Skip those keys.
        if let Some((group, _)) = prefix.split_once('/') {
            scan.skip_past(group);
        }
        scan
    }
}

/// One group. From [`Groups::group`]; cheap to clone.
///
/// A client needs permissions for the keys under `rivven/groups/NAME/`. Reading members and offsets requires read
/// permission. All other methods require write permission.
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
    /// Stable name of the member, or its id if it has no stable name.
    pub name: String,
    /// Id of the member's process. `None` if the process has stopped, and its share waits for a successor.
    pub id: Option<String>,
    /// Topics that the member subscribes to.
    pub topics: Vec<String>,
    /// Partitions that the member may work on.
    pub assignment: Assignment,
    /// Revoked partitions that the member has not given up yet.
    pub revoking: Vec<PartitionId>,
    /// Holder of the member's certificate, such as `client/billing`. `None` for a worker in a node.
    pub client: Option<String>,
    /// Address and port from which the member has joined, or `node N` for a worker in a node. `None` if the
    /// member's key does not say.
    pub host: Option<String>,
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

    /// Records that the group begins to read `topic`, unless it has begun earlier.
    ///
    /// `last` is the topic's current last partition, or `None` if the topic does not exist. Returns the last partition
    /// that the topic had when the group began.
    ///
    /// A reader that starts at the end or at a time needs the result for partitions without an offset. A partition with
    /// a higher number or another topic id is younger than the group, and should be read from its beginning.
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
            let prefix = record::topic_offsets_prefix(&self.name, id);
            has_offsets = !kv.list(&prefix, 1, Consistency::Linearizable).await?.is_empty();
        }
        let last = last.filter(|_| !has_offsets);
        // If several members begin at once, the first write wins.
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
            // A client at its quota of keys cannot create this key, but can still update its offsets. The offsets give
            // the same result next time.
            Err(WriteError::Refused(_)) if has_offsets => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Subscriptions and offsets; `None` if the group does not exist.
    pub async fn info(&self) -> Result<Option<GroupInfo>, GroupError> {
        let prefix = format!("{}/", self.name);
        GroupScan::new(&self.link.kv, &prefix, Consistency::Linearizable)
            .next()
            .await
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
                client: record.client,
                host: record.host,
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

    /// All committed offsets, as of one moment. The offsets of a deleted topic are removed within three minutes.
    pub async fn offsets(&self) -> Result<BTreeMap<PartitionId, Offset>, GroupError> {
        self.each_offset().await?.into_iter().collect()
    }

    /// Like [`Self::offsets`], with a result for each key. So a key that is no offset fails alone.
    #[doc(hidden)]
    pub async fn each_offset(&self) -> Result<Vec<Result<(PartitionId, Offset), GroupError>>, GroupError> {
        let prefix = record::offsets_prefix(&self.name);
        let entries = self
            .link
            .kv
            .list(&prefix, usize::MAX, Consistency::Linearizable)
            .await?;
        let offsets = entries.iter().map(|(key, entry)| {
            let partition = key.strip_prefix(&prefix).and_then(record::partition_of);
            let offset = decode_offset(key, &entry.value)?;
            // No commit has written an offset that fails its check, and no reset could.
            let partition = partition.filter(|_| offset.check().is_ok());
            Ok((partition.ok_or_else(|| record::unreadable(key))?, offset))
        });
        Ok(offsets.collect())
    }

    /// Sets offsets of a group without members, or fails with [`GroupError::NotEmpty`]. Each chunk of 128 offsets is
    /// set atomically.
    pub async fn reset(&self, offsets: &[(PartitionId, Offset)]) -> Result<(), GroupError> {
        let mut puts = puts(&self.name, offsets)?;
        if puts.is_empty() {
            return Ok(());
        }
        // Delete the idle mark. An expiry that is in progress then fails, so it cannot delete the new offsets.
        let unmark = KvOp::delete(record::idle_key(&self.name));
        match puts.len() < MAX_TXN_OPS {
            true => puts.push(unmark),
            false => self.while_empty(vec![unmark]).await?,
        }
        for puts in puts.chunks(MAX_TXN_OPS) {
            self.while_empty(puts.to_vec()).await?;
        }
        Ok(())
    }

    /// Deletes a group without members and all its offsets, or fails with [`GroupError::NotEmpty`].
    ///
    /// Each chunk of 10,000 offsets is deleted atomically. If the call fails between two chunks, the group still exists
    /// with the remaining offsets.
    pub async fn delete(&self) -> Result<(), GroupError> {
        let range = KeyRange::prefix(record::group_prefix(&self.name));
        self.while_empty(vec![KvOp::DeleteRange { range }]).await
    }

    /// Deletes the offsets in the topic with this name and id, as if the group had never read it. The group may have
    /// members that read other topics.
    ///
    /// Fails with [`GroupError::NotEmpty`] if a member subscribes to the topic, or the members change meanwhile.
    pub async fn delete_offsets(&self, topic: &str, id: TopicId) -> Result<(), GroupError> {
        let range = KeyRange::prefix(record::topic_offsets_prefix(&self.name, id));
        let began = record::began_key(&self.name, topic);
        self.while_unread(
            Some(topic),
            id,
            vec![KvOp::DeleteRange { range }, KvOp::delete(began)],
        )
        .await
    }

    /// Sets offsets in the topic with this name and id, by partition. The group may have members that read other topics.
    ///
    /// Fails like [`Self::delete_offsets`]. Each chunk of 127 offsets is set atomically.
    pub async fn reset_topic(
        &self,
        topic: &str,
        id: TopicId,
        offsets: &BTreeMap<u32, Offset>,
    ) -> Result<(), GroupError> {
        self.set_offsets(Some(topic), id, offsets).await
    }

    /// Like [`Self::reset_topic`], for a topic that is being restored. Members may subscribe to it, because the coordinator
    /// takes its partitions from them meanwhile.
    ///
    /// Fails with [`GroupError::NotEmpty`] while a member still owns one of its partitions.
    #[doc(hidden)]
    pub async fn restore_topic(
        &self,
        id: TopicId,
        offsets: &BTreeMap<u32, Offset>,
    ) -> Result<(), GroupError> {
        self.set_offsets(None, id, offsets).await
    }

    async fn set_offsets(
        &self,
        topic: Option<&str>,
        id: TopicId,
        offsets: &BTreeMap<u32, Offset>,
    ) -> Result<(), GroupError> {
        let offsets: Vec<_> = offsets
            .iter()
            .map(|(number, offset)| (PartitionId::of(id, *number), offset.clone()))
            .collect();
        for puts in puts(&self.name, &offsets)?.chunks(MAX_TXN_OPS - 1) {
            // As in `reset`, an expiry that is under way must fail.
            let unmark = KvOp::delete(record::idle_key(&self.name));
            self.while_unread(topic, id, [puts, &[unmark]].concat()).await?;
        }
        Ok(())
    }

    /// Executes `ops` unless a member owns a partition of the topic `id`, or subscribes to the name `topic`.
    async fn while_unread(&self, topic: Option<&str>, id: TopicId, ops: Vec<KvOp>) -> Result<(), GroupError> {
        let kv = &self.link.kv;
        // Every write of a member replaces the key `active`, so its revision shows whether the members have changed.
        let active_key = record::active_key(&self.name);
        let active = kv.get(&active_key, Consistency::Linearizable).await?;
        let reads_topic = |member: &MemberInfo| {
            let mut owned = member.assignment.partitions.keys().chain(&member.revoking);
            member.topics.iter().any(|name| Some(name.as_str()) == topic)
                || owned.any(|partition| partition.topic == Some(id))
        };
        if active.is_some() && self.describe().await?.iter().any(reads_topic) {
            return Err(GroupError::NotEmpty);
        }
        let revision = active.map_or(0, |entry| entry.mod_revision);
        let mut txn = KvTxn::new().when(KvCompare::mod_revision(active_key, revision));
        txn.then = ops;
        complete(kv, txn).await
    }

    async fn while_empty(&self, ops: Vec<KvOp>) -> Result<(), GroupError> {
        let mut txn = KvTxn::new().when(KvCompare::absent(record::active_key(&self.name)));
        txn.then = ops;
        complete(&self.link.kv, txn).await
    }
}

/// Commits `txn`, and repeats it until the ranges that it deletes are empty. The conditions of `txn` concern the
/// group's members, so a failed condition is reported as [`GroupError::NotEmpty`].
pub(crate) async fn complete(kv: &Kv, txn: KvTxn) -> Result<(), GroupError> {
    loop {
        let committed = kv.txn(txn.clone()).await?;
        if !committed.succeeded {
            return Err(GroupError::NotEmpty);
        }
        let has_more = |result: &KvOpResult| matches!(result, KvOpResult::Deleted { more: true, .. });
        if !committed.results.iter().any(has_more) {
            return Ok(());
        }
    }
}
