//! Typed calls: a request type that implements [`Call`] is all that a caller and its handler share.
//!
//! | Module | Job |
//! |---|---|
//! | `declaration` | the trait [`Call`], and the method of the transport that carries a call |
//! | `target` | the caller's side: finds the node, and repeats |
//! | `handler` | the node's side, and the errors of handlers |
//! | `context` | what a handler knows of its call |
//! | `bodies`, `codec` | the encoding of requests and answers |
//! | `envelope` | the set and the key of a call to an owner |

mod bodies;
mod codec;
mod context;
mod declaration;
mod envelope;
mod handler;
mod target;

#[doc(hidden)]
pub use serde::de::DeserializeOwned;

pub use self::{
    bodies::{decode_answer, decode_request, encode_answer, encode_request},
    context::Context,
    declaration::{Addressee, Call, CallSpec},
    envelope::Envelope,
    handler::{Guarded, Handler, erase, rejection_of, serve},
    target::Target,
};
