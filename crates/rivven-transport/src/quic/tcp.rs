//! Streams over TLS and TCP, for clients that cannot use UDP or want to spend less CPU time.
//!
//! These streams behave like QUIC streams, and fail with QUIC's error types. The code for hello messages, calls, pings
//! and limits is therefore the same for TCP and QUIC.

pub(super) mod connection;
mod frame;
mod mux;
#[cfg(test)]
mod tests;
