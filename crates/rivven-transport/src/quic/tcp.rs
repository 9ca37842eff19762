//! Streams over TLS and TCP, for clients that cannot use UDP or want the cheaper carrier.
//!
//! They behave like those of QUIC and end with its errors, so hellos, calls, pings and guards are the same code on both.

pub(super) mod connection;
mod frame;
mod mux;
#[cfg(test)]
mod tests;
