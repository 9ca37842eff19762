//! Internal API for the other crates of `rivven-cluster`. It may change in any release.

mod attached;

pub use rivven_raft_client::system::membership::Records;

pub use self::attached::{GroupMembers, MemberEdit, create_log};
pub use crate::offline::restore::read_backup;
pub use crate::{
    backup::attachments::{Attachment, restored_path, service_attachment},
    snapshots::rate::SnapshotRate,
    state::applied::Consumer,
};
pub use crate::{core::network::heartbeat::skipped_heartbeats, node::membership::contacts::ask_in_turn};
