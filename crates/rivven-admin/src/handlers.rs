//! Handlers of the admin API, by topic. Each function reads the parameters of one path, and returns what to run.

pub(crate) mod authorities;
pub(crate) mod certificates;
pub(crate) mod cluster;
pub(crate) mod drain;
mod errors;
pub(crate) mod keys;
pub(crate) mod members;
pub(crate) mod nodes;
pub(crate) mod page;
pub(crate) mod partitions;
pub(crate) mod quotas;
pub(crate) mod snapshot;
pub(crate) mod tokens;
pub(crate) mod watch;

use std::{future::Future, sync::Arc};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use rivven_cluster::{Cluster, transport::FairLimit};
use serde::{Serialize, de::DeserializeOwned};
use tokio::sync::Semaphore;

use crate::{
    MetricsRecorder,
    access::{check::AccessCheck, permission::Permission},
    conditions::Revisions,
    error::{Answer, ApiError, ok},
};

/// Node, settings and limits of the API.
#[derive(Debug)]
pub(crate) struct Api {
    pub(crate) cluster: Cluster,
    pub(crate) access: AccessCheck,
    pub(crate) host_names: Vec<String>,
    pub(crate) metrics: Option<MetricsRecorder>,
    /// Permits for concurrent watches, by caller.
    pub(crate) watches: FairLimit<String>,
    /// Permits for concurrent backups.
    pub(crate) backups: Arc<Semaphore>,
}

/// Handler of a valid request, with its parameters.
pub(crate) struct Handler {
    /// Permission that the request needs. Set by the router.
    pub(crate) needs: Permission,
    /// Permission that its parameters need besides.
    pub(crate) also_needs: Permission,
    /// True if the request only plans a change.
    pub(crate) is_plan: bool,
    /// Prefix of the keys that the request uses. Empty for all.
    pub(crate) keys: String,
    /// True if the request has a body.
    pub(crate) takes_body: bool,
    /// True if it changes a key, which may depend on the revision of the key.
    pub(crate) changes_key: bool,
    /// True if the answer depends only on the partition map of nodes, topics and settings, whose generation is then its
    /// version.
    pub(crate) shows_partition_map: bool,
    run: Box<dyn FnOnce(Arc<Api>, Input) -> BoxFuture<'static, Answer> + Send>,
}

/// Parts of a request that are read once its parameters and its token are checked.
#[derive(Debug)]
pub(crate) struct Input {
    pub(crate) body: Bytes,
    /// Revisions at which a key may be changed.
    pub(crate) revisions: Revisions,
}

impl Input {
    fn json<T: DeserializeOwned>(&self) -> Result<T, ApiError> {
        serde_json::from_slice(&self.body).map_err(|error| {
            ApiError::bad_request(
                "bad-json",
                format!("the request body is not valid for this path: {error}"),
                r#"send JSON such as {"name":"orders","partitions":12,"replication_factor":3}"#,
            )
        })
    }
}

impl Handler {
    /// Handler of a request that depends only on its parameters.
    pub(crate) fn read<F>(run: impl FnOnce(Arc<Api>) -> F + Send + 'static) -> Self
    where
        F: Future<Output = Answer> + Send + 'static,
    {
        Self::with_input(|api, _| run(api))
    }

    /// Handler of a request that may have a body and conditions.
    pub(crate) fn with_input<F>(run: impl FnOnce(Arc<Api>, Input) -> F + Send + 'static) -> Self
    where
        F: Future<Output = Answer> + Send + 'static,
    {
        Self {
            needs: Permission::Administer,
            also_needs: Permission::Open,
            is_plan: false,
            keys: String::new(),
            takes_body: false,
            changes_key: false,
            shows_partition_map: false,
            run: Box::new(|api, input| Box::pin(run(api, input))),
        }
    }

    /// Handler that shows a part of the state of this node.
    pub(crate) fn view<T: Serialize + 'static>(view: fn(&Cluster) -> T) -> Self {
        Self::read(async move |api| ok(&view(&api.cluster)))
    }

    /// Handler that shows a part of the partition map.
    pub(crate) fn map_view<T: Serialize + 'static>(view: fn(&Cluster) -> T) -> Self {
        Self {
            shows_partition_map: true,
            ..Self::view(view)
        }
    }

    /// Reads the body of the request.
    pub(crate) fn with_body(self) -> Self {
        Self {
            takes_body: true,
            ..self
        }
    }

    /// Sets the permission that the request needs. One that only plans a change needs [`Permission::View`].
    pub(crate) fn needing(self, needs: Permission) -> Self {
        let needs = if self.is_plan {
            Permission::View
        } else {
            needs.max(self.also_needs)
        };
        Self { needs, ..self }
    }

    /// Names the prefix of the keys that the request uses.
    pub(crate) fn on_keys(self, prefix: impl Into<String>) -> Self {
        Self {
            keys: prefix.into(),
            ..self
        }
    }

    pub(crate) fn run(self, api: Arc<Api>, input: Input) -> BoxFuture<'static, Answer> {
        (self.run)(api, input)
    }
}
