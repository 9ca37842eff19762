//! Recovery of a group that has lost its quorum permanently, from the data of one surviving node.

use openraft::{EntryPayload, entry::RaftEntry, storage::RaftLogStorage};
use rivven_raft_client::{Refounding, RefoundingCause};
use rivven_raft_store::{
    LogCondition, LogOptions, LogReport, NodeDir, RedbLogStore, SnapshotError, SnapshotStore, WriterMode,
    salvage,
};
use rivven_types::{ClusterId, InstanceId, NodeId};

use super::{
    LogPosition, MemberEntry, OfflineError, SoleMember, append_refounding, log::read_log, report::members,
    voters,
};
use crate::types::{self, LogEntry, LogId, StoredMembership, TypeConfig, codec::LogCodec, term_of};

/// Data of a surviving node, and the effect that a recovery would have.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RecoveryPlan {
    /// Id of the cluster.
    pub cluster: ClusterId,
    /// Id of the surviving node.
    pub node: NodeId,
    /// Its data directory.
    pub instance: InstanceId,
    /// Last entry of the node. If several nodes have survived, recover the one whose last entry has the highest
    /// term, and among equal terms the highest index: it has lost the least.
    pub last: LogPosition,
    /// Last entry that the node knows to be committed. Later entries are kept too, because they may be committed.
    pub committed: Option<LogPosition>,
    /// Highest term that the node has voted in or heard of.
    pub term: u64,
    /// Members of the group according to the node's log.
    pub members: Vec<MemberEntry>,
    /// True if the log is or was damaged, so that it may lack entries that this node has acknowledged itself.
    pub is_incomplete: bool,
}

impl RecoveryPlan {
    /// Voters of the group according to the node's log.
    pub fn voters(&self) -> impl Iterator<Item = NodeId> {
        self.members
            .iter()
            .filter(|member| member.votes)
            .map(|member| member.node)
    }

    /// All other members. Their data directories are excluded from the group.
    pub fn lost(&self) -> impl Iterator<Item = &MemberEntry> {
        self.members.iter().filter(|member| member.node != self.node)
    }

    /// Number of kept entries that are not known to be committed.
    #[must_use]
    pub fn uncertain(&self) -> u64 {
        let committed = self.committed.map_or(0, |place| place.index);
        self.last.index.saturating_sub(committed)
    }
}

/// Data that the plan is based on.
struct Survey {
    log: LogReport<TypeConfig>,
    condition: LogCondition,
    /// Newest membership in the log, or in the snapshot if the log has none.
    membership: StoredMembership,
    /// Last entry in the newest snapshot.
    snapshot: Option<LogId>,
}

/// Plans the recovery of the node in `dir`. Changes nothing. Blocks.
///
/// # Errors
/// The recovery is not possible; see [`OfflineError`].
pub fn plan_recovery(dir: &NodeDir) -> Result<RecoveryPlan, OfflineError> {
    decide(dir, &survey(dir)?)
}

