//! Typed methods: id, traffic class, size limits, request and response.

pub(crate) mod declaration;
pub mod decode;
pub(crate) mod header;
pub(crate) mod rejection;

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};

use self::declaration::Declaration;
use crate::identity::Roles;

/// Lowest id of the methods of a program.
pub(crate) const FIRST_PROGRAM_ID: u16 = 0x8000;

/// Traffic class of a method. Traffic of a class never delays that of a more urgent one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Class {
    /// Heartbeats, votes and pings: small and urgent.
    Control,
    /// Log replication.
    Raft,
    /// Calls on behalf of a client of the cluster.
    Client,
    /// Snapshots and catch-up, on a separate connection.
    Bulk,
}

impl Class {
    /// All classes, the most urgent first.
    pub const ALL: [Self; 4] = [Self::Control, Self::Raft, Self::Client, Self::Bulk];

    /// Name of the class in metrics.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Control => "control",
            Self::Raft => "raft",
            Self::Client => "client",
            Self::Bulk => "bulk",
        }
    }

    /// Position in [`Self::ALL`].
    #[must_use]
    pub const fn index(self) -> usize {
        self as usize
    }
}

/// Method that peers can call. [`methods!`](crate::methods) declares one in a line.
///
/// Bodies are encoded as [postcard](https://docs.rs/postcard). Ids below `0x8000` are reserved for this
/// project: `0x00xx` transport, `0x01xx` Raft, `0x02xx` cluster, `0x03xx` gossip, `0x04xx` administration,
/// `0x05xx` `rivven-log`, `0x06xx` `rivven-group`, `0x07xx` and from `0x1000` on `rivven-state`.
pub trait Method: Send + Sync + 'static {
    /// Id on the wire; never reused for another method.
    const ID: u16;
    /// Name in logs and metrics. For an id from `0x8000` up, caller and handler must agree on the name, and methods of
    /// different names may share the id.
    const NAME: &'static str;
    /// Traffic class.
    const CLASS: Class;
    /// Longest encoded request in bytes, at most [`max_body`] of the class; checked before a request is sent
    /// and before its memory is allocated.
    const MAX_REQUEST: usize;
    /// Longest encoded response in bytes, at most [`max_body`] of the class.
    const MAX_RESPONSE: usize;
    /// Roles that may call the method, by the caller's certificate. Default: nodes only.
    const ROLES: Roles = Roles::NODE;
    /// Whether callers with an expired certificate may call the method. Only for certificate renewal.
    const AFTER_EXPIRY: bool = false;
    /// Whether callers without a certificate may call the method. Only for joining: such a caller has node id
    /// 0 and is not authenticated.
    const WITHOUT_CERTIFICATE: bool = false;
    /// Whether callers have a fallback for nodes of a release without the method. `call_leader` then fails with
    /// `unknown-method` at once. By default it takes such a node for one that is starting, and repeats the call.
    const HAS_FALLBACK: bool = false;
    /// Whether a request may be executed twice without harm: it only reads, or the handler recognises a repeat.
    ///
    /// `call_any` of a client, `call_leader` and `call_owner` repeat such a request after an unknown outcome, until their
    /// deadline. Default: `false`, and they execute a request at most once.
    const IS_IDEMPOTENT: bool = false;
    /// Whether a node answers the method while a client connects, so that the client's first call needs no round trip.
    ///
    /// Only for a cheap read with the request `()`: the handler runs for every connection of a client, and the answer
    /// may be a moment older than the call.
    const IS_ANSWERED_EARLY: bool = false;
    /// Whether the handler runs to its end although its caller has gone. Default: `false`, and the handler is then dropped
    /// at its next `.await`. Only for ids from `0x8000` up.
    ///
    /// A crash still ends the handler, and so does a shutdown after the [finish time](crate::Lifecycle::finish_time).
    const RUNS_TO_END: bool = false;
    /// Keys that a call of a client may touch, and its cost. The [`Router`](crate::Router) enforces both, so the handler
    /// needs no guard of its own.
    ///
    /// Without a declaration, a method of this project is not served to clients. A method of a program needs
    /// permission to write `rivven/methods/NAME/`, which a client without restrictions has, and costs
    /// [`Cost::UNMETERED`](crate::admission::Cost::UNMETERED).
    const DECLARATION: Option<Declaration<Self::Request, Self::Response>> = None;
    /// Request body.
    type Request: Serialize + DeserializeOwned + Send + Sync + 'static;
    /// Response body.
    type Response: Serialize + DeserializeOwned + Send + Sync + 'static;

    /// For a long poll, whose handler holds `request` until something happens: the same request, to be answered at
    /// once. Default: `None`, which stands for any other request.
    ///
    /// Long polls leave slots for other calls. At most 128 of one method, and 160 in all, wait at one peer. Instead of
    /// further ones, the request returned here is sent, 32 of a method at a time. So pause after an early answer
    /// without news.
    fn without_wait(_request: &Self::Request) -> Option<Self::Request> {
        None
    }

    /// Decodes a response whose long field shares the memory of `encoded`. With `None` it is decoded as any other.
    #[doc(hidden)]
    fn response_in_place(_encoded: &Bytes) -> Option<Self::Response> {
        None
    }
}

