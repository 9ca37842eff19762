//! Adds replicated states to the builder of a node.

use std::{any::TypeId, fmt, path::Path, sync::Arc};

use rivven_cluster::{
    Cluster, DataPlane, StartError, duties::MetadataOnly, lifecycle::ClusterBuilder, services::Service,
};
use rivven_cluster_metadata::states::StateChange;

use crate::{
    host::Host,
    machine::{EffectKind, InMemory, OnDisk, Opener},
    replica::Declared,
    state::{BoxError, DiskState, EffectRun, Messages, State},
    wire::check_name,
};

/// Adds states to [`Cluster::builder`]. All nodes of a cluster should run the same states, at most 32.
///
/// A name has 1 to 64 of the characters `a-z`, `0-9`, `_` and `-`, and does not begin with `-`.
pub trait WithStates<D>: Into<StateBuilder<D>> {
    /// Runs a state in memory. Only the node that first creates the state uses `initial`. The other nodes get a copy of
    /// that node's data.
    fn state<S: State>(self, name: &str, initial: S) -> StateBuilder<D> {
        self.into().with(name, Box::new(InMemory(initial)))
    }

    /// Runs a state on disk. The node calls `open` with a directory. `open` must open the state in that directory, or
    /// create the state if the directory is empty.
    fn disk_state<S, F>(self, name: &str, open: F) -> StateBuilder<D>
    where
        S: DiskState,
        F: Fn(&Path) -> Result<S, BoxError> + Send + Sync + 'static,
    {
        self.into().with(name, Box::new(OnDisk(open)))
    }
}

impl<D> WithStates<D> for ClusterBuilder<D> {}

impl<D> WithStates<D> for StateBuilder<D> {}

/// Settings of a node with states.
#[must_use]
pub struct StateBuilder<D = MetadataOnly> {
    cluster: ClusterBuilder<D>,
    states: Vec<(String, Box<dyn Opener>)>,
    effects: Vec<EffectsOf>,
}

/// Functions that were passed to one call of `effects`, together with the name and the type of their state.
struct EffectsOf {
    name: String,
    state: TypeId,
    kind: EffectKind,
}

impl<D> From<ClusterBuilder<D>> for StateBuilder<D> {
    fn from(cluster: ClusterBuilder<D>) -> Self {
        Self {
            cluster,
            states: Vec::new(),
            effects: Vec::new(),
        }
    }
}

impl<D> fmt::Debug for StateBuilder<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = Vec::from_iter(self.states.iter().map(|(name, _)| name));
        f.debug_struct("StateBuilder")
            .field("cluster", &self.cluster)
            .field("states", &names)
            .finish()
    }
}

impl<D> StateBuilder<D> {
    /// Carries out work that commands of the state `name` have queued, such as mails. Each piece of such work is an
    /// *effect*. `apply` stores each effect in the state under an id. The node that leads the state runs each effect at
    /// least once.
    ///
    /// `pending` gets the state and a maximum count, and returns at most that many of the oldest effects with their ids.
    /// `run` carries out one effect, and returns the command that removes it from the state.
    ///
    /// Up to 64 effects run at a time. They run on the async runtime, so `run` must not block. If `run` fails, panics
    /// or takes longer than 60 s, only that effect is repeated, after a pause that doubles from 0.1 s to 30 s. It holds
    /// no place meanwhile, and repeats take at most half of the places. [`EffectRun`] has the attempt and the age.
    ///
    /// A planned change of the leader waits for running effects, up to the node's finish time. After any other, the old
    /// leader drops the futures of `run`.
    pub fn effects<S, E, F>(
        mut self,
        name: &str,
        pending: impl Fn(&S, usize) -> Result<Vec<(u64, E)>, BoxError> + Send + Sync + 'static,
        run: impl Fn(E, EffectRun) -> F + Send + Sync + 'static,
    ) -> Self
    where
        S: Messages,
        E: Send + 'static,
        F: Future<Output = Result<S::Command, BoxError>> + Send + 'static,
    {
        self.effects.push(EffectsOf {
            name: name.to_owned(),
            state: TypeId::of::<S>(),
            kind: EffectKind::new(pending, run),
        });
        self
    }

    fn with(mut self, name: &str, opener: Box<dyn Opener>) -> Self {
        self.states.push((name.to_owned(), opener));
        self
    }
}

impl<D: DataPlane> StateBuilder<D> {
    /// Like [`ClusterBuilder::data_plane`].
    pub fn data_plane<P: DataPlane>(self, plane: P) -> StateBuilder<P> {
        StateBuilder {
            cluster: self.cluster.data_plane(plane),
            states: self.states,
            effects: self.effects,
        }
    }

    /// Like [`ClusterBuilder::service`].
    pub fn service(mut self, service: Arc<dyn Service>) -> Self {
        self.cluster = self.cluster.service(service);
        self
    }

    /// Starts the node, like [`Cluster::start`]. The states load their data afterwards; [`Cluster::wait_ready`] waits for
    /// them.
    ///
    /// # Errors
    /// Like [`Cluster::start`], and [`StartError::InvalidState`].
    pub async fn start(self) -> Result<Cluster, StartError> {
        let Self {
            cluster,
            states,
            effects,
        } = self;
        let states = declare(states, effects).map_err(|message| StartError::InvalidState { message })?;
        cluster.service(Arc::new(Host::new(states))).start().await
    }
}

/// Validates the states, and attaches each kind of effect to its state.
fn declare(states: Vec<(String, Box<dyn Opener>)>, effects: Vec<EffectsOf>) -> Result<Vec<Declared>, String> {
    let mut declared: Vec<Declared> = Vec::new();
    for (name, opener) in states {
        check_name(&name).map_err(|rule| format!("state {name:?}: {rule}"))?;
        if declared.iter().any(|other| other.name == name) {
            return Err(format!(
                "state {name} is added twice; give each state its own name"
            ));
        }
        let program = opener
            .program()
            .map_err(|cause| format!("state {name}: {cause}"))?;
        declared.push(Declared {
            name,
            opener,
            program,
            effects: Vec::new(),
        });
    }
    if declared.len() > StateChange::MAX_STATES {
        return Err(format!(
            "a cluster has at most {} states; join some of them",
            StateChange::MAX_STATES
        ));
    }
    for EffectsOf { name, state, kind } in effects {
        let is_meant = |found: &&mut Declared| found.name == name && found.program.type_id == state;
        let Some(found) = declared.iter_mut().find(is_meant) else {
            return Err(format!(
                "`effects` names the state {name:?}, and no state has that name and the type of its function; correct it"
            ));
        };
        found.effects.push(kind);
    }
    Ok(declared)
}
