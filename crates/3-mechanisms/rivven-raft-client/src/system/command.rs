//! Commands to the system state, and their responses.

use std::collections::BTreeMap;

use bytes::Bytes;
use rivven_kv::Refusal;
use rivven_transport_rpc::identity::{Role, Roles};
use rivven_types::{InstanceId, NodeId, PeerAddr, codes, internal::encoding};
use serde::{Deserialize, Serialize};

use super::{
    RIVVEN_FEATURE, Refound, Refounding, RefoundingCause, SessionId, feature::check_level,
    membership::MemberCommand, session::check_ttl,
};
use crate::{
    command::{LogCommand, NAMESPACE_SYSTEM, decode_exact},
    machine::not_allowed,
};

/// Command of the system namespace, 0.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SystemCommand {
    /// Advances the log time. Proposed by the leader only.
    Tick {
        /// New log time in milliseconds.
        now_ms: u64,
    },
    /// Opens a session that ends after this time without use.
    OpenSession {
        /// Time to live in milliseconds.
        ttl_ms: u64,
    },
    /// Restarts the time to live of a session.
    RenewSession {
        /// Id of the session.
        session: SessionId,
    },
    /// Ends a session.
    CloseSession {
        /// Id of the session.
        session: SessionId,
    },
    /// Finalises a feature level, which allows commands that need it. Cannot be undone.
    Finalize {
        /// Name of the feature.
        feature: String,
        /// Level of the feature.
        level: u32,
        /// Whether the leader has verified that every member supports the level. See
        /// [`SystemCommand::from_log`].
        #[serde(skip)]
        checked: bool,
    },
    /// Changes a member record. Proposed by the leader only, after its checks.
    Member(MemberCommand),
    /// Restarts the group with a single member. Never proposed.
    Refound(Box<Refound>),
    /// Opens a session whose id the client has chosen, so that a command in the session can follow in the same message.
    /// Can be repeated. Needs [`Self::NAMED_SESSIONS_LEVEL`].
    OpenNamedSession {
        /// Id of the session, from [`Self::named_session`].
        session: SessionId,
        /// Time to live in milliseconds.
        ttl_ms: u64,
        /// Log time that the client has seen. Once `ttl_ms` have passed since then, the command opens nothing: the
        /// session may have expired by then, and a delayed message would apply its command a second time.
        seen_ms: u64,
    },
}

/// Response to a [`SystemCommand`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SystemResponse {
    /// The command was applied and returns nothing.
    Done,
    /// The session was opened.
    SessionOpened {
        /// Id of the session.
        session: SessionId,
    },
    /// The session has ended or never existed.
    NoSession,
    /// Level that is finalised now: the requested one, or a higher one finalised earlier.
    Finalized {
        /// Level of the feature.
        level: u32,
    },
    /// The command was refused and changed nothing.
    Refused(Refusal),
}

impl SystemCommand {
    /// Level of the feature `rivven` from which on a client may choose the id of a session.
    pub const NAMED_SESSIONS_LEVEL: u32 = 9;

    /// Id of a named session, from a `random` number. Its highest bit tells it from the ids that the log assigns.
    pub const fn named_session(random: u64) -> SessionId {
        SessionId(random | 1 << 63)
    }

    /// Commands that refound a group, in the order of the log. The arguments are the fields of a [`Refound`].
    pub fn of_refounding(
        record: Refounding,
        addr: PeerAddr,
        lost: BTreeMap<NodeId, Option<InstanceId>>,
    ) -> Vec<Self> {
        let mut commands = Vec::new();
        // After a restore, the only member is of this release. After a recovery, members of an
        // earlier release may return.
        if record.cause != RefoundingCause::Recovered {
            commands.push(Self::Finalize {
                feature: RIVVEN_FEATURE.to_owned(),
                level: MemberCommand::NAMES_LEVEL,
                checked: true,
            });
        }
        commands.push(Self::Refound(Box::new(Refound { record, addr, lost })));
        commands
    }

    /// Whether the command waits behind no other write, like a [renewal](crate::StateMachine::is_renewal). That includes
    /// the end of a session, which a throttled client would otherwise leave open.
    pub const fn is_renewal(&self) -> bool {
        matches!(self, Self::RenewSession { .. } | Self::CloseSession { .. })
    }

