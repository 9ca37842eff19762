//! Locks and elections, in the same queues as those of [`Lock`](rivven_cluster::Lock) and
//! [`Election`](rivven_cluster::Election).
//!
//! The key of a contender is named after its lease, which the caller renews. A node therefore keeps nothing between
//! requests, and each of them can be repeated on any node.

mod place;
pub(crate) mod queues;

use std::time::Duration;

use bytes::Bytes;
use data_encoding::BASE64;
use rivven_cluster::{
    Kv, KvTxn,
    keys::{KvOp, KvOpResult, LeaseId},
    locks::{ElectionWatch, LockError},
    transport::admission::WatchMemory,
};
use rivven_cluster_client::kv::{HolderLimit, QueueKeys, QueueKind};
use rivven_types::codes;
use tokio::time::{Instant, timeout};

use self::{place::Place, queues::queue_rules};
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
    query::{
        bad_parameter,
        field::{OptionalBody, parameters},
        time_limit,
    },
};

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
        /// Hold beside any number of other shared holders.
        shared: bool,
        /// Hold as one of at most this many holders. Default: 1.
        count: Option<u32>,
        /// Value to publish.
        value: OptionalBody,
    }
    POST "/v1/locks/{*name}" -> ContenderBody;
    tag: Locks, needs: ChangeKeys, cost: CORE_WRITE, audit: "key.put";
    answer: lock, rules: lock_rules
}

async fn lock(request: Lock, call: Call) -> Result<ContenderBody, ApiError> {
    let queue = QueueKeys::new(QueueKind::Lock, &request.name)?;
    let limit = holder_limit(&request)?;
    request
        .contention
        .acquire(&call, queue, limit, request.value.0)
        .await
}

fn lock_rules(request: &Lock, rules: &mut Rules) -> Result<(), ApiError> {
    let queue = QueueKeys::new(QueueKind::Lock, &request.name)?;
    request.contention.rules(&queue, holder_limit(request)?, rules);
    Ok(())
}

fn holder_limit(request: &Lock) -> Result<HolderLimit, ApiError> {
    match (request.shared, request.count) {
        (true, Some(_)) => Err(bad_parameter("give only one of `shared` and `count`")),
        (true, None) => Ok(HolderLimit::SHARED),
        (false, count) => HolderLimit::new(count.unwrap_or(1)).ok_or_else(|| LockError::InvalidCount.into()),
    }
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
    /// Run for leader or publish a new value, and get the fencing token once elected.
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
    answer: campaign, rules: campaign_rules
}

async fn campaign(request: Campaign, call: Call) -> Result<ContenderBody, ApiError> {
    let queue = QueueKeys::new(QueueKind::Election, &request.name)?;
    let limit = HolderLimit::EXCLUSIVE;
    request
        .contention
        .acquire(&call, queue, limit, request.value)
        .await
}

fn campaign_rules(request: &Campaign, rules: &mut Rules) -> Result<(), ApiError> {
    let queue = QueueKeys::new(QueueKind::Election, &request.name)?;
    request.contention.rules(&queue, HolderLimit::EXCLUSIVE, rules);
    Ok(())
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

fn release_rules(kind: QueueKind, name: &str, lease: u64, rules: &mut Rules) -> Result<(), ApiError> {
    let key = queue_rules(kind, name, rules)?.key(lease.into());
    rules.record.set(vec![("key.delete", key)]);
    Ok(())
}

impl Contention {
    fn rules(&self, queue: &QueueKeys, limit: HolderLimit, rules: &mut Rules) {
        rules.polls(queue.prefix().to_owned(), self.wait_ms);
        let key = queue.key_with_limit(self.lease.into(), limit);
        rules.record.set(vec![("key.put", key)]);
    }

    /// Joins `queue` with `value`, and waits for the turn of the caller.
    async fn acquire(
        self,
        call: &Call,
        queue: QueueKeys,
        limit: HolderLimit,
        value: Bytes,
    ) -> Result<ContenderBody, ApiError> {
        let wait = time_limit(self.wait_ms, Duration::ZERO);
        let permit = (!wait.is_zero()).then(|| watch::acquire_permit(call));
        let place = Place {
            kv: call.kv(),
            key: queue.key_with_limit(self.lease.into(), limit),
            queue,
            lease: LeaseId(self.lease),
            limit,
            permit: permit.transpose()?,
            deadline: Instant::now() + wait,
            stays: self.stay,
        };
        let token = place.take(value).await?;
        Ok(ContenderBody {
            key: place.key,
            token,
        })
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
    let range = queue.range_of(lease.into());
    let done = call
        .kv()
        .txn(KvTxn::new().then(KvOp::DeleteRange { range }))
        .await?;
    match done.results.first() {
        Some(KvOpResult::Deleted { deleted: 1.., .. }) => Ok(changed(done.revision)),
        _ => Err(ApiError::new(
            codes::LOCK_NOT_HELD,
            format!("lease {lease} has no place in this queue, so nothing was released"),
            "ignore this if an earlier release got no answer. Otherwise the place was lost, or has another lease",
        )),
    }
}
