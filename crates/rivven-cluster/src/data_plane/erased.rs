//! [`AnyPlane`]: a [`DataPlane`] as a trait object, so that the code that drives it is compiled once.

use std::time::Duration;

use futures_util::{FutureExt as _, future::BoxFuture};
use rivven_partition::Position;

use super::DataPlane;
use crate::duty::{Duty, Failure, PartitionKey};

/// Call of the data plane about one partition.
#[derive(Debug)]
pub(crate) enum Call {
    Duty(Duty),
    Repair(Failure),
}

pub(crate) trait AnyPlane: Send + Sync {
    /// Makes the call. Returns `false` for a repair that has not succeeded.
    fn call<'a>(&'a self, call: &'a Call) -> BoxFuture<'a, bool>;

    /// [`DataPlane::stored`], ascending and without repetitions.
    fn positions(&self) -> BoxFuture<'_, Option<Vec<(PartitionKey, Position)>>>;

    /// [`DataPlane::stopping`].
    fn flush(&self) -> BoxFuture<'_, ()>;

    /// [`DataPlane::duty_timeout`].
    fn time_limit(&self) -> Duration;
}

impl<D: DataPlane> AnyPlane for D {
    fn call<'a>(&'a self, call: &'a Call) -> BoxFuture<'a, bool> {
        async move {
            match call {
                Call::Duty(Duty::Lead(lead)) => self.lead(lead).await,
                Call::Duty(Duty::Follow(follow)) => self.follow(follow).await,
                Call::Duty(Duty::Release(release)) => self.release(release).await,
                Call::Duty(Duty::Close(replica)) => self.close(replica).await,
                Call::Repair(failure) => return self.repair(failure).await,
            }
            true
        }
        .boxed()
    }

    fn positions(&self) -> BoxFuture<'_, Option<Vec<(PartitionKey, Position)>>> {
        async move {
            let mut stored = self.stored().await?;
            stored.sort_unstable();
            stored.dedup_by_key(|(key, _)| *key);
            Some(stored)
        }
        .boxed()
    }

    fn flush(&self) -> BoxFuture<'_, ()> {
        self.stopping().boxed()
    }

    fn time_limit(&self) -> Duration {
        self.duty_timeout()
    }
}
