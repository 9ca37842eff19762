//! [`EntityRef`]: calls one entity, and repeats an attempt until its outcome is known.

use std::{fmt, marker::PhantomData, sync::Mutex, time::Duration};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use rivven_transport::{CallCtx, CallError, Rejection};
use rivven_types::{Explain as _, Explanation, codes, internal::lock};

use super::{
    declaration::{Entity, Handle},
    handling::Handling,
    state,
    wire::{self, AskMark, CallId, Head, Reply},
};
use crate::{
    calls::{self, Addressee, Call, CallSpec},
    client::DEFAULT_TIMEOUT,
    error::program::Error,
    kv::Kv,
    requester::Requester,
    retry::Retry,
    typed::{Key, KeyWatch},
};

/// Longest time that a call waits for a mark, and never more than half of its own.
const MARK_TIMEOUT: Duration = Duration::from_secs(5);

/// Most times that an attempt is sent again with a newer mark. Once is enough, unless the owner drops receipts very fast.
const MAX_RENEWALS: usize = 16;

/// Entity of the type `E` with one id. From `entity` on a node, a client or a [`Context`](crate::Context).
///
/// It is cheap to create and to clone, and the entity need not exist.
#[must_use]
pub struct EntityRef<E> {
    address: Address,
    entity: PhantomData<fn() -> E>,
}

/// The part of an [`EntityRef`] that is the same for all types.
#[derive(Clone)]
struct Address {
    requester: Requester,
    kv: Kv,
    name: &'static str,
    id: String,
    timeout: Duration,
}

impl<E: Entity> EntityRef<E> {
    /// Entity `id`, which `requester` calls. An id is any text that is not empty, of up to about 4,000 bytes.
    pub fn new(requester: Requester, id: impl Into<String>) -> Self {
        let address = Address {
            kv: requester.kv(),
            requester,
            name: E::NAME,
            id: id.into(),
            timeout: DEFAULT_TIMEOUT,
        };
        let entity = PhantomData;
        Self { address, entity }
    }

    /// Sets the timeout of each operation, which covers all its attempts. The default is ten seconds.
    pub const fn with_timeout(mut self, timeout: Duration) -> Self {
        self.address.timeout = timeout;
        self
    }

    /// Id of the entity.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.address.id
    }

    /// Runs the entity's handler of `call`, and returns its answer once the change is stored.
    ///
    /// The call is repeated through lost answers, crashes and moves, and applies once.
    ///
    /// Cancel safety: if the future is dropped, the call may still apply, at most once.
    ///
    /// # Errors
    /// The handler's error, after which the entity is unchanged. `circular-call` if the entity waits for the calling
    /// handler. If the time runs out, [`Error::outcome`] tells whether the call may have applied.
    pub async fn call<C: Call>(&self, call: &C) -> Result<C::Answer, Error>
    where
        E: Handle<C>,
    {
        let request = calls::encode_request(call)?;
        let answer = self.address.call(CallSpec::of::<C>(), &request).await?;
        calls::decode_answer::<C>(&answer)
    }

    /// Stored state, or `None` if no call has changed the entity since it was last deleted. Sees every call that was answered
    /// before, and waits for no handler.
    ///
    /// # Errors
    /// As [`Key::get`].
    pub async fn get(&self) -> Result<Option<E>, Error> {
        self.key().get_with(state::decode::<E>).await
    }

    /// Watches the stored state, beginning with the current one. The watch does not involve the entity's owner.
    #[must_use]
    pub fn watch(&self) -> KeyWatch<E> {
        self.key().watch_with(state::decode::<E>)
    }

    /// Deletes the entity, in its turn among the calls. The next call finds `E::default()`.
    ///
    /// If the entity's own handler does this, it returns at once. The entity is then deleted when that handler succeeds.
    ///
    /// # Errors
    /// As [`Self::call`].
    pub async fn delete(&self) -> Result<(), Error> {
        if !Handling::delete_own(&self.address.key()) {
            self.address.call(wire::DELETE, &[]).await?;
        }
        Ok(())
    }

    fn key(&self) -> Key<E> {
        Key::new(self.address.kv.clone(), self.address.key()).with_timeout(self.address.timeout)
    }
}

impl<E> Clone for EntityRef<E> {
    fn clone(&self) -> Self {
        Self {
            address: self.address.clone(),
            entity: PhantomData,
        }
    }
}

impl<E> fmt::Debug for EntityRef<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Address { name, id, .. } = &self.address;
        f.debug_tuple("EntityRef").field(name).field(id).finish()
    }
}

impl Address {
    fn key(&self) -> String {
        wire::state_key(self.name, &self.id)
    }