/// Makes the node in `dir` the only member of its group, with its log as the valid history. Only for a majority of
/// the voters that is lost **permanently**: entries that were committed without this node are lost. Also for the only
/// voter of a group whose log is damaged: it continues with the readable entries.
///
/// The complete log is kept, including entries that may not be committed. After its start the node leads alone. The
/// data directories of all other members are excluded; these nodes can join again, under any id, with an empty one.
/// Numbers used as names or fencing tokens [continue higher](crate::ApplyCtx::after_refounding), by `at_ms`, the
/// current time in milliseconds since 1970. The recovery is recorded
/// in the replicated state ([`RaftNode::refoundings`](crate::RaftNode::refoundings)). It is written in one
/// transaction, so an interruption leaves it done or not done. Blocks.
///
/// # Errors
/// Nothing was changed; see [`OfflineError`].
pub async fn recover(dir: &NodeDir, at_ms: u64) -> Result<Refounding, OfflineError> {
    let survey = survey(dir)?;
    let plan = decide(dir, &survey)?;
    let record = Refounding::new(
        RefoundingCause::Recovered,
        at_ms,
        plan.node,
        plan.instance,
        plan.cluster,
        plan.voters().collect(),
        plan.last.term,
        plan.last.index,
    );
    let own = plan.members.iter().find(|member| member.node == plan.node);
    let own = own.ok_or(OfflineError::NoMember { node: plan.node })?;
    let sole = SoleMember {
        node: plan.node,
        instance: plan.instance,
        addr: own.addr.clone(),
    };
    let options = LogOptions {
        writer: WriterMode::Inline,
        owner: Some(dir.owner()),
        ..LogOptions::default()
    };
    if matches!(survey.condition, LogCondition::Damaged(_)) {
        salvage::<TypeConfig, LogCodec>(dir.log_path(), &options)?;
    }
    let mut log: RedbLogStore<TypeConfig, LogCodec> = dir.open_log(options)?;
    let last = types::log_id(plan.last.term, plan.last.index);
    let appended = async {
        // A received snapshot may be newer than the end of the log.
        if survey.log.last < Some(last) && survey.log.purged < Some(last) {
            log.purge(last).await?;
        }
        let at = (last, plan.term);
        append_refounding(&mut log, at, sole, &survey.membership, record.clone()).await
    };
    appended.await.map_err(|source| SnapshotError::Io {
        path: dir.log_path(),
        source,
    })?;
    if plan.is_incomplete {
        log.monitor().mark_complete()?;
    }
    log.monitor().set_replicated(false)?;
    tracing::warn!(
        cluster = %record.cluster,
        node_id = record.node,
        instance = %record.instance,
        voters = ?record.voters,
        last_term = record.last_term,
        last_index = record.last_index,
        at_ms,
        "the lost quorum was given up; this node's log is the valid history of the group"
    );
    Ok(record)
}

fn survey(dir: &NodeDir) -> Result<Survey, OfflineError> {
    let newest = SnapshotStore::<TypeConfig, LogCodec>::newest(dir.snapshots_path(), dir.cluster())?;
    let meta = newest.map(|snapshot| snapshot.meta().clone()).unwrap_or_default();
    let mut membership = meta.last_membership;
    let (log, condition) = read_log(dir, |entry: &LogEntry| {
        // A received snapshot may have a newer membership than the log.
        if let EntryPayload::Membership(newer) = &entry.payload
            && membership.log_id().as_ref() < Some(&entry.log_id())
        {
            membership = StoredMembership::new(Some(entry.log_id()), newer.clone());
        }
    })?;
    Ok(Survey {
        log,
        condition,
        membership,
        snapshot: meta.last_log_id,
    })
}

/// Creates the plan, or returns the reason why a recovery is not possible.
fn decide(dir: &NodeDir, survey: &Survey) -> Result<RecoveryPlan, OfflineError> {
    let Survey {
        log,
        condition,
        membership,
        snapshot,
    } = survey;
    let node = dir.node();
    if let Some(purged) = log
        .purged
        .filter(|purged| snapshot.map(|id| id.index) < Some(purged.index))
    {
        return Err(OfflineError::NoState {
            path: dir.path().to_path_buf(),
            purged: purged.index,
        });
    }
    let last = log.last.max(log.purged).max(*snapshot);
    let is_incomplete = !matches!(condition, LogCondition::Whole);
    if is_incomplete && last.is_none() {
        let path = dir.path().to_path_buf();
        return Err(OfflineError::NothingReadable { path });
    }
    let members = members(membership);
    let (Some(last), true) = (last, members.iter().any(|member| member.node == node)) else {
        return Err(OfflineError::NoMember { node });
    };
    if !is_incomplete && voters(membership).into_iter().eq([node]) {
        return Err(OfflineError::NotNeeded { node });
    }
    let committed = log.committed.max(*snapshot);
    Ok(RecoveryPlan {
        cluster: dir.cluster(),
        node,
        instance: dir.instance(),
        last: LogPosition::of(&last),
        committed: committed.as_ref().map(LogPosition::of),
        term: log
            .vote
            .as_ref()
            .map_or(0, |vote| vote.leader_id().term)
            .max(term_of(&last)),
        members,
        is_incomplete,
    })
}
