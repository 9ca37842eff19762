//! Renewal of leases in the background, for [`Kv::keep_alive`] and for locks.

use std::time::Duration;

use rivven_kv::{KvCommand, KvResponse, LeaseId};
use rivven_types::codes;
use tokio::time::{Instant, sleep_until};

use super::{Kv, contender::repeat_unknown, held::Holder};
use crate::WriteError;

impl Kv {
    /// Renews a lease now, and then three times per time to live, until the future is dropped.
    ///
    /// Repeats a renewal that fails. Returns when the lease has ended (`lease-not-found`), or may have ended because no
    /// renewal was confirmed for nine tenths of its time to live. The first renewal has the usual timeout instead.
    ///
    /// The renewals of one node or client share their messages and disk writes, so this costs far less than
    /// [`Self::renew_lease`] in a loop for each lease.
    pub async fn keep_alive(&self, lease: LeaseId) -> WriteError {
        let mut kv = self.clone();
        // The id belongs to a single write of the caller.
        kv.id = None;
        let asked = Instant::now();
        let first = repeat_unknown(kv.timeout, || kv.propose(KvCommand::RenewLease { lease }));
        let ttl = match first.await {
            Ok(KvResponse::Leased { ttl_ms, .. }) => Duration::from_millis(ttl_ms),
            Ok(other) => return WriteError::unexpected(&other),
            Err(error) => return error,
        };
        let holder = Holder::new(asked, ttl);
        kv.renew_for(&holder, (lease, ttl), asked).await
    }

    /// Renews a lease that was requested at `asked`, and extends the time of `holder`, until the lease may have ended.
    pub(super) async fn renew_for(
        &self,
        holder: &Holder,
        (lease, ttl): (LeaseId, Duration),
        asked: Instant,
    ) -> WriteError {
        // Three attempts fit into the time to live, even if none is answered.
        let kv = self.clone().with_timeout(ttl / 4);
        let mut next = next_renewal(self.guards.shared.created, asked, ttl);
        let mut failure = None;
        while !holder.has_ended() {
            sleep_until(next).await;
            let asked = Instant::now();
            failure = kv.renew_lease(lease).await.err();
            next = match failure.take_if(|error| error.code() == codes::LEASE_NOT_FOUND) {
                // The lease was revoked, or has expired.
                Some(error) => {
                    holder.end();
                    return error;
                }
                None if failure.is_some() => Instant::now() + ttl / 20,
                None => {
                    holder.extend(asked, ttl);
                    next_renewal(self.guards.shared.created, asked, ttl)
                }
            };
        }
        failure.unwrap_or_else(|| WriteError::Unknown {
            cause: format!("lease {lease} was renewed too late, and may have ended meanwhile"),
        })
    }
}

/// Time of the renewal after the one at `asked`: at most a third of `ttl` later, and a multiple of a sixth after
/// `origin`, so that leases are renewed together.
fn next_renewal(origin: Instant, asked: Instant, ttl: Duration) -> Instant {
    let step = ttl / 6;
    let beyond = (asked - origin).as_nanos().checked_rem(step.as_nanos());
    let beyond = beyond.and_then(|nanos| u64::try_from(nanos).ok());
    asked + 2 * step - Duration::from_nanos(beyond.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use std::{
        collections::BTreeSet,
        sync::{Arc, Mutex},
    };

    use futures_util::future::BoxFuture;
    use rivven_cluster_metadata::{
        machine::{ClusterState, OpResponse},
        op::Op,
    };
    use rivven_kv::{KeyRange, KvStore, Refusal};
    use rivven_raft_client::ProposeOptions;
    use rivven_raft_client::{Consistency, WatchFrom};

    use super::*;
    use crate::{
        ReadError,
        kv::{Guards, KvNode, Submitter, Updates},
    };

    /// Node that fails its writes with these errors, and then with an unknown outcome.
    #[derive(Debug)]
    struct Failing(Mutex<Vec<WriteError>>);

    fn unknown() -> WriteError {
        let cause = "the leader was replaced".into();
        WriteError::Unknown { cause }
    }

    impl KvNode for Failing {
        fn propose(&self, _: Op, _: ProposeOptions) -> BoxFuture<'_, Result<OpResponse, WriteError>> {
            Box::pin(async { Err(self.0.lock().unwrap().pop().unwrap_or_else(unknown)) })
        }

        fn read<'a>(
            &'a self,
            _: Consistency,
            _: Duration,
            _: &'a mut (dyn FnMut(&ClusterState) + Send),
        ) -> BoxFuture<'a, Result<Option<u64>, ReadError>> {
            Box::pin(async { Err(ReadError::dropped()) })
        }

        fn on_behalf_of(&self, _: rivven_transport::identity::Rights) -> Arc<dyn KvNode> {
            Arc::new(Self(Mutex::default()))
        }

        fn kept_store(&self, _: &KvStore, _: u64) -> Option<KvStore> {
            None
        }

        fn watch(&self, _: KeyRange, _: WatchFrom) -> Result<Box<dyn Updates>, ReadError> {
            Err(ReadError::dropped())
        }

        fn submitter(&self, _: Duration) -> Result<Submitter, WriteError> {
            Err(WriteError::dropped())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_first_renewal_is_repeated_until_its_outcome_is_known_or_the_time_is_up() {
        let ended = WriteError::Refused(Refusal::new("lease-not-found", "it has ended"));
        let node: Arc<dyn KvNode> = Arc::new(Failing(Mutex::new(vec![ended, unknown(), unknown()])));
        let timeout = Duration::from_secs(10);
        let kv = Guards::default().kv(Arc::downgrade(&node), timeout);
        assert_eq!(kv.keep_alive(LeaseId(1)).await.code(), "lease-not-found");
        let began = Instant::now();
        assert_eq!(kv.keep_alive(LeaseId(1)).await.code(), "unknown-outcome");
        assert!((timeout..2 * timeout).contains(&began.elapsed()));
    }

    #[test]
    fn leases_are_renewed_together_and_never_late() {
        let origin = Instant::now();
        let ttl = Duration::from_secs(10);
        let renewals: BTreeSet<Instant> = (0..3_333)
            .map(|ms| {
                let asked = origin + Duration::from_millis(ms);
                let next = next_renewal(origin, asked, ttl);
                assert!(asked + ttl / 6 < next && next <= asked + ttl / 3, "{ms}");
                next
            })
            .collect();
        assert_eq!(renewals.len(), 2);
    }
}
