//! Commits of offsets. A commit writes directly to the keys, so it needs no coordinator. Permissions and quotas apply
//! as for any other write.

use std::sync::Arc;

use rivven_cluster::{
    Consistency, Kv, KvTxn,
    keys::{KvCompare, KvOp},
};
use tokio::sync::Mutex;

use crate::{
    error::GroupError,
    planted::is_planted,
    record::{Record, encode_offset, member_key, offset_key},
    types::{MemberId, Offset, PartitionId},
};

/// Most operations of a transaction.
pub(crate) const MAX_TXN_OPS: usize = 128;

/// Most attempts of one commit. A commit is repeated when the member's record has changed.
const MAX_ROUNDS: usize = 32;

/// Commits offsets for one member. It caches the member's record, so that a commit needs only one write while the
/// record is unchanged.
#[derive(Debug)]
pub(crate) struct Committer {
    kv: Kv,
    key: String,
    /// Cached revision and record. The lock is held during a read, so that concurrent commits share that read.
    known: Mutex<Option<(u64, Arc<Record>)>>,
}

impl Committer {
    pub(crate) fn new(kv: &Kv, group: &str, member: &MemberId) -> Self {
        Self {
            kv: kv.clone(),
            key: member_key(group, &member.name),
            known: Mutex::new(None),
        }
    }

    /// Executes `puts` atomically, provided that `permit` accepts the record of the member at that moment.
    pub(crate) async fn commit(
        &self,
        puts: &[KvOp],
        permit: impl Fn(&Record) -> Result<(), GroupError>,
    ) -> Result<(), GroupError> {
        let mut outdated = None;
        for _ in 0..MAX_ROUNDS {
            let (revision, record, is_fresh) = self.record(outdated).await?;
            match permit(&record) {
                Ok(())
                    if self
                        .kv
                        .txn(commit_txn(&self.key, revision, puts))
                        .await?
                        .succeeded =>
                {
                    return Ok(());
                }
                Err(refusal) if is_fresh => return Err(refusal),
                Ok(()) | Err(_) => outdated = Some(revision),
            }
        }
        Err(GroupError::Limit {
            cause: format!("the member's partitions changed {MAX_ROUNDS} times during one commit; repeat it"),
        })
    }

    /// Returns the revision and the member's record, and whether they were just read. The cached record is used unless
    /// its revision is `outdated`.
    async fn record(&self, outdated: Option<u64>) -> Result<(u64, Arc<Record>, bool), GroupError> {
        let mut known = self.known.lock().await;
        if let Some((revision, record)) = known.as_ref().filter(|known| Some(known.0) != outdated) {
            return Ok((*revision, Arc::clone(record), false));
        }
        let entry = self.kv.get(&self.key, Consistency::Linearizable).await?;
        let entry = entry.ok_or(GroupError::UnknownMember)?;
        let record = Arc::new(Record::decode(&self.key, &entry.value)?);
        *known = Some((entry.mod_revision, Arc::clone(&record)));
        Ok((entry.mod_revision, record, true))
    }
}

/// Transaction that executes `puts` if the record at `member_key` is still at `revision`.
pub(crate) fn commit_txn(member_key: &str, revision: u64, puts: &[KvOp]) -> KvTxn {
    let mut txn = KvTxn::new();
    txn.then = puts.to_vec();
    match is_planted("group-unfenced-commit") {
        true => txn,
        false => txn.when(KvCompare::mod_revision(member_key, revision)),
    }
}

/// Operations that store `offsets`.
pub(crate) fn puts(group: &str, offsets: &[(PartitionId, Offset)]) -> Result<Vec<KvOp>, GroupError> {
    let put = |(partition, offset): &(PartitionId, Offset)| {
        offset.check()?;
        Ok(KvOp::put(offset_key(group, *partition), encode_offset(offset)))
    };
    offsets.iter().map(put).collect()
}
