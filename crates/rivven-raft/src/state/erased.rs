//! Type-erased state machine, so that the node's code is compiled once for all state machines.

pub(crate) mod decoded;

use std::{
    any::Any,
    io,
    panic::{AssertUnwindSafe, catch_unwind},
};

use bytes::Bytes;
use rivven_kv::{KvStore, Refusal};
use rivven_raft_client::{
    ApplyCtx, ClientLimits, RefoundingCause, StateMachine,
    machine::not_allowed,
    system::{Features, Needs, Reply},
};
use rivven_transport_rpc::{
    decode::{self, DecodeError},
    identity::{KeyGrants, Role},
};
use rivven_types::{codes, internal::encoding};

/// Validation of an encoded command by the role and the grants of its caller.
type Check = fn(Option<Role>, Option<&KeyGrants>, &[u8]) -> Result<Needs, Refusal>;

/// Functions of a state machine's type that need no state.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MachineType {
    /// Validates an encoded command of a caller with this role and these grants, and returns its requirements.
    pub(crate) check: Check,
    /// [`StateMachine::is_renewal`] for an encoded command.
    pub(crate) is_renewal: fn(&[u8]) -> bool,
    /// Decodes the output of [`ErasedSnapshot::encode`].
    pub(crate) decode_snapshot: fn(&mut dyn io::Read) -> io::Result<Box<dyn ErasedSnapshot>>,
}

impl MachineType {
    /// Functions of the state machine `S`.
    pub(crate) const fn of<S: StateMachine>() -> Self {
        Self {
            check: check::<S>,
            is_renewal: |command| decode::exact(command).is_ok_and(|command| S::is_renewal(&command)),
            decode_snapshot: |input| Ok(Box::new(TypedSnapshot::<S>(S::decode_snapshot(input)?))),
        }
    }
}

/// Type-erased [`StateMachine`], which takes encoded commands.
pub(crate) trait ErasedMachine: Any + Send + Sync {
    /// Applies a command, of a client if one is named, unless it requires a feature level that is not finalised.
    ///
    /// # Errors
    /// The command cannot be decoded, or the state machine panicked. The node must stop.
    fn apply(
        &mut self,
        ctx: &ApplyCtx,
        client: Option<&str>,
        command: &[u8],
        features: &Features,
    ) -> Result<Answer, String>;

    /// See [`StateMachine::client_limits`].
    fn client_limits(&self) -> ClientLimits;

    /// See [`StateMachine::query`] and [`StateMachine::is_query_within`].
    ///
    /// # Errors
    /// The query is not valid or not allowed.
    fn query(&self, role: Role, keys: Option<&KeyGrants>, query: &[u8]) -> Result<Vec<u8>, Refusal>;

    /// See [`StateMachine::queried_store`].
    fn queried_store(&self) -> Option<&KvStore>;

    /// See [`StateMachine::needs_ticks`].
    fn needs_ticks(&self) -> bool;

    /// See [`StateMachine::tick`].
    fn tick(&mut self, ctx: &ApplyCtx);

    /// See [`StateMachine::refounded`] and [`StateMachine::cluster_replaced`].
    fn refounded(&mut self, ctx: &ApplyCtx, cause: RefoundingCause);

    /// See [`StateMachine::batch_applied`].
    fn batch_applied(&mut self, last: u64);

    /// See [`StateMachine::size_hint`].
    fn size_hint(&self) -> u64;

    /// See [`StateMachine::store_to_defragment`].
    fn store_to_defragment(&mut self) -> Option<&mut KvStore>;

    /// See [`StateMachine::snapshot`].
    fn snapshot(&self) -> Box<dyn ErasedSnapshot>;

    /// See [`StateMachine::restore`].
    fn restore(&mut self, snapshot: Box<dyn ErasedSnapshot>);
}

/// Type-erased snapshot of a state machine.
pub(crate) trait ErasedSnapshot: Any + Send {
    /// See [`StateMachine::encode_snapshot`].
    ///
    /// # Errors
    /// The output has failed.
    fn encode(&self, out: &mut dyn io::Write) -> io::Result<()>;
}

