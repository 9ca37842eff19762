//! Offline operations on the files of a stopped node: verifying and restoring backups, and recovery from a lost quorum.
//!
//! A backup is restored as a **new cluster** with its own cluster id, and so its own certificate authority and
//! certificates. Two histories with the same cluster id would be indistinguishable.

pub use rivven_cluster_runtime::offline::{
    OfflineError, Recovered, Restored, check, plan_recovery, recover, recover_configured, restore,
    restore_from, verify_backup_from,
};
pub use rivven_raft::{
    Backup, BackupReport, BackupSignature, DirCheck, LogCheck, LogPosition, MAX_REFOUNDINGS, MemberEntry,
    REFOUNDING_GAP, RecoveryPlan, Refounding, RefoundingCause, verify_backup,
};
#[expect(deprecated, reason = "programs may use the former names")]
pub use rivven_raft::{LogPlace, MemberPlace};
