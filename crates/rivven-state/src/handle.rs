//! [`Replicated`]: the handle through which a program changes and reads a state.

mod batch_limit;
mod batcher;
mod route;

use std::{fmt, marker::PhantomData, sync::Arc, time::Duration};

use rivven_cluster::{Client, Cluster, monitoring::StateCondition};
use tokio::time::Instant;

use self::{batcher::Batcher, route::Route};
use crate::{
    error::StateError,
    machine::round_trip,
    state::{Messages, decode},
    wire::{Freshness, MAX_REQUEST_BYTES, Query, check_name},
};

/// Default time limit of a command or a query.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);

/// Longest time limit.
const MAX_TIMEOUT: Duration = Duration::from_secs(86_400);

/// Access to the states of a cluster, from a [`Cluster`] or a [`Client`].
pub trait StateAccess {
    /// Handle of the state `name`. Keep it and share its clones: their commands are sent together.
    ///
    /// A client whose certificate is restricted needs the keys `rivven/states/NAME/`: to read them for queries, and to
    /// write them for commands.
    ///
    /// # Errors
    /// The name is not valid, or this node does not run the state.
    fn state<M: Messages>(&self, name: &str) -> Result<Replicated<M>, StateError>;
}

impl StateAccess for Cluster {
    fn state<M: Messages>(&self, name: &str) -> Result<Replicated<M>, StateError> {
        let states = self.status().states;
        if !states
            .iter()
            .any(|state| state.name == name && state.condition != StateCondition::Missing)
        {
            let cause = "this node does not run it; add it with `Cluster::builder(config).state(..)`";
            return Err(StateError::new("state-unknown", name, cause));
        }
        Replicated::new(Route::new(name, self.into()))
    }
}

impl StateAccess for Client {
    fn state<M: Messages>(&self, name: &str) -> Result<Replicated<M>, StateError> {
        check_name(name).map_err(|rule| StateError::new("state-unknown", name, rule))?;
        Replicated::new(Route::new(name, self.into()))
    }
}

/// Result of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Receipt<A> {
    /// Position of the command among all commands of the state. It rises, also across restores, and may leave gaps.
    pub index: u64,
    /// Answer of `apply`.
    pub answer: A,
}

/// Handle of a state, from [`StateAccess::state`]. Cheap to clone. It does not keep a node running.
pub struct Replicated<M> {
    batcher: Arc<Batcher>,
    timeout: Duration,
    messages: PhantomData<fn() -> M>,
}

impl<M> Clone for Replicated<M> {
    fn clone(&self) -> Self {
        Self {
            batcher: Arc::clone(&self.batcher),
            ..*self
        }
    }
}

impl<M> fmt::Debug for Replicated<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Replicated")
            .field(&self.batcher.route.name)
            .finish()
    }
}

impl<M: Messages> Replicated<M> {
    fn new(route: Route) -> Result<Self, StateError> {
        Ok(Self {
            batcher: Arc::new(Batcher::new(route)?),
            timeout: DEFAULT_TIMEOUT,
            messages: PhantomData,
        })
    }

    /// The same handle with another time limit for each command and query. Default 5 s.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self {
            timeout: timeout.min(MAX_TIMEOUT),
            ..self.clone()
        }
    }

    /// Applies `command` once on every replica. On return it is durable on a quorum. Within the time limit it is sent
    /// again through elections and broken connections.
    ///
    /// Cancel safety: if the future is dropped, the command may still be applied.
    ///
    /// # Errors
    /// [`StateError::outcome`] says whether the command may have been applied.
    pub fn propose(
        &self,
        command: M::Command,
    ) -> impl Future<Output = Result<Receipt<M::Answer>, StateError>> + Send + use<M> {
        let batcher = Arc::clone(&self.batcher);
        let timeout = self.timeout;
        let version = M::version_of(&command);
        let encoded = round_trip::encode_command::<M>(version, &command);
        async move {
            let name = &batcher.route.name;
            let bytes = checked(name, "the command", encoded)?;
            let (index, answer) = batcher
                .propose(version, bytes.into(), Instant::now() + timeout)
                .await?;
            let unread = |error| {
                StateError::encoding(name, &format!("the answer to command {index}"), error).or_acted(true)
            };
            Ok(Receipt {
                index,
                answer: decode(&answer).map_err(unread)?,
            })
        }
    }

    /// Answers `query` on the replica of this node, or for a [`Client`] on that of the node it talks to. While that replica
    /// does not serve, the leader answers.
    ///
    /// # Errors
    /// No replica was as fresh as required within the time limit, or the program's `query` has failed.
    pub fn query<F: Into<Freshness>>(
        &self,
        freshness: F,
        query: M::Query,
    ) -> impl Future<Output = Result<M::Reply, StateError>> + Send + use<M, F> {
        let batcher = Arc::clone(&self.batcher);
        let timeout = self.timeout;
        let freshness = freshness.into();
        let bytes = round_trip::encode_query::<M>(&query);
        async move {
            let route = &batcher.route;
            let name = &batcher.route.name;
            let request = route.request((freshness, checked(name, "the query", bytes)?.into()));
            let reply = Box::pin(route.call::<Query, _>(&request, Instant::now() + timeout, |_| ())).await;
            decode(&reply.map_err(StateError::not_done)?.0)
                .map_err(|error| StateError::encoding(name, "the reply", error))
        }
    }
}

fn checked(name: &str, what: &str, encoded: Result<Vec<u8>, crate::BoxError>) -> Result<Vec<u8>, StateError> {
    let bytes = encoded.map_err(|error| StateError::encoding(name, what, error))?;
    match bytes.len() > MAX_REQUEST_BYTES {
        true => Err(StateError::too_large(name, what, bytes.len(), MAX_REQUEST_BYTES)),
        false => Ok(bytes),
    }
}
