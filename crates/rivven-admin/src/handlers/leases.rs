//! Leases, which delete their keys unless they are renewed.

use std::{sync::atomic::Ordering, time::Duration};

use hyper::StatusCode;
use rivven_cluster::{Consistency, identity::Rights, keys::LeaseId, raft::features::RIVVEN_FEATURE};

use super::{Api, Params, Prepared, answer, keys::WriteOptions};
use crate::{
    api::{LeaseIdBody, LeaseStateBody},
    error::ApiError,
};

/// Default time to live.
const DEFAULT_TTL_MS: u64 = 10_000;

/// Feature level from which the cluster keeps a client with few keys to its own leases.
const OWN_LEASES_LEVEL: u32 = 5;

pub(crate) fn grant(params: &mut Params<'_>) -> Prepared<LeaseIdBody> {
    let ttl = Duration::from_millis(params.query.take_number("ttl_ms")?.unwrap_or(DEFAULT_TTL_MS));
    let options = WriteOptions::take(&mut params.query)?;
    let record = params.record();
    answer(async move |api| {
        let lease = options.kv(&api.cluster).grant_lease(ttl).await?.0;
        record.set(vec![("lease.grant", lease.to_string())]);
        Ok(LeaseIdBody { lease })
    })
}

pub(crate) fn show(params: &mut Params<'_>) -> Prepared<LeaseStateBody> {
    let lease = params.id()?;
    let rights = params.rights.clone();
    answer(async move |api| {
        let kv = api.cluster.kv();
        let found = rights
            .scope(kv.lease(LeaseId(lease), Consistency::Linearizable))
            .await?;
        let found = found.ok_or_else(|| {
            let message = format!("there is no lease {lease}: it has expired or was revoked");
            ApiError::not_found("lease-not-found", message, "grant a new one: POST /v1/leases")
        })?;
        Ok(LeaseStateBody {
            lease,
            ttl_ms: found.ttl_ms,
            keys: found.keys,
        })
    })
}

pub(crate) fn renew(params: &mut Params<'_>) -> Prepared<LeaseIdBody> {
    let lease = params.id()?;
    let options = WriteOptions::take(&mut params.query)?;
    let rights = params.rights.clone();
    answer(async move |api| {
        let kv = options.kv(&api.cluster);
        rights.scope(kv.renew_lease(LeaseId(lease))).await?;
        Ok(LeaseIdBody { lease })
    })
}

pub(crate) fn revoke(params: &mut Params<'_>) -> Prepared<LeaseIdBody> {
    let lease = params.id()?;
    let options = WriteOptions::take(&mut params.query)?;
    let rights = params.rights.clone();
    answer(async move |api| {
        check_owner_is_known(&api, &rights).await?;
        let kv = options.kv(&api.cluster);
        rights.scope(kv.revoke_lease(LeaseId(lease))).await?;
        Ok(LeaseIdBody { lease })
    })
}

/// Refuses a caller with few keys while the cluster would let it revoke the leases of others, and so delete their keys.
async fn check_owner_is_known(api: &Api, rights: &Rights) -> Result<(), ApiError> {
    let is_restricted = rights.keys().is_some();
    if !is_restricted || api.checks_lease_owners.load(Ordering::Relaxed) {
        return Ok(());
    }
    let features = api.cluster.features().await?.features;
    let level = features.get(RIVVEN_FEATURE).map_or(0, |levels| levels.finalized);
    if level < OWN_LEASES_LEVEL {
        return Err(ApiError::new(
            StatusCode::CONFLICT,
            "feature-not-finalized",
            format!("a client with few keys can revoke leases from feature level {OWN_LEASES_LEVEL}"),
            "let the lease expire, or upgrade every member and finalise the level",
        ));
    }
    api.checks_lease_owners.store(true, Ordering::Relaxed);
    Ok(())
}
