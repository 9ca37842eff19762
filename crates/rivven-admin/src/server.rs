//! HTTP server: accepts connections within limits.

mod connection;
mod limits;
mod open_files;
mod policy;
mod stream;

use std::{future::Future, net::SocketAddr, pin::pin, sync::Arc, time::Duration};

use rivven_cluster::transport::internal::prepare_for_client;
use rivven_types::explain;
use tokio::{net::TcpListener, sync::watch, task::JoinSet};

use self::{connection::Incoming, limits::Limits};

pub(crate) use self::{
    connection::{Accepted, Connect, Connection, connection},
    open_files::FileBudget,
    policy::ConnectionPolicy,
    stream::WRITE_TIMEOUT,
};
pub use self::{limits::MAX_CONNECTIONS, open_files::MAX_WATCHES, policy::MAX_HEADER_BYTES};

/// Longest wait for the body of a request.
pub(crate) const BODY_TIMEOUT: Duration = Duration::from_secs(10);
/// Time that pending requests have to end when the server stops.
pub const STOP_GRACE: Duration = Duration::from_secs(5);
/// Pause after a failed `accept`, which mostly means that the process has no free file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);

/// Reason why a listener could not be opened.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BindError {
    /// Other machines can reach the address, and the caller serves plain HTTP there without allowing it.
    ///
    /// Nothing was opened. Bind to loopback, or serve with TLS.
    NotLoopback(SocketAddr),
    /// Another process listens on the address.
    ///
    /// Nothing was opened. Stop the other process or choose another port.
    InUse(SocketAddr),
    /// The operating system refused for another reason.
    ///
    /// Nothing was opened. The source names the reason.
    Io {
        /// Address that was to be opened.
        address: SocketAddr,
        /// Cause of the error.
        source: std::io::Error,
    },
}

explain! {
    impl BindError -> &'static str {
        Self::NotLoopback(address) => ADMIN_NOT_LOOPBACK(
            "other machines can reach the admin address {address}, and would get plain HTTP there"
        ) remedy("use 127.0.0.1, serve it with TLS, or accept the risk with `admin.insecure: true`"),
        Self::InUse(address) => PORT_IN_USE("the address {address} is in use")
            remedy("stop the other process or choose another port"),
        Self::Io { address, source } => BIND_FAILED("cannot listen on {address}: {source}"),
    }
}

/// Opens the listener of an admin API that accepts plain HTTP.
///
/// # Errors
/// When `address` is not loopback and `insecure` is not set, or when it cannot be bound.
pub async fn bind_admin(address: SocketAddr, insecure: bool) -> Result<TcpListener, BindError> {
    if !address.ip().is_loopback() && !insecure {
        return Err(BindError::NotLoopback(address));
    }
    bind_health(address).await
}

/// Opens the listener of an address that other machines may reach: that of the health endpoints, or of an admin API
/// with TLS.
///
/// # Errors
/// When `address` cannot be bound.
pub async fn bind_health(address: SocketAddr) -> Result<TcpListener, BindError> {
    TcpListener::bind(address)
        .await
        .map_err(|source| match source.kind() {
            std::io::ErrorKind::AddrInUse => BindError::InUse(address),
            _ => BindError::Io { address, source },
        })
}

/// Serves `service` on `listener` until `stop` resolves; then completes pending requests within [`STOP_GRACE`].
///
/// Dropping the future closes every connection at once.
pub(crate) async fn serve(
    listener: TcpListener,
    service: Arc<dyn Connect>,
    policy: ConnectionPolicy,
    stop: impl Future<Output = ()>,
) {
    let limits = Limits::new();
    let (stopping, stopped) = watch::channel(false);
    let mut connections = JoinSet::new();
    let mut stop = pin!(stop);
    loop {
        let accepted = tokio::select! {
            biased;
            () = &mut stop => break,
            accepted = listener.accept() => accepted,
        };
        while connections.try_join_next().is_some() {}
        match accepted {
            Ok((stream, remote)) => {
                let _ = prepare_for_client(&stream);
                let Some(entry) = limits.enter(remote) else {
                    continue;
                };
                let incoming = Incoming {
                    stream,
                    remote,
                    policy,
                    stopped: stopped.clone(),
                };
                connections.spawn(incoming.serve(Arc::clone(&service), entry, limits.clone()));
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection");
                tokio::time::sleep(ACCEPT_BACKOFF).await;
            }
        }
    }
    drop(listener);
    stopping.send_replace(true);
    let drained = async { while connections.join_next().await.is_some() {} };
    if tokio::time::timeout(STOP_GRACE, drained).await.is_err() {
        tracing::warn!("connections were closed because their requests did not end in time");
    }
}

#[cfg(test)]
mod tests;
