//! Holders of certificates, and their roles.

use std::{fmt, str::FromStr};

use rivven_types::NodeId;

/// Longest name of a client or operator, in bytes.
const MAX_LABEL: usize = 64;

/// The text is not a certificate name in canonical form.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not a name; expected rivven://<cluster id>/<node|observer|operator|client>/<id>")]
pub struct ParseNameError;

/// Role of a certificate's holder in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// Full member of the cluster.
    Node,
    /// Member that receives the cluster's state and never votes.
    Observer,
    /// Person or program that administers the cluster.
    Operator,
    /// Program that uses the cluster.
    Client,
}

impl Role {
    /// All roles.
    pub const ALL: [Self; 4] = [Self::Node, Self::Observer, Self::Operator, Self::Client];

    /// Whether the role is a member's. Members accept connections; operators and clients only open them.
    #[must_use]
    pub const fn is_member(self) -> bool {
        matches!(self, Self::Node | Self::Observer)
    }

    /// Name of the role in a certificate.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Node => "node",
            Self::Observer => "observer",
            Self::Operator => "operator",
            Self::Client => "client",
        }
    }

    const fn bit(self) -> u8 {
        match self {
            Self::Node => 1,
            Self::Observer => 2,
            Self::Operator => 4,
            Self::Client => 8,
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for Role {
    type Err = ParseNameError;

    fn from_str(text: &str) -> Result<Self, ParseNameError> {
        let found = Self::ALL.into_iter().find(|role| role.as_str() == text);
        found.ok_or(ParseNameError)
    }
}

/// Set of roles, such as those that may call a method.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Roles(u8);

impl Roles {
    /// Set of [`Role::Node`] alone.
    pub const NODE: Self = Self::of(&[Role::Node]);

    /// Set of all roles.
    pub const ANY: Self = Self::of(&Role::ALL);

    /// Creates a set from a list of roles.
    #[must_use]
    pub const fn of(roles: &[Role]) -> Self {
        let mut bits = 0;
        let mut rest = roles;
        while let [role, tail @ ..] = rest {
            bits |= role.bit();
            rest = tail;
        }
        Self(bits)
    }

    /// Whether the set contains `role`.
    #[must_use]
    pub const fn contains(self, role: Role) -> bool {
        self.0 & role.bit() != 0
    }
}

impl fmt::Debug for Roles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let roles = Role::ALL.into_iter().filter(|role| self.contains(*role));
        f.debug_set().entries(roles).finish()
    }
}

/// Name of a client or operator: 1 to 64 characters from `a-z`, `0-9`, `.`, `_` and `-`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Label(String);

impl Label {
    /// Checks a name.
    ///
    /// # Errors
    /// [`ParseNameError`] if it is empty, too long, or has other characters.
    pub fn new(text: &str) -> Result<Self, ParseNameError> {
        let known = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"._-".contains(&byte);
        if text.is_empty() || text.len() > MAX_LABEL || !text.bytes().all(known) {
            return Err(ParseNameError);
        }
        Ok(Self(text.to_owned()))
    }

    /// Name as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Label {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Holder of a certificate.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    /// Node, see [`Role::Node`].
    Node(NodeId),
    /// Observer, see [`Role::Observer`]. Nodes and observers share one range of ids.
    Observer(NodeId),
    /// Operator, see [`Role::Operator`].
    Operator(Label),
    /// Client, see [`Role::Client`].
    Client(Label),
}

impl Subject {
    /// Role of the holder.
    #[must_use]
    pub const fn role(&self) -> Role {
        match self {
            Self::Node(_) => Role::Node,
            Self::Observer(_) => Role::Observer,
            Self::Operator(_) => Role::Operator,
            Self::Client(_) => Role::Client,
        }
    }

    /// Node id of a member; 0 for operators and clients.
    #[must_use]
    pub const fn node(&self) -> NodeId {
        match self {
            Self::Node(node) | Self::Observer(node) => *node,
            Self::Operator(_) | Self::Client(_) => 0,
        }
    }

    /// Whether the holder is a member. Members accept connections; operators and clients only open them.
    #[must_use]
    pub const fn is_member(&self) -> bool {
        self.role().is_member()
    }

    /// Last part of the certificate name, after the role.
    #[doc(hidden)]
    pub fn id(&self) -> String {
        match self {
            Self::Node(node) | Self::Observer(node) => node.to_string(),
            Self::Operator(label) | Self::Client(label) => label.to_string(),
        }
    }

    /// Parses an id written by [`Self::id`]. Accepts the canonical form only.
    #[doc(hidden)]
    pub fn parse(role: Role, id: &str) -> Result<Self, ParseNameError> {
        let node = || {
            let node: NodeId = id.parse().map_err(|_| ParseNameError)?;
            // Refuses other spellings, such as `+1` and `01`.
            if node.to_string() == id {
                Ok(node)
            } else {
                Err(ParseNameError)
            }
        };
        match role {
            Role::Node => node().map(Self::Node),
            Role::Observer => node().map(Self::Observer),
            Role::Operator => Label::new(id).map(Self::Operator),
            Role::Client => Label::new(id).map(Self::Client),
        }
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.role(), self.id())
    }
}
