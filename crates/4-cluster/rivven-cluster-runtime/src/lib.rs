//! Base of a running cluster node: its Raft node, the founding, the audit log, and the catalogue of problems.
//!
//! Part of `rivven-cluster`, which re-exports the items at the top level. The modules serve the other crates of that
//! family, which require exactly this version, and may change in any release.
#![cfg_attr(doctest, doc = include_str!("../README.md"))]

mod admission;
pub mod audit;
pub mod backup;
pub mod bootstrap;
pub mod catalogue;
pub mod certificates;
pub mod context;
pub mod error;
pub mod founding;
pub mod machine;
pub mod members;
pub mod offline;
pub mod quotas;
pub mod raft_handle;
pub mod status;

pub use audit::{AuditEntry, AuditLog, AuditOutcome, actions::AUDIT_ACTIONS};
pub use backup::{
    request::{BackupError, BackupOptions},
    series::BackupSeries,
    volume::{BackupVolume, VolumeError},
};
pub use catalogue::{
    FindingCommand, FindingKind, HealthState, Impairs, ProblemKind,
    action::{Action, ActionKind},
    actions_of,
    problem::Problem,
    shell_quoted,
};
pub use context::BackupStates;
pub use context::service::{BackupPart, Service, ServiceBudget, ServiceFuture, ServiceNode};
pub use error::{RotateError, StartError, TransferError};
pub use members::{Member, Members, changes::MembershipError};
pub use quotas::{Resources, TotalUse, client_use::ClientUse};
pub use status::{
    Check, ClusterStatus, Phase,
    backup::{
        BackupStatus, SavedBackup,
        note::{BackupKind, BackupNote, BackupRun},
        outlook::BackupOutlook,
    },
    built_in::BuiltInRows,
    services::{ServiceFinding, ServiceReport, ServiceStatus, ServiceSurvey},
    states::{StateCondition, StateStatus},
    streams::{GroupStatus, StoreStatus, TopicStatus},
};
