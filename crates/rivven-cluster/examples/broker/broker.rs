//! Broker whose records survive their leader: each is acknowledged once every in-sync replica has it.

use std::{
    io,
    path::PathBuf,
    sync::{Arc, OnceLock},
    time::Duration,
};

use rivven_cluster::{
    DataPlane, Failure, Follow, Lapsed, Lead, LeaderEpoch, Position, Release, Replica, Start, WeakCluster,
    transport::{CallCtx, Rejection, identity::Roles, methods},
};

use super::storage::{Key, Logs, Record};

/// Epoch of a leader, a position in its log, and the records that follow.
type Piece = (Key, LeaderEpoch, Position, Vec<Record>);

methods! {
    /// Record for the leader. Returns its offset.
    pub Append = 0x8000, "broker.append", Client, 1 << 20 => 16, (Key, String) => usize, Roles::ANY;
    /// Records of the leader. Returns the start of the follower, and the position from which it needs more.
    Replicate = 0x8001, "broker.replicate", Client, 2 << 20 => 64, Piece => (Start, Position);
}

/// One node of the broker.
#[derive(Clone)]
pub struct Broker {
    pub logs: Logs,
    cluster: Arc<OnceLock<WeakCluster>>,
}

impl Broker {
    pub fn new(dir: PathBuf) -> Self {
        let (logs, cluster) = (Logs::new(dir), Arc::default());
        Self { logs, cluster }
    }

    async fn append(self, (key, record): (Key, String)) -> Result<usize, Rejection> {
        // Locked until the end, so that the replicas receive the records in order.
        let mut log = self.or_fail(key, self.logs.lock(key).await)?;
        let lead = log.lead.clone().ok_or(Lapsed::Superseded)?;
        lead.check()?;
        let (before, offset) = (log.end(), log.records.len());
        self.or_fail(key, log.write(lead.epoch(), offset, vec![record]))?;
        let mut have = vec![lead.me()];
        for replica in lead.in_sync().into_iter().filter(|replica| *replica != lead.me()) {
            let mut reached = Some(before);
            while let Some(after) = reached.filter(|reached| *reached != log.end()) {
                let answer = self.send(&lead, replica, after, log.piece(after)).await;
                reached = answer.map(|answer| log.common(answer));
            }
            have.extend(reached.map(|_| replica));
        }
        if lead.acknowledge(&have) == Err(Lapsed::NotReplicated) {
            // A replica does not answer: continue without it.
            lead.report(&have).await.map_err(Rejection::maybe_executed)?;
        }
        // The record is written, so the caller must not take a failure for "not done".
        lead.acknowledge(&have).map_err(Rejection::maybe_executed)?;
        Ok(offset)
    }

    /// Sends records to a follower. Returns the position from which it needs more.
    async fn send(&self, lead: &Lead, to: Start, after: Position, records: Vec<Record>) -> Option<Position> {
        let piece = (lead.replica().key(), lead.epoch(), after, records);
        let ctx = CallCtx::timeout(Duration::from_secs(1));
        let (start, reached) = self
            .cluster
            .get()?
            .call::<Replicate>(to.node, &piece, ctx)
            .await
            .ok()?;
        (start == to).then_some(reached)
    }

    async fn replicate(self, (key, epoch, after, records): Piece) -> Result<(Start, Position), Rejection> {
        let mut log = self.or_fail(key, self.logs.lock(key).await)?;
        if log.is_replaced(epoch) {
            return Err(Lapsed::Superseded.into());
        }
        let reached = self.or_fail(key, log.copy(epoch, after, records))?;
        Ok((self.cluster.get().ok_or(Lapsed::NotOpen)?.me(), reached))
    }

    /// Brings late replicas up to date, as long as this node leads.
    async fn admit(self, lead: Lead) {
        while let Some(late) = lead.late().await {
            for replica in late {
                self.catch_up(&lead, replica).await;
            }
        }
    }

    /// Sends a replica the records that it lacks, and reports it. Appends wait only for the last piece.
    async fn catch_up(&self, lead: &Lead, replica: Start) -> Option<()> {
        let key = lead.replica().key();
        let end = self.logs.lock(key).await.ok()?.end();
        let mut reached = self.send(lead, replica, end, Vec::new()).await?;
        loop {
            let log = self.logs.lock(key).await.ok()?;
            let (after, end) = (log.common(reached), log.end());
            let piece = log.piece(after);
            let is_last = after.offset + piece.len() as u64 == end.offset;
            let _locked = is_last.then_some(log);
            reached = self.send(lead, replica, after, piece).await?;
            if is_last && reached == end {
                return lead.report(&[lead.in_sync(), vec![replica]].concat()).await.ok();
            }
        }
    }

    /// Fails the replica if its file has, so that the other replicas go on without it.
    fn or_fail<T>(&self, key: Key, result: io::Result<T>) -> io::Result<T> {
        if let (Err(error), Some(cluster)) = (&result, self.cluster.get()) {
            // The failure takes effect without waiting.
            drop(cluster.fail_replica(key, &format!("its log cannot be written: {error}")));
        }
        result
    }
}

impl DataPlane for Broker {
    const KEEPS_MINIMUM: bool = true;

    async fn stored(&self) -> Option<Vec<(Key, Position)>> {
        let mut stored = Vec::new();
        for key in self.logs.keys() {
            stored.extend(self.logs.lock(key).await.map(|log| (key, log.end())));
        }
        Some(stored)
    }

    async fn started(&self, cluster: &WeakCluster) {
        let _ = self.cluster.set(cluster.clone());
        cluster.router().serve(Append, self, Self::append);
        cluster.router().serve(Replicate, self, Self::replicate);
    }

    async fn lead(&self, lead: &Lead) {
        let key = lead.replica().key();
        if let Ok(mut log) = self.or_fail(key, self.logs.lock(key).await) {
            log.lead = Some(lead.clone());
            tokio::spawn(self.clone().admit(lead.clone()));
        }
    }

    async fn follow(&self, follow: &Follow) {
        // The leader sends the records. A file that cannot be opened is noticed before that.
        let key = follow.replica.key();
        let _ = self.or_fail(key, self.logs.lock(key).await);
    }

    async fn release(&self, release: &Release) {
        // Waits for an append in progress. Later ones fail their check.
        let _ = self.logs.lock(release.replica().key()).await;
    }

    async fn close(&self, replica: &Replica) {
        let _ = self.logs.delete(replica.key()).await;
    }

    async fn repair(&self, failure: &Failure) -> bool {
        self.logs
            .reopen(failure.replica.key(), failure.is_last_copy)
            .await
            .is_ok()
    }
}
