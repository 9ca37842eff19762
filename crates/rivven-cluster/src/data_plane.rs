//! [`DataPlane`]: the user's program that stores partition data on this node.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use futures_util::{FutureExt as _, future::BoxFuture};
use rivven_cluster_partitions::{
    Duty, Extent, Failure, FailureCause, Follow, Lead, Release, Replica, data_plane::Call, duty::PartitionKey,
};
use rivven_partition::{Position, ReplicaLoad, StorageLimits, TopicId};

use crate::WeakCluster;

pub(crate) use rivven_cluster_partitions::data_plane::AnyPlane;

/// Default of [`DataPlane::duty_timeout`].
const DUTY_TIMEOUT: Duration = Duration::from_secs(30);

/// Program that stores partition data, for [`Cluster::start_with`](crate::Cluster::start_with).
///
/// Each call about a partition runs on its own task, and the next one of that partition waits for it. A panic
/// [fails the replica](WeakCluster::fail_replica), and so does a call that exceeds [`Self::duty_timeout`].
///
/// In a cluster with a data plane, a live replica is not automatically in sync: leaders report the in-sync replicas
/// ([`Lead::report`]). The first node that starts with a data plane enables that for all (setting `in-sync`).
///
/// ```no_run
/// use rivven_cluster::{Cluster, ClusterConfig, DataPlane, Follow, Lead, Release, Replica};
///
/// struct Store;
///
/// impl DataPlane for Store {
///     async fn lead(&self, lead: &Lead) {
///         println!("{} is ours from epoch {} on", lead.replica(), lead.epoch().0);
///     }
///
///     async fn follow(&self, follow: &Follow) {
///         let from = follow.leader_endpoint("replication");
///         println!("{} is copied from {from:?}", follow.replica);
///     }
///
///     async fn release(&self, release: &Release) {
///         println!("{} is flushed for node {:?}", release.replica(), release.to());
///     }
///
///     async fn close(&self, replica: &Replica) {
///         println!("{replica} is removed");
///     }
/// }
///
/// # async fn run(config: ClusterConfig) -> Result<(), rivven_cluster::StartError> {
/// let cluster = Cluster::start_with(config, Store).await?;
/// # Ok(())
/// # }
/// ```
pub trait DataPlane: Send + Sync + 'static {
    /// Whether replicas hold data besides their metadata. If `false`, no method is called, and every live replica
    /// counts as in sync.
    const HOLDS_DATA: bool = true;

    /// Whether the program acknowledges writes only after [`Lead::acknowledge`] has succeeded, so never with fewer
    /// in-sync replicas than `min-in-sync-replicas`. Default: `false`.
    ///
    /// If `true`, replicas that leave fewer than that in sync stay eligible as leaders until the minimum is reached
    /// again: losing the last in-sync replica then loses no acknowledged data, and the partition stays available. A
    /// replica that follows must therefore keep all data that its leader has, even through a crash and while it is not
    /// in sync.
    const KEEPS_MINIMUM: bool = false;

    /// Lists the replicas in storage, each by its [key](Replica::key), with the position that its data really has.
    /// Called first, before the node opens its ports, and again after [`Self::stopping`]. By default `None`: unknown.
    ///
    /// After a crash, or if the positions differ from those at the last stop, the replicas of this node are
    /// [unverified](crate::topics::Partition::unverified): intact ones are elected first. If there is none, the greatest
    /// position wins, and a single replica waits until a second one that was in sync is back. A replica that is shorter
    /// than at a clean stop, or that is empty and had data at an earlier start,
    /// [lacks data](crate::topics::Partition::lacking). Without positions and a [`Self::storage_dir`], the
    /// replicas are unverified after every restart, and any of them leads if none is intact.
    ///
    /// Listed replicas that belong to other nodes by now are [closed](Self::close).
    ///
    /// The first call is part of [`Cluster::start_with`](crate::Cluster::start_with): it has no time limit, and a panic
    /// reaches the caller.
    fn stored(&self) -> impl Future<Output = Option<Vec<((TopicId, u32), Position)>>> + Send {
        async { None }
    }

    /// Directory of the storage, or any directory that is mounted, copied and lost with it. By default `None`.
    ///
    /// The node keeps the file `owner.json` there. It refuses the storage of another node or cluster with
    /// `foreign-store`, and notices that it has got another one, such as an empty mount point. Its
    /// replicas then [lack data](crate::topics::Partition::lacking).
    fn storage_dir(&self) -> Option<PathBuf> {
        None
    }

    /// Data that a replica has now, from memory: the call must not block. [`Extent::EMPTY`] for one without data. By
    /// default `None`: unknown.
    ///
    /// Called every 5 s and after [`Self::stopping`], and the result is kept in the data directory. A replica for which
    /// [`Self::stored`] later reports less [lacks data](crate::topics::Partition::lacking): it is filled from the others, or
    /// its partition waits until the storage returns or an operator accepts the loss. Unclean elections
    /// [compare](crate::PartitionManager::positions) the ends.
    fn extent(&self, replica: (TopicId, u32)) -> Option<Extent> {
        let _ = replica;
        None
    }

    /// Size and traffic of a replica, from memory: the call must not block. Plans even them out, and show the bytes and
    /// the time that are left. By default `None`: each topic is spread by count.
    fn replica_load(&self, replica: (TopicId, u32)) -> Option<ReplicaLoad> {
        let _ = replica;
        None
    }

    /// Capacity and copy rate of the storage, from memory. New partitions and moves avoid a node whose
    /// [replicas](Self::replica_load) take 85 % of its capacity, and the health warns from 90 %. By default unknown.
    fn storage_limits(&self) -> StorageLimits {
        StorageLimits::default()
    }

    /// Called once, before any duty, while [`Cluster::start_with`](crate::Cluster::start_with) waits. Keep a clone
    /// of `cluster` to call other nodes, and register the methods that they call. By default does nothing.
    fn started(&self, cluster: &WeakCluster) -> impl Future<Output = ()> + Send {
        let _ = cluster;
        async {}
    }

    /// Starts leading a partition: opens it for writing. On return, the partition counts as open ([`Lead::ready`]).
    ///
    /// Keep a clone of `lead` while the partition is led, to check the leadership and to report replicas.
    ///
    /// Called again without a `release` when the epoch changes and this node still leads, as after the repair of
    /// another replica. The earlier `Lead` lapses then.
    fn lead(&self, lead: &Lead) -> impl Future<Output = ()> + Send;

    /// Follows another leader: stops leading if necessary, truncates data that the leader does not have, and copies the
    /// rest from it. By default does nothing, for leaders that send everything themselves ([`Lead::late`]).
    ///
    /// May copy in a loop as long as [`Follow::is_current`], for any number of partitions at once. A shutdown waits 5 s
    /// for the loops to end.
    fn follow(&self, follow: &Follow) -> impl Future<Output = ()> + Send {
        let _ = follow;
        async {}
    }

    /// Stops leading a partition and flushes it. On return, another node may lead ([`Release::released`]).
    ///
    /// At a shutdown it is also called for the partitions that no other node can take over.
    fn release(&self, release: &Release) -> impl Future<Output = ()> + Send;

    /// Closes a partition and deletes its data, which may not exist. Repeated after a panic, and at the next start if
    /// the process ends first or the replica was removed while it was down.
    fn close(&self, replica: &Replica) -> impl Future<Output = ()> + Send;

    /// Makes a failed replica usable again, for example by reopening it, or by discarding its data unless it is the
    /// [last copy](Failure::is_last_copy). After `true` it gets duties again, and is in sync once its leader reports
    /// it.
    ///
    /// Called a second after the failure, then at doubling intervals of up to a minute. By default `false` after
    /// [`WeakCluster::fail_replica`], so that the failure lasts until the node restarts, and otherwise `true`.
    fn repair(&self, failure: &Failure) -> impl Future<Output = bool> + Send {
        std::future::ready(failure.cause != FailureCause::Reported)
    }

    /// Flushes all replicas. Called at the end of [`Cluster::shutdown`](crate::Cluster::shutdown), when no duty is
    /// running and no call of another node arrives any more. If it returns within [`Self::duty_timeout`], the next
    /// start trusts the data. By default does nothing, for programs that sync before they acknowledge.
    ///
    /// A duty that blocks its thread cannot be cancelled, and may overlap. The next start then counts as one after a
    /// crash.
    fn stopping(&self) -> impl Future<Output = ()> + Send {
        async {}
    }

    /// Time after which a call is cancelled and its replica fails. Default: 30 s; [`Duration::MAX`] turns that off. The
    /// status shows a call as hung after 3 s.
    ///
    /// For `follow` and `repair` the time counts from when the next duty waits. A call goes on if none waits and no
    /// other replica has all data. Choose more than the longest time to open a partition, or open partitions in
    /// `follow`.
    fn duty_timeout(&self) -> Duration {
        DUTY_TIMEOUT
    }
}

