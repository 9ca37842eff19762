//! Finds the nodes that can read the key of the authority.
//!
//! That is a note and no fault, because a member that issues certificates needs the key.

use std::{collections::BTreeMap, fs::File, path::PathBuf, sync::Arc, time::Duration};

use rivven_cluster_config::validate::CheckedConfig;
use rivven_cluster_runtime::{HealthState, shell_quoted};
use rivven_transport::{TaskGroup, identity::CA_KEY_FILE};
use rivven_types::{NodeId, codes};
use serde::{Deserialize, Serialize};
use tokio::{sync::Semaphore, time::timeout};

use crate::{HealthFinding, cluster_health::nodes};

/// Time limit for opening the files.
const TIMEOUT: Duration = Duration::from_millis(500);

/// Access that one node leaves open.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Exposure {
    /// File with the authority's key that the node's process can open.
    authority_key: Option<String>,
}

/// Measures the [`Exposure`] of this node.
#[derive(Debug)]
pub(super) struct ExposureProbe {
    /// One permit, so that a volume that hangs blocks only one thread.
    opening: Arc<Semaphore>,
}

impl Default for ExposureProbe {
    fn default() -> Self {
        Self {
            opening: Arc::new(Semaphore::new(1)),
        }
    }
}

impl ExposureProbe {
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

/// Notes about the nodes that can read the key of the authority.
pub(super) fn notes(measured: &[(NodeId, Exposure)]) -> Vec<HealthFinding> {
    let mut nodes_by_key: BTreeMap<&str, Vec<NodeId>> = BTreeMap::new();
    for (node, exposure) in measured {
        if let Some(key) = &exposure.authority_key {
            nodes_by_key.entry(key).or_default().push(*node);
        }
    }
    let keys = nodes_by_key.iter();
    keys.map(|(key, holders)| authority_key(key, holders)).collect()
}

fn authority_key(key: &str, holders: &[NodeId]) -> HealthFinding {
    let machines = nodes(holders);
    let title = format!("{machines} can read the key of the authority, {key}");
    HealthFinding::new(codes::AUTHORITY_KEY.as_str(), HealthState::Healthy, holders, title)
        .message(
            "Anyone who takes over such a node can impersonate any node, client or operator. Unless the node must accept \
             join tokens, move the key out of its reach, remove `tls.issuer`, and renew its certificate with `cert renew` \
             or `cert issue`. On Kubernetes, apply the manifest of this release.",
        )
        .command(format!("ls -lL {}", shell_quoted(key)))
        .run_on(machines)
}
