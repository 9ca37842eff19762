//! Starts a node with the parts of a program, and with records and groups if the configuration asks for them.

use std::{
    path::Path,
    sync::{Arc, Mutex, PoisonError},
};

use futures_util::{FutureExt as _, future::BoxFuture};
use rivven_cluster::{
    Cluster, ClusterConfig, DataPlane, Result, StartError,
    duties::MetadataOnly,
    lifecycle::{ClusterBuilder, Lifecycle},
    services::Service,
};
use rivven_log::{Log, LogOptions, SegmentStore};
use rivven_state::StateBuilder;
use rivven_types::{Explain as _, Explanation, codes};
use tokio::sync::oneshot;

use super::{
    fault::{Fault, explain_store},
    task::Task,
};

/// Parts of a program that wait for its node to start.
#[derive(Default)]
pub(super) struct Parts {
    /// Futures that create the shared values. Their steps precede all others.
    pub(super) shared: Vec<BoxFuture<'static, Result<Step>>>,
    pub(super) steps: Vec<Step>,
    pub(super) states: Vec<AddState>,
    pub(super) services: Vec<Arc<dyn Service>>,
    pub(super) tasks: Vec<Task>,
    pub(super) plane: Option<OpenPlane>,
}

/// Function that registers one part on a node that is starting.
pub(super) type Step = Box<dyn FnOnce(&Cluster) -> Result<()> + Send>;

/// Function that adds a state or its effects to the builder of a node.
pub(super) type AddState = Box<dyn FnOnce(StateBuilder) -> StateBuilder + Send>;

/// Function that opens the program's own data plane, given the data directory.
pub(super) type OpenPlane = Box<dyn FnOnce(&Path) -> Result<StartWithPlane> + Send>;

/// Function that owns a data plane of any type, and starts a node with it.
pub(super) type StartWithPlane =
    Box<dyn FnOnce(Builder) -> BoxFuture<'static, Result<Cluster, StartError>> + Send>;

/// Builder of a node that lacks only its data plane.
pub(super) enum Builder {
    /// The node runs no state, and tells callers which nodes do.
    Plain(Box<ClusterBuilder>),
    WithStates(Box<StateBuilder>),
}

impl Parts {
    /// Creates the shared values, opens the data, starts the node, and then the tasks, which report to `owner`.
    pub(super) async fn launch(
        self,
        config: ClusterConfig,
        owner: Option<Lifecycle>,
    ) -> Result<Cluster, Fault> {
        let mut steps = Vec::new();
        for create in self.shared {
            steps.push(Fault::catch_async(create).await?);
        }
        steps.extend(self.steps);
        let start = open_plane(&config, self.plane)?;

        let builder = Cluster::builder(config.clone());
        let builder = self.services.into_iter().fold(builder, ClusterBuilder::service);
        let (builder, mut refused) = with_steps(builder, steps);
        let started = start(with_states(builder, self.states)).await;
        let cluster = started.map_err(|error| refused.try_recv().unwrap_or_else(|_| error.into()))?;
        if config.records.enabled == Some(true) {
            rivven_group::serve(&cluster).map_err(|error| error.explain())?;
        }
        rivven_backup::schedule(&cluster, &config)?;

        let owner = owner.unwrap_or_else(|| cluster.lifecycle());
        let tasks = cluster.tasks().supervised_by(&owner);
        for task in self.tasks {
            task.spawn(&cluster, &tasks);
        }
        Ok(cluster)
    }
}

pub(super) fn with_plane<D: DataPlane>(plane: D) -> StartWithPlane {
    Box::new(|builder| match builder {
        Builder::Plain(builder) => (*builder).data_plane(plane).start().boxed(),
        Builder::WithStates(builder) => (*builder).data_plane(plane).start().boxed(),
    })
}

/// Makes the node run `steps` before it joins the cluster. The receiver gets the fault of a step that ends the start.
fn with_steps(builder: ClusterBuilder, steps: Vec<Step>) -> (ClusterBuilder, oneshot::Receiver<Fault>) {
    let (refuse, refused) = oneshot::channel();
    // Never locked: the mutex makes the steps `Sync`, as a builder is.
    let steps = Mutex::new(steps);
    let register = move |cluster: &Cluster| {
        let steps = steps.into_inner().unwrap_or_else(PoisonError::into_inner);
        let ran = Fault::catch(|| steps.into_iter().try_for_each(|step| step(cluster)));
        ran.map_err(|fault| {
            // The receiver is gone if the start was cancelled.
            let _ = refuse.send(fault);
            let message = "a part of the program cannot be registered".to_owned();
            StartError::InvalidService { message }
        })
    };
    (builder.before_joining(Box::new(register)), refused)
}

fn with_states(builder: ClusterBuilder, states: Vec<AddState>) -> Builder {
    if states.is_empty() {
        return Builder::Plain(Box::new(builder));
    }
    let builder = StateBuilder::from(builder);
    Builder::WithStates(Box::new(
        states.into_iter().fold(builder, |builder, add| add(builder)),
    ))
}

/// Opens the storage of the partitions: the program's `own`, the store of records, or none.
fn open_plane(config: &ClusterConfig, own: Option<OpenPlane>) -> Result<StartWithPlane, Fault> {
    let records = &config.records;
    let records_dir = records.dir.as_ref().filter(|_| records.enabled == Some(true));
    match (records_dir, own) {
        (Some(_), Some(_)) => {
            let cause = "this program stores partitions itself, so it cannot store records too";
            let remedy = "leave out --records, and set `records.enabled` to false";
            Err(Explanation::new(codes::CONFIG_INVALID_VALUE, cause)
                .with_remedy(remedy)
                .into())
        }
        (Some(dir), None) => {
            let mut options = LogOptions::default();
            options.max_bytes = records.max_size_mib.map(|mib| mib.saturating_mul(1 << 20));
            let log = SegmentStore::open(dir.clone()).and_then(|store| Log::open(store, options));
            Ok(with_plane(log.map_err(|error| explain_store(&error))?))
        }
        (None, Some(open)) => Fault::catch(|| open(&config.data_dir.clone().unwrap_or_default())),
        (None, None) => {
            check_no_records(config)?;
            Ok(with_plane(MetadataOnly))
        }
    }
}

/// Refuses to hide a store because a flag was forgotten.
fn check_no_records(config: &ClusterConfig) -> Result<(), Explanation> {
    let dir = config
        .records
        .dir
        .clone()
        .or_else(|| Some(config.data_dir.as_ref()?.join("records")));
    let Some(dir) = dir.filter(|dir| config.records.enabled.is_none() && dir.join("owner.json").exists())
    else {
        return Ok(());
    };
    let cause = format!(
        "{} is a store of records, which this node would not serve",
        dir.display()
    );
    let remedy = "pass --records, or set `records.enabled` to true. With false it starts without them";
    Err(Explanation::new(codes::RECORDS_NOT_ENABLED, cause).with_remedy(remedy))
}
