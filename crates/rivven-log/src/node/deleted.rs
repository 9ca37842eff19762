//! Tracks the records that an operator has deleted.
//!
//! For each partition, a key in the cluster's key-value store holds the position below which records are deleted. Every
//! later leader reads the key, and every replica frees the space of those records.

use std::time::Duration;

use rivven_cluster::{
    Consistency, KvEntry, KvTxn, LeaderEpoch, Position, TopicId, WriteError,
    keys::{KvCompare, KvOp},
};
use rivven_types::internal::lock;

use super::state::{Node, Replica};
use crate::store::Key;

/// Prefix of the keys that hold the deletion positions. A full key continues with the topic name, the topic id and the
/// partition number.
const PREFIX: &str = rivven_cluster::transport::identity::DELETED_RECORDS;

/// Timeout of a read of the deletion keys. The read is local to this node.
const READ_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum number of obsolete keys that one run of the periodic maintenance removes.
///
/// When an operator deletes records, a key stores the position below which they are deleted. That key becomes obsolete
/// when its topic is deleted, but is not removed together with the topic.
const MAX_REMOVED: usize = 128;

fn key_of(topic: &str, (id, partition): Key) -> String {
    format!("{PREFIX}{topic}/{}/{partition}", id.0)
}

/// Parses a key that ends in `NAME/ID/PARTITION`. Returns the topic name, and the topic id with the partition number.
fn parse_key(key: &str) -> Option<(&str, Key)> {
    let (rest, partition) = key.strip_prefix(PREFIX)?.rsplit_once('/')?;
    let (topic, id) = rest.rsplit_once('/')?;
    Some((topic, (TopicId(id.parse().ok()?), partition.parse().ok()?)))
}

/// Parses the value of a deletion key, which has the form `OFFSET@EPOCH`.
fn parse_value(entry: &KvEntry) -> Option<Position> {
    let (offset, epoch) = std::str::from_utf8(&entry.value).ok()?.split_once('@')?;
    Some(Position::new(
        LeaderEpoch(epoch.parse().ok()?),
        offset.parse().ok()?,
    ))
}

impl Replica {
    fn note_deleted(&self, position: Option<Position>) {
        let mut state = lock(&self.state);
        state.deleted = state.deleted.max(position);
    }
}

impl Node {
    /// Marks the records below `position` as deleted. Never lowers a position that is already stored. Returns `false`
    /// if a concurrent call has changed the key.
    pub(super) async fn delete_before(
        &self,
        topic: &str,
        replica: &Replica,
        position: Position,
    ) -> Result<bool, WriteError> {
        let key = key_of(topic, replica.key);
        let entry = self.kv.get(&key, Consistency::Stale).await.ok().flatten();
        let position = entry
            .as_ref()
            .and_then(parse_value)
            .map_or(position, |known| known.max(position));
        let txn = KvTxn::new()
            .when(KvCompare::mod_revision(
                &key,
                entry.map_or(0, |entry| entry.mod_revision),
            ))
            .then(KvOp::put(
                &key,
                format!("{}@{}", position.offset, position.epoch.0),
            ));
        let is_stored = self.kv.txn(txn).await?.succeeded;
        replica.note_deleted(is_stored.then_some(position));
        Ok(is_stored)
    }

    /// Reads the position below which the records of this replica are deleted. Called before the replica starts to
    /// lead.
    pub(super) async fn read_deleted(&self, topic: &str, replica: &Replica) {
        let kv = self.kv.clone().with_timeout(READ_TIMEOUT);
        let entry = kv.get(&key_of(topic, replica.key), Consistency::Stale).await;
        replica.note_deleted(entry.ok().flatten().as_ref().and_then(parse_value));
    }

    /// Reads, for every replica, the position below which its records are deleted. Also removes the stored positions of
    /// topics that no longer exist.
    pub(super) async fn review_deleted(&self) {
        let kv = self.kv.clone().with_timeout(READ_TIMEOUT);
        let most = self.partitions.assignments().partition_count() + MAX_REMOVED;
        let entries = kv.list(PREFIX, most, Consistency::Stale).await;
        // Read the map after the keys. A topic that has a key but is missing from the map is then certainly deleted.
        let map = self.partitions.assignments();
        let mut obsolete = KvTxn::new();
        for (key, entry) in entries.unwrap_or_default() {
            let Some((name, replica)) = parse_key(&key) else {
                continue;
            };
            let (topic_id, _) = replica;
            match map.topic_of(topic_id) {
                // The key contains both a topic name and a topic id, but write permissions are checked only against the
                // name. So use the key only if the name and the id belong to the same topic.
                Some(topic) if topic.name.as_str() == name => {
                    self.replicas
                        .get(replica)
                        .inspect(|replica| replica.note_deleted(parse_value(&entry)));
                }
                None if self.replicas.get(replica).is_none() && obsolete.then.len() < MAX_REMOVED => {
                    obsolete.then.push(KvOp::delete(key));
                }
                Some(_) | None => {}
            }
        }
        drop(map);
        if !obsolete.then.is_empty() {
            // Ignore a failure, because the next periodic upkeep tries again.
            let _ = kv.txn(obsolete).await;
        }
    }
}
