//! [`SaveOptions`].

use std::{
    collections::BTreeSet,
    num::NonZeroUsize,
    panic::{RefUnwindSafe, UnwindSafe},
    path::Path,
};

use rivven_cluster::{
    identity::NodeIdentity,
    lifecycle::{BackupKind, BackupNote},
    raft::storage::DiskReserve,
};
use rivven_log::RESTORING_SETTING;

use crate::manifest::TopicInfo;

/// Options that select what a backup contains, and how many backups are kept.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct SaveOptions {
    /// Whether the list of topics to save contains every topic of the cluster. Default `false`.
    ///
    /// This decides what happens to a topic that is in the previous backup, but not in the list. If `false`, the topic
    /// is carried over unchanged into the new backup. If `true`, the topic counts as deleted, and is left out.
    ///
    /// If `true`, topics that are currently being restored are not saved.
    pub is_whole_cluster: bool,
    /// Number of backups that a directory keeps of each topic. Default: all.
    ///
    /// A backup counts only for the topics that it has saved, and not for those that it has carried over.
    pub keep: Option<NonZeroUsize>,
    /// Node or operator that signs the backup. Default: none, and an unsigned backup.
    pub signer: Option<NodeIdentity>,
    /// Note in which the cluster keeps the age of these backups. Default: that of a command without an interval.
    pub note: Option<BackupNote>,
    pub(crate) cluster_id: String,
    topics: Vec<TopicInfo>,
    /// Names of topics that are carried over unchanged, although they are in `topics`.
    pub(crate) skipped: BTreeSet<String>,
    pub(crate) raft_reserve: Option<DiskReserve>,
}

impl SaveOptions {
    /// Creates options that save `topics` of the cluster with the id `cluster_id`.
    #[must_use]
    pub const fn new(cluster_id: String, topics: Vec<TopicInfo>) -> Self {
        Self {
            is_whole_cluster: false,
            keep: None,
            signer: None,
            note: None,
            cluster_id,
            topics,
            skipped: BTreeSet::new(),
            raft_reserve: None,
        }
    }

    /// Returns a function that tells whether a topic of the previous backup stays in the new one, if the run has not
    /// saved it. Only a run of the whole cluster can know that a topic was deleted.
    pub(crate) fn carried_topics(&self) -> impl Fn(&str) -> bool + use<> {
        let existing: BTreeSet<String> = self.topics.iter().map(|topic| topic.name.clone()).collect();
        let is_whole_cluster = self.is_whole_cluster;
        move |name: &str| !is_whole_cluster || existing.contains(name)
    }

    pub(crate) fn note_for(&self, place: &Path) -> BackupNote {
        let of_command = || BackupNote::new(BackupKind::Records, None, place, None);
        self.note.clone().unwrap_or_else(of_command)
    }

    pub(crate) fn readable_topics(&self) -> Vec<TopicInfo> {
        let mut topics = self.topics.clone();
        topics.retain(|topic| !self.skipped.contains(&topic.name));
        topics.retain(|topic| !(self.is_whole_cluster && topic.settings.contains_key(RESTORING_SETTING)));
        topics
    }
}

// An identity never changes, so a panic cannot leave the signer in a broken state.
impl UnwindSafe for SaveOptions {}
impl RefUnwindSafe for SaveOptions {}
