//! HTTP API of a cluster node, as [`hyper`] services.
//!
//! [`AdminService`] serves operators and programs; [`HealthService`] serves health probes and metrics scrapers. Run
//! them with their `serve` methods, or mount them in an existing server. Bodies are JSON, such as [`StatusBody`];
//! errors are an [`ErrorBody`]. [`AdminService::with_remote_operators`] serves the same requests over QUIC.
#![cfg_attr(doctest, doc = include_str!("../README.md"))]

mod access;
mod api;
mod audit;
mod conditions;
mod error;
mod handlers;
mod health;
mod metrics;
mod query;
mod remote;
mod route;
mod server;
mod service;
mod startup;

pub use access::admin_token::{AdminToken, TOKEN_BYTES};
pub use api::{
    APPLIED_INDEX_HEADER, AssignmentsBody, BackupStatusBody, ChangeTopicBody, ChangedBody, ChangesBody,
    ConfigureBody, CreateTopicBody, CreatedTopicBody, DiagnosisBody, DrainBody, DrainWaitBody, FeatureBody,
    FeaturesBody, FinalizedBody, GossipKeysBody, HealthBody, JoinTokenBody, KeyBody, KeyChangeBody,
    ListingBody, MakeJoinTokenBody, MemberBody, MemberChangedBody, MemberLevelBody, MemberPlanBody,
    MemberStepBody, MemberWaitBody, MembersBody, MembershipBody, MembershipMemberBody, NodeBody, NodesBody,
    PartitionBody, PlanBody, ProblemBody, QuorumBody, REVISION_HEADER, RebalanceBody, RebalanceStateBody,
    RefoundingBody, RefoundingsBody, ResumedBody, RingBody, RingShareBody, SNAPSHOT_CHECKSUM_HEADER,
    SNAPSHOT_INDEX_HEADER, SessionBody, SettingBody, SettingsBody, StatusBody, TOKEN_FILE_HEADER, TopicBody,
    TopicsBody, TransferBody, UncleanElectionBody, UncleanElectionsBody,
};
pub use api::{AuthoritiesBody, IssuerKeyBody, MemberAuthoritiesBody};
pub use api::{
    CertificateBody, CertificatesBody, IssuedTokenBody, JoinTokensBody, RevocationBody, RevokeBody,
    RevokedBody,
};
pub use api::{CreateTokenBody, CreatedTokenBody, TokenBody, TokensBody};
pub use api::{QuotasBody, ResourcesBody};
pub use error::ErrorBody;
pub use handlers::{snapshot::MAX_BACKUPS, watch::MAX_WATCHES};
pub use health::HealthService;
pub use metrics::{MAX_SERIES, MetricsRecorder, RecorderInUse, names::reported_metrics};
pub use remote::{
    AdminRequest, AnswerPart, ContinueAnswer, MAX_PART_BYTES, MAX_UNFINISHED_ANSWERS, RemoteAnswer,
    RemoteRequest,
};
pub use server::{
    BODY_TIMEOUT, BindError, HEADER_TIMEOUT, HEALTH_HEADER_TIMEOUT, MAX_CONNECTIONS, MAX_HEADER_BYTES,
    MAX_HEADERS, STOP_GRACE, WRITE_TIMEOUT, bind_admin, bind_health,
};
pub use service::{AdminOptions, AdminService, MAX_BODY_BYTES};
pub use startup::Startup;
