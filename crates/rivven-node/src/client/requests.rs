//! Requests of the admin API.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use hyper::{Method, StatusCode};
use rivven_admin::{
    APPLIED_INDEX_HEADER, AssignmentsBody, ChangeTopicBody, ChangedBody, ChangedStateBody, ConfigureBody,
    CreateTopicBody, CreatedTopicBody, DiagnosisBody, DrainBody, FeaturesBody, FinalizedBody, GossipKeysBody,
    HealthBody, JoinTokenBody, MakeJoinTokenBody, MemberChangedBody, MemberPlanBody, MembersBody,
    MembershipBody, NodesBody, PlanBody, QuotasBody, REVISION_HEADER, RebalanceBody, RefoundingsBody,
    ResumedBody, RingBody, SettingsBody, StateAnswerBody, StatusBody, TopicsBody, TransferBody,
    internal::endpoints,
};
use rivven_cluster::{NodeId, monitoring::DebugInfo};

use super::{
    AdminClient, ClientError, Found, MemberAsk, ReadLevel, exchange::Answer, member::percent_encoded,
};

/// Requests about the state of the node and of its cluster.
impl AdminClient {
    /// State of the node.
    pub async fn status(&mut self) -> Result<StatusBody, ClientError> {
        self.call(endpoints::STATUS).await
    }

    /// Health of the whole cluster. The node asks all others.
    pub async fn health(&mut self) -> Result<HealthBody, ClientError> {
        self.call(endpoints::HEALTH).await
    }

    /// Measurements of all members, and what is wrong with them. Takes up to 6 s.
    pub async fn doctor(&mut self) -> Result<DiagnosisBody, ClientError> {
        self.call(endpoints::DOCTOR).await
    }

    /// Health report and configuration of every member. Takes up to 3 s.
    pub(crate) async fn debug_info(&mut self) -> Result<DebugInfo, ClientError> {
        self.call(endpoints::DEBUG).await
    }

    /// Returns `true` if the node reports that it is ready to serve. A node that is not ready is no error.
    pub async fn is_ready(&mut self) -> Result<bool, ClientError> {
        let ready = endpoints::READYZ;
        let answer = self.exchange(ready.method, &ready.target, Bytes::new()).await?;
        Ok(answer.status.is_success())
    }

    /// Text at `path`, whatever its status.
    pub async fn text(&mut self, path: &str) -> Result<(StatusCode, String), ClientError> {
        let answer = self.exchange(Method::GET, path, Bytes::new()).await?;
        Ok((answer.status, String::from_utf8_lossy(&answer.body).into_owned()))
    }

    /// Finalised feature levels, and the highest level that every member supports.
    pub async fn features(&mut self) -> Result<FeaturesBody, ClientError> {
        self.call(endpoints::FEATURES).await
    }

    /// Finalises `level` of `feature`.
    pub async fn finalize_feature(
        &mut self,
        feature: &str,
        level: u32,
    ) -> Result<FinalizedBody, ClientError> {
        let endpoint = endpoints::FINALIZE_FEATURE.at(percent_encoded(feature));
        self.call(endpoint.query(format!("level={level}"))).await
    }

    /// Makes all replicas of the state `name` leave out the command `index`, at which they have stopped.
    pub async fn skip_command(&mut self, name: &str, index: u64) -> Result<ChangedStateBody, ClientError> {
        let endpoint = endpoints::SKIP_COMMAND.at(percent_encoded(name));
        self.call(endpoint.query(format!("skip={index}"))).await
    }

    /// Like [`Self::skip_command`], also if the command may have been acknowledged.
    pub async fn skip_acknowledged_command(
        &mut self,
        name: &str,
        index: u64,
    ) -> Result<ChangedStateBody, ClientError> {
        let endpoint = endpoints::SKIP_COMMAND.at(percent_encoded(name));
        self.call(endpoint.query(format!("skip={index}&lose_acknowledged=true")))
            .await
    }

    /// Answers `query`, which is JSON, from the state `name`. With `is_local`, the asked node needs no quorum.
    pub(crate) async fn query_state(
        &mut self,
        name: &str,
        query: &str,
        is_local: bool,
    ) -> Result<StateAnswerBody, ClientError> {
        let endpoint = endpoints::QUERY_STATE.at(percent_encoded(name));
        let parameters = format!("json={}&local={is_local}", percent_encoded(query));
        self.call(endpoint.query(parameters)).await
    }

    /// Applies `command`, which is JSON, to the state `name`. A repeat with the same `key` is not applied again.
    pub(crate) async fn propose_command(
        &mut self,
        name: &str,
        command: String,
        key: &str,
    ) -> Result<StateAnswerBody, ClientError> {
        let endpoint = endpoints::PROPOSE_COMMAND.at(percent_encoded(name));
        let endpoint = endpoint.query(format!("key={}", percent_encoded(key)));
        let answer = self.request(endpoint, command.into()).await?;
        self.decode(&answer)
    }

