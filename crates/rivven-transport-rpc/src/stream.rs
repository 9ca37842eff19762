//! Bulk transfers of any size, with flow control by the receiver, and resumption after an interruption.
//!
//! A transfer has three steps. The sender announces it with a small header. The receiver's handler refuses it
//! or answers with the offset to start from. Then bytes flow, and the receiver confirms the end with a
//! receipt. At most [`MAX_WINDOW_BYTES`] are in flight, whatever the total size, and the sender waits while
//! the receiver's handler does not read. `docs/formats/wire.md` describes the format.

mod error;
pub(crate) mod frame;
mod permits;
pub(crate) mod pipe;
pub(crate) mod serve;
pub(super) mod window;

use std::time::Duration;

use serde::{Serialize, de::DeserializeOwned};
use tokio::{sync::watch, time::Instant};

use crate::identity::Roles;

pub use error::{Interruption, TransferError};
pub use frame::MAX_CHUNK_BYTES;
pub(crate) use frame::{Frame, MAX_BODY_BYTES};
pub use permits::MAX_TRANSFERS;
pub(crate) use permits::TransferPermits;
pub use pipe::TransferPipe;
pub(crate) use pipe::{Broken, FrameReader, FrameWriter};
pub(crate) use serve::{Handlers, TransferCheck};
pub use serve::{Incoming, Offered};
pub use window::MAX_WINDOW_BYTES;

/// Type of a bulk transfer that peers can send.
///
/// Header and receipt are encoded as [postcard](https://docs.rs/postcard); the content is raw bytes. Ids
/// follow the ranges of [`Method::ID`](crate::Method::ID), but are separate from those of methods. Every
/// transfer has the class [`Bulk`](crate::Class::Bulk).
///
/// ```
/// # use std::{error::Error, io};
/// # use bytes::Bytes;
/// # use rivven_transport::{
/// #     BootEpoch, ClusterId, InstanceId, LocalIdentity, MemoryNetwork, Router, Transfer, TransferCtx,
/// # };
/// /// Transfer of a file; the header is its name, the receipt its length.
/// struct File;
///
/// impl Transfer for File {
///     const ID: u16 = 0x8000;
///     const NAME: &'static str = "file";
///     const MAX_HEADER: usize = 256;
///     const MAX_RECEIPT: usize = 16;
///     type Header = String;
///     type Receipt = u64;
/// }
///
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn Error>> {
/// # let network = MemoryNetwork::new();
/// # let identity = |node| LocalIdentity {
/// #     cluster: ClusterId::from_bytes([1; 16]),
/// #     node,
/// #     instance: InstanceId::from_bytes([2; 16]),
/// #     boot_epoch: BootEpoch(1),
/// # };
/// let router = Router::new();
/// router.register_transfer::<File, _, _>(|_caller, name, offered| async move {
///     assert_eq!(name, "greeting");
///     // The first six bytes were received in an earlier attempt.
///     let mut held = b"hello ".to_vec();
///     let mut incoming = offered.accept_from(held.len() as u64).await;
///     while let Some(chunk) = incoming.chunk().await? {
///         held.extend_from_slice(&chunk);
///     }
///     assert_eq!(held, b"hello world");
///     Ok(incoming.offset())
/// });
/// # let one = network.join(identity(1), Router::new())?;
/// # let _two = network.join(identity(2), router)?;
/// let content = Bytes::from_static(b"hello world");
/// let rest_from = |offset: u64| {
///     // The receiver chooses the offset, so it may be invalid.
///     let rest = content.get(offset as usize..).map(Bytes::copy_from_slice);
///     async move { rest.ok_or_else(|| io::Error::other("the receiver holds more than there is")) }
/// };
/// let ctx = TransferCtx::new();
/// let taken = one.send_stream::<File, _, _>(2, &"greeting".into(), rest_from, ctx).await?;
/// assert_eq!(taken, 11);
/// # Ok(())
/// # }
/// ```
///
/// Chunks have no checksum. QUIC authenticates every packet, so it detects damage on the network. To detect
/// damage on a disk, before sending or after receiving, include a checksum in the content.
pub trait Transfer: Send + Sync + 'static {
    /// Id on the wire; never reused for another transfer.
    const ID: u16;
    /// Name in logs and metrics.
    const NAME: &'static str;
    /// Longest encoded header in bytes, at most 64 KiB.
    const MAX_HEADER: usize;
    /// Longest encoded receipt in bytes, at most 64 KiB.
    const MAX_RECEIPT: usize;
    /// Roles that may send the transfer, by the sender's certificate. Default: nodes only.
    ///
    /// A client also needs permission to write `rivven/methods/NAME/`, which a client without restrictions has.
    const ROLES: Roles = Roles::NODE;
    /// Announcement of the transfer. Must let the receiver recognise a transfer that it has already received
    /// in part.
    type Header: Serialize + DeserializeOwned + Send + Sync + 'static;
    /// Confirmation that the receiver has processed the complete transfer.
    type Receipt: Serialize + DeserializeOwned + Send + Sync + 'static;
}

