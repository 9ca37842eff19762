//! Commands as they are sent to the leader, and the replies to them.

use std::{fmt, time::Duration};

use crate::{
    MAX_COMMAND_BYTES, ProposeError, SessionId, StateMachine,
    command::{self, ClientCommand, Namespace},
    limits::ProposalLimits,
    system::{Needs, Reply, SessionTag, SystemCommand, SystemResponse},
};
use bytes::Bytes;
use rivven_kv::Refusal;
use rivven_transport_rpc::{
    decode::{self, DecodeError},
    identity::Principal,
};
use rivven_types::{codes, internal::encoding};
use serde::de::DeserializeOwned;

/// Id of a proposal in a session. [`Session`](crate::Session) assigns the numbers; a client can also assign its
/// own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ProposalId {
    /// Id of the open session.
    pub session: SessionId,
    /// Number of the command in the session, starting at 1. Must be within
    /// [`SESSION_WINDOW`](crate::SESSION_WINDOW) of the highest number used so far.
    pub seq: u64,
}

/// Default time limit of a proposal.
const DEFAULT_DEADLINE: Duration = Duration::from_secs(5);

/// Options of a proposal.
#[derive(Clone, Copy, Debug)]
pub struct ProposeOptions {
    /// Time limit for finding a leader and waiting for the outcome. Default 5 s.
    ///
    /// If it passes after a leader has received the command, the outcome is unknown.
    pub deadline: Duration,
    /// Session and number of the proposal. Default: none.
    ///
    /// A proposal with an id is applied once, even if it is repeated with the same id and command through any node.
    /// Each repetition returns the first response. The node repeats it by itself until the outcome is known or the
    /// deadline passes.
    pub id: Option<ProposalId>,
}

impl Default for ProposeOptions {
    fn default() -> Self {
        Self::within(DEFAULT_DEADLINE)
    }
}

impl ProposeOptions {
    /// Default options, with a time limit.
    #[must_use]
    pub const fn within(deadline: Duration) -> Self {
        Self { deadline, id: None }
    }
}

/// Encoded command to be sent to the leader.
#[derive(Clone, Debug)]
pub struct Proposal {
    /// Namespace, which decides how the body is decoded.
    pub namespace: u16,
    /// Encoded command.
    pub body: Bytes,
    /// Condition under which the leader may write it.
    pub needs: Needs,
    /// Whether it is never held back.
    pub is_urgent: bool,
    /// Whether it only renews a lease, or renews or closes a session.
    pub is_renewal: bool,
}

impl Proposal {
    /// Encodes and validates `command`; as part of a session if it has an id.
    pub(crate) fn of<S: StateMachine>(
        command: &S::Command,
        id: Option<ProposalId>,
    ) -> Result<Self, ProposeError> {
        S::check(command).map_err(ProposeError::Refused)?;
        let (namespace, tag) = match id {
            Some(ProposalId { session, seq }) => {
                (Namespace::Session, SessionTag { session, seq }.encode().to_vec())
            }
            None => (Namespace::Application, Vec::new()),
        };
        let tag_len = tag.len();
        let body = encoding::append(command, tag).map_err(|error| not_encodable(&error))?;
        if body.len() > MAX_COMMAND_BYTES {
            return Err(ProposeError::TooLarge {
                size: body.len(),
                limit: MAX_COMMAND_BYTES,
            });
        }
        // A committed command that cannot be decoded would stop every node, and again at each start.
        if !S::always_decodes(command) {
            check_decodable::<S::Command>(body.get(tag_len..).unwrap_or_default())?;
        }
        let is_small = body.len() - tag_len <= ProposalLimits::MAX_RENEWAL_BYTES;
        Ok(Self {
            namespace: namespace.number(),
            body: body.into(),
            needs: Needs::of::<S>(command),
            is_urgent: S::is_urgent(command),
            is_renewal: is_small && S::is_renewal(command),
        })
    }

    /// Encodes and validates a command of the system state.
    pub(crate) fn of_system(command: &SystemCommand) -> Result<Self, ProposeError> {
        command.check().map_err(ProposeError::Refused)?;
        let body = encoding::to_vec(command).map_err(|error| not_encodable(&error))?;
        Ok(Self {
            namespace: Namespace::System.number(),
            body: body.into(),
            needs: Needs::of_system(command),
            is_urgent: true,
            is_renewal: command.is_renewal(),
        })
    }

    /// Total size of the commands of `proposals`.
    pub fn bytes(proposals: &[Self]) -> usize {
        proposals.iter().map(|proposal| proposal.body.len()).sum()
    }

    /// Whether `proposals` are only renewals, which have messages and limits of their own.
    pub fn are_renewals(proposals: &[Self]) -> bool {
        proposals.iter().all(|proposal| proposal.is_renewal)
    }

