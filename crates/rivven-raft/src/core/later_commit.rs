//! Removes a commit index of a later term from an append request.
//!
//! A replication stream of openraft 0.10.0-alpha.37 first checks that its term lasts, and then reads the commit index.
//! If its thread stalls in between while the node loses leadership and wins it again, it sends the old vote with the
//! new index. A follower that is still in the old term would apply entries that were overwritten. The core publishes
//! only indexes of entries from the term in which it leads, so the term of the entry reveals the fault.

use openraft::raft::AppendEntriesRequest;

use crate::types::{TypeConfig, term_of};

/// Returns `request` without a commit index that its leader cannot know. Receivers need this, because a leader
/// of release 0.1.5 may be built with that version of openraft.
pub(crate) fn remove(mut request: AppendEntriesRequest<TypeConfig>) -> AppendEntriesRequest<TypeConfig> {
    let term = request.vote.leader_id.term;
    request.leader_commit = request.leader_commit.filter(|id| term_of(id) <= term);
    request
}
