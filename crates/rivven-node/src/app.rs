//! [`App`]: the parts that a program adds to its node.
//!
//! The methods only collect. Each erases its types at once, so that little code is compiled in the program's crate.

mod fault;
mod launch;
mod names;
mod task;

use std::{any::type_name, fmt, future::ready, path::Path, sync::Arc};

use futures_util::{FutureExt as _, future::BoxFuture};
use rivven_cluster::{
    Call, Cluster, ClusterConfig, Context, DataPlane, Entity, Result, SingletonRun,
    calls::CallSpec,
    configuration::{ConfigError, Sections},
    entities::Entities,
    lifecycle::Lifecycle,
    services::Service,
};
use rivven_state::{DiskState, EffectRun, Messages, State, WithStates as _};
use serde::de::DeserializeOwned;
use tracing::info;

pub(crate) use self::fault::{Fault, explain_store};
use self::{
    launch::{Parts, Step},
    names::{Names, Part},
    task::Task,
};

/// Function that adds a program's parts to an [`App`].
pub(crate) type Setup<'a> = Box<dyn FnOnce(&mut App) -> Result<()> + 'a>;

/// The parts that a program adds to its node: calls, entities, states, jobs and settings.
///
/// The closure of [`main`](crate::main) or [`dev`](crate::dev) gets it. The node registers all parts before it takes
/// calls or reports that it is ready. A part that is added twice, or has an invalid name, is refused before
/// anything is written.
pub struct App {
    config: ClusterConfig,
    sections: Sections,
    parts: Parts,
    names: Names,
    /// Whether the start waits for a future of the program.
    has_slow_values: bool,
}

impl App {
    /// Runs `setup` for the node with `config`. Refuses the `sections` that it does not read.
    pub(crate) fn build(config: &ClusterConfig, sections: Sections, setup: Setup<'_>) -> Result<Self, Fault> {
        let mut app = Self {
            config: config.effective(),
            sections,
            parts: Parts::default(),
            names: Names::default(),
            has_slow_values: false,
        };
        Fault::catch(|| setup(&mut app))?;
        app.names.check()?;
        app.sections.refuse_unread()?;
        Ok(app)
    }

    /// Reads the section `name`, which stands beside `cluster` in the node's configuration file.
    ///
    /// Environment variables override the file: `RIVVEN_SHOP__DATABASE__URL` sets `shop.database.url`. A missing section
    /// counts as an empty one, so it suits an `Option`, and a struct whose fields have defaults. No command prints the
    /// values of a section.
    ///
    /// # Errors
    /// A key is unknown or missing, or a value is wrong. The error names the file, the line and the field. Also if `name`
    /// could be mistaken for a setting of the node, as `backup` or `log` could.
    pub fn config<T: DeserializeOwned>(&mut self, name: &str) -> Result<T, ConfigError> {
        self.sections.read(name)
    }

    /// Answers the call `C` with `handler`. See [`Cluster::serve`].
    pub fn serve<C, F, Fut>(&mut self, handler: F)
    where
        C: Call,
        F: FnOnce(C, Context) -> Fut + Clone + Send + Sync + 'static,
        Fut: Future<Output = Result<C::Answer>> + Send + 'static,
    {
        self.names.add(Part::Call(CallSpec::of::<C>()));
        self.on_start(|cluster| Ok(cluster.serve(handler)?));
    }

