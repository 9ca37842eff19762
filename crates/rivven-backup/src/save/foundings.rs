//! Decides by the identity of their founding which backups of a directory a run may delete.
//!
//! Each saved topic names the founding that it is from. A founding is *own* if it is that of the running cluster, or one from
//! which the cluster was recovered or restored. The backups of every other founding are set aside. If the cluster does not
//! answer, they are neither deleted nor set aside, and the next run asks again.
//!
//! A backup of a release up to 0.1.5 names no founding. It is own only on proof: the cluster remembers its run, or has the
//! last record of one of its partitions.

use std::sync::Arc;

use futures_util::future::join_all;
use rivven_cluster::{membership::InstanceId, transport::CallCtx};
use rivven_log::PartitionLog;

use super::source::PlannedTopic;
use crate::{
    AT_ONCE,
    backups::Backups,
    directory::{retention::FoundingIds, writer::DirectoryWriter},
    error::ArchiveError,
    manifest::{Founding, SavedTopic},
};

/// Founding of the running cluster.
pub(super) struct Lineage {
    pub(super) founding: Founding,
    /// Id of that founding, and of those from which it was recovered.
    pub(super) ids: FoundingIds,
}

impl Backups {
    pub(super) async fn lineage(&self) -> Result<Lineage, ArchiveError> {
        let asked = Box::pin(self.requester.foundings(CallCtx::timeout(self.timeout))).await;
        let foundings = asked.map_err(|error| ArchiveError::Founding(Box::new(error)))?;
        let ids = foundings.predecessors.iter().chain([&foundings.id]);
        Ok(Lineage {
            founding: Founding {
                id: foundings.id.to_string(),
                directory: foundings.directory.to_string(),
            },
            ids: ids.map(|id| Some(id.to_string())).collect(),
        })
    }

    /// Sets the backups of other foundings aside, and lets `directory` delete those of the cluster's ancestors. `known_s` is
    /// the time of the last backup in this place that the cluster remembers.
    pub(super) async fn sort_out_foundings(
        &self,
        directory: &Arc<DirectoryWriter>,
        lineage: &Lineage,
        known_s: Option<u64>,
        planned: &[&PlannedTopic],
    ) -> Result<(), ArchiveError> {
        let directory = Arc::clone(directory);
        let reader = Arc::clone(&directory);
        let unknown = self.blocking(move || reader.unknown_foundings()).await?;
        if unknown.is_empty() {
            return Ok(());
        }
        let mut own = lineage.ids.clone();
        let mut foreign = FoundingIds::new();
        for founding in unknown.values().flatten() {
            match descends_from(founding, planned).await {
                Some(true) => own.insert(Some(founding.id.clone())),
                Some(false) => foreign.insert(Some(founding.id.clone())),
                None => continue,
            };
        }
        if unknown.contains_key(&None) {
            let previous = directory.previous_topics();
            // An own run that names its founding has set aside all earlier backups that were not proven to be own.
            let was_judged = previous.iter().any(|topic| own.contains(&topic.founding_id()));
            let is_remembered = previous
                .iter()
                .any(|topic| Some(topic.taken_ms / 1_000) == known_s);
            if was_judged || is_remembered || shares_a_record(&previous, planned).await {
                own.insert(None);
            } else if !planned.is_empty() {
                foreign.insert(None);
            }
        }
        let sort_out = move || {
            directory.keep_foundings(&foreign)?;
            directory.adopt(own)
        };
        self.blocking(sort_out).await
    }
}

/// Whether the cluster was restored from `founding`. `None` if no leader of a partition answers.
async fn descends_from(founding: &Founding, planned: &[&PlannedTopic]) -> Option<bool> {
    let directories: [InstanceId; 1] = [founding.directory.parse().ok()?];
    let logs: Vec<&PartitionLog> = planned
        .iter()
        .flat_map(|topic| &topic.logs)
        .take(AT_ONCE)
        .collect();
    let mut questions = Vec::new();
    for log in logs {
        questions.push(log.knows_any(&directories));
    }
    join_all(questions).await.into_iter().flatten().max()
}

/// Whether the cluster has the last saved record of any partition of `previous`.
async fn shares_a_record(previous: &[SavedTopic], planned: &[&PlannedTopic]) -> bool {
    for topic in planned {
        let Some(saved) = previous.iter().find(|saved| saved.id == topic.saved.id) else {
            continue;
        };
        for (source, partition) in topic.sources().iter().zip(&saved.partitions) {
            if source.has_record(partition.end()).await {
                return true;
            }
        }
    }
    false
}
