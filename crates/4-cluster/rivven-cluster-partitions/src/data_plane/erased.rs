//! [`AnyPlane`]: a [`DataPlane`](crate::DataPlane) as a trait object, so that the code that drives it is compiled once.

use std::{path::PathBuf, time::Duration};

use futures_util::future::BoxFuture;
use rivven_partition::{Position, ReplicaLoad, StorageLimits};

use super::Extent;
use crate::duty::{Duty, Failure, PartitionKey};

/// Call of the data plane about one partition.
#[derive(Debug)]
pub enum Call {
    /// Carries out a duty.
    Duty(Duty),
    /// Asks whether a failed replica may be opened again.
    Repair(Failure),
}

/// Data plane of any type.
pub trait AnyPlane: Send + Sync {
    /// Makes the call. Returns `false` for a repair that has not succeeded.
    fn call<'a>(&'a self, call: &'a Call) -> BoxFuture<'a, bool>;

    /// `DataPlane::stored`, ascending and without repetitions.
    fn positions(&self) -> BoxFuture<'_, Option<Vec<(PartitionKey, Position)>>>;

    /// `DataPlane::storage_dir`.
    fn storage_dir(&self) -> Option<PathBuf>;

    /// `DataPlane::extent`; `None` after a panic.
    fn extent(&self, replica: PartitionKey) -> Option<Extent>;

    /// `DataPlane::replica_load`; `None` after a panic.
    fn replica_load(&self, replica: PartitionKey) -> Option<ReplicaLoad>;

    /// `DataPlane::storage_limits`; none after a panic.
    fn storage_limits(&self) -> StorageLimits;

    /// `DataPlane::stopping`.
    fn flush(&self) -> BoxFuture<'_, ()>;

    /// `DataPlane::duty_timeout`.
    fn time_limit(&self) -> Duration;
}
