//! Clients of a node: their names in the replicated state, their load, and the replies kept for them.

pub(crate) mod abandonment;
pub(crate) mod departure;
pub(crate) mod load;
pub(crate) mod reply_cache;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use rivven_kv::Refusal;
use rivven_raft_client::submit::Proposal;
use rivven_raft_client::{StateMachine, wire::ProposeResponse};
use rivven_transport_rpc::identity::{Principal, Rights};
use tokio::time::Instant;

use self::load::InFlight;
use crate::{
    RaftNode,
    node::{Inner, cut_off::without_leader},
};

impl Inner {
    /// Client that a proposal with `rights` names. The log of an attached group names none.
    pub(crate) fn sender(&self, rights: &Rights) -> Option<Arc<Principal>> {
        rights.sender().filter(|_| !self.shared.is_attached()).cloned()
    }

    /// Counts proposals of the client that has `rights`, and waits until they have their
    /// turn at its rate. `None` if the request comes from a member.
    ///
    /// # Errors
    /// Response to each of the proposals: the client exceeds its quota, or they pile up because there is no quorum.
    pub(crate) async fn admit_proposals(
        &self,
        rights: &Rights,
        proposals: &[Proposal],
        deadline: Instant,
    ) -> Result<Option<InFlight<'_>>, ProposeResponse> {
        let Some(client) = rights.sender() else {
            return Ok(None);
        };
        let per_second = self.shared.numbers().client_limits.requests_per_second;
        let size = (proposals.len(), Proposal::bytes(proposals));
        let loads = match Proposal::are_renewals(proposals) {
            true => &self.renewal_loads,
            false => &*self.client_loads,
        };
        let proposals = loads.propose(&client.name, size, per_second, deadline);
        proposals
            .await
            .map(Some)
            .map_err(|refusal| match self.no_quorum() {
                Some(cause) => ProposeResponse::Stopped { cause },
                None => ProposeResponse::Refused(refusal),
            })
    }

    /// Reason why this node has no leader with a quorum, if that is more than an election.
    pub(crate) fn no_quorum(&self) -> Option<String> {
        if matches!(self.source.confirmed_leader(), Ok(Some(_))) {
            return None;
        }
        let cause = without_leader(&self.source.status())?;
        Some(format!("node {} {cause}", self.node_id))
    }

    /// Waits until a read of the client that has `rights` has its turn at the client's rate. Reads
    /// of members have it at once.
    ///
    /// # Errors
    /// Its turn comes after `deadline`.
    pub(crate) async fn admit_read(&self, rights: &Rights, deadline: Instant) -> Result<(), Refusal> {
        let Some(client) = rights.sender() else {
            return Ok(());
        };
        let per_second = self.shared.numbers().client_limits.requests_per_second;
        self.client_loads
            .pace(&client.name, 1, per_second, deadline)
            .await
    }

    /// See [`RaftNode::charge_answer`].
    pub(crate) fn charge_answer(&self, client: &str, bytes: usize) -> Duration {
        let per_second = self.shared.numbers().client_limits.requests_per_second;
        self.client_loads.charge(client, bytes, per_second)
    }

    /// Counts the replies to the client that has `rights`. A transaction can read much.
    pub(crate) fn charge_replies(&self, rights: &Rights, responses: &[ProposeResponse]) {
        let Some(client) = rights.sender() else {
            return;
        };
        let bytes = responses.iter().map(|response| match response {
            ProposeResponse::Done { reply } => reply.len(),
            _ => 0,
        });
        self.charge_answer(&client.name, bytes.sum());
    }
}

impl<S: StateMachine> RaftNode<S> {
    /// Returns a handle of the same node that acts for a client of your own server. Its commands carry the client's
    /// name, so that quotas and the ownership of leases and sessions apply. Its reads and proposals count against the
    /// client's rate.
    ///
    /// The handle does not check which keys the client may use.
    #[must_use]
    pub fn on_behalf_of(&self, rights: Rights) -> Self {
        Self::owned(Arc::clone(&self.handle.owner), rights)
    }

    /// Rights with which this handle acts: those of a member, unless it comes from [`Self::on_behalf_of`].
    #[must_use]
    pub const fn rights(&self) -> &Rights {
        &self.handle.rights
    }

    /// Counts `bytes` that your own server sends to `client` against its rate on this node, where 4 KiB count as one
    /// request. Returns the time for which the client's next request waits, and for which a stream should pause.
    /// With 0 bytes it only tells that time.
    #[must_use = "a stream must pause for this time"]
    pub fn charge_answer(&self, client: &str, bytes: usize) -> Duration {
        self.inner().charge_answer(client, bytes)
    }

    /// Number of open sessions, as of the last batch of entries that this node has applied.
    #[must_use]
    pub fn session_count(&self) -> usize {
        self.inner().shared.numbers().sessions
    }

    /// Number of open sessions of each client that has any.
    #[doc(hidden)]
    pub async fn client_sessions(&self) -> BTreeMap<String, usize> {
        let shared = &self.inner().shared;
        let read = shared.read_system(|system| {
            let clients = system.sessions.owners.clients();
            clients.map(|(client, open)| (client.to_owned(), open)).collect()
        });
        read.await
    }
}
