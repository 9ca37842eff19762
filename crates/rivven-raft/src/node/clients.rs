//! Clients of a node: their names in the replicated state, their load, and the replies kept for them.

pub(crate) mod abandonment;
pub(crate) mod departure;
pub(crate) mod load;
pub(crate) mod reply_cache;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use rivven_kv::Refusal;
use rivven_raft_client::submit::Proposal;
use rivven_raft_client::{
    StateMachine,
    command::{ClientCommand, Sender},
    wire::ProposeResponse,
};
use rivven_transport_rpc::identity::{Principal, Rights};
use tokio::time::Instant;

use self::load::InFlight;
use crate::{
    RaftNode,
    node::{Inner, cut_off::without_leader},
};

/// Rights with which a handle of the node acts: those of a member, unless [`Rights::scope`] names a sender.
pub(crate) fn rights_of_handle() -> Rights {
    Principal::current().map_or(Rights::MEMBER, Rights::of)
}

impl Inner {
    /// Client that a proposal with `rights` names, once the cluster records the names of clients.
    pub(crate) fn sender(&self, rights: &Rights) -> Option<Sender> {
        let level = self.shared.numbers().rivven_level;
        let principal = rights.sender().filter(|_| level >= ClientCommand::LEVEL)?;
        Some(Sender {
            principal: Arc::clone(principal),
            level,
        })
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

    /// See [`RaftNode::limits_clients`].
    pub(crate) fn limits_clients(&self) -> bool {
        self.shared.numbers().rivven_level >= ClientCommand::LEVEL
    }
}

impl<S: StateMachine> RaftNode<S> {
    /// Whether commands contain the client that they come from, so that quotas apply. Needs level 4 of the feature
    /// `rivven`.
    #[must_use]
    pub fn limits_clients(&self) -> bool {
        self.inner().limits_clients()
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
    pub async fn client_sessions(&self) -> BTreeMap<String, usize> {
        let shared = &self.inner().shared;
        let read = shared.read_system(|system| {
            let clients = system.sessions.owners.clients();
            clients.map(|(client, open)| (client.to_owned(), open)).collect()
        });
        read.await
    }
}
