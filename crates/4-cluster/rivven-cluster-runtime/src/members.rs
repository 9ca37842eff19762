//! [`Members`]: the cluster members as seen by this node's failure detector.

mod api_address;
pub(super) mod changes;
mod connect;
mod peer_check;
mod ring_meta;
mod watch;

use crate::context::Context;
use rivven_swim::{MemberState, MemberView, SwimNode};
use rivven_types::NodeId;
use serde::Serialize;

pub use crate::admission::follow_names;
pub use changes::{change_membership, plan_membership};
pub use peer_check::{PeerCheck, may_register};
pub use watch::{compare_foundings, run, watch_gossip};

pub use rivven_swim::{MemberEvent, MemberEvents};

/// Largest cluster in which all members call each other. In a larger one only the voters do.
pub const MAX_CALLING_MEMBERS: usize = 9;

/// Members of the cluster as seen by this node. From `Cluster::members`.
///
/// Gossip is only a hint: other nodes may see other states for a while. Do not base decisions on it that must not be
/// made twice.
#[derive(Clone, Debug)]
pub struct Members(SwimNode);

/// Member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Member {
    /// Node id.
    pub node_id: NodeId,
    /// `alive`, `suspect`, `dead` or `left`.
    pub state: &'static str,
    /// Gossip address.
    pub address: String,
    /// Host and port of its HTTP API, by its setting `admin.address`. `None` if only its own machine reaches the API.
    pub api_address: Option<String>,
    /// Id of its data directory.
    pub instance_id: String,
    /// Number of times that the data directory was started.
    pub boot_epoch: u64,
    /// Number of suspicions that the member has refuted since its start.
    pub incarnation: u64,
}

impl Context {
    /// Members as the gossip of this node sees them.
    pub fn members(&self) -> Members {
        Members(self.swim.clone())
    }
}

impl Members {
    /// All known members, including this node, sorted by node id.
    #[must_use]
    pub fn list(&self) -> Vec<Member> {
        let mut members: Vec<Member> = self.0.members().iter().map(member).collect();
        members.sort_by_key(|member| member.node_id);
        members
    }

    /// Subscribes to changes from now on.
    #[must_use]
    pub fn events(&self) -> MemberEvents {
        self.0.events()
    }
}

fn member(view: &MemberView) -> Member {
    Member {
        node_id: view.node,
        state: match view.state {
            MemberState::Alive => "alive",
            MemberState::Suspect => "suspect",
            MemberState::Dead => "dead",
            MemberState::Left => "left",
        },
        address: view.addr.to_string(),
        api_address: api_address::decode(&view.meta, view.addr.ip()).map(String::from),
        instance_id: view.instance.to_string(),
        boot_epoch: view.boot_epoch.0,
        incarnation: view.incarnation.refutations(),
    }
}
