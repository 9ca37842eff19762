//! [`Environment`]: what all machines of a world share.

pub(super) mod panics;

use std::{
    fmt::Display,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::PathBuf,
    sync::{Arc, Mutex, OnceLock},
};

use rivven_cluster::Profile;
use rivven_disk::SimulatedFiles;
use rivven_raft::wiring::MemoryNetwork;
use rivven_types::{NodeId, internal::lock};

use self::panics::Panics;
use crate::Trace;

/// Start of the lines that the process of a seed addresses to the user, also if it passes.
pub(crate) const NOTE: &str = "rivven-sim: ";

/// Seed, record and network of a world, and the certificates of its nodes. Clones share them.
#[derive(Clone, Debug)]
pub(crate) struct Environment {
    pub(crate) seed: u64,
    pub(crate) trace: Trace,
    pub(crate) network: MemoryNetwork,
    /// Disk with the certificates of all nodes. It has no faults.
    pub(crate) certificates: SimulatedFiles,
    pub(crate) panics: Panics,
    /// Real directory, which is deleted after the run.
    pub(crate) scratch: PathBuf,
    /// Task that runs the scenario.
    pub(crate) scenario: Arc<OnceLock<tokio::task::Id>>,
    /// Profile of the machines that have none of their own.
    pub(crate) profile: Arc<Mutex<Profile>>,
}

impl Environment {
    pub(crate) fn violation(&self, what: impl Display) {
        self.trace.violation(what.to_string());
    }

    pub(crate) fn profile(&self) -> Profile {
        *lock(&self.profile)
    }

    pub(crate) fn tls_dir(&self, node: NodeId) -> PathBuf {
        self.certificates.path().join(format!("certs/node-{node}"))
    }
}

/// Text of a panic that ended a task.
pub(crate) fn panic_text(error: tokio::task::JoinError) -> String {
    let Ok(panic) = error.try_into_panic() else {
        return "the task was cancelled".to_owned();
    };
    match panic.downcast::<String>() {
        Ok(text) => *text,
        Err(panic) => panic
            .downcast::<&str>()
            .map_or_else(|_| "no message".to_owned(), |text| (*text).to_owned()),
    }
}

fn ip(node: NodeId) -> IpAddr {
    Ipv4Addr::new(10, 0, 0, u8::try_from(node).unwrap_or(u8::MAX)).into()
}

/// Address of a node for calls.
pub(crate) fn quic_addr(node: NodeId) -> SocketAddr {
    SocketAddr::new(ip(node), 9093)
}

/// Address of a node for gossip.
pub(crate) fn gossip_addr(node: NodeId) -> SocketAddr {
    SocketAddr::new(ip(node), 7946)
}
