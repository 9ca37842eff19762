//! Streams over TLS and TCP, for clients that cannot use UDP or want to spend less CPU time.
//!
//! These streams behave like QUIC streams, and fail with QUIC's error types. The code for hello messages, calls, pings
//! and limits is therefore the same for TCP and QUIC.

pub(crate) mod connection;
mod frame;
pub(crate) mod hold;
mod mux;
pub(crate) mod options;
#[cfg(test)]
mod tests;
