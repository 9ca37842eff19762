//! Locks and elections, in the same queues as those of [`Lock`](rivven_cluster::Lock) and
//! [`Election`](rivven_cluster::Election).
//!
//! The key of a contender is named after its lease, which the caller renews. A node therefore keeps nothing between
//! requests, and each of them can be repeated on any node.

use std::{future::pending, time::Duration};

use bytes::Bytes;
use data_encoding::BASE64;
use rivven_cluster::{
    Consistency, Kv, KvTxn, WriteError,
    keys::{
        CompareTarget, Comparison, KeyRange, KvCompare, KvOp, KvOpResult, KvUpdate, LeaseId, Lifetime,
        WatchFrom,
    },
    locks::ElectionWatch,
    transport::{FairPermit, admission::WatchMemory},
};
use rivven_cluster_client::kv::{QueueKeys, QueueKind};
use rivven_types::codes;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::{
    Call, Rules,
    long_poll::Wait,
    operation::operation,
    partitions::changed,
    watch::{self, KEEP_ALIVE, NextText},
};
use crate::{
    api::{ChangedBody, ContenderBody, LockHolderBody},
    error::{Answer, ApiError, ErrorBody, ok},
    pieces::{Pieces, Writer},
    query::{field::parameters, time_limit},
};

/// Pause after a failed watch, before the queue is read again.
const RETRY_DELAY: Duration = Duration::from_millis(200);

parameters! {
    /// Parameters of a request for a lock or a leadership.
    Contention {
        /// Lease of the contender, which it renews while it waits.
        lease: u64,
        /// Longest wait for the first place. Default: 0; at most 60,000.
        wait_ms: Option<u64>,
        /// Keep the place in the queue after the wait.
        stay: bool,
    }
}

operation! {
    /// Take a lock or wait for it, and get its fencing token.
    Lock {
        /// Name of the lock.
        name: String,
        /// Lease and wait of the contender.
        contention: Contention,
    }
    POST "/v1/locks/{*name}" -> ContenderBody;
    tag: Locks, needs: ChangeKeys, cost: CORE_WRITE, audit: "key.put";
    answer: lock, rules: |request, rules| request.contention.rules(QueueKind::Lock, &request.name, rules)
}

async fn lock(Lock { name, contention }: Lock, call: Call) -> Result<ContenderBody, ApiError> {
    acquire(
        &call,
        QueueKeys::new(QueueKind::Lock, &name)?,
        contention,
        Bytes::new(),
    )
    .await
}

operation! {
    /// Release a lock, or leave its queue.
    Unlock {
        /// Name of the lock.
        name: String,
        /// Lease of the contender.
        lease: u64,
    }
    DELETE "/v1/locks/{*name}" -> ChangedBody;
    tag: Locks, needs: ChangeKeys, cost: CORE_WRITE, audit: "key.delete";
    answer: unlock, rules: |request, rules| release_rules(QueueKind::Lock, &request.name, request.lease, rules)
}

async fn unlock(Unlock { name, lease }: Unlock, call: Call) -> Result<ChangedBody, ApiError> {
    release(&call, QueueKeys::new(QueueKind::Lock, &name)?, lease).await
}

operation! {
    /// Read the fencing token of the holder of a lock.
    LockHolder {
        /// Name of the lock.
        name: String,
    }
    GET "/v1/locks/{*name}" -> LockHolderBody;
    tag: Locks, needs: ReadKeys, cost: CORE_READ, audit: "key.read";
    answer: holder, rules: |request, rules| queue_rules(QueueKind::Lock, &request.name, rules)
}

async fn holder(LockHolder { name }: LockHolder, call: Call) -> Result<LockHolderBody, ApiError> {
    first(&QueueKeys::new(QueueKind::Lock, &name)?, &call.kv()).await
}