    /// Checks a command before it is proposed, by a peer or by this node.
    ///
    /// # Errors
    /// The command is not valid, or is never proposed.
    pub fn check(&self) -> Result<(), Refusal> {
        match self {
            // Only the leader may advance the log time: a client could otherwise expire all leases.
            Self::Tick { .. } => Err(Refusal::new(
                codes::UNKNOWN_NAMESPACE,
                "ticks are not proposed by peers",
            )),
            Self::Refound(_) => Err(Refusal::new(
                codes::UNKNOWN_NAMESPACE,
                "a running group cannot be refounded",
            )),
            Self::OpenSession { ttl_ms } => check_ttl(*ttl_ms),
            Self::OpenNamedSession { session, .. } if *session != Self::named_session(session.0) => {
                Err(Refusal::new(
                    codes::MALFORMED_REQUEST,
                    "the id of a named session must have its highest bit set",
                ))
            }
            Self::OpenNamedSession { ttl_ms, .. } => check_ttl(*ttl_ms),
            Self::RenewSession { .. } | Self::CloseSession { .. } => Ok(()),
            Self::Finalize { feature, level, .. } => check_level(feature, *level),
            Self::Member(command) => command.check(),
        }
    }

    /// Also checks that the role in the sender's certificate may propose the command.
    ///
    /// # Errors
    /// The command is not valid, or not allowed for this role.
    pub fn check_from(&self, role: Option<Role>) -> Result<(), Refusal> {
        self.check()?;
        let allowed = match self {
            // Membership changes are requested from the leader, which checks them against the state of the
            // group.
            Self::Tick { .. } | Self::Member(_) | Self::Refound(_) => Roles::of(&[]),
            Self::OpenSession { .. }
            | Self::OpenNamedSession { .. }
            | Self::RenewSession { .. }
            | Self::CloseSession { .. } => Roles::of(&[Role::Node, Role::Operator, Role::Client]),
            Self::Finalize { .. } => Roles::of(&[Role::Node, Role::Operator]),
        };
        if role.is_some_and(|role| allowed.contains(role)) {
            return Ok(());
        }
        Err(not_allowed(role))
    }
}

impl SystemResponse {
    /// Encodes the response to a system command.
    ///
    /// # Errors
    /// The value cannot be encoded.
    pub fn encode(&self) -> Result<Bytes, encoding::Error> {
        encoding::to_vec(self).map(Bytes::from)
    }

    /// Decodes the response to a system command.
    ///
    /// # Errors
    /// The bytes are not exactly one response of this release.
    pub fn decode(bytes: &[u8]) -> Result<Self, String> {
        decode_exact(bytes)
    }

    /// Removes the message of a refusal, which may differ between releases. Returns `None` if there is none.
    pub fn without_texts(&self) -> Option<Self> {
        match self {
            Self::Refused(refusal) => Some(Self::Refused(refusal.without_text())),
            Self::Done | Self::SessionOpened { .. } | Self::NoSession | Self::Finalized { .. } => None,
        }
    }
}

/// Marker after a [`SystemCommand::Finalize`] in the log: the leader has verified that every member supports
/// the level.
///
/// The first release neither writes nor reads it, and ignores bytes after a command.
const CHECKED: u8 = 1;

impl SystemCommand {
    /// Decodes a command that a peer or a client proposes.
    ///
    /// # Errors
    /// The bytes are not exactly one command of this release.
    pub fn from_proposal(body: &[u8]) -> Result<Self, String> {
        decode_exact(body)
    }

    /// Decodes a command from a log entry.
    ///
    /// # Errors
    /// The bytes are no command of this release.
    pub fn from_log(body: &[u8]) -> Result<Self, encoding::Error> {
        let (mut command, behind) = encoding::take_from_bytes(body)?;
        if let Self::Finalize { checked, .. } = &mut command {
            *checked = behind == [CHECKED];
        }
        Ok(command)
    }

    /// Encodes the command for a log entry.
    ///
    /// # Errors
    /// The value cannot be encoded.
    pub fn to_log(&self) -> Result<LogCommand, encoding::Error> {
        let mut body = encoding::to_vec(self)?;
        if matches!(self, Self::Finalize { checked: true, .. }) {
            body.push(CHECKED);
        }
        Ok(LogCommand {
            namespace: NAMESPACE_SYSTEM,
            body: body.into(),
        })
    }
}
