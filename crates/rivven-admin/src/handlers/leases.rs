//! Leases, which delete their keys unless they are renewed.

use std::time::Duration;

use rivven_cluster::{Consistency, Kv, WriteError, keys::LeaseId};
use rivven_types::codes;
use tokio::time::Instant;

use super::{
    Call,
    keys::{MAX_LIST, WriteOptions, page_size},
    operation::operation,
};
use crate::{
    api::{LeaseIdBody, LeaseStateBody, LeaseSummaryBody, LeasesBody},
    error::ApiError,
};

/// Default time to live.
const DEFAULT_TTL_MS: u64 = 10_000;

/// Shortest default time limit of a renewal. It outlasts an ordinary election.
const MIN_RENEWAL_TIMEOUT: Duration = Duration::from_secs(1);

operation! {
    /// Create a lease for keys, locks and elections.
    GrantLease {
        /// Time to live. Default: 10,000.
        ttl_ms: Option<u64>,
        /// Session.
        options: WriteOptions,
    }
    POST "/v1/leases" -> LeaseIdBody;
    tag: Locks, needs: Sessions, cost: CORE_WRITE, audit: "lease.grant";
    answer: grant, rules: |request, _| request.options.check()
}

async fn grant(GrantLease { ttl_ms, options }: GrantLease, call: Call) -> Result<LeaseIdBody, ApiError> {
    let ttl = Duration::from_millis(ttl_ms.unwrap_or(DEFAULT_TTL_MS));
    let lease = options.kv(&call).grant_lease(ttl).await?.0;
    call.record.set(vec![("lease.grant", lease.to_string())]);
    Ok(LeaseIdBody { lease })
}

operation! {
    /// Read the remaining time of a lease, and its keys.
    Lease {
        /// Id of the lease.
        id: u64,
        /// Last key of the previous answer.
        after_key: Option<String>,
    }
    GET "/v1/leases/{id}" -> LeaseStateBody;
    tag: Locks, needs: Sessions, cost: CORE_READ;
    answer: show
}

async fn show(request: Lease, call: Call) -> Result<LeaseStateBody, ApiError> {
    let id = LeaseId(request.id);
    let kv = call.kv();
    let lease = kv.lease(id, Consistency::Linearizable).await?;
    let lease = lease.ok_or_else(|| not_found(id))?;
    // This node has just caught up.
    let after = request.after_key.as_deref();
    let names = kv
        .lease_keys(id, after, MAX_LIST.into(), Consistency::Stale)
        .await?;
    let names = names.ok_or_else(|| not_found(id))?;
    Ok(LeaseStateBody {
        lease: id.0,
        ttl_ms: lease.ttl_ms,
        remaining_ms: lease.remaining_ms,
        keys: lease.keys,
        key_names: names.keys,
        more: names.more,
    })
}

fn not_found(LeaseId(lease): LeaseId) -> ApiError {
    ApiError::new(
        codes::LEASE_NOT_FOUND,
        format!("there is no lease {lease}: it has expired or was revoked"),
        "grant a new one: POST /v1/leases",
    )
}

operation! {
    /// List a page of the leases. A client with few keys gets its own.
    Leases {
        /// Maximum number of leases. Default: 100; at most 1,000.
        limit: Option<usize>,
        /// Last id of the previous page.
        start_after: Option<u64>,
    }
    GET "/v1/leases" -> LeasesBody;
    tag: Locks, needs: Sessions, cost: CORE_READ;
    answer: list
}

async fn list(request: Leases, call: Call) -> Result<LeasesBody, ApiError> {
    let after = request.start_after.map(LeaseId);
    let limit = page_size(request.limit);
    let page = call.kv().leases(after, limit, Consistency::Linearizable).await?;
    let leases = page.leases.iter().map(|lease| LeaseSummaryBody {
        lease: lease.id.0,
        ttl_ms: lease.ttl_ms,
        remaining_ms: lease.remaining_ms,
        keys: lease.keys,
    });
    Ok(LeasesBody {
        leases: leases.collect(),
        more: page.more,
    })
}

operation! {
    /// Restart the time to live of a lease.
    RenewLease {
        /// Id of the lease.
        id: u64,
        /// Session.
        options: WriteOptions,
    }
    POST "/v1/leases/{id}" -> LeaseIdBody;
    tag: Locks, needs: Sessions, cost: CORE_WRITE, audit: "lease.renew";
    answer: renew, rules: |request, _| request.options.check()
}

async fn renew(RenewLease { id: lease, options }: RenewLease, call: Call) -> Result<LeaseIdBody, ApiError> {
    let timeout = renewal_timeout(&call, LeaseId(lease)).await;
    renew_within(&options.kv(&call), LeaseId(lease), timeout).await?;
    Ok(LeaseIdBody { lease })
}

/// Renews `lease`, and asks the next leader if the first one fails before it answers. A second renewal is harmless.
async fn renew_within(kv: &Kv, lease: LeaseId, timeout: Duration) -> Result<(), WriteError> {
    let began = Instant::now();
    let first = kv.clone().with_timeout(timeout).renew_lease(lease).await;
    let left = timeout.saturating_sub(began.elapsed());
    if left.is_zero() || !matches!(first, Err(WriteError::Unknown { .. })) {
        return first;
    }
    match kv.clone().with_timeout(left).renew_lease(lease).await {
        settled @ (Ok(()) | Err(WriteError::Refused(_))) => settled,
        // The first attempt may still have taken effect.
        Err(_) => first,
    }
}

/// By default a renewal waits for a third of its lease, so that the caller still has time for another node.
async fn renewal_timeout(call: &Call, lease: LeaseId) -> Duration {
    // The read has the node's own rights, because one of the caller would wait for the caller's rate.
    match call.cluster.kv().lease(lease, Consistency::Stale).await {
        Ok(Some(lease)) if call.has_default_timeout => {
            let third = Duration::from_millis(lease.ttl_ms / 3);
            third.max(MIN_RENEWAL_TIMEOUT).min(call.timeout)
        }
        _ => call.timeout,
    }
}

operation! {
    /// End a lease, which deletes its keys and releases its locks.
    RevokeLease {
        /// Id of the lease.
        id: u64,
        /// Session.
        options: WriteOptions,
    }
    DELETE "/v1/leases/{id}" -> LeaseIdBody;
    tag: Locks, needs: Sessions, cost: CORE_WRITE, audit: "lease.revoke";
    answer: revoke, rules: |request, _| request.options.check()
}

async fn revoke(request: RevokeLease, call: Call) -> Result<LeaseIdBody, ApiError> {
    let lease = request.id;
    request.options.kv(&call).revoke_lease(LeaseId(lease)).await?;
    Ok(LeaseIdBody { lease })
}