    /// Forgets the state `name`, which no node runs any more.
    pub async fn delete_state(&mut self, name: &str) -> Result<ChangedStateBody, ClientError> {
        self.call(endpoints::DELETE_STATE.at(percent_encoded(name))).await
    }

    /// Requests a join token for `node` that is valid for `life`. Default: the lifetime that the server chooses.
    pub async fn join_token(
        &mut self,
        node: NodeId,
        life: Option<Duration>,
    ) -> Result<JoinTokenBody, ClientError> {
        let life_s = life.map(|life| life.as_secs());
        let body = MakeJoinTokenBody { node, life_s };
        self.call_with(endpoints::CREATE_JOIN_TOKEN, &body).await
    }

    /// Replaces the gossip key. The answer has the number of the new key, which is then distributed to every member.
    pub async fn rotate_gossip_keys(&mut self) -> Result<GossipKeysBody, ClientError> {
        self.call(endpoints::ROTATE_GOSSIP_KEYS).await
    }

    /// Transfers the leadership of the Raft group to node `to`.
    pub async fn transfer_leader(&mut self, to: NodeId) -> Result<TransferBody, ClientError> {
        let endpoint = endpoints::TRANSFER_LEADER.query(format!("to={to}"));
        self.call(endpoint).await
    }

    /// Transfers the leadership of the Raft group to any other voter that can lead.
    pub async fn replace_leader(&mut self) -> Result<TransferBody, ClientError> {
        self.call(endpoints::TRANSFER_LEADER).await
    }

    /// Settings of the cluster.
    pub async fn settings(&mut self) -> Result<SettingsBody, ClientError> {
        self.call(endpoints::SETTINGS).await
    }

    /// Sets and removes settings of the cluster; `None` removes one.
    pub async fn configure(
        &mut self,
        settings: BTreeMap<String, Option<String>>,
    ) -> Result<ChangedBody, ClientError> {
        let body = ConfigureBody { settings };
        self.call_with(endpoints::CONFIGURE, &body).await
    }

    /// Use of the cluster by clients, and their quotas.
    pub async fn quotas(&mut self) -> Result<QuotasBody, ClientError> {
        self.call(endpoints::QUOTAS).await
    }

    /// Records of each time that the cluster was founded again, from a backup or from one survivor.
    pub async fn refoundings(&mut self) -> Result<RefoundingsBody, ClientError> {
        self.call(endpoints::REFOUNDINGS).await
    }
}

/// Requests about members.
impl AdminClient {
    /// Members that the node knows.
    pub async fn members(&mut self) -> Result<MembersBody, ClientError> {
        self.call(endpoints::MEMBERS).await
    }

    /// Members of the cluster and their roles, as the Raft leader sees them.
    pub async fn membership(&mut self) -> Result<MembershipBody, ClientError> {
        self.call(endpoints::MEMBERSHIP).await
    }

    /// Plans a change of the membership. Changes nothing.
    pub async fn plan_member(&mut self, ask: &MemberAsk) -> Result<MemberPlanBody, ClientError> {
        let answer = self.request(ask.endpoint(true), Bytes::new()).await?;
        self.decode(&answer)
    }

    /// Changes the membership. The time limit of the client must exceed [`MemberAsk::wait`].
    pub async fn change_member(&mut self, ask: &MemberAsk) -> Result<MemberChangedBody, ClientError> {
        self.call(ask.endpoint(false)).await
    }

    /// Removes the node that `ask` names and revokes its certificates, or does neither. Also revokes those of a node
    /// that was removed before.
    pub async fn remove_and_revoke(&mut self, ask: &MemberAsk) -> Result<MemberChangedBody, ClientError> {
        self.call(ask.endpoint(false).query("revoke=true")).await
    }
}

/// Requests about the keys of the key-value store.
impl AdminClient {
    /// Writes `value` at `key`. The key must be valid in a URL path, because it is not encoded.
    pub async fn put(&mut self, key: &str, value: Bytes) -> Result<ChangedBody, ClientError> {
        let answer = self.request(endpoints::PUT_KEY.at(key), value).await?;
        self.decode(&answer)
    }

