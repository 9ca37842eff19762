//! [`Replicated`]: the handle through which a program changes and reads a state.

mod batch_limit;
mod batcher;
mod json;
mod queries;
mod receipt;
mod route;
mod type_check;
mod watch;

use std::{fmt, marker::PhantomData, sync::Arc, time::Duration};

use bytes::Bytes;
use rivven_cluster::{Client, Cluster, calls::Requester, monitoring::StateCondition};
use rivven_types::codes;
use tokio::time::Instant;

use self::{
    batcher::{Batcher, Proposal},
    queries::{Index, Querier},
    route::Route,
};
pub use self::{json::JsonHandle, receipt::Receipt, watch::Watch};
use crate::{
    error::StateError,
    machine::{EncodedCommand, round_trip},
    pin::Shapes,
    state::{Messages, decode},
    wire::{Freshness, KEY_TIME, Key, check_name, check_size, key_of},
};

/// Default timeout of a command or a query.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);

/// Upper limit for the timeout of a command or a query.
const MAX_TIMEOUT: Duration = Duration::from_hours(24);

/// Access to the states of a cluster, from a [`Cluster`] or a [`Client`].
pub trait StateAccess {
    /// Returns a handle of the state `name`. Keep the handle and share its clones, because all clones batch their
    /// commands and queries together.
    ///
    /// A client with a restricted certificate needs access to the keys under `rivven/states/NAME/`: read access for
    /// queries, and write access for commands. The first call of the handle checks that `M` has the types of the state.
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
            return Err(StateError::new(codes::STATE_UNKNOWN, name, cause));
        }
        Replicated::new(name, self.into())
    }
}

impl StateAccess for Client {
    fn state<M: Messages>(&self, name: &str) -> Result<Replicated<M>, StateError> {
        check_name(name).map_err(|rule| StateError::new(codes::STATE_UNKNOWN, name, rule))?;
        Replicated::new(name, self.into())
    }
}

/// Handle of a state, from [`StateAccess::state`]. Cheap to clone. It does not keep a node running.
pub struct Replicated<M> {
    batcher: Arc<Batcher>,
    querier: Arc<Querier>,
    timeout: Duration,
    messages: PhantomData<fn() -> M>,
}

impl<M> Clone for Replicated<M> {
    fn clone(&self) -> Self {
        Self {
            batcher: Arc::clone(&self.batcher),
            querier: Arc::clone(&self.querier),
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
    fn new(name: &str, requester: Requester) -> Result<Self, StateError> {
        let route = Arc::new(Route::new(name, requester, Some(Shapes::of_messages::<M>())));
        Ok(Self {
            querier: Arc::new(Querier::new(Arc::clone(&route))),
            batcher: Arc::new(Batcher::new(route)?),
            timeout: DEFAULT_TIMEOUT,
            messages: PhantomData,
        })
    }

    /// Returns a clone of this handle with another timeout for each command and query. The default is 5 s.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self {
            timeout: timeout.min(MAX_TIMEOUT),
            ..self.clone()
        }
    }

    /// Applies `command` once on every replica. When the call succeeds, the command is durable on a quorum. After an
    /// election or a broken connection, the handle resends the command until the timeout expires.
    ///
    /// Cancel safety: if the future is dropped, the command may still be applied.
    ///
    /// # Errors
    /// [`StateError::outcome`] says whether the command may have been applied.
    pub fn propose(
        &self,
        command: M::Command,
    ) -> impl Future<Output = Result<Receipt<M::Answer>, StateError>> + Send + use<M> {
        self.send(&command, None, self.timeout)
    }

