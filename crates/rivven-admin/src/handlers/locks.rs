//! Locks and elections, in the same queues as those of [`Lock`](rivven_cluster::Lock) and
//! [`Election`](rivven_cluster::Election).
//!
//! The key of a contender is named after its lease, which the caller renews. A node therefore keeps nothing between
//! requests, and each of them can be repeated on any node.

use std::{future::pending, time::Duration};

use bytes::Bytes;
use data_encoding::BASE64;
use hyper::StatusCode;
use rivven_cluster::{
    Consistency, Kv, KvTxn, WriteError,
    keys::{
        CompareTarget, Comparison, KeyRange, KvCompare, KvOp, KvOpResult, KvUpdate, LeaseId, Lifetime,
        WatchFrom,
    },
    locks::{ElectionWatch, LockError},
    transport::{FairPermit, admission::WatchMemory},
};
use rivven_cluster_client::kv::{QueueKeys, QueueKind};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::{
    Params, Prepared, Raw, answer,
    long_poll::Wait,
    partitions::changed,
    respond,
    watch::{self, KEEP_ALIVE, NextText},
};
use crate::{
    api::{ChangedBody, ContenderBody, LockHolderBody},
    error::{ApiError, ErrorBody, ok},
    pieces::{Pieces, Writer},
};

/// Pause after a failed watch, before the queue is read again.
const RETRY_DELAY: Duration = Duration::from_millis(200);

pub(crate) fn lock(params: &mut Params<'_>) -> Prepared<ContenderBody> {
    acquire(params, QueueKind::Lock)
}

pub(crate) fn unlock(params: &mut Params<'_>) -> Prepared<ChangedBody> {
    release(params, QueueKind::Lock)
}

pub(crate) fn holder(params: &mut Params<'_>) -> Prepared<LockHolderBody> {
    let queue = queue(params, QueueKind::Lock)?;
    answer(async move |api| first(&queue, &api.cluster.kv()).await)
}

pub(crate) fn campaign(params: &mut Params<'_>) -> Prepared<ContenderBody, Raw> {
    acquire(params, QueueKind::Election)
}

pub(crate) fn resign(params: &mut Params<'_>) -> Prepared<ChangedBody> {
    release(params, QueueKind::Election)
}

/// Shows the leader, or follows it for a client that requests server-sent events.
pub(crate) fn leader(params: &mut Params<'_>) -> Prepared<LockHolderBody> {
    if !watch::is_requested(params) {
        return poll_leader(params);
    }
    queue(params, QueueKind::Election)?;
    let name = params.name()?;
    respond(async move |api, _| {
        let permit = watch::acquire_permit(&api)?;
        let leaders = Leaders {
            watch: api.cluster.election(name).watch()?,
            memory: WatchMemory::of_caller(&api.admission),
        };
        Ok(watch::events(permit, watch::in_pieces(leaders, next_leader)))
    })
}

/// Shows the leader once its token is not `known_token`, or after `wait_ms`. The token 0 stands for no leader.
fn poll_leader(params: &mut Params<'_>) -> Prepared<LockHolderBody> {
    let queue = queue(params, QueueKind::Election)?;
    let name = params.name()?;
    let known = params
        .query
        .take_number::<u64>("known_token")?
        .filter(|token| *token != 0);
    let wait = Wait::of(params)?;
    answer(async move |api| {
        let kv = api.cluster.kv();
        let leader = first(&queue, &kv).await?;
        if leader.token != known || wait.is_zero() {
            return Ok(leader);
        }
        let mut leaders = api.cluster.election(name).watch()?;
        let change = async {
            while leaders.next().await?.map(|leader| leader.token) == known {}
            Ok(())
        };
        wait.until(&api, change).await?;
        first(&queue, &kv).await
    })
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
        let end = ErrorBody {
            code: "overloaded".to_owned(),
            message: "the watches of this caller have used up their share of the node's memory budget"
                .to_owned(),
            remedy: "end the watches that are read slowly, and begin a new watch".to_owned(),
        };
        Err(watch::event("end", None::<u64>, &end))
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

/// Keys of the queue that the path names. The request needs the permission for them.
fn queue(params: &mut Params<'_>, kind: QueueKind) -> Result<QueueKeys, ApiError> {
    let queue = QueueKeys::new(kind, &params.name()?)?;
    params.rules.keys = queue.prefix().to_owned();
    Ok(queue)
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

fn release(params: &mut Params<'_>, kind: QueueKind) -> Prepared<ChangedBody> {
    let key = queue(params, kind)?.key(params.query.require_number::<u64>("lease")?.into());
    params.record().set(vec![("key.delete", key.clone())]);
    answer(async move |api| Ok(changed(api.cluster.kv().delete(key).await?)))
}

fn acquire<Q: 'static>(params: &mut Params<'_>, kind: QueueKind) -> Prepared<ContenderBody, Q> {
    let queue = queue(params, kind)?;
    let lease = params.query.require_number::<u64>("lease")?;
    let wait = params.query.take_time("wait_ms", Duration::ZERO)?;
    let stays = params.query.take_flag("stay")?;
    let key = queue.key(lease.into());
    params.rules.waits = !wait.is_zero();
    params.record().set(vec![("key.put", key.clone())]);
    respond(async move |api, input| {
        let permit = (!wait.is_zero()).then(|| watch::acquire_permit(&api));
        let contender = Contender {
            kv: api.cluster.kv(),
            queue,
            key,
            permit: permit.transpose()?,
            deadline: Instant::now() + wait,
            stays,
        };
        let token = contender.join(LeaseId(lease), input.body).await?;
        let token = match contender.wait(token).await.map_err(may_be_queued)? {
            WaitOutcome::First => Some(token),
            WaitOutcome::Waiting => None,
            WaitOutcome::Left => return Err(held()),
            WaitOutcome::Lost => return Err(lost()),
        };
        let key = contender.key;
        ok(&ContenderBody { key, token })
    })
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
        StatusCode::GATEWAY_TIMEOUT,
        "unknown-outcome",
        format!("the caller has joined the queue, but {}", error.body.message),
        "repeat the request with the same lease on any node, or revoke the lease",
    )
}

fn held() -> ApiError {
    ApiError::new(
        StatusCode::CONFLICT,
        "lock-held",
        "another contender holds the lock, and the caller has left the queue",
        "wait with ?wait_ms=, and keep the place between requests with ?stay=true",
    )
}

fn lost() -> ApiError {
    ApiError::new(
        StatusCode::CONFLICT,
        "lock-lost",
        "the caller has lost its place in the queue: its lease has ended, or its key was deleted",
        "ask again with a new lease, and renew it while you wait",
    )
}

impl From<LockError> for ApiError {
    fn from(error: LockError) -> Self {
        let status = match error {
            LockError::Read(error) => return error.into(),
            LockError::InvalidName { .. } => StatusCode::BAD_REQUEST,
            _ => StatusCode::SERVICE_UNAVAILABLE,
        };
        Self::explained(status, error.code(), &error.to_string(), "repeat the request")
    }
}
