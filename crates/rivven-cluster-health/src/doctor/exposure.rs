//! Finds what a node leaves open: reads without a credential, and the key of the authority.
//!
//! These are notes and no faults, because released configurations have them, and scripts rely on the exit code of `doctor`.

use std::{
    collections::BTreeMap,
    fs::File,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use rivven_cluster_config::validate::CheckedConfig;
use rivven_cluster_runtime::{HealthState, shell_quoted};
use rivven_transport::{TaskGroup, identity::CA_KEY_FILE};
use rivven_types::NodeId;
use serde::{Deserialize, Serialize};
use tokio::{sync::Semaphore, time::timeout};

use crate::{HealthFinding, cluster_health::nodes};

/// Time limit for opening the files.
const TIMEOUT: Duration = Duration::from_millis(500);

/// Access that one node leaves open. Empty from an earlier release.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Exposure {
    /// Whether the node serves keys and records over HTTP without a credential.
    anonymous_reads: bool,
    /// File with the authority's key that the node's process can open.
    authority_key: Option<String>,
}

/// Measures the [`Exposure`] of this node.
#[derive(Debug)]
pub(super) struct ExposureProbe {
    anonymous_reads: AtomicBool,
    /// One permit, so that a volume that hangs blocks only one thread.
    opening: Arc<Semaphore>,
}

impl Default for ExposureProbe {
    fn default() -> Self {
        Self {
            anonymous_reads: AtomicBool::new(false),
            opening: Arc::new(Semaphore::new(1)),
        }
    }
}

impl ExposureProbe {
    /// The server reports this itself, because a program that embeds a node may ignore the setting, or serve no HTTP.
    pub(super) fn note_anonymous_reads(&self) {
        self.anonymous_reads.store(true, Ordering::Relaxed);
    }

    pub(super) async fn run(&self, config: &CheckedConfig, tasks: &TaskGroup) -> Exposure {
        let places = key_places(config);
        let found = async {
            let permit = Arc::clone(&self.opening).acquire_owned().await.ok()?;
            let find = move || {
                let _permit = permit;
                // The file is not read, so that the key does not get into the memory of the node.
                let mut files = places.into_iter().filter(|path| path.is_file());
                files.find(|path| File::open(path).is_ok())
            };
            tasks.blocking(find).await.ok()?
        };
        let key = timeout(TIMEOUT, found).await.ok().flatten();
        Exposure {
            anonymous_reads: self.anonymous_reads.load(Ordering::Relaxed),
            authority_key: key.map(|path| path.display().to_string()),
        }
    }
}

/// Usual places of the authority's key: the file of an issuer, the TLS directory, and the directory above it, into which
/// `cert init` writes the key.
fn key_places(config: &CheckedConfig) -> Vec<PathBuf> {
    let configured = config.issuer.as_ref().map(|issuer| issuer.ca_key.clone());
    let dirs = config.tls_dir.ancestors().take(2);
    let copies = dirs.map(|dir| dir.join(CA_KEY_FILE));
    configured.into_iter().chain(copies).collect()
}

/// Notes about the nodes that leave something open.
pub(super) fn notes(measured: &[(NodeId, Exposure)]) -> Vec<HealthFinding> {
    let mut open_nodes = Vec::new();
    let mut nodes_by_key: BTreeMap<&str, Vec<NodeId>> = BTreeMap::new();
    for (node, exposure) in measured {
        if exposure.anonymous_reads {
            open_nodes.push(*node);
        }
        if let Some(key) = &exposure.authority_key {
            nodes_by_key.entry(key).or_default().push(*node);
        }
    }
    let reads = (!open_nodes.is_empty()).then(|| anonymous_reads(&open_nodes));
    let keys = nodes_by_key
        .iter()
        .map(|(key, holders)| authority_key(key, holders));
    reads.into_iter().chain(keys).collect()
}

fn anonymous_reads(open_nodes: &[NodeId]) -> HealthFinding {
    let machines = nodes(open_nodes);
    let title = format!("keys and records can be read without a credential on {machines}");
    HealthFinding::new("anonymous-reads", HealthState::Healthy, open_nodes, title)
        .message(
            "Any process that reaches the admin address can read them. Give your readers a token, set `admin.anonymous: \
             metrics`, and restart the nodes one by one. A program that embeds a node calls \
             `AdminService::with_anonymous_access`. Probes and metrics stay open.",
        )
        .command("rivven-node config check FILE")
        .run_on(machines)
}

fn authority_key(key: &str, holders: &[NodeId]) -> HealthFinding {
    let machines = nodes(holders);
    let title = format!("{machines} can read the key of the authority, {key}");
    HealthFinding::new("authority-key", HealthState::Healthy, holders, title)
        .message(
            "Anyone who takes over such a node can impersonate any node, client or operator. Unless the node must accept \
             join tokens, move the key out of its reach, remove `tls.issuer`, and renew its certificate with `cert renew` \
             or `cert issue`. On Kubernetes, apply the manifest of this release.",
        )
        .command(format!("ls -lL {}", shell_quoted(key)))
        .run_on(machines)
}