operation! {
    /// Run for leader with a value, and get the fencing token once elected.
    Campaign {
        /// Name of the election.
        name: String,
        /// Lease and wait of the contender.
        contention: Contention,
        /// Value to publish.
        value: Bytes,
    }
    POST "/v1/elections/{*name}" -> ContenderBody;
    tag: Locks, needs: ChangeKeys, cost: CORE_WRITE, audit: "key.put";
    answer: campaign,
    rules: |request, rules| request.contention.rules(QueueKind::Election, &request.name, rules)
}

async fn campaign(request: Campaign, call: Call) -> Result<ContenderBody, ApiError> {
    acquire(
        &call,
        QueueKeys::new(QueueKind::Election, &request.name)?,
        request.contention,
        request.value,
    )
    .await
}

operation! {
    /// Give up the leadership or candidacy in an election.
    Resign {
        /// Name of the election.
        name: String,
        /// Lease of the contender.
        lease: u64,
    }
    DELETE "/v1/elections/{*name}" -> ChangedBody;
    tag: Locks, needs: ChangeKeys, cost: CORE_WRITE, audit: "key.delete";
    answer: resign,
    rules: |request, rules| release_rules(QueueKind::Election, &request.name, request.lease, rules)
}

async fn resign(Resign { name, lease }: Resign, call: Call) -> Result<ChangedBody, ApiError> {
    release(&call, QueueKeys::new(QueueKind::Election, &name)?, lease).await
}

operation! {
    /// Read or follow the leader of an election, or wait for another one (long poll).
    ElectionLeader {
        /// Name of the election.
        name: String,
        /// Wait until the token of the leader is another one. Default: 0, which stands for no leader.
        known_token: Option<u64>,
        /// Longest wait for another leader. Default: 0; at most 60,000.
        wait_ms: Option<u64>,
    }
    GET "/v1/elections/{*name}" -> LockHolderBody as EVENT_STREAM[LockHolderBody, ErrorBody];
    tag: Locks, needs: ReadKeys, cost: CORE_READ, audit: "key.read";
    respond: leader, rules: leader_rules
}

/// Shows the leader, or follows it for a client that requests server-sent events.
async fn leader(request: ElectionLeader, call: Call) -> Answer {
    if !call.follows {
        return ok(&poll_leader(request, &call).await?);
    }
    let permit = watch::acquire_permit(&call)?;
    let leaders = Leaders {
        watch: call.cluster.election(request.name).watch()?,
        memory: WatchMemory::of_caller(&call.admission, &call.rights),
    };
    Ok(watch::events(permit, watch::in_pieces(leaders, next_leader)))
}

fn leader_rules(request: &ElectionLeader, rules: &mut Rules) -> Result<(), ApiError> {
    let queue = QueueKeys::new(QueueKind::Election, &request.name)?;
    rules.polls(queue.prefix().to_owned(), request.wait_ms);
    Ok(())
}

/// Shows the leader once its token is not `known_token`, or after `wait_ms`.
async fn poll_leader(request: ElectionLeader, call: &Call) -> Result<LockHolderBody, ApiError> {
    let queue = QueueKeys::new(QueueKind::Election, &request.name)?;
    let known = request.known_token.filter(|token| *token != 0);
    let wait = Wait::of(request.wait_ms);
    let kv = call.kv();
    let leader = first(&queue, &kv).await?;
    if leader.token != known || wait.is_zero() {
        return Ok(leader);
    }
    let mut leaders = call.cluster.election(request.name).watch()?;
    let change = async {
        while leaders.next().await?.map(|leader| leader.token) == known {}
        Ok(())
    };
    wait.until(call, change).await?;
    first(&queue, &kv).await
}

/// Watch of the leader, with the memory of its candidates and of its last text.
struct Leaders {
    watch: ElectionWatch,
    memory: WatchMemory,
}

