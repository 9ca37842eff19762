//! Operations of the admin API, by subject. Each is declared beside its handler, see [`operation`].

pub(crate) mod assignment_watch;
pub(crate) mod authorities;
pub(crate) mod certificates;
mod change_texts;
pub(crate) mod cluster;
pub(crate) mod costs;
pub(crate) mod drain;
#[cfg(feature = "streams")]
pub(crate) mod groups;
mod key_json;
mod key_updates;
pub(crate) mod keys;
pub(crate) mod leases;
pub(crate) mod listing;
pub(crate) mod locks;
pub(crate) mod long_poll;
mod map_memory;
pub(crate) mod members;
pub(crate) mod nodes;
pub(crate) mod operation;
pub(crate) mod page;
pub(crate) mod paging;
pub(crate) mod partitions;
#[cfg(feature = "streams")]
mod producer_cache;
pub(crate) mod quotas;
#[cfg(feature = "streams")]
mod record_json;
#[cfg(feature = "streams")]
pub(crate) mod records;
pub(crate) mod snapshot;
#[cfg(feature = "states")]
pub(crate) mod state_json;
pub(crate) mod states;
pub(crate) mod tokens;
#[cfg(feature = "streams")]
pub(crate) mod topic_offsets;
pub(crate) mod txn;
pub(crate) mod watch;
#[cfg(feature = "streams")]
pub(crate) mod workers;

use std::{
    ops::Deref,
    sync::{Arc, Mutex},
    time::Duration,
};

use hyper::HeaderMap;
use rivven_cluster::{
    Cluster, Kv,
    identity::Rights,
    transport::{FairLimit, admission::Admission},
};
use rivven_types::internal::lock;
use tokio::sync::Semaphore;

use crate::{
    MetricsRecorder,
    access::{check::AccessCheck, permission::Permission},
    conditions::Revisions,
};

/// Node, settings and limits of the API.
#[derive(Debug)]
pub(crate) struct Api {
    pub(crate) cluster: Cluster,
    pub(crate) access: AccessCheck,
    /// Memory budget and quotas, which the calls over QUIC share.
    pub(crate) admission: Admission,
    pub(crate) host_names: Vec<String>,
    pub(crate) metrics: Option<MetricsRecorder>,
    /// Permits for concurrent watches, by caller.
    pub(crate) watches: FairLimit<String>,
    /// Number of these permits.
    pub(crate) max_watches: usize,
    /// Further permits for watches of the status, by caller.
    pub(crate) status_watches: FairLimit<String>,
    /// JSON of the latest changes, which the watches of keys share.
    pub(crate) change_texts: Arc<change_texts::ChangeTexts>,
    /// Memory of the partition maps that watches are sending.
    pub(crate) watched_maps: map_memory::MapReservations,
    /// Permits for concurrent long listings, by caller.
    pub(crate) listings: FairLimit<String>,
    /// Permits for concurrent backups.
    pub(crate) backups: Arc<Semaphore>,

    /// Producers by topic. Requests share them, because a partition remembers only so many.
    #[cfg(feature = "streams")]
    pub(crate) producers: producer_cache::ProducerCache,
    #[cfg(feature = "streams")]
    pub(crate) workers: workers::Workers,
}

/// Everything that a handler knows about a request, besides its fields. Dereferences to the [`Api`].
#[derive(Clone)]
pub(crate) struct Call {
    /// The node. Its handles act with the rights of a member.
    pub(crate) api: Arc<Api>,
    /// Rights of the sender.
    pub(crate) rights: Rights,
    pub(crate) headers: Arc<HeaderMap>,
    /// See [`Rules::follows`].
    pub(crate) follows: bool,
    /// Time limit of each call that the handler makes: the parameter `timeout_ms`, or its default.
    pub(crate) timeout: Duration,
    pub(crate) has_default_timeout: bool,
    /// Revisions at which a key may be changed.
    pub(crate) revisions: Revisions,
    pub(crate) record: Record,
}

impl Deref for Call {
    type Target = Api;

    fn deref(&self) -> &Api {
        &self.api
    }
}

impl Call {
    /// Keys, used with the rights, the quota and the time limit of the sender.
    pub(crate) fn kv(&self) -> Kv {
        let kv = self.cluster.kv().on_behalf_of(self.rights.clone());
        kv.with_timeout(self.timeout)
    }

    /// Name of the sender. All senders without a credential count as one.
    pub(crate) fn caller(&self) -> String {
        self.rights.name().to_owned()
    }
}

/// Checks and steps that a request needs before it runs, as far as they depend on its parameters.
pub(crate) struct Rules {
    /// Permission that the request needs.
    pub(crate) needs: Permission,
    /// Prefix of the keys that the request uses. Empty for all.
    pub(crate) keys: String,
    /// True if the request may wait for other clients, so that it counts as a watch.
    pub(crate) waits: bool,
    /// True if the client asks for server-sent events in place of the JSON answer.
    pub(crate) follows: bool,
    pub(crate) record: Record,
}

impl Rules {
    pub(crate) fn new(needs: Permission, follows: bool) -> Self {
        Self {
            needs,
            keys: String::new(),
            waits: false,
            follows,
            record: Record::default(),
        }
    }

    /// Marks a request that may wait up to `wait_ms` for a change of the keys with the prefix `keys`.
    fn polls(&mut self, keys: String, wait_ms: Option<u64>) {
        self.keys = keys;
        self.waits = wait_ms.is_some_and(|wait_ms| wait_ms > 0);
    }
}

/// Action and object of each change of a request, as far as its handler knows them.
type Changes = Vec<(&'static str, String)>;

/// Entries of the audit log for a request whose path does not name what it changes. They replace the entry of the
/// operation, and are read when the request ends.
#[derive(Clone, Default)]
pub(crate) struct Record(Arc<Mutex<Option<Changes>>>);

impl Record {
    fn set(&self, changes: Changes) {
        *lock(&self.0) = Some(changes);
    }

    pub(crate) fn take(&self) -> Option<Changes> {
        lock(&self.0).take()
    }
}
