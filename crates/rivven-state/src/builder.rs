//! States in the builder of a node.

use std::{collections::BTreeSet, fmt, path::Path, sync::Arc};

use rivven_cluster::{
    Cluster, DataPlane, StartError, duties::MetadataOnly, lifecycle::ClusterBuilder, services::Service,
};
use rivven_cluster_runtime::bootstrap::Hosting as _;
use rivven_cluster_state::states::StateChange;

use crate::{
    host::Host,
    machine::{InMemory, OnDisk, Opener},
    state::{BoxError, DiskState, State},
    wire::check_name,
};

/// Adds states to [`Cluster::builder`]. All nodes of a cluster should run the same states, at most 32.
///
/// A name has 1 to 64 of the characters `a-z`, `0-9`, `_` and `-`.
pub trait WithStates<D>: Into<StateBuilder<D>> {
    /// Runs a state in memory. `initial` counts only on the node that begins the state; the others get a copy.
    fn state<S: State>(self, name: &str, initial: S) -> StateBuilder<D> {
        self.into().with(name, Box::new(InMemory(initial)))
    }

    /// Runs a state on disk. `open` opens it in a directory of the node, or creates it there if that is empty.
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
}

impl<D> From<ClusterBuilder<D>> for StateBuilder<D> {
    fn from(cluster: ClusterBuilder<D>) -> Self {
        Self {
            cluster,
            states: Vec::new(),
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
        let Self { cluster, states } = self;
        check(&states).map_err(|message| StartError::InvalidState { message })?;
        let names = states.iter().map(|(name, _)| name.clone()).collect();
        cluster
            .hosting(names, |node| Host::start(node, states))
            .start()
            .await
    }
}

fn check(states: &[(String, Box<dyn Opener>)]) -> Result<(), String> {
    let mut names = BTreeSet::new();
    for (name, opener) in states {
        check_name(name).map_err(|rule| format!("state {name:?}: {rule}"))?;
        if !names.insert(name) {
            return Err(format!(
                "state {name} is added twice; give each state its own name"
            ));
        }
        if opener.version() == 0 {
            return Err(format!("state {name} has `VERSION` 0; begin with 1"));
        }
        opener
            .check_types()
            .map_err(|cause| format!("state {name}: {cause}"))?;
    }
    match states.len() > StateChange::MAX_STATES {
        true => Err(format!(
            "a cluster has at most {} states; join some of them",
            StateChange::MAX_STATES
        )),
        false => Ok(()),
    }
}
