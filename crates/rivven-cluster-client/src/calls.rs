//! Typed calls: a request type that implements [`Call`] is all that a caller and its handler share.
//!
//! | Module | Job |
//! |---|---|
//! | `declaration` | the trait [`Call`], and the method of the transport that carries a call |
//! | `context` | what a handler knows of its call |

mod context;
mod declaration;

pub use self::{
    context::Context,
    declaration::{Addressee, Call, CallSpec},
};