    /// Boxed, so that it is compiled once.
    fn call<'a>(&'a self, spec: CallSpec, request: &'a [u8]) -> BoxFuture<'a, Result<Bytes, Error>> {
        Box::pin(async move {
            wire::check_id(self.name, &self.id)?;
            let nested = Handling::begin_nested(self.name, &self.id, spec.name);
            let ctx = CallCtx::timeout(self.timeout);
            let head = match &nested {
                Some(nested) => nested.head,
                None => self.new_head().await,
            };
            let sending = Sending {
                address: self,
                // A repeat needs another header, so the transport must make none.
                spec: CallSpec {
                    is_idempotent: false,
                    ..spec
                },
                request,
                ctx,
                head: Mutex::new(head),
            };
            let mut retry = Retry::until(ctx.deadline).idempotent().only_after_unknown();
            match self.requester.retry(&mut retry, || sending.attempt()).await {
                Ok(Some(answer)) => Ok(answer),
                Ok(None) => {
                    let cause = format_args!(
                        "the owner no longer knows whether {} has reached {:?}",
                        spec.name,
                        self.key()
                    );
                    Err(Explanation::new(codes::RECEIPT_EXPIRED, cause).into())
                }
                // An earlier run of the calling handler may have made this call.
                Err(error) if head.is_repeat => Err(self.explain(spec, &error).with_outcome(true).into()),
                Err(error) => Err(self.explain(spec, &error).into()),
            }
        })
    }

    /// Explains the error of a call. If the nodes lack the type or the call, it says how a program adds them.
    fn explain(&self, spec: CallSpec, error: &CallError) -> Explanation {
        let mut explanation = error.explain();
        let name = self.name;
        if error.code() == codes::UNKNOWN_METHOD {
            explanation.cause = format!(
                "the owner of the entities {name:?} has no handler for the call {:?}",
                spec.name
            );
            return explanation
                .with_remedy("check that all nodes run a release that adds it with `.on::<C>()`");
        }
        if error.code() == codes::UNKNOWN_TOPIC {
            explanation.cause = format!("no node serves the entities {name:?}");
            return explanation.with_remedy(
                "check that the nodes add the type with `app.entities::<E>()` or `serve_entities`",
            );
        }
        explanation
    }

    async fn new_head(&self) -> Head {
        let numbers = self.kv.call_numbers();
        let mark = match numbers.recent_mark() {
            Some(mark) => mark,
            None => Box::pin(self.ask_mark()).await,
        };
        Head {
            id: CallId(numbers.next_id()),
            mark,
            is_repeat: false,
            is_nested: false,
        }
    }

    /// Asks any node for a mark. The owner would name one too, but an attempt that it never answers keeps its old mark.
    async fn ask_mark(&self) -> u64 {
        let ctx = CallCtx::timeout(MARK_TIMEOUT.min(self.timeout / 2));
        let asked = self.requester.call_any::<AskMark>(&(), ctx).await;
        // Any mark that is too low is safe.
        asked
            .inspect(|mark| self.kv.call_numbers().observe(*mark))
            .unwrap_or(0)
    }
}

/// Attempts of one call.
struct Sending<'a> {
    address: &'a Address,
    spec: CallSpec,
    request: &'a [u8],
    ctx: CallCtx,
    /// Header of the next attempt.
    head: Mutex<Head>,
}

impl Sending<'_> {
    /// Has an owner execute the call, at most once. Returns `None` for a repeat that comes too late to be recognised.
    async fn attempt(&self) -> Result<Option<Bytes>, CallError> {
        let numbers = self.address.kv.call_numbers();
        for _ in 0..MAX_RENEWALS {
            let head = *lock(&self.head);
            let sent = self.send(head).await;
            match sent.inspect_err(|_| lock(&self.head).is_repeat = true)? {
                (Reply::Answer { mark }, answer) => {
                    numbers.observe(mark);
                    return Ok(Some(answer));
                }
                (Reply::Outdated { .. }, _) if head.is_repeat => return Ok(None),
                // No attempt has had an effect, so the call may as well begin now.
                (Reply::Outdated { mark }, _) => {
                    numbers.observe(mark);
                    lock(&self.head).mark = mark;
                }
            }
        }
        let cause =
            format!("the owner has dropped its receipts {MAX_RENEWALS} times before the call could begin");
        let refusal =
            Rejection::new(codes::OVERLOADED, cause).with_remedy("back off, or make the answers smaller");
        Err(CallError::Rejected(refusal))
    }

    async fn send(&self, head: Head) -> Result<(Reply, Bytes), CallError> {
        let Address {
            requester, name, id, ..
        } = self.address;
        let message = wire::join(&head, self.request);
        let call = requester.call_owner_bytes(Addressee::Entity, self.spec, name, id, &message, self.ctx);
        wire::split(&call.await?).map_err(|error| {
            let cause = format!("{}: {error}", self.spec.name);
            CallError::Rejected(Rejection::new(codes::MALFORMED_RESPONSE, cause))
        })
    }
}
