//! Helpers of this crate's tests, and tests of the behaviour that all networks share.

mod failed_syncs;
mod fault;
mod issuer;
mod join;
mod memory;
mod metrics;
pub(crate) mod network;
mod stream;
pub(crate) mod warnings;

use std::{
    fs,
    path::Path,
    sync::{Arc, Mutex},
    time::Duration,
};

use rivven_transport_rpc::{CallCtx, CallError, LocalIdentity, Rejection, Router, Transport};
use rivven_transport_seal::internal::FileMode;
use rivven_types::{BootEpoch, ClusterId, InstanceId, NodeId, internal::lock};
use tokio::time::{Instant, sleep};

use crate::{
    QuicTransport, QuicTransportBuilder,
    identity::{
        CA_FILE, CERT_FILE, CertificateAuthority, IdentityWatch, IssuedIdentity, KEY_FILE, Label,
        NodeIdentity, Subject,
    },
};

pub(crate) use rivven_transport_rpc::methods;

/// Declares transfers: number, name, longest header and receipt, their types, and the roles of senders if not
/// only nodes may send.
macro_rules! transfers {
    ($(
        $(#[$doc:meta])*
        $name:ident = $id:expr, $text:literal, $max_header:expr => $max_receipt:expr,
        $header:ty => $receipt:ty $(, $roles:expr)?;
    )*) => {$(
        $(#[$doc])*
        pub(crate) struct $name;

        impl $crate::Transfer for $name {
            const ID: u16 = $id;
            const NAME: &'static str = $text;
            const MAX_HEADER: usize = $max_header;
            const MAX_RECEIPT: usize = $max_receipt;
            $(const ROLES: $crate::identity::Roles = $roles;)?
            type Header = $header;
            type Receipt = $receipt;
        }
    )*};
}

pub(crate) use transfers;

methods! {
    /// Returns the caller's node id and the text.
    pub(crate) Echo = 0x8000, "echo", Client, 1 << 20 => 2 << 20, String => (NodeId, String);
    /// Sleeps for the given number of milliseconds, and records its events.
    pub(crate) Sleep = 0x8001, "sleep", Control, 16 => 16, u64 => ();
    /// Panics if the request is "panic", and refuses any other one.
    pub(crate) Fail = 0x8002, "fail", Raft, 64 => 64, String => ();
    /// Returns the bytes, over the bulk connection.
    pub(crate) BulkEcho = 0x8003, "bulk-echo", Bulk, 1 << 20 => 1 << 20, Vec<u8> => Vec<u8>;
}

transfers! {
    /// Returns the number of received bytes.
    Count = 0x8000, "count", 16 => 16, () => u64;
}

/// Number of rounds of a randomised test: `few`, or `all` if `RIVVEN_SWEEPS` is set, as `cargo xtask ci
/// --long` does.
pub(crate) fn rounds(few: usize, all: usize) -> usize {
    std::env::var_os("RIVVEN_SWEEPS").map_or(few, |_| all)
}

/// Events in handlers, in order.
#[derive(Clone, Default)]
pub(crate) struct Events(Arc<Mutex<Vec<&'static str>>>);

impl Events {
    pub(crate) fn all(&self) -> Vec<&'static str> {
        lock(&self.0).clone()
    }

    pub(crate) fn count(&self, event: &str) -> usize {
        lock(&self.0).iter().filter(|seen| **seen == event).count()
    }

    pub(crate) fn push(&self, event: &'static str) {
        lock(&self.0).push(event);
    }

    pub(crate) fn clear(&self) {
        lock(&self.0).clear();
    }

    pub(crate) async fn wait_for(&self, expected: &[&'static str]) {
        until(&format!("{expected:?}"), || self.all() == expected).await;
    }
}

/// Records an event when it is dropped.
pub(crate) struct OnDrop(pub(crate) Events, pub(crate) &'static str);

impl Drop for OnDrop {
    fn drop(&mut self) {
        self.0.push(self.1);
    }
}

/// Handlers of all methods and transfers in this module. [`Sleep`] records `began`, then `ended` or
/// `cancelled`.
pub(crate) fn router(events: &Events) -> Router {
    let router = Router::new();
    router.register::<Echo, _, _>(|caller, text| async move { Ok((caller.peer.node, text)) });
    router.register::<BulkEcho, _, _>(|_, bytes| async move { Ok(bytes) });
    let events = events.clone();
    router.register::<Sleep, _, _>(move |_, ms| {
        let events = events.clone();
        async move {
            events.push("began");
            let mut end = OnDrop(events, "cancelled");
            sleep(Duration::from_millis(ms)).await;
            end.1 = "ended";
            Ok(())
        }
    });
    router.register::<Fail, _, _>(|_, how| async move {
        assert_ne!(how, "panic");
        Err(Rejection::new("no-such-luck", how))
    });
    router.register_transfer::<Count, _, _>(|_, (), offered| async move {
        let mut incoming = offered.accept_from(0).await;
        while incoming.chunk().await?.is_some() {}
        Ok(incoming.offset())
    });
    router
}

/// Waits until `condition` holds, for at most 10 seconds.
pub(crate) async fn until(expected: &str, condition: impl Fn() -> bool) {
    let end = Instant::now() + Duration::from_secs(10);
    while !condition() {
        assert!(Instant::now() < end, "missing after 10 s: {expected}");
        sleep(Duration::from_millis(5)).await;
    }
}

pub(crate) fn ctx(ms: u64) -> CallCtx {
    CallCtx::timeout(Duration::from_millis(ms))
}

pub(crate) async fn echo(from: &Transport, to: NodeId, ctx: CallCtx) -> Result<(NodeId, String), CallError> {
    from.call::<Echo>(to, &"hi".into(), ctx).await
}

pub(crate) fn authority() -> CertificateAuthority {
    CertificateAuthority::generate(ClusterId::from_bytes([1; 16])).unwrap()
}

pub(crate) fn identity(ca: &CertificateAuthority, node: NodeId) -> NodeIdentity {
    identity_of(ca, &Subject::Node(node))
}

pub(crate) fn identity_of(ca: &CertificateAuthority, subject: &Subject) -> NodeIdentity {
    from_issued(ca, &ca.issue_to(subject).unwrap())
}

pub(crate) fn from_issued(ca: &CertificateAuthority, issued: &IssuedIdentity) -> NodeIdentity {
    NodeIdentity::from_pem(ca.cert_pem(), issued.cert_pem(), issued.key_pem()).unwrap()
}

pub(crate) fn client(label: &str) -> Subject {
    Subject::Client(Label::new(label).unwrap())
}

/// Writes the files of an identity that trusts the authorities in `bundle`.
pub(crate) fn write_identity(dir: &Path, bundle: &str, issued: &IssuedIdentity) {
    fs::write(dir.join(CA_FILE), bundle).unwrap();
    fs::write(dir.join(CERT_FILE), issued.cert_pem()).unwrap();
    FileMode::Secret
        .replace(&dir.join(KEY_FILE), issued.key_pem())
        .unwrap();
}

pub(crate) fn local(identity: &NodeIdentity, boot_epoch: u64) -> LocalIdentity {
    LocalIdentity {
        cluster: identity.cluster(),
        boot_epoch: BootEpoch(boot_epoch),
        ..first_start(identity.node())
    }
}

/// Settings of a node over QUIC, which serves the methods of this module.
pub(crate) fn quic(identity: impl Into<IdentityWatch>) -> QuicTransportBuilder {
    quic_at(identity, 1, &Events::default())
}

/// [`quic`] for a later start of the node.
pub(crate) fn quic_at(
    identity: impl Into<IdentityWatch>,
    boot_epoch: u64,
    events: &Events,
) -> QuicTransportBuilder {
    let identity = identity.into();
    let local = local(&identity.current(), boot_epoch);
    QuicTransport::builder(identity, local).router(router(events))
}

/// Starts the node of `identity` over QUIC.
pub(crate) fn start(identity: impl Into<IdentityWatch>) -> Transport {
    quic(identity).start().unwrap()
}

/// Tells `from` where `to` listens.
pub(crate) fn introduce(from: &Transport, to: &Transport) {
    from.set_address(to.local().node, to.local_addr().unwrap().into());
}

/// First start of `node` in the cluster of the tests.
pub(crate) const fn first_start(node: NodeId) -> LocalIdentity {
    LocalIdentity {
        cluster: ClusterId::from_bytes([1; 16]),
        node,
        instance: InstanceId::from_bytes([node.to_le_bytes()[0]; 16]),
        boot_epoch: BootEpoch(1),
    }
}
