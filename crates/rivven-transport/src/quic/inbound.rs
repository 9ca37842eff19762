//! Inbound connection: dialled by a peer, for the peer's calls and transfers.

use std::sync::Arc;

use quinn::{ConnectionError, VarInt};
use rivven_transport_rpc::{MAX_TRANSFERS, PeerIdentity, TaskGroup, internal::Dialler};
use tokio::{io::AsyncReadExt, sync::Semaphore};
use tracing::{info, warn};

use super::{
    carrier::Connection,
    class::{TRANSFER_BYTE, class_byte, classes},
    control::{self, control_inbound},
    explain::explain,
    hello::Purpose,
    serve::ServedStream,
    shared::Shared,
    transfer::Receiving,
};
use crate::identity::{Access, CertificateRecord, NodeIdentity, Rights, Role, Subject};

/// Inbound connection, after both hellos.
pub(super) struct Inbound {
    pub(super) connection: Connection,
    pub(super) purpose: Purpose,
    pub(super) caller: PeerIdentity,
    pub(super) subject: Subject,
    /// The caller's certificate had expired when it connected.
    pub(super) expired: bool,
    /// Permissions in the certificate of the peer.
    pub(super) rights: Rights,
    /// Certificate of the caller.
    pub(super) certificate: Arc<CertificateRecord>,
    /// Identity of this node when it accepted the connection.
    pub(super) own: NodeIdentity,
    pub(super) control: control::Streams,
    pub(super) admitted: Admitted,
}

/// Registration of a peer's connection, or permit of another one. Dropped when the connection ends.
pub(super) type Admitted = Box<dyn Send>;

/// Aborts a task group when dropped.
pub(super) struct AbortOnDrop(pub(super) TaskGroup);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Serves the calls and transfers of `inbound` until it ends. Then its handlers are aborted.
pub(super) async fn run(shared: Arc<Shared>, inbound: Inbound) {
    let Inbound {
        connection,
        purpose,
        caller,
        subject,
        expired,
        rights,
        certificate,
        own,
        control,
        admitted: _admitted,
    } = inbound;
    // Discovery connections are frequent, and carry no calls.
    let is_logged = purpose != Purpose::Discover;
    if is_logged {
        info!(peer = %subject, ?purpose, carrier = %connection.carrier(), dialled = false, "connected");
    }
    let _counted = Dialler::Peer.connected(purpose.label());
    let tasks = AbortOnDrop(TaskGroup::current());
    let handlers = AbortOnDrop(shared.callers.sibling());
    let streams = AbortOnDrop(shared.streams.child());
    tasks.0.spawn(control_inbound(
        Arc::clone(&shared),
        connection.clone(),
        (caller.node, !subject.is_member()),
        own,
        control,
    ));
    let served = Served {
        shared: &shared,
        connection: &connection,
        caller: &caller,
        subject: &subject,
        expired,
        rights,
        certificate,
        handlers: &handlers.0,
        streams: &streams.0,
    };
    let error = served.accept_streams(purpose).await;
    if is_logged {
        info!(peer = %subject, ?purpose, cause = %explain(&error), "disconnected");
    }
}

/// Context of the streams of an inbound connection.
struct Served<'a> {
    shared: &'a Arc<Shared>,
    connection: &'a Connection,
    caller: &'a PeerIdentity,
    subject: &'a Subject,
    expired: bool,
    rights: Rights,
    certificate: Arc<CertificateRecord>,
    /// Tasks that receive transfers, or run the handlers of a program.
    handlers: &'a TaskGroup,
    /// Tasks that serve the call streams.
    streams: &'a TaskGroup,
}

impl Served<'_> {
    /// Role of the caller. Only an admin counts as an operator.
    fn role(&self) -> Role {
        let access = self.rights.sender().map(|sender| &sender.access);
        access.map_or_else(|| self.subject.role(), Access::transport_role)
    }

    /// Accepts one call stream per class of `purpose`, and any number of transfers, until the connection ends.
    async fn accept_streams(&self, purpose: Purpose) -> ConnectionError {
        let transfers = Receiving {
            shared: Arc::clone(self.shared),
            peer: self.caller.clone(),
            role: self.role(),
            rights: self.rights.clone(),
            expired: self.expired,
            permits: Arc::new(Semaphore::new(MAX_TRANSFERS)),
        };
        let mut left = classes(purpose).to_vec();
        loop {
            let (send, mut recv) = match self.connection.accept_bi().await {
                Ok(streams) => streams,
                Err(error) => return error,
            };
            // The caller may abort a transfer before its first byte. If the connection has ended, the next
            // iteration returns.
            let Ok(first) = recv.read_u8().await else {
                continue;
            };
            if first == TRANSFER_BYTE && purpose == Purpose::Bulk {
                transfers.start(send, recv, self.handlers);
                continue;
            }
            let expected = left.iter().position(|class| class_byte(*class) == first);
            let Some(class) = expected.map(|at| left.swap_remove(at)) else {
                let peer = self.caller.node;
                warn!(peer, "closing connection: unexpected class of a stream");
                let code = VarInt::from_u32(crate::close::PROTOCOL);
                self.connection.close(code, b"unexpected stream");
                continue;
            };
            let caller = (self.caller, self.role(), self.expired);
            let rights = self.rights.clone();
            let certificate = Arc::clone(&self.certificate);
            let stream = ServedStream::new(self.shared, caller, rights, certificate, class, self.handlers);
            let serving = stream.run(self.connection.clone(), send, recv);
            self.streams.spawn(serving);
        }
    }
}
