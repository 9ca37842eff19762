//! HTTP API of a cluster node, as services of [`hyper`] and of tower.
//!
//! [`AdminService`] serves operators and programs; [`HealthService`] serves health probes and metrics scrapers. Run
//! them with their `serve` methods, or mount them in an existing server. Bodies are JSON, such as [`StatusBody`];
//! errors are an [`ErrorBody`]. [`AdminService::with_remote_operators`] serves the same requests over QUIC.
#![doc = ""]
#![doc = include_str!("../README.md")]

mod access;
mod api;
mod audit;
mod conditions;
mod error;
mod handlers;
mod health;
mod metrics;
mod pieces;
mod query;
mod remote;
mod routing;
mod server;
mod service;
mod startup;

pub use access::{
    admin_token::{AdminToken, TOKEN_BYTES},
    proof::{CHALLENGE_HEADER, PROOF_HEADER},
};
pub use api::*;
pub use error::ErrorBody;
pub use handlers::snapshot::MAX_BACKUPS;
pub use health::HealthService;
pub use metrics::{
    MAX_SERIES, MetricsRecorder, RecorderInUse,
    facade::{PrefixedRecorder, report_metrics},
    names::reported_metrics,
};
pub use remote::{
    AdminRequest, AnswerPart, ContinueAnswer, MAX_PART_BYTES, MAX_UNFINISHED_ANSWERS, RemoteAnswer,
    RemoteRequest,
};
pub use server::{
    BODY_TIMEOUT, BindError, HEADER_TIMEOUT, HEALTH_HEADER_TIMEOUT, MAX_CONNECTIONS, MAX_HEADER_BYTES,
    MAX_HEADERS, MAX_WATCHES, STOP_GRACE, WRITE_TIMEOUT, bind_admin, bind_health,
};
pub use service::{AdminOptions, AdminService, MAX_BODY_BYTES};
pub use startup::Startup;

/// Endpoints and their dates, for the client in `rivven-node` of the same version. They may change in any release.
#[doc(hidden)]
pub mod internal {
    #[cfg(feature = "streams")]
    pub use crate::query::date::{checked_ms, date_ms};
    pub use crate::{
        access::proof::Challenge,
        handlers::Raw,
        health::FAILED_CHECK_MARK,
        routing::{endpoint::Endpoint, endpoints},
    };
}
