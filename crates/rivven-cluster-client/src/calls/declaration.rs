//! [`Call`]: declares a typed call. [`CallSpec`] holds its constants as a value, for code that is not generic.

use rivven_transport::{MethodSpec, identity::Roles, methods};
use serde::{Serialize, de::DeserializeOwned};

/// Default of [`Call::MAX_BYTES`].
const DEFAULT_MAX_BYTES: usize = 1 << 20;

/// Highest value of [`Call::MAX_BYTES`]. With [`MAX_HEADER_BYTES`], it fits into a frame of the transport.
const HIGHEST_MAX_BYTES: usize = 8_000_000;

/// Room for the set, the key and the header of an entity, beside the request or the answer.
const MAX_HEADER_BYTES: usize = 128 << 10;

/// Longest name of a call in bytes.
const MAX_CALL_NAME_BYTES: usize = 128;

/// Request that a handler answers. It is encoded with the names of its fields, so it can gain optional ones.
///
/// ```text
/// #[derive(Serialize, Deserialize)]
/// struct Price { item: String }
///
/// impl Call for Price {
///     const NAME: &str = "shop.price";
///     type Answer = u64;
/// }
/// ```
pub trait Call: Serialize + DeserializeOwned + Send + Sync + 'static {
    /// Name by which a call finds its handler, in every release: up to 128 letters, digits, `.`, `-`, `_` and `:`.
    const NAME: &'static str;
    /// Whether the handler may run twice for one call without harm, as with a read. Such a call is repeated after an unknown
    /// outcome, such as the crash of its node. Default: `false`, and the handler runs at most once.
    const IS_IDEMPOTENT: bool = false;
    /// Most bytes of the encoded request, and of the encoded answer. Default: 1 MiB; at most 8,000,000.
    const MAX_BYTES: usize = DEFAULT_MAX_BYTES;
    /// Roles that may make the call. Default: nodes, clients and operators. `Roles::NODE` keeps it within the cluster.
    const ROLES: Roles = Roles::ANY;
    /// Answer of the handler. A refusal that callers expect belongs here, as in `Result<Receipt, SoldOut>`.
    type Answer: Serialize + DeserializeOwned + Send + 'static;
}

/// Kind of handler that a call is for. Each kind has its own id on the wire, because their bodies differ.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Addressee {
    /// Handler of a node.
    Node,
    /// Handler of a set of shards.
    Owner,
    /// Handler of an entity.
    Entity,
}

methods! {
    /// Constants that all typed calls share.
    Template = 0xff00, "", Client, HIGHEST_MAX_BYTES + MAX_HEADER_BYTES => HIGHEST_MAX_BYTES + MAX_HEADER_BYTES, () => ();
}

/// Constants of a [`Call`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CallSpec {
    /// [`Call::NAME`].
    pub name: &'static str,
    /// [`Call::IS_IDEMPOTENT`].
    pub is_idempotent: bool,
    /// [`Call::MAX_BYTES`].
    pub max_bytes: usize,
    /// [`Call::ROLES`].
    pub roles: Roles,
}

impl CallSpec {
    /// Constants of a call with this name, and the defaults.
    #[must_use]
    pub const fn new(name: &'static str) -> Self {
        Self {
            name,
            is_idempotent: false,
            max_bytes: DEFAULT_MAX_BYTES,
            roles: Roles::ANY,
        }
    }

    /// Constants of `C`. Fails to compile if its limit is too high.
    #[must_use]
    pub const fn of<C: Call>() -> Self {
        const {
            assert!(
                C::MAX_BYTES <= HIGHEST_MAX_BYTES,
                "`Call::MAX_BYTES` is at most 8,000,000"
            );
        }
        Self {
            name: C::NAME,
            is_idempotent: C::IS_IDEMPOTENT,
            max_bytes: C::MAX_BYTES,
            roles: C::ROLES,
        }
    }

    /// Checks the name, which becomes part of a grant and of metrics.
    ///
    /// # Errors
    /// The rule that the name breaks.
    pub fn check_name(&self) -> Result<(), String> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-_:".contains(&byte);
        if (1..=MAX_CALL_NAME_BYTES).contains(&self.name.len()) && self.name.bytes().all(is_allowed) {
            return Ok(());
        }
        Err(format!(
            "{:?} is no name of a call; use 1 to {MAX_CALL_NAME_BYTES} letters, digits, `.`, `-`, `_` and `:`",
            self.name
        ))
    }

    /// Cause and remedy, if the router has a handler named `holder` under the id and the hash of this call.
    #[must_use]
    pub fn name_is_taken(&self, holder: &str) -> String {
        match holder == self.name {
            true => format!(
                "the call {holder:?} has a handler already; give each call its own `NAME`, and add it once"
            ),
            false => format!(
                "the names of the calls {:?} and {holder:?} have the same hash; change one",
                self.name
            ),
        }
    }

    /// Method of the transport that carries this call to `addressee`.
    #[must_use]
    pub const fn method(&self, addressee: Addressee) -> MethodSpec {
        let (id, header_bytes) = match addressee {
            Addressee::Node => (0xff00, 0),
            Addressee::Owner => (0xff01, MAX_HEADER_BYTES),
            Addressee::Entity => (0xff02, MAX_HEADER_BYTES),
        };
        let mut method = MethodSpec::of::<Template>();
        method.id = id;
        method.name = self.name;
        method.max_request = self.max_bytes + header_bytes;
        method.max_response = self.max_bytes + header_bytes;
        method.roles = self.roles;
        method
    }
}
