//! Offline operations on the files of a stopped node: verifying and restoring backups, and recovery from a lost quorum.
//!
//! A backup is restored as a new cluster with its own certificates, or [in place](RestoreMode::InPlace) of a lost one.

pub use rivven_cluster_runtime::offline::{
    BackupContent, OfflineError, RecoverOptions, Recovered, RestoreMode, Restored, Signer, check,
    check_restore, order_founding, plan_recovery, read_backup, recover, restore, verify_backup,
};
pub use rivven_raft::{
    Backup,
    recovery::{
        BackupReport, BackupSignature, DirCheck, LogCheck, LogPosition, MemberEntry, RecoveryPlan,
        Refounding, RefoundingCause,
    },
};
