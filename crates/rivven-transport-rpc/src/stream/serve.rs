//! Receiving side of a transfer: handler table, admission, and flow of chunks to the handler.

use std::{collections::BTreeMap, future::Future, panic::AssertUnwindSafe, sync::Arc};

use arc_swap::ArcSwap;
use bytes::Bytes;
use futures_util::{FutureExt, future::BoxFuture};
use metrics::Counter;
use rivven_types::codes;
use tokio::{sync::Mutex, time::sleep_until};
use tracing::{debug, error};

use super::{Broken, Frame, FrameReader, FrameWriter, Transfer, TransferPipe, TransferSpec};
use crate::{
    Caller, Class, Rejection,
    call::{check::CallerCheck, encode_answer, failures},
    identity::{Rights, Role},
    method::{FIRST_PROGRAM_ID, declaration::refuse_ungranted, is_taken},
    metrics::{CallMetrics, Direction, TransferMetrics, refused},
};

type Handler =
    Arc<dyn Fn(Caller, Bytes, SharedPipe) -> BoxFuture<'static, Result<Bytes, Rejection>> + Send + Sync>;

/// Handlers of the transfers that a node accepts. Clones share the table.
#[derive(Clone, Default)]
pub(crate) struct Handlers(Arc<ArcSwap<BTreeMap<u16, (TransferSpec, Handler)>>>);

impl Handlers {
    /// See [`Router::register_transfer`](crate::Router::register_transfer).
    pub(crate) fn register<T, F, Fut>(&self, id_offset: u16, handler: F)
    where
        T: Transfer,
        F: Fn(Caller, T::Header, Offered) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<T::Receipt, Rejection>> + Send + 'static,
    {
        let mut spec = TransferSpec::of::<T>();
        spec.id = spec.id.wrapping_add(id_offset);
        if is_taken(
            spec.id,
            spec.name,
            self.0.load().get(&spec.id).map(|(known, _)| known.name),
        ) {
            return;
        }
        let handler = Arc::new(handler);
        let erased: Handler = Arc::new(move |caller, header, pipe| {
            let handler = Arc::clone(&handler);
            Box::pin(async move {
                let header = crate::decode::prefix(&header).map_err(|error| {
                    Rejection::new(codes::MALFORMED_REQUEST, format!("{}: {error}", spec.name))
                })?;
                let receipt = match handler(caller, header, Offered(pipe)).await {
                    Err(error) if T::ID >= FIRST_PROGRAM_ID => return Err(error.of_handler()),
                    receipt => receipt?,
                };
                encode_answer(spec.name, "a receipt of ", &receipt, spec.max_receipt)
            })
        });
        self.0.rcu(|table| {
            let mut table = BTreeMap::clone(table);
            table.insert(spec.id, (spec, Arc::clone(&erased)));
            table
        });
    }

    pub(crate) fn clear(&self) {
        self.0.store(Arc::default());
    }

    /// Receives one transfer, from its announcement to the final frame of this end. `served` labels the sender.
    pub(crate) async fn receive(
        &self,
        served: &CallMetrics,
        (caller, callers): (Caller, &CallerCheck),
        check: TransferCheck,
        pipe: TransferPipe,
    ) {
        let TransferPipe {
            writer,
            mut reader,
            gone,
            moved: _,
        } = pipe;
        let from = caller.peer.node;
        let first = tokio::select! {
            biased;
            // A silent stream would occupy its permit forever.
            () = sleep_until(caller.deadline) => None,
            first = reader.read() => first.ok(),
        };
        let Some(Frame::Open { id, header }) = first else {
            debug!(
                peer = from,
                "a stream began without the announcement of a transfer"
            );
            return;
        };
        let found = self.0.load().get(&id).cloned();
        let spec = found.as_ref().map(|(spec, _)| *spec);
        let name = spec.map_or("unknown", |spec| spec.name);
        let mut counted = TransferMetrics::begin(Direction::Received, name, served.label(from));
        let pipe: SharedPipe = Arc::new(Mutex::new((writer, reader, counted.bytes())));
        let answer = match (check.refuse(id, spec, header.len(), &caller.rights), found) {
            (Some(rejection), _) => {
                refused(Class::Bulk.name(), &rejection);
                counted.ended("refused");
                Ok(Err(rejection))
            }
            (None, None) => return,
            (None, Some((_, handler))) => {
                let handling =
                    callers.then(caller, name, |caller| handler(caller, header, Arc::clone(&pipe)));
                let handling = AssertUnwindSafe(handling).catch_unwind();
                let answer = tokio::select! {
                    biased;
                    answer = handling => answer,
                    // The handler is dropped with its future.
                    () = gone => return,
                };
                counted.ended(match &answer {
                    Ok(Ok(_)) => "answered",
                    Ok(Err(_)) => "rejected",
                    Err(_) => "lost",
                });
                answer
            }
        };
        let final_frame = match answer {
            Ok(Ok(receipt)) => Frame::Receipt(receipt),
            Ok(Err(rejection)) => failures::encode(&rejection).map_or(Frame::Lost, Frame::Rejected),
            Err(_panic) => {
                error!(transfer = id, peer = from, "handler panicked");
                Frame::Lost
            }
        };
        let mut pipe = pipe.lock().await;
        // After a write error, the sender no longer waits for the final frame.
        if pipe.0.write(final_frame).await.is_ok() {
            pipe.0.finish();
        }
    }
}

/// Both frame streams and the byte counter. Shared by the handler and [`Handlers::receive`], which sends the final
/// frame.
type SharedPipe = Arc<Mutex<(Box<dyn FrameWriter>, Box<dyn FrameReader>, Counter)>>;