/// Data plane without data: replicas exist only in the map, and live ones are in sync. `rivven-node` uses it.
///
/// For programs that only ask which node leads, and store their data elsewhere or have none; they can still watch
/// [`PartitionManager::local`](crate::PartitionManager::local).
#[derive(Clone, Copy, Debug, Default)]
pub struct MetadataOnly;

impl DataPlane for MetadataOnly {
    const HOLDS_DATA: bool = false;

    async fn lead(&self, _: &Lead) {}

    async fn follow(&self, _: &Follow) {}

    async fn release(&self, _: &Release) {}

    async fn close(&self, _: &Replica) {}
}

/// Data plane of the program, as the controller calls it.
pub(crate) struct Erased<D>(pub(crate) Arc<D>);

impl<D: DataPlane> AnyPlane for Erased<D> {
    fn call<'a>(&'a self, call: &'a Call) -> BoxFuture<'a, bool> {
        async move {
            match call {
                Call::Duty(Duty::Lead(lead)) => self.0.lead(lead).await,
                Call::Duty(Duty::Follow(follow)) => self.0.follow(follow).await,
                Call::Duty(Duty::Release(release)) => self.0.release(release).await,
                Call::Duty(Duty::Close(replica)) => self.0.close(replica).await,
                Call::Repair(failure) => return self.0.repair(failure).await,
            }
            true
        }
        .boxed()
    }

    fn positions(&self) -> BoxFuture<'_, Option<Vec<(PartitionKey, Position)>>> {
        async move {
            let mut stored = self.0.stored().await?;
            stored.sort_unstable();
            stored.dedup_by_key(|(key, _)| *key);
            Some(stored)
        }
        .boxed()
    }

    fn storage_dir(&self) -> Option<PathBuf> {
        self.0.storage_dir()
    }

    fn extent(&self, replica: PartitionKey) -> Option<Extent> {
        catch_unwind(AssertUnwindSafe(|| self.0.extent(replica))).ok()?
    }

    fn replica_load(&self, replica: PartitionKey) -> Option<ReplicaLoad> {
        catch_unwind(AssertUnwindSafe(|| self.0.replica_load(replica))).ok()?
    }

    fn storage_limits(&self) -> StorageLimits {
        catch_unwind(AssertUnwindSafe(|| self.0.storage_limits())).unwrap_or_default()
    }

    fn flush(&self) -> BoxFuture<'_, ()> {
        self.0.stopping().boxed()
    }

    fn time_limit(&self) -> Duration {
        self.0.duty_timeout()
    }
}
