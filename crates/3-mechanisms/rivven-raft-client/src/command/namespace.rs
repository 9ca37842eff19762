//! [`Namespace`]: decides how the body of a command is decoded.

/// Namespace of commands to the system state that wraps every state machine.
pub const NAMESPACE_SYSTEM: u16 = 0;

/// Namespace of commands to the application's state machine.
pub const NAMESPACE_APPLICATION: u16 = 1;

/// Namespace of commands that are sent in a session. A session tag precedes the command.
pub const NAMESPACE_SESSION: u16 = 2;

/// Namespace of commands that come from clients. The body consists of the client's name, the namespace of the wrapped
/// command, and the wrapped command itself.
pub const NAMESPACE_CLIENT: u16 = 3;

/// Kind of a command, which decides how its body is decoded.
///
/// The log and the wire carry the namespace as a plain number instead of this enum, because a later release may add
/// namespaces that this release does not know.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Namespace {
    /// See [`NAMESPACE_SYSTEM`].
    System,
    /// See [`NAMESPACE_APPLICATION`].
    Application,
    /// See [`NAMESPACE_SESSION`].
    Session,
    /// See [`NAMESPACE_CLIENT`].
    Client,
}

impl Namespace {
    /// Namespace with this number; `None` if this release does not know it.
    pub const fn of(number: u16) -> Option<Self> {
        match number {
            NAMESPACE_SYSTEM => Some(Self::System),
            NAMESPACE_APPLICATION => Some(Self::Application),
            NAMESPACE_SESSION => Some(Self::Session),
            NAMESPACE_CLIENT => Some(Self::Client),
            _ => None,
        }
    }

    /// Number in the log and on the wire.
    pub const fn number(self) -> u16 {
        match self {
            Self::System => NAMESPACE_SYSTEM,
            Self::Application => NAMESPACE_APPLICATION,
            Self::Session => NAMESPACE_SESSION,
            Self::Client => NAMESPACE_CLIENT,
        }
    }
}
