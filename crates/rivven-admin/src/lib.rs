//! HTTP API of a cluster node, as services of [`hyper`] and of tower.
//!
//! [`AdminService`] serves operators and programs; [`HealthService`] serves health probes and metrics scrapers. Run
//! them with their `serve` methods, or mount them in an existing server. [`AdminService::with_remote_operators`]
//! serves the same requests over QUIC.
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

pub use access::admin_token::{AdminToken, TOKEN_BYTES};
pub use health::HealthService;
pub use metrics::{MetricsRecorder, RecorderInUse, facade::report_metrics};
pub use server::{BindError, bind_admin, bind_health};
pub use service::{AdminOptions, AdminService};
#[doc(hidden)]
pub use startup::Startup;

/// Requests, bodies and limits, for `rivven-node` and the tools of the same version. They may change in any release.
#[doc(hidden)]
pub mod internal {
    pub use crate::{
        access::proof::{CHALLENGE_HEADER, Challenge, PROOF_HEADER},
        api::{schema::Raw, *},
        error::ErrorBody,
        handlers::{
            keys::{ReadOptions, WriteOptions},
            locks::{Contention, queues::QueuePage},
            members::ChangeOptions,
            operation::{Encoded, Operation},
            paging::Paging,
            partitions::PlanQuery,
            snapshot::ReadLevel,
            watch::WatchedKeys,
        },
        health::FAILED_CHECK_MARK,
        metrics::names::reported_metrics,
        query::field::{Json, OptionalBody},
        remote::{AdminRequest, AnswerPart, ContinueAnswer, RemoteAnswer, RemoteRequest},
        routing::{
            reference::{audit_actions, routes_markdown},
            routes::ops,
        },
        server::{MAX_CONNECTIONS, MAX_HEADER_BYTES, MAX_WATCHES, STOP_GRACE},
        service::MAX_BODY_BYTES,
    };
    #[cfg(feature = "streams")]
    pub use crate::{
        handlers::{groups::Edge, records::Moment},
        query::date::{checked_ms, date_ms},
    };
}
