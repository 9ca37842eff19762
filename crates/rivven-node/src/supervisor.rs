//! Notifications to systemd about the state of the node, for services with `Type=notify`
//! ([`sd_notify`](https://www.freedesktop.org/software/systemd/man/latest/sd_notify.html)).

use std::{env, ffi::OsString, io};

use rivven_cluster::Cluster;
use tracing::debug;

/// Variable with the socket of the service manager.
const SOCKET: &str = "NOTIFY_SOCKET";

/// Service manager of this process. Does nothing without one.
#[derive(Debug)]
pub(crate) struct Supervisor {
    socket: Option<OsString>,
    /// Last `STATUS=` line.
    status: String,
}

impl Supervisor {
    pub(crate) fn from_env() -> Self {
        Self::new(env::var_os(SOCKET))
    }

    fn new(socket: Option<OsString>) -> Self {
        Self {
            socket: socket.filter(|socket| !socket.is_empty()),
            status: String::new(),
        }
    }

    /// The node has started and serves its API. A quorum is not required: the manager would stop the first founders
    /// while they wait for the others.
    pub(crate) fn started(&mut self, cluster: &Cluster) {
        self.send("READY=1");
        self.alive(cluster);
    }

    /// The node waits for another one before it can start. The manager must go on, since it may be about to start that
    /// node.
    pub(crate) fn waits(&mut self, status: &str) {
        self.send("READY=1");
        self.beat(status.to_owned());
    }

    /// The liveness checks have passed: postpones the watchdog, and reports the state of the node if it has changed.
    pub(crate) fn alive(&mut self, cluster: &Cluster) {
        if self.socket.is_some() {
            self.beat(status(cluster));
        }
    }

    fn beat(&mut self, status: String) {
        let mut message = "WATCHDOG=1".to_owned();
        if status != self.status {
            message = format!("{message}\nSTATUS={status}");
            self.status = status;
        }
        self.send(&message);
    }

    pub(crate) fn stopping(&self) {
        self.send("STOPPING=1\nSTATUS=handing over to other nodes");
    }

    fn send(&self, message: &str) {
        if let Some(socket) = &self.socket
            && let Err(error) = send(socket, message)
        {
            debug!(%error, message, "the service manager was not notified");
        }
    }
}

/// State of the node in a few words.
fn status(cluster: &Cluster) -> String {
    if let Some(failed) = cluster.readiness().into_iter().find(|check| !check.ok) {
        return format!("not ready: {}", failed.detail.replace('\n', " "));
    }
    match cluster.status().controller {
        Some(leader) if leader == cluster.node_id() => "ready, leads Raft".to_owned(),
        Some(leader) => format!("ready, node {leader} leads Raft"),
        None => "ready".to_owned(),
    }
}

/// Sends one datagram. A socket name that begins with `@` is in the abstract namespace of Linux.
fn send(socket: &OsString, message: &str) -> io::Result<()> {
    cfg_select! {
        unix => {
            let sender = std::os::unix::net::UnixDatagram::unbound()?;
            // A full queue of the manager must not stop the node.
            sender.set_nonblocking(true)?;
            #[cfg(target_os = "linux")]
            if let Some(name) = socket.as_encoded_bytes().strip_prefix(b"@") {
                use std::os::{linux::net::SocketAddrExt as _, unix::net::SocketAddr};

                let address = SocketAddr::from_abstract_name(name)?;
                return sender.send_to_addr(message.as_bytes(), &address).map(drop);
            }
            sender.send_to(message.as_bytes(), socket).map(drop)
        }
        _ => {
            let _ = (socket, message);
            Ok(())
        }
    }
}

#[cfg(all(test, target_os = "linux"))]
#[allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "helpers of tests fail by panicking"
)]
mod tests {
    use std::os::{
        linux::net::SocketAddrExt as _,
        unix::net::{SocketAddr, UnixDatagram},
    };

    use super::*;

    fn received(manager: &UnixDatagram) -> String {
        let mut message = [0; 256];
        let length = manager.recv(&mut message).unwrap();
        String::from_utf8_lossy(&message[..length]).into_owned()
    }

    #[test]
    fn the_manager_is_told_that_the_node_lives_and_what_has_changed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("notify");
        let manager = UnixDatagram::bind(&path).unwrap();
        let mut supervisor = Supervisor::new(Some(path.into()));
        for (status, expected) in [
            ("ready", "WATCHDOG=1\nSTATUS=ready"),
            ("ready", "WATCHDOG=1"),
            ("not ready", "WATCHDOG=1\nSTATUS=not ready"),
        ] {
            supervisor.beat(status.to_owned());
            assert_eq!(received(&manager), expected);
        }
        drop((manager, dir));
        supervisor.stopping();
    }

    #[test]
    fn an_abstract_socket_is_reached_by_its_name() {
        let name = format!("rivven-notify-{}", std::process::id());
        let manager = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap()).unwrap();
        Supervisor::new(Some(format!("@{name}").into())).stopping();
        assert!(received(&manager).starts_with("STOPPING=1"));
        Supervisor::new(None).stopping();
    }
}
