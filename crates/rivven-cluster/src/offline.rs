//! Offline operations on the files of a stopped node: verifying and restoring backups, and recovery from a lost quorum.
//!
//! A backup is restored as a new cluster with its own certificates, or [in place](restore_in_place) of a lost one.

pub use rivven_cluster_runtime::offline::{
    BackupContent, OfflineError, Recovered, Restored, check, check_restore, order_founding, plan_recovery,
    read_backup, recover, recover_configured, restore_from, restore_from_any_signer, restore_in_place,
    verify_backup_from,
};
pub use rivven_raft::{
    Backup,
    recovery::{
        BackupReport, BackupSignature, DirCheck, LogCheck, LogPosition, MAX_REFOUNDINGS, MemberEntry,
        REFOUNDING_GAP, RecoveryPlan, Refounding, RefoundingCause, verify_backup,
    },
};
#[expect(deprecated, reason = "programs may use the former names")]
pub use rivven_raft::{LogPlace, MemberPlace};
