//! List of all operations.

use std::collections::BTreeSet;

use crate::handlers::operation::{Route, Tag};

/// Exports each request in `ops`, and puts its route into `GROUPS`.
macro_rules! routes {
    ($($(#[$condition:meta])? $($module:ident::)+{$($name:ident),+};)*) => {
        /// Typed requests of the admin API.
        pub mod ops {
            $($(#[$condition])? pub use crate::$($module::)+{$($name),+};)*
        }

        static GROUPS: &[&[Route]] = &[$($(#[$condition])? &[$(ops::$name::ROUTE),+]),*];
    };
}

routes! {
    handlers::page::{Page};
    health::{Livez, LivezCheck, Readyz, ReadyzCheck, Metrics};
    routing::openapi::{Openapi};
    handlers::watch::{Status, Watch};
    handlers::cluster::{Health, Doctor, Debug, Features, FinalizeFeature, RotateGossipKeys, CreateJoinToken, Members};
    handlers::drain::{TransferLeader, Drain, Resume};
    handlers::nodes::{Settings, Configure, Nodes, SetWeight, ResetWeight, Ring, RingSvg};
    handlers::quotas::{Quotas};
    handlers::snapshot::{Snapshot, Refoundings};
    handlers::certificates::{JoinTokens, RevokeJoinToken, Certificates, Revoke, Unrevoke};
    handlers::authorities::{Authorities, ChangeTrust};
    handlers::tokens::{Tokens, CreateToken, RevokeToken};
    handlers::members::{Membership, AddMember, RemoveMember, ReplaceMember, PromoteMember, DemoteMember};
    handlers::partitions::{
        Topics, CreateTopic, ChangeTopic, DeleteTopic, UncleanElections, ElectUnclean, Positions, Rebalance,
        PlanRebalance, StartRebalance, PauseRebalance, ResumeRebalance, CancelRebalance
    };
    handlers::assignment_watch::{Topic, Assignments};
    handlers::states::{SkipCommand, DeleteState};
    #[cfg(feature = "states")]
    handlers::state_json::{QueryState, ProposeCommand};
    #[cfg(feature = "streams")]
    handlers::records::append::{CreateProducer, AppendRecords};
    #[cfg(feature = "streams")]
    handlers::records::{ReadRecords, DeleteRecords};
    #[cfg(feature = "streams")]
    handlers::topic_offsets::{TopicOffsets};
    #[cfg(feature = "streams")]
    handlers::groups::{Groups, Group, ResetGroup, DeleteGroup, EvictMember};
    #[cfg(feature = "streams")]
    handlers::groups::bulk::{DeleteGroups};
    #[cfg(feature = "streams")]
    handlers::groups::consumers::{JoinGroup, SendHeartbeat, ReadOffsets, CommitOffsets, LeaveGroup};
    handlers::keys::{Keys, GetKey, PutKey, DeleteKey, OpenSession, RenewSession, CloseSession};
    handlers::txn::{DeleteKeys, Txn};
    handlers::long_poll::{PollChanges};
    handlers::leases::{GrantLease, Lease, Leases, RenewLease, RevokeLease};
    handlers::locks::{Lock, Unlock, Campaign, ElectionLeader, Resign};
    handlers::locks::queues::{LockHolder, Locks, Elections};
}

/// Routes of all operations.
pub(crate) fn routes() -> impl Iterator<Item = &'static Route> {
    GROUPS.iter().copied().flatten()
}

/// Tags that have an operation in this build.
pub(super) fn tags() -> BTreeSet<Tag> {
    routes().map(|route| route.tag).collect()
}