impl Leaders {
    /// Waits for the next text. The error is the last text of the watch.
    async fn next_text(&mut self) -> Result<String, String> {
        self.memory.set(0);
        let text = match timeout(KEEP_ALIVE, self.watch.next()).await {
            Err(_) => ":\n\n".to_owned(),
            Ok(Err(error)) => return Err(watch::end_without_position(&error)),
            Ok(Ok(leader)) => {
                let leader = leader.as_ref().map(|leader| (leader.token, &leader.value));
                watch::event("leader", None::<u64>, &holder_body(leader))
            }
        };
        if self.memory.try_set(self.watch.kept_bytes() + text.capacity()) {
            return Ok(text);
        }
        let end = ApiError::new(
            codes::OVERLOADED,
            "the watches of this caller have used up their share of the node's memory budget",
            "end the watches that are read slowly, and begin a new watch",
        );
        Err(watch::event("end", None::<u64>, &end.body()))
    }
}

fn next_leader(mut leaders: Leaders) -> NextText<Leaders> {
    Pieces::new(async move |mut out: Writer| {
        let text = leaders.next_text().await;
        let rest = text.is_ok().then_some(leaders);
        let (Ok(text) | Err(text)) = text;
        out.long_text(&text).await;
        (out.finish(), rest)
    })
}

/// Requires the permission for the keys of a queue, and returns them.
fn queue_rules(kind: QueueKind, name: &str, rules: &mut Rules) -> Result<QueueKeys, ApiError> {
    let queue = QueueKeys::new(kind, name)?;
    rules.keys = queue.prefix().to_owned();
    Ok(queue)
}

fn release_rules(kind: QueueKind, name: &str, lease: u64, rules: &mut Rules) -> Result<(), ApiError> {
    let key = queue_rules(kind, name, rules)?.key(lease.into());
    rules.record.set(vec![("key.delete", key)]);
    Ok(())
}

impl Contention {
    fn rules(&self, kind: QueueKind, name: &str, rules: &mut Rules) -> Result<(), ApiError> {
        let queue = QueueKeys::new(kind, name)?;
        rules.polls(queue.prefix().to_owned(), self.wait_ms);
        rules.record.set(vec![("key.put", queue.key(self.lease.into()))]);
        Ok(())
    }
}

async fn first(queue: &QueueKeys, kv: &Kv) -> Result<LockHolderBody, ApiError> {
    let first = queue.first(kv).await?;
    Ok(holder_body(
        first.as_ref().map(|entry| (entry.create_revision, &entry.value)),
    ))
}

fn holder_body(holder: Option<(u64, &Bytes)>) -> LockHolderBody {
    LockHolderBody {
        token: holder.map(|(token, _)| token),
        value_base64: holder.map(|(_, value)| BASE64.encode(value)),
    }
}

async fn release(call: &Call, queue: QueueKeys, lease: u64) -> Result<ChangedBody, ApiError> {
    Ok(changed(call.kv().delete(queue.key(lease.into())).await?))
}

async fn acquire(
    call: &Call,
    queue: QueueKeys,
    contention: Contention,
    value: Bytes,
) -> Result<ContenderBody, ApiError> {
    let wait = time_limit(contention.wait_ms, Duration::ZERO);
    let permit = (!wait.is_zero()).then(|| watch::acquire_permit(call));
    let contender = Contender {
        kv: call.kv(),
        key: queue.key(contention.lease.into()),
        queue,
        permit: permit.transpose()?,
        deadline: Instant::now() + wait,
        stays: contention.stay,
    };
    let token = contender.join(LeaseId(contention.lease), value).await?;
    let token = match contender.wait(token).await.map_err(may_be_queued)? {
        WaitOutcome::First => Some(token),
        WaitOutcome::Waiting => None,
        WaitOutcome::Left => return Err(held()),
        WaitOutcome::Lost => return Err(lost()),
    };
    let key = contender.key;
    Ok(ContenderBody { key, token })
}

/// Place of a caller in a queue, during one request.
struct Contender {
    kv: Kv,
    queue: QueueKeys,
    key: String,
    /// Permit of a request that waits. The wait ends early if another caller takes it.
    permit: Option<FairPermit>,
    deadline: Instant,
    /// Whether the key stays in the queue after the deadline.
    stays: bool,
}