/// Erases the type of `machine`; [`typed`] restores it.
pub(crate) fn erase<S: StateMachine>(machine: S) -> Box<dyn ErasedMachine> {
    Box::new(Typed(machine))
}

/// Restores the type of an [erased](erase) state machine.
#[expect(
    clippy::expect_used,
    reason = "a node hands out its state machine as the type that it was given"
)]
pub(crate) fn typed<S: StateMachine>(machine: &dyn ErasedMachine) -> &S {
    let machine: &dyn Any = machine;
    let machine = machine.downcast_ref::<Typed<S>>();
    &machine.expect("the state machine of this node").0
}

struct Typed<S>(S);

struct TypedSnapshot<S: StateMachine>(S::Snapshot);

impl<S: StateMachine> ErasedMachine for Typed<S> {
    fn apply(
        &mut self,
        ctx: &ApplyCtx,
        client: Option<&str>,
        command: &[u8],
        features: &Features,
    ) -> Result<Answer, String> {
        let index = ctx.log_index;
        let command = decode_committed::<S>(index, command)?;
        if let Err(refusal) = features.check(S::requires(&command)) {
            return Answer::of(index, &Reply::Refused(refusal));
        }
        let response = contain(|| match client {
            Some(client) => self.0.apply_for(ctx, client, command),
            None => self.0.apply(ctx, command),
        });
        let response = response.map_err(|cause| at(index, &cause))?;
        let digested = S::without_texts(&response);
        let digested = digested.as_ref().map(Reply::encode_response).transpose();
        match (Reply::encode_response(&response), digested) {
            (Ok(reply), Ok(digested)) => Ok(Answer { reply, digested }),
            // The command was applied. An error here would stop every node, and again after each restart.
            (Err(error), _) | (_, Err(error)) => {
                let cause = not_encoded(index, &error);
                tracing::error!(
                    cause,
                    "the proposer gets no response; the type of the response must be encodable by postcard"
                );
                Answer::of(index, &Reply::NotKept)
            }
        }
    }

    fn client_limits(&self) -> ClientLimits {
        self.0.client_limits()
    }

    fn query(&self, role: Role, keys: Option<&KeyGrants>, query: &[u8]) -> Result<Vec<u8>, Refusal> {
        match keys {
            Some(keys) if !S::is_query_within(keys, query) => Err(key_not_granted(keys)),
            _ => self.0.query(role, query),
        }
    }

    fn queried_store(&self) -> Option<&KvStore> {
        self.0.queried_store()
    }

    fn needs_ticks(&self) -> bool {
        self.0.needs_ticks()
    }

    fn tick(&mut self, ctx: &ApplyCtx) {
        self.0.tick(ctx);
    }

    fn refounded(&mut self, ctx: &ApplyCtx, cause: RefoundingCause) {
        self.0.refounded(ctx);
        if cause != RefoundingCause::Recovered {
            self.0.cluster_replaced(ctx);
        }
    }

    fn batch_applied(&mut self, last: u64) {
        self.0.batch_applied(last);
    }

    fn size_hint(&self) -> u64 {
        self.0.size_hint()
    }

    fn store_to_defragment(&mut self) -> Option<&mut KvStore> {
        self.0.store_to_defragment()
    }

    fn snapshot(&self) -> Box<dyn ErasedSnapshot> {
        Box::new(TypedSnapshot::<S>(self.0.snapshot()))
    }

    #[expect(
        clippy::expect_used,
        reason = "snapshots are decoded by the type of this state machine"
    )]
    fn restore(&mut self, snapshot: Box<dyn ErasedSnapshot>) {
        let snapshot: Box<dyn Any> = snapshot;
        let snapshot = snapshot.downcast::<TypedSnapshot<S>>();
        self.0
            .restore(snapshot.expect("a snapshot of this state machine").0);
    }
}

impl<S: StateMachine> ErasedSnapshot for TypedSnapshot<S> {
    fn encode(&self, out: &mut dyn io::Write) -> io::Result<()> {
        S::encode_snapshot(&self.0, out)
    }
}