/// Constants of a [`Transfer`] as a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TransferSpec {
    /// [`Transfer::ID`].
    pub id: u16,
    /// [`Transfer::NAME`].
    pub name: &'static str,
    /// [`Transfer::MAX_HEADER`].
    pub max_header: usize,
    /// [`Transfer::MAX_RECEIPT`].
    pub max_receipt: usize,
    /// [`Transfer::ROLES`].
    pub roles: Roles,
}

impl TransferSpec {
    /// Constants of `T`.
    ///
    /// Fails to compile if the limits of the transfer do not fit the frames.
    #[must_use]
    pub const fn of<T: Transfer>() -> Self {
        const {
            assert!(T::MAX_HEADER <= MAX_BODY_BYTES, "MAX_HEADER is above 64 KiB");
            assert!(T::MAX_RECEIPT <= MAX_BODY_BYTES, "MAX_RECEIPT is above 64 KiB");
        }
        Self {
            id: T::ID,
            name: T::NAME,
            max_header: T::MAX_HEADER,
            max_receipt: T::MAX_RECEIPT,
            roles: T::ROLES,
        }
    }
}

/// Timeouts and progress reporting for the sender of a transfer.
#[derive(Clone, Debug)]
pub struct TransferCtx {
    pub(crate) idle: Duration,
    pub(crate) finish: Duration,
    pub(crate) deadline: Option<Instant>,
    pub(crate) progress: Option<watch::Sender<u64>>,
}

impl Default for TransferCtx {
    fn default() -> Self {
        Self {
            idle: Duration::from_secs(10),
            finish: Duration::from_secs(10),
            deadline: None,
            progress: None,
        }
    }
}

impl TransferCtx {
    /// Creates a context with default timeouts and without a deadline.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Time without progress, by the receiver or the source, after which the transfer fails. Default 10 s.
    /// Also limits the time for the connection and the first answer.
    #[must_use]
    pub const fn idle_timeout(mut self, idle: Duration) -> Self {
        self.idle = idle;
        self
    }

    /// Time that the receiver may take for its receipt once it has every byte. Default 10 s; increase it if
    /// the receiver processes the complete content first, as when it restores a snapshot. Values below the
    /// idle timeout have no effect.
    #[must_use]
    pub const fn finish_timeout(mut self, finish: Duration) -> Self {
        self.finish = finish;
        self
    }

    /// Deadline of the whole transfer, regardless of progress. Default: none.
    #[must_use]
    pub const fn deadline(mut self, deadline: Instant) -> Self {
        self.deadline = Some(deadline);
        self
    }

    /// Reports the offset up to which the receiver has acknowledged the bytes, whenever it changes.
    #[must_use]
    pub fn progress(mut self, progress: watch::Sender<u64>) -> Self {
        self.progress = Some(progress);
        self
    }
}

impl TransferCtx {
    /// Earlier one of `moment` and the deadline.
    pub(crate) fn until(&self, moment: Instant) -> Instant {
        self.deadline.map_or(moment, |deadline| deadline.min(moment))
    }
}
