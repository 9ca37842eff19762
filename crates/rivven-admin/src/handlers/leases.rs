//! Leases, which delete their keys unless they are renewed.

use std::time::Duration;

use rivven_cluster::{Consistency, keys::LeaseId};
use rivven_types::codes;

use super::{Call, keys::WriteOptions, operation::operation};
use crate::{
    api::{LeaseIdBody, LeaseStateBody},
    error::ApiError,
};

/// Default time to live.
const DEFAULT_TTL_MS: u64 = 10_000;

operation! {
    /// Create a lease for keys, locks and elections.
    GrantLease {
        /// Time to live. Default: 10,000.
        ttl_ms: Option<u64>,
        /// Time limit and session.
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
    /// Read the time to live of a lease, and its number of keys.
    Lease {
        /// Id of the lease.
        id: u64,
    }
    GET "/v1/leases/{id}" -> LeaseStateBody;
    tag: Locks, needs: Sessions, cost: CORE_READ;
    answer: show
}

async fn show(Lease { id: lease }: Lease, call: Call) -> Result<LeaseStateBody, ApiError> {
    let found = call.kv().lease(LeaseId(lease), Consistency::Linearizable).await?;
    let found = found.ok_or_else(|| {
        let message = format!("there is no lease {lease}: it has expired or was revoked");
        ApiError::new(
            codes::LEASE_NOT_FOUND,
            message,
            "grant a new one: POST /v1/leases",
        )
    })?;
    Ok(LeaseStateBody {
        lease,
        ttl_ms: found.ttl_ms,
        keys: found.keys,
    })
}

operation! {
    /// Restart the time to live of a lease.
    RenewLease {
        /// Id of the lease.
        id: u64,
        /// Time limit and session.
        options: WriteOptions,
    }
    POST "/v1/leases/{id}" -> LeaseIdBody;
    tag: Locks, needs: Sessions, cost: CORE_WRITE, audit: "lease.renew";
    answer: renew, rules: |request, _| request.options.check()
}

async fn renew(RenewLease { id: lease, options }: RenewLease, call: Call) -> Result<LeaseIdBody, ApiError> {
    options.kv(&call).renew_lease(LeaseId(lease)).await?;
    Ok(LeaseIdBody { lease })
}

operation! {
    /// End a lease, which deletes its keys and releases its locks.
    RevokeLease {
        /// Id of the lease.
        id: u64,
        /// Time limit and session.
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