/// Result of waiting.
enum WaitOutcome {
    First,
    /// The contender stays behind another one.
    Waiting,
    /// The contender has left the queue, in which another one is first.
    Left,
    /// The key was deleted.
    Lost,
}

impl Contender {
    /// Creates the key unless an earlier request has. Returns its creation revision.
    async fn join(&self, lease: LeaseId, value: Bytes) -> Result<u64, WriteError> {
        let key = self.key.clone();
        let lifetime = Lifetime::Lease(lease);
        let txn = KvTxn::new()
            .when(KvCompare::absent(&self.key))
            .then(KvOp::Put { key, value, lifetime })
            .otherwise(KvOp::get(&self.key));
        let done = self.kv.txn(txn).await?;
        let earlier = done.results.iter().find_map(|result| match result {
            KvOpResult::Range { entries, .. } => entries.first(),
            _ => None,
        });
        Ok(earlier.map_or(done.revision, |(_, entry)| entry.create_revision))
    }

    /// Waits until the key with the creation revision `token` is first, or until the deadline.
    async fn wait(&self, token: u64) -> Result<WaitOutcome, ApiError> {
        let mut may_wait = self.permit.is_some();
        loop {
            let found = self
                .queue
                .predecessor(&self.kv, token, Consistency::Linearizable)
                .await?;
            if !found.is_present {
                return Ok(WaitOutcome::Lost);
            }
            let Some(before) = found.key else {
                return Ok(WaitOutcome::First);
            };
            if may_wait {
                may_wait = tokio::select! {
                    biased;
                    () = self.time_is_up() => false,
                    () = self.changed(before, found.revision + 1) => true,
                };
            } else if self.stays {
                return Ok(WaitOutcome::Waiting);
            } else if self.leave_behind(&before, token).await? {
                return Ok(WaitOutcome::Left);
            }
        }
    }

    async fn time_is_up(&self) {
        let revoked = async {
            match &self.permit {
                Some(permit) => permit.revoked().await,
                None => pending().await,
            }
        };
        tokio::select! {
            biased;
            () = sleep_until(self.deadline) => {}
            () = revoked => {}
        }
    }

    /// Waits for a change of `key` at revision `from` or later, or for a failure of the watch.
    async fn changed(&self, key: String, from: u64) {
        if let Ok(mut watch) = self.kv.watch(KeyRange::key(key), WatchFrom::Revision(from)) {
            while let Ok(update) = watch.next().await {
                if matches!(update, KvUpdate::Changes { events } if !events.is_empty()) {
                    return;
                }
            }
        }
        sleep(RETRY_DELAY).await;
    }

    /// Deletes the key, unless the contender `before` has gone. Otherwise a repetition of this request on another node
    /// could just have told the caller that it holds the lock.
    async fn leave_behind(&self, before: &str, token: u64) -> Result<bool, WriteError> {
        let created = |how, revision| KvCompare::new(before, CompareTarget::CreateRevision(how, revision));
        // An absent key has the creation revision 0, and one that was created again is behind this one.
        let txn = KvTxn::new()
            .when(created(Comparison::Greater, 0))
            .when(created(Comparison::Less, token))
            .then(KvOp::delete(&self.key));
        Ok(self.kv.txn(txn).await?.succeeded)
    }
}

/// Failure after the key was created, which a status that means "not done" would hide.
fn may_be_queued(error: ApiError) -> ApiError {
    ApiError::new(
        codes::UNKNOWN_OUTCOME,
        format!("the caller has joined the queue, but {}", error.explanation.cause),
        "repeat the request with the same lease on any node, or revoke the lease",
    )
}

fn held() -> ApiError {
    ApiError::new(
        codes::LOCK_HELD,
        "another contender holds the lock, and the caller has left the queue",
        "wait with ?wait_ms=, and keep the place between requests with ?stay=true",
    )
}

fn lost() -> ApiError {
    ApiError::new(
        codes::LOCK_LOST,
        "the caller has lost its place in the queue: its lease has ended, or its key was deleted",
        "ask again with a new lease, and renew it while you wait",
    )
}