fn check<S: StateMachine>(
    role: Option<Role>,
    keys: Option<&KeyGrants>,
    command: &[u8],
) -> Result<Needs, Refusal> {
    let command: S::Command = decode::exact(command).map_err(|error| {
        let message = match error {
            DecodeError::TooDeep => format!("the command cannot be decoded: {error}"),
            _ => {
                format!("the command cannot be decoded ({error}); run the release that wrote it on all nodes")
            }
        };
        Refusal::new(codes::MALFORMED_REQUEST, message)
    })?;
    if !role.is_some_and(|role| role == Role::Node || S::open_to(role, &command)) {
        return Err(not_allowed(role));
    }
    S::check(&command)?;
    match keys.filter(|_| !S::is_checked_for_owner(&command)) {
        Some(keys) if !S::is_command_within(keys, &command) => Err(key_not_granted(keys)),
        Some(_) | None => Ok(Needs::of::<S>(&command)),
    }
}

/// Response to a log entry.
#[derive(Debug)]
pub(crate) struct Answer {
    /// Encoded reply for the proposer.
    pub(crate) reply: Bytes,
    /// Value for the digest, if it differs from the reply.
    pub(crate) digested: Option<Bytes>,
}

impl Answer {
    /// Encodes `reply` for the entry at `index`.
    ///
    /// # Errors
    /// The response cannot be encoded.
    pub(crate) fn of(index: u64, reply: &Reply) -> Result<Self, String> {
        let encode = |reply: &Reply| reply.encode().map_err(|error| not_encoded(index, &error));
        let digested = match reply {
            Reply::Refused(refusal) => Some(encode(&Reply::Refused(refusal.without_text()))?),
            Reply::Response(_) | Reply::NoSession | Reply::NotKept | Reply::Passed => None,
        };
        Ok(Self {
            reply: encode(reply)?,
            digested,
        })
    }
}

/// Decodes the command of the log entry at `index`. It has no limit of depth, since an earlier release may have
/// committed a deeper command than [`check`] accepts.
fn decode_committed<S: StateMachine>(index: u64, body: &[u8]) -> Result<S::Command, String> {
    match encoding::take_from_bytes(body).map_err(|error| not_decoded(index, &error))? {
        (command, rest) if rest.is_empty() || S::IGNORES_TRAILING_BYTES => Ok(command),
        (_, rest) => Err(format!(
            "log entry {index} has {} bytes after its command, so another release wrote it with more fields; run \
             that release. If no node has ever used these fields, set `StateMachine::IGNORES_TRAILING_BYTES`",
            rest.len()
        )),
    }
}

/// Message about the command at `index`, which cannot be decoded.
pub(crate) fn not_decoded(index: u64, error: &encoding::Error) -> String {
    format!(
        "log entry {index} cannot be decoded ({error}); another release has written it: upgrade this node, or return to that release if it is an earlier one"
    )
}

/// Message about a failure while the entry at `index` was applied.
pub(crate) fn at(index: u64, cause: &str) -> String {
    format!("{cause} at log entry {index}")
}

/// Message about the response to the entry at `index`, which cannot be encoded.
pub(crate) fn not_encoded(index: u64, error: &encoding::Error) -> String {
    format!("the response to log entry {index} cannot be encoded: {error}")
}

/// Runs a function of the state machine. Turns a panic into the reason for which the node stops.
///
/// # Errors
/// The call has panicked; the text is its message.
pub(crate) fn contain<T>(call: impl FnOnce() -> T) -> Result<T, String> {
    // After a panic the state is not used again: the caller returns an error, which ends the core.
    catch_unwind(AssertUnwindSafe(call)).map_err(|panic| {
        let text = panic
            .downcast_ref::<&str>()
            .copied()
            .or_else(|| panic.downcast_ref::<String>().map(String::as_str));
        format!("the state machine panicked: {}", text.unwrap_or("no message"))
    })
}

/// Refusal of an action on keys that the caller's certificate does not grant.
fn key_not_granted(keys: &KeyGrants) -> Refusal {
    let message = format!(
        "the certificate of this client allows no more than: {keys}; use those keys, or another certificate"
    );
    Refusal::new(codes::KEY_NOT_GRANTED, message)
}