    /// Counts `proposals` against `limits` until the result is dropped. `None` if a limit is reached.
    pub fn admit<'a>(proposals: &[Self], limits: &'a ProposalLimits) -> Option<impl Send + use<'a>> {
        match Self::are_renewals(proposals) {
            true => limits.admit_renewals(proposals.len()),
            false => limits.admit(proposals.len(), Self::bytes(proposals)),
        }
    }

    /// Returns whether the proposal can be repeated even though it may have been applied.
    pub(crate) fn can_repeat(&self) -> bool {
        match Namespace::of(self.namespace) {
            Some(Namespace::Client) => ClientCommand::decode(&self.body)
                .is_some_and(|command| command.namespace == Namespace::Session.number()),
            Some(Namespace::Session) => true,
            Some(Namespace::System | Namespace::Application) | None => false,
        }
    }

    /// The same proposal of a session, with another id. Copies the command only if it has a clone.
    pub(crate) fn with_id(self, ProposalId { session, seq }: ProposalId) -> Self {
        let mut body = Vec::from(self.body);
        if let Some(tag) = body.first_chunk_mut() {
            *tag = SessionTag { session, seq }.encode();
        }
        Self {
            body: body.into(),
            ..self
        }
    }

    /// Adds the client that proposes the command.
    pub fn of_client(self, client: &Principal) -> Self {
        if self.finalizes() || self.namespace == Namespace::Client.number() || client.name.is_empty() {
            return self;
        }
        Self {
            namespace: Namespace::Client.number(),
            body: command::encode(client, self.namespace, &self.body),
            ..self
        }
    }

    /// Whether the proposal finalises a feature level.
    pub const fn finalizes(&self) -> bool {
        matches!(self.needs, Needs::Supported(..))
    }
}

fn check_decodable<C: DeserializeOwned>(command: &[u8]) -> Result<(), ProposeError> {
    match decode::exact::<C>(command) {
        Ok(_) => Ok(()),
        Err(error @ DecodeError::TooDeep) => {
            let message = format!("the command is refused: {error}");
            let refusal = Refusal::new(codes::COMMAND_NOT_ENCODABLE, message);
            Err(ProposeError::Refused(refusal))
        }
        Err(error) => Err(not_encodable(&error)),
    }
}

fn not_encodable(error: &dyn fmt::Display) -> ProposeError {
    let message = format!(
        "the type of the command cannot be written by postcard and read again ({error}); derive `Serialize` and \
         `Deserialize` without attributes such as `tag`, `untagged`, `flatten` and `skip_serializing_if`"
    );
    ProposeError::Refused(Refusal::new(codes::COMMAND_NOT_ENCODABLE, message))
}

/// Decodes the log's reply into the response for the proposer.
pub(crate) fn response<R: DeserializeOwned>(
    reply: &Bytes,
    id: Option<ProposalId>,
) -> Result<R, ProposeError> {
    let unknown = |cause: String| ProposeError::Unknown { cause };
    let lost = |what: &str| ProposeError::SessionLost {
        session: id.map_or(SessionId(0), |id| id.session),
        cause: what.to_owned(),
    };
    match Reply::decode(reply) {
        Some(Reply::Response(response)) => Reply::decode_response(&response)
            // The command was applied; only its response cannot be decoded by this node.
            .map_err(|error| {
                unknown(format!(
                    "the command was applied, but its response cannot be decoded: {error}"
                ))
            }),
        Some(Reply::Refused(refusal)) => Err(ProposeError::Refused(refusal)),
        Some(Reply::NoSession) => Err(lost("it has ended")),
        Some(Reply::Passed) => Err(lost("the number of this proposal is too old")),
        Some(Reply::NotKept) => Err(unknown(
            "the command was applied once, and its response is no longer kept".into(),
        )),
        None => Err(unknown("the reply cannot be decoded".into())),
    }
}

/// Decodes the log's response to a command of the system state.
pub(crate) fn system_response(reply: &Bytes) -> Result<SystemResponse, ProposeError> {
    match SystemResponse::decode(reply) {
        Ok(SystemResponse::Refused(refusal)) => Err(ProposeError::Refused(refusal)),
        Ok(response) => Ok(response),
        Err(error) => Err(ProposeError::Unknown {
            cause: format!("the command was applied, but its response cannot be decoded: {error}"),
        }),
    }
}

#[cfg(test)]
mod tests {
    use rivven_kv::{KvCommand, KvStore};

    use super::*;

    #[test]
    fn a_proposal_gets_its_id_without_a_copy_and_leaves_its_clones_alone() {
        let id = |seq| ProposalId {
            session: SessionId(7),
            seq,
        };
        let of = |seq| Proposal::of::<KvStore>(&KvCommand::put("k", "v"), Some(id(seq))).unwrap();
        let unnumbered = of(0);
        let memory = unnumbered.body.as_ptr();
        let first = unnumbered.with_id(id(1));
        assert_eq!(first.body.as_ptr(), memory);
        assert_eq!(first.clone().with_id(id(2)).body, of(2).body);
        assert_eq!(first.body, of(1).body);
    }
}