/// Announced transfer. If it is dropped, the sender gets the handler's result without sending any content.
pub struct Offered(SharedPipe);

impl std::fmt::Debug for Offered {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Offered").finish_non_exhaustive()
    }
}

impl Offered {
    /// Requests the bytes from `offset` on: 0, or the end of the part received in an earlier attempt.
    pub async fn accept_from(self, offset: u64) -> Incoming {
        let mut pipe = self.0.lock().await;
        // The error shows up again when the first chunk is read.
        let broken = pipe.0.write(Frame::Start(offset)).await.err();
        drop(pipe);
        Incoming {
            pipe: self.0,
            offset,
            acknowledged: offset,
            state: match broken {
                None => State::Open,
                Some(broken) => State::Broken(broken),
            },
        }
    }
}

enum State {
    Open,
    Ended,
    Broken(Broken),
}

/// Incoming content of a transfer.
pub struct Incoming {
    pipe: SharedPipe,
    /// Offset of the next byte.
    offset: u64,
    /// Offset up to which the bytes were acknowledged.
    acknowledged: u64,
    state: State,
}

impl std::fmt::Debug for Incoming {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Incoming")
            .field("offset", &self.offset)
            .finish_non_exhaustive()
    }
}

impl Incoming {
    /// Next chunk of at most [`MAX_CHUNK_BYTES`](super::MAX_CHUNK_BYTES); `None` at the end of the content.
    ///
    /// Each call acknowledges all earlier chunks, which lets the sender send more. So process or store a
    /// chunk before the next call.
    ///
    /// Cancel safety: none. A cancelled call may lose a chunk, so it must be the last one.
    ///
    /// # Errors
    /// `transfer-interrupted`, a rejection for the handler to return: the sender has given up or the
    /// connection is lost. Usually the handler is dropped before it sees this error.
    pub async fn chunk(&mut self) -> Result<Option<Bytes>, Rejection> {
        match &self.state {
            State::Open => {}
            State::Ended => return Ok(None),
            State::Broken(broken) => return Err(interrupted(broken)),
        }
        match self.next().await {
            Ok(Some(chunk)) => Ok(Some(chunk)),
            Ok(None) => {
                self.state = State::Ended;
                Ok(None)
            }
            Err(broken) => {
                let rejection = interrupted(&broken);
                self.state = State::Broken(broken);
                Err(rejection)
            }
        }
    }

    async fn next(&mut self) -> Result<Option<Bytes>, Broken> {
        let mut pipe = self.pipe.lock().await;
        let (writer, reader, counter) = &mut *pipe;
        if self.acknowledged < self.offset {
            writer.write(Frame::Held(self.offset)).await?;
            self.acknowledged = self.offset;
        }
        match reader.read().await? {
            Frame::Data(chunk) => {
                counter.increment(chunk.len() as u64);
                let end = self.offset.checked_add(chunk.len() as u64);
                self.offset = end.ok_or_else(|| Broken("the offset overflows".into()))?;
                Ok(Some(chunk))
            }
            Frame::End => Ok(None),
            _ => Err(Broken("the sender broke the protocol of transfers".into())),
        }
    }

    /// Offset of the next byte.
    #[must_use]
    pub const fn offset(&self) -> u64 {
        self.offset
    }
}

fn interrupted(broken: &Broken) -> Rejection {
    Rejection::new(
        codes::TRANSFER_INTERRUPTED,
        format!("the transfer ended before its end: {broken}"),
    )
}

/// Conditions for the admission of a transfer, known before its handler runs.
#[derive(Clone, Debug)]
pub struct TransferCheck {
    /// Role in the sender's certificate.
    pub role: Role,
    /// Whether that certificate had expired when the connection was made.
    pub expired: bool,
    /// Whether this node is shutting down.
    pub closing: bool,
    /// Whether the sender has [`MAX_TRANSFERS`](super::MAX_TRANSFERS) in progress already.
    pub over_limit: bool,
}

impl TransferCheck {
    /// Reason to refuse a transfer, if any.
    fn refuse(
        &self,
        id: u16,
        spec: Option<TransferSpec>,
        header: usize,
        rights: &Rights,
    ) -> Option<Rejection> {
        if self.closing {
            let cause = "this node is shutting down";
            let remedy = "send to another one";
            return Some(Rejection::new(codes::SHUTTING_DOWN, cause).with_remedy(remedy));
        }
        if self.over_limit {
            let cause = "too many transfers of this sender are under way";
            let remedy = "wait for one to end";
            return Some(Rejection::new(codes::TOO_MANY_TRANSFERS, cause).with_remedy(remedy));
        }
        let Some(spec) = spec else {
            let text = format!("transfer {id:#06x} is not taken here");
            return Some(Rejection::new(codes::UNKNOWN_TRANSFER, text));
        };
        if !spec.roles.contains(self.role) {
            let text = format!("{} may not be sent by the role {}", spec.name, self.role);
            return Some(Rejection::new(codes::ROLE_NOT_ALLOWED, text));
        }
        if self.expired {
            let cause = "the sender's certificate has expired";
            let remedy = "renew it, nothing else is answered until then";
            return Some(Rejection::new(codes::CERTIFICATE_EXPIRED, cause).with_remedy(remedy));
        }
        if let Some(sender) = rights.sender()
            && let Some(refusal) = refuse_ungranted(spec.name, sender)
        {
            return Some(refusal);
        }
        (header > spec.max_header).then(|| {
            let text = format!(
                "{}: a header of {header} bytes, the limit is {}",
                spec.name, spec.max_header
            );
            Rejection::new(codes::REQUEST_TOO_LARGE, text)
        })
    }
}