/// Declares methods: id, name, class, longest request and response in bytes, and their types. Only nodes may call them,
/// unless other [`Roles`] follow. After the roles, a block may hold further items of [`Method`].
///
/// ```
/// use rivven_transport::{identity::Roles, methods};
///
/// methods! {
///     /// Returns the length of a text.
///     pub Measure = 0x8000, "measure", Client, 1 << 20 => 16, String => usize;
///     /// The same for clients and operators too.
///     pub MeasureForAll = 0x8001, "measure-for-all", Client, 1 << 20 => 16, String => usize, Roles::ANY;
/// }
/// ```
#[macro_export]
macro_rules! methods {
    ($(
        $(#[$doc:meta])*
        $vis:vis $name:ident = $id:expr, $text:literal, $class:ident,
        $max_request:expr => $max_response:expr, $request:ty => $response:ty $(, $roles:expr $(, { $($item:item)* })?)?;
    )*) => {$(
        $(#[$doc])*
        #[derive(Clone, Copy, Debug)]
        $vis struct $name;

        impl $crate::Method for $name {
            const ID: u16 = $id;
            const NAME: &'static str = $text;
            const CLASS: $crate::Class = $crate::Class::$class;
            const MAX_REQUEST: usize = $max_request;
            const MAX_RESPONSE: usize = $max_response;
            $(const ROLES: $crate::identity::Roles = $roles; $($($item)*)?)?
            type Request = $request;
            type Response = $response;
        }
    )*};
}

/// Largest frame of a class in bytes, header included; checked before any allocation.
pub const fn max_frame(class: Class) -> usize {
    max_body(class) + HEAD_ROOM
}

/// Bytes reserved for the header of a frame, trace context included.
const HEAD_ROOM: usize = 80;

/// Longest request or response of `class` in bytes, a frame without its header: 1 MiB less 64 bytes for
/// Control, 8 MiB less 64 for Raft and Client, 1 MiB and 64 KiB less 64 for Bulk.
#[must_use]
pub const fn max_body(class: Class) -> usize {
    let frame_of_version_2 = match class {
        Class::Control => 1 << 20,
        Class::Raft | Class::Client => 8 << 20,
        // A snapshot chunk of 1 MiB with its framing.
        Class::Bulk => (1 << 20) + (64 << 10),
    };
    frame_of_version_2 - 64
}

/// FNV-1a with 32 bits.
pub(crate) fn hash(bytes: impl Iterator<Item = u8>) -> u32 {
    let step = |hash: u32, byte: u8| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
    bytes.fold(0x811c_9dc5, step)
}

/// Whether `id` belongs to a handler of another name, which is logged.
pub(crate) fn is_taken(id: u16, name: &str, served: Option<&str>) -> bool {
    let other = served.filter(|served| *served != name);
    if let Some(served) = other {
        let id = format!("{id:#06x}");
        tracing::error!(
            id,
            served,
            refused = name,
            "two methods have the same id, so the second is not served; give it another id"
        );
    }
    other.is_some()
}

/// Constants of a [`Method`] as a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MethodSpec {
    /// [`Method::ID`].
    pub id: u16,
    /// [`Method::NAME`].
    pub name: &'static str,
    /// [`Method::CLASS`].
    pub class: Class,
    /// [`Method::MAX_REQUEST`].
    pub max_request: usize,
    /// [`Method::MAX_RESPONSE`].
    pub max_response: usize,
    /// [`Method::ROLES`].
    pub roles: Roles,
    /// [`Method::AFTER_EXPIRY`].
    pub after_expiry: bool,
    /// [`Method::WITHOUT_CERTIFICATE`].
    pub strangers: bool,
    /// Partition that the called node must lead, for a call by `call_leader`. It belongs to one call, not to the method.
    pub partition: Option<CalledPartition>,
    /// Hash of the key that one call is about. The calls of one key have their own limits.
    pub key: Option<u32>,
    /// Number of calls that wait for one call, in its [`CallChain`](crate::CallChain).
    pub depth: u8,
    /// Checksum of the types in the request of one call. A receiver that reads other types refuses the call.
    pub shape: Option<u32>,
}

/// Partition whose leader a call is meant for. Any other node refuses the call before its handler begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CalledPartition {
    /// Id of the topic.
    pub topic: u64,
    /// Number of the partition.
    pub number: u32,
}

impl MethodSpec {
    /// Constants of `M`.
    ///
    /// Fails to compile if the limits of the method do not fit the frames of its class.
    #[must_use]
    pub const fn of<M: Method>() -> Self {
        const {
            assert!(
                M::MAX_REQUEST <= max_body(M::CLASS),
                "MAX_REQUEST is larger than the frames of the class"
            );
            assert!(
                M::MAX_RESPONSE <= max_body(M::CLASS),
                "MAX_RESPONSE is larger than the frames of the class"
            );
        }
        Self {
            id: M::ID,
            name: M::NAME,
            class: M::CLASS,
            max_request: M::MAX_REQUEST,
            max_response: M::MAX_RESPONSE,
            roles: M::ROLES,
            after_expiry: M::AFTER_EXPIRY,
            strangers: M::WITHOUT_CERTIFICATE,
            partition: None,
            key: None,
            depth: 0,
            shape: None,
        }
    }

    /// Hash of the name, which a call carries so that it never reaches another method with the same id. `None` for the
    /// methods of this project, whose ids are unique.
    #[must_use]
    pub fn name_hash(&self) -> Option<u32> {
        (self.id >= FIRST_PROGRAM_ID).then(|| hash(self.name.bytes()))
    }
}
