//! [`Handler`]: a program's handler without the types of its call, and the errors that leave it.

use std::{error::Error as StdError, fmt::Write as _, iter::successors, sync::Arc};

use bytes::Bytes;
use futures_util::{FutureExt as _, future::BoxFuture};
use rivven_raft_client::KvWatchError;
use rivven_transport::{CallError, Rejection, Router};
use rivven_types::{Code, Explain as _, Explanation, codes};

use super::{
    bodies::{decode_request, encode_answer},
    context::Context,
    declaration::{Addressee, Call, CallSpec},
};
use crate::{
    ClientError, Lapsed, LeaderError, LockError, LockLost,
    error::{
        ReadError, WriteError,
        program::{BoxError, Error},
    },
    requester::Requester,
};

/// Number of sources of an error that its message names.
const MAX_SOURCES: usize = 8;

/// Beginnings of the cause of a failed call. The caller adds its own, so those of a handler's calls would pile up.
const PEER_PREFIXES: [&str; 2] = ["failed at the peer: ", "refused by the peer: "];

/// Refusal before the handler has begun, or else the result of the handler.
pub type Guarded = Result<Result<Bytes, Rejection>, Rejection>;

/// Handler of encoded requests. `D` is what it gets besides the request, such as the data of a shard.
pub type Handler<D> = Arc<dyn Fn(D, Bytes, Context) -> BoxFuture<'static, Guarded> + Send + Sync>;

/// Makes `handler` decode its request and encode its answer. Each call runs a clone of it.
pub fn erase<C, D, F, Fut>(handler: F) -> Handler<D>
where
    C: Call,
    D: Send + 'static,
    F: FnOnce(D, C, Context) -> Fut + Clone + Send + Sync + 'static,
    Fut: Future<Output = Result<C::Answer, BoxError>> + Send + 'static,
{
    Arc::new(move |data, body, cx| {
        let handler = handler.clone();
        let answer = async move {
            let request = decode_request::<C>(&body)?;
            // Freed early: the body may share memory with a larger received buffer.
            drop(body);
            let answer = handler(data, request, cx).await.map_err(rejection_of);
            Ok(answer.and_then(|answer| encode_answer::<C>(&answer)))
        };
        answer.boxed()
    })
}

/// Makes the node of `router` and `requester` answer the call `spec`.
///
/// # Errors
/// Cause and remedy, if the name is not valid or has a handler already.
pub fn serve(
    router: &Router,
    requester: Requester,
    spec: CallSpec,
    handler: Handler<()>,
) -> Result<(), String> {
    spec.check_name()?;
    let served = router.register_bytes(spec.method(Addressee::Node), move |caller, body| {
        handler((), body, Context::new(requester.clone(), caller, String::new()))
    });
    served.map_err(|holder| spec.name_is_taken(holder))
}

/// Converts the error of a handler for its caller.
///
/// An error of this project keeps its code, unless the code tells the fate of a call. That call was the handler's own, and
/// the caller would take it for its call.
#[must_use]
pub fn rejection_of(error: BoxError) -> Rejection {
    let error: &(dyn StdError + 'static) = &*error;
    let chain = || successors(Some(error), |&error| error.source()).take(1 + MAX_SOURCES);
    let mut explanation = explain(error).unwrap_or_else(|| {
        let code = chain().find_map(explain).map(|source| source.code);
        let code = code.as_deref().unwrap_or(codes::HANDLER_FAILED.as_str());
        Explanation::from_message(code, &message_of(chain()))
    });
    for prefix in PEER_PREFIXES {
        explanation.cause = explanation.cause.trim_start_matches(prefix).to_owned();
    }
    if codes::find(&explanation.code).and_then(Code::delivery).is_some() {
        explanation.cause = format!("{} ({})", explanation.cause, explanation.code);
        explanation.code = codes::HANDLER_FAILED.into();
    }
    explanation.into()
}

/// Explanation of an error whose type this crate knows.
fn explain(error: &(dyn StdError + 'static)) -> Option<Explanation> {
    macro_rules! explain_as {
        ($($known:ty),*) => { None$(.or_else(|| error.downcast_ref::<$known>().map(|error| error.explain())))* };
    }
    explain_as!(
        Error,
        Explanation,
        WriteError,
        ReadError,
        KvWatchError,
        CallError,
        LockError,
        LockLost,
        Lapsed,
        LeaderError,
        ClientError
    )
}

/// Message of the first error of `chain`, followed by those of its sources that it lacks.
fn message_of<'a>(chain: impl Iterator<Item = &'a (dyn StdError + 'static)>) -> String {
    let mut message = String::new();
    for text in chain.map(ToString::to_string) {
        if message.is_empty() {
            message = text;
        } else if !message.contains(&text) {
            let _ = write!(message, ": {text}");
        }
    }
    message
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("cannot book")]
    struct Wrapped(#[source] BoxError);

    #[test]
    fn the_error_of_a_handler_keeps_its_message_and_its_code() {
        let check = |error: BoxError, code: &str, message: &str| {
            let rejection = rejection_of(error);
            assert_eq!((rejection.code(), rejection.message.as_str()), (code, message));
        };
        let sold_out = || Error::new("sold-out", "no tea").with_remedy("order coffee");
        check("no tea".into(), "handler-failed", "no tea");
        check(sold_out().into(), "sold-out", "no tea; order coffee");
        check(
            Wrapped("no tea".into()).into(),
            "handler-failed",
            "cannot book: no tea",
        );
        check(
            Wrapped(sold_out().into()).into(),
            "sold-out",
            "cannot book: no tea; order coffee",
        );
        check(
            CallError::Deadline.into(),
            "deadline",
            &CallError::Deadline.to_string(),
        );
    }

    #[test]
    fn an_error_that_is_passed_on_gains_no_prefix() {
        for code in ["sold-out", "maybe-executed", "overloaded"] {
            let inner = CallError::Rejected(Rejection::new(code, "why"));
            let message = rejection_of(Error::from(inner).into()).message;
            assert!(message.starts_with("why"), "{message}");
        }
    }

    #[test]
    fn a_handler_passes_on_no_code_that_would_repeat_its_call() {
        for code in ["overloaded", "unknown-method", "not-sent", "maybe-executed"] {
            let rejection = rejection_of(Error::new(code, "why").into());
            assert_eq!(rejection.code(), "handler-failed");
            assert_eq!(rejection.message, format!("why ({code})"));
        }
    }
}
