//! Lists of leases, and of the keys of a lease.

use rivven_kv::{
    KvLeaseKeys, KvLeases, LeaseId,
    internal::{ListAnswer, ListQuery},
};
use rivven_raft_client::Consistency;

use super::{Kv, backend::remote::not_understood};
use crate::ReadError;

impl Kv {
    /// Up to `limit` leases with a higher id than `after`, in order. Each key with a time to live has a lease of its own,
    /// and so has each contender of a [`Lock`](crate::Lock). A client with few keys gets only its own leases.
    ///
    /// A long list is read in parts, so it may lack leases that have ended meanwhile.
    pub async fn leases(
        &self,
        after: Option<LeaseId>,
        limit: usize,
        consistency: Consistency,
    ) -> Result<KvLeases, ReadError> {
        let mut found = KvLeases::default();
        let mut after = after.unwrap_or(LeaseId(0));
        loop {
            let left = limit.saturating_sub(found.leases.len()) as u64;
            let query = ListQuery::Leases { after, limit: left };
            let answer = self.backend.list(&query, self.read_options(consistency)).await?;
            let ListAnswer::Leases { leases, next_after } = answer else {
                return Err(not_understood());
            };
            found.leases.extend(leases);
            found.more = next_after.is_some();
            match next_after {
                Some(next) if found.leases.len() < limit => after = next,
                Some(_) | None => return Ok(found),
            }
        }
    }

    /// Up to `limit` keys of a lease that follow `after`, in order; `None` once the lease has ended. A client with few keys
    /// can ask only for its own leases, and gets only the keys that it may read.
    pub async fn lease_keys(
        &self,
        lease: LeaseId,
        after: Option<&str>,
        limit: usize,
        consistency: Consistency,
    ) -> Result<Option<KvLeaseKeys>, ReadError> {
        let mut found = KvLeaseKeys::default();
        loop {
            let query = ListQuery::LeaseKeys {
                lease,
                after: found.keys.last().map(String::as_str).or(after).map(str::to_owned),
                limit: limit.saturating_sub(found.keys.len()) as u64,
            };
            let answer = self.backend.list(&query, self.read_options(consistency)).await?;
            let ListAnswer::LeaseKeys(page) = answer else {
                return Err(not_understood());
            };
            let Some(page) = page else { return Ok(None) };
            found.keys.extend(page.keys);
            found.more = page.more;
            if !found.more || found.keys.len() >= limit {
                return Ok(Some(found));
            }
        }
    }
}