    /// Offers `value` to handlers, entities, jobs and tasks, which get it by its type. See [`Cluster::share`].
    pub fn share<T: Send + Sync + 'static>(&mut self, value: T) {
        self.parts.shared.push(ready(Ok(sharing(value))).boxed());
    }

    /// Like [`Self::share`], for a value that takes time to create, such as a pool of connections.
    ///
    /// The node awaits `create` when it starts, before it opens its data. There is no time limit, and an error ends
    /// the start. Commands that only check the configuration do not await it.
    pub fn share_with<T: Send + Sync + 'static>(
        &mut self,
        create: impl Future<Output = Result<T>> + Send + 'static,
    ) {
        self.has_slow_values = true;
        self.parts.shared.push(Box::pin(async {
            info!(value = type_name::<T>(), "the program creates a shared value");
            create.await.map(sharing)
        }));
    }

    /// Hosts the entities of the type `E`. Name each of their calls: `app.entities::<Room>().on::<Say>()`.
    pub fn entities<E: Entity>(&mut self) -> Entities<E> {
        let entities = Entities::<E>::new();
        let checked = entities.clone();
        self.names
            .add(Part::Entities(E::NAME, Box::new(move || checked.check())));
        let hosted = entities.clone();
        self.on_start(|cluster| Ok(cluster.serve_entities(hosted)?));
        entities
    }

    /// Runs `job` on exactly one node of the cluster. See [`Cluster::singleton`].
    pub fn singleton<J, Fut>(&mut self, name: impl Into<String>, job: J)
    where
        J: FnOnce(SingletonRun) -> Fut + Clone + Send + Sync + 'static,
        Fut: Future<Output = Result<()>> + Send + 'static,
    {
        let name: String = name.into();
        self.names.add(Part::Singleton(name.clone()));
        self.on_start(|cluster| Ok(cluster.singleton(name, job).map(drop)?));
    }

    /// Runs `task` on every node, such as an HTTP server. It begins when the node has started, which may be before the
    /// node is [ready](Cluster::wait_ready).
    ///
    /// | Event | Effect |
    /// |---|---|
    /// | The task returns `Ok` | The node goes on |
    /// | It returns an error, or panics | The node stops, and names the cause. Under [`main`](crate::main) it hands over its work first, and the exit code is 1 |
    /// | The node begins to shut down | [`Cluster::stopping`] resolves. The task gets the [finish time](Lifecycle::finish_time) to return, and is then dropped |
    /// | The node is drained | The task goes on |
    pub fn task<F, Fut>(&mut self, name: &'static str, task: F)
    where
        F: FnOnce(Cluster) -> Fut + Send + 'static,
        Fut: Future<Output = Result<()>> + Send + 'static,
    {
        let run = Box::new(|cluster| task(cluster).boxed());
        self.parts.tasks.push(Task { name, run });
    }

    /// Calls `register` with the node, before the node takes part in the cluster. Use it for the lower layers, such as
    /// [`Cluster::shards`] and [`Cluster::router`]. It must not block, and its error ends the start.
    pub fn on_start(&mut self, register: impl FnOnce(&Cluster) -> Result<()> + Send + 'static) {
        self.parts.steps.push(Box::new(register));
    }

    /// Runs a replicated state in memory. See [`WithStates::state`](rivven_state::WithStates::state).
    pub fn state<S: State>(&mut self, name: &str, initial: S) {
        self.names.add(Part::State(name.to_owned()));
        let name = name.to_owned();
        self.parts
            .states
            .push(Box::new(move |node| node.state(&name, initial)));
    }

    /// Runs a replicated state on disk. See [`WithStates::disk_state`](rivven_state::WithStates::disk_state).
    pub fn disk_state<S: DiskState>(
        &mut self,
        name: &str,
        open: impl Fn(&Path) -> Result<S> + Send + Sync + 'static,
    ) {
        self.names.add(Part::State(name.to_owned()));
        let name = name.to_owned();
        self.parts
            .states
            .push(Box::new(move |node| node.disk_state(&name, open)));
    }

    /// Carries out the work that commands of the state `name` have queued. See [`StateBuilder::effects`](rivven_state::StateBuilder::effects).
    pub fn effects<S, E, Fut>(
        &mut self,
        name: &str,
        pending: impl Fn(&S, usize) -> Result<Vec<(u64, E)>> + Send + Sync + 'static,
        run: impl FnOnce(E, EffectRun) -> Fut + Clone + Send + Sync + 'static,
    ) where
        S: Messages,
        E: Send + 'static,
        Fut: Future<Output = Result<S::Command>> + Send + 'static,
    {
        let name = name.to_owned();
        let run = move |effect, attempt| run.clone()(effect, attempt);
        self.parts
            .states
            .push(Box::new(move |node| node.effects(&name, pending, run)));
    }

    /// Adds a protocol of your own to the status, the backups and the shutdown. See [`Cluster::add_service`].
    pub fn service(&mut self, service: Arc<dyn Service>) {
        self.parts.services.push(service);
    }

    /// Stores the partitions in a [`DataPlane`] of your own, in place of records. When the node starts, it calls `open`
    /// with its data directory, which may not exist yet. Keep the data in a subdirectory.
    pub fn data_plane<D: DataPlane>(&mut self, open: impl FnOnce(&Path) -> Result<D> + Send + 'static) {
        self.parts.plane = Some(Box::new(|dir| open(dir).map(launch::with_plane)));
    }

    /// Starts the node with the effective `config`. Blocks while it opens the data.
    ///
    /// The failure of a task goes to `owner`, which must then stop the node. Without an owner, the node stops by itself.
    pub(crate) fn launch(
        self,
        config: ClusterConfig,
        owner: Option<Lifecycle>,
    ) -> BoxFuture<'static, Result<Cluster, Fault>> {
        self.parts.launch(config, owner).boxed()
    }

    /// Settings of the node, with every derived value filled in.
    #[must_use]
    pub const fn cluster_config(&self) -> &ClusterConfig {
        &self.config
    }

    pub(crate) const fn sections(&self) -> &Sections {
        &self.sections
    }

    pub(crate) const fn has_slow_values(&self) -> bool {
        self.has_slow_values
    }

    pub(crate) const fn has_data_plane(&self) -> bool {
        self.parts.plane.is_some()
    }
}

impl fmt::Debug for App {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("App")
            .field("node_id", &self.config.node_id)
            .finish_non_exhaustive()
    }
}

fn sharing<T: Send + Sync + 'static>(value: T) -> Step {
    Box::new(|cluster| {
        cluster.share(value);
        Ok(())
    })
}