    /// Reads `key`; `None` if it does not exist.
    pub async fn get(&mut self, key: &str, level: ReadLevel) -> Result<Option<Found>, ClientError> {
        let level = match level {
            ReadLevel::Linearizable => "linearizable",
            ReadLevel::Stale => "stale",
        };
        let endpoint = endpoints::GET_KEY.at(key).query(format!("consistency={level}"));
        match self.request(endpoint, Bytes::new()).await {
            Ok(answer) => Ok(Some(Found {
                revision: self.number(&answer, REVISION_HEADER)?,
                applied_index: self.number(&answer, APPLIED_INDEX_HEADER)?,
                value: answer.body,
            })),
            Err(ClientError::Refused { body, .. }) if body.code == "key-not-found" => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn number(&self, answer: &Answer, header: &str) -> Result<u64, ClientError> {
        let value = answer.headers.get(header).and_then(|value| value.to_str().ok());
        value
            .and_then(|value| value.parse().ok())
            .ok_or_else(|| self.not_understood(format!("the header {header} is missing or not a number")))
    }
}

/// Requests about topics, nodes and rebalances.
impl AdminClient {
    /// Topics that the node knows.
    pub async fn topics(&mut self) -> Result<TopicsBody, ClientError> {
        self.call(endpoints::TOPICS).await
    }

    /// Partitions of one topic.
    pub async fn topic(&mut self, name: &str) -> Result<AssignmentsBody, ClientError> {
        self.call(endpoints::TOPIC.at(percent_encoded(name))).await
    }

    /// Assignment of every partition, as the node has applied it.
    pub async fn assignments(&mut self) -> Result<AssignmentsBody, ClientError> {
        self.call(endpoints::ASSIGNMENTS).await
    }

    /// Creates a topic.
    pub async fn create_topic(&mut self, topic: &CreateTopicBody) -> Result<CreatedTopicBody, ClientError> {
        self.call_with(endpoints::CREATE_TOPIC, &topic.clone().into())
            .await
    }

    /// Changes a topic.
    pub async fn change_topic(
        &mut self,
        name: &str,
        change: &ChangeTopicBody,
    ) -> Result<ChangedBody, ClientError> {
        let endpoint = endpoints::CHANGE_TOPIC.at(percent_encoded(name));
        self.call_with(endpoint, change).await
    }

    /// Deletes a topic.
    pub async fn delete_topic(&mut self, name: &str) -> Result<ChangedBody, ClientError> {
        self.call(endpoints::DELETE_TOPIC.at(percent_encoded(name))).await
    }

    /// Registered nodes.
    pub async fn nodes(&mut self) -> Result<NodesBody, ClientError> {
        self.call(endpoints::NODES).await
    }

    /// Sets the weight of a node in percent; `None` resets it to the one in the node's configuration.
    pub async fn set_weight(
        &mut self,
        node: NodeId,
        percent: Option<u16>,
    ) -> Result<ChangedBody, ClientError> {
        let endpoint = match percent {
            Some(percent) => endpoints::SET_WEIGHT.query(format!("percent={percent}")),
            None => endpoints::RESET_WEIGHT,
        };
        self.call(endpoint.at(node)).await
    }

    /// Drains a node. The asked node answers once the drained one can be stopped, and after `wait` in any case. The
    /// time limit of the client must exceed `wait`.
    pub async fn drain(&mut self, node: NodeId, wait: Duration) -> Result<DrainBody, ClientError> {
        let wait = format!("wait_ms={}", wait.as_millis());
        self.call(endpoints::DRAIN.at(node).query(wait)).await
    }

    /// Lets a drained node lead again.
    pub async fn resume(&mut self, node: NodeId) -> Result<ResumedBody, ClientError> {
        self.call(endpoints::RESUME.at(node)).await
    }

    /// Hash ring of the active nodes.
    pub async fn ring(&mut self) -> Result<RingBody, ClientError> {
        self.call(endpoints::RING).await
    }

    /// Requests a drawing of the hash ring, as SVG.
    pub async fn ring_svg(&mut self) -> Result<String, ClientError> {
        let answer = self.request(endpoints::RING_SVG, Bytes::new()).await?;
        Ok(String::from_utf8_lossy(&answer.body).into_owned())
    }

    /// Plans a rebalance. `query` has the parameters of the admin API, such as `exclude=3`.
    pub async fn plan(&mut self, query: &str) -> Result<PlanBody, ClientError> {
        self.call(endpoints::PLAN_REBALANCE.query(query).answering())
            .await
    }

    /// Plans a rebalance like [`Self::plan`], and starts it.
    pub async fn start_rebalance(&mut self, query: &str) -> Result<PlanBody, ClientError> {
        self.call(endpoints::START_REBALANCE.query(query).answering())
            .await
    }

    /// Progress of the running rebalance.
    pub async fn rebalance(&mut self) -> Result<RebalanceBody, ClientError> {
        self.call(endpoints::REBALANCE.answering()).await
    }

    /// Controls a rebalance; `action` is `pause`, `resume` or `cancel`.
    pub async fn control_rebalance(&mut self, id: u64, action: &str) -> Result<ChangedBody, ClientError> {
        // The three endpoints differ only in the last segment of their path. The server refuses any other action.
        let mut endpoint = endpoints::PAUSE_REBALANCE.at(id);
        endpoint.target = endpoint.target.replace("pause", action).into();
        self.call(endpoint).await
    }
}