    /// Like [`Self::propose`], but you may safely repeat the command after an unknown outcome. Another process may
    /// repeat it too, if its certificate has the same name. For 5 minutes after the first attempt, a command with the
    /// same `key` is not applied again, and returns the first receipt.
    ///
    /// # Errors
    /// Like [`Self::propose`]. `answer-lost` means that the command was applied and the replica no longer has its answer.
    /// `command-key-reused` means that the key belongs to another command.
    pub fn propose_once(
        &self,
        key: &str,
        command: M::Command,
    ) -> impl Future<Output = Result<Receipt<M::Answer>, StateError>> + Send + use<M> {
        // The state remembers an idempotency key only for `KEY_TIME`. Cap the timeout, so that the handle stops
        // retrying before then. A later retry could apply the command twice.
        let timeout = self.timeout.min(KEY_TIME / 2);
        self.send(&command, Some(key_of(key.as_bytes())), timeout)
    }

    fn send(
        &self,
        command: &M::Command,
        key: Option<Key>,
        timeout: Duration,
    ) -> impl Future<Output = Result<Receipt<M::Answer>, StateError>> + Send + use<M> {
        let batcher = Arc::clone(&self.batcher);
        let encoded = EncodedCommand::of::<M>(command);
        let frees_space = M::frees_space(command);
        async move {
            let name = &batcher.route.name;
            let command = encoded.map_err(|error| StateError::of_codec(name, "the command", error))?;
            check_size(name, "the command", &command.bytes)?;
            let proposal = Proposal {
                command,
                key,
                frees_space,
            };
            let Receipt { index, answer } = batcher.propose(proposal, Instant::now() + timeout).await?;
            let unread = |error| {
                StateError::of_codec(name, &format!("the answer to command {index}"), error).or_acted(true)
            };
            Ok(Receipt {
                index,
                answer: decode(&answer).map_err(unread)?,
            })
        }
    }

    /// Answers `query` on the replica of this node. For a [`Client`], uses the replica of the node that the client
    /// talks to. If that replica cannot serve at present, the leader answers.
    ///
    /// # Errors
    /// No replica was as fresh as required within the time limit, or the program's `query` has failed.
    pub fn query<F: Into<Freshness>>(
        &self,
        freshness: F,
        query: M::Query,
    ) -> impl Future<Output = Result<M::Reply, StateError>> + Send + use<M, F> {
        let querier = Arc::clone(&self.querier);
        let timeout = self.timeout;
        let freshness = freshness.into();
        let query = self.encode_query(&query);
        async move {
            let deadline = Instant::now() + timeout;
            let reply = querier
                .ask(freshness, query?, Index::Ignored, deadline)
                .await?
                .answer;
            decode(&reply).map_err(|error| StateError::of_codec(querier.name(), "the reply", error))
        }
    }

    /// Like [`Self::query`], and also returns the index of the last command that the reply reflects. If you pass that
    /// index to a later query as [`Freshness::AtLeast`], that query sees no older data, on any node.
    ///
    /// # Errors
    /// Like [`Self::query`].
    pub fn query_with_index<F: Into<Freshness>>(
        &self,
        freshness: F,
        query: M::Query,
    ) -> impl Future<Output = Result<Receipt<M::Reply>, StateError>> + Send + use<M, F> {
        let querier = Arc::clone(&self.querier);
        let timeout = self.timeout;
        let freshness = freshness.into();
        let query = self.encode_query(&query);
        async move {
            let deadline = Instant::now() + timeout;
            let Receipt { index, answer } = querier.ask(freshness, query?, Index::Needed, deadline).await?;
            Receipt::of_reply(querier.name(), index, &answer)
        }
    }

    /// Watches the reply to `query` for changes. No request is sent until you call [`Watch::next`] or [`Watch::until`].
    pub fn watch(&self, query: M::Query) -> Watch<M> {
        Watch {
            batcher: Arc::clone(&self.batcher),
            timeout: self.timeout,
            query: self.encode_query(&query),
            known: None,
            messages: PhantomData,
        }
    }

    fn encode_query(&self, query: &M::Query) -> Result<Bytes, StateError> {
        let name = &self.batcher.route.name;
        let encoded = round_trip::encode_query::<M>(query);
        let bytes = encoded.map_err(|error| StateError::of_codec(name, "the query", error))?;
        check_size(name, "the query", &bytes).map(|()| bytes.into())
    }
}
