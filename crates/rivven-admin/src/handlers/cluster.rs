//! State of the node and of its cluster, feature levels, gossip keys and join tokens.

use std::time::Duration;

use rivven_cluster::{
    ClusterStatus, NodeId, lifecycle::FeatureLevels, membership::Member, monitoring::DebugInfo,
};

use super::{Call, listing::listing, operation::operation, paging::Paging};
use crate::{
    api::{
        DiagnosisBody, FeatureBody, FeaturesBody, FinalizedBody, GossipKeysBody, HealthBody, JoinTokenBody,
        MakeJoinTokenBody, MemberBody, MemberLevelBody, MembersBody, ProblemBody, StatusBody,
    },
    error::{Answer, ApiError},
    query::field::Json,
};

/// Validity of a join token if the request names none.
const JOIN_TOKEN_LIFE: Duration = Duration::from_hours(1);

pub(super) fn status_body(status: ClusterStatus) -> StatusBody {
    let problems = status.problems.into_iter().map(|problem| ProblemBody {
        code: problem.code,
        message: problem.message,
    });
    StatusBody {
        cluster_id: status.cluster_id,
        node_id: status.node_id,
        instance_id: status.instance_id,
        boot_epoch: status.boot_epoch,
        phase: status.phase.as_str().to_owned(),
        problems: problems.collect(),
        role: status.role.as_str().to_owned(),
        controller: status.controller,
        term: status.term,
        commit_index: status.commit_index,
        applied_index: status.applied_index,
        voters: status.voters,
        learners: status.learners,
        gossip_key_epoch: status.gossip_key_epoch,
        backup: status.backup.map(Into::into),
        version: rivven_types::VERSION.to_owned(),
    }
}

operation! {
    /// Read the health of the cluster, with a remedy for each fault.
    Health
    GET "/v1/health" -> HealthBody;
    tag: Monitoring, needs: View, cost: CORE_READ;
    answer: health
}

async fn health(_: Health, call: Call) -> Result<HealthBody, ApiError> {
    Ok(call.cluster.health().await)
}

operation! {
    /// Take measurements on all nodes, and list what to correct.
    // Every node writes to its disk for it.
    Doctor
    GET "/v1/doctor" -> DiagnosisBody;
    tag: Monitoring, needs: Manage, cost: CORE_READ;
    answer: doctor
}

async fn doctor(_: Doctor, call: Call) -> Result<DiagnosisBody, ApiError> {
    Ok(call.cluster.doctor().await)
}

operation! {
    /// Collect the health report and the configuration of every node.
    Debug
    GET "/v1/debug" -> DebugInfo;
    tag: Monitoring, needs: Manage, cost: CORE_READ;
    answer: debug_info
}

async fn debug_info(_: Debug, call: Call) -> Result<DebugInfo, ApiError> {
    Ok(call.cluster.debug_info().await)
}

operation! {
    /// List the members according to gossip, with the addresses of their APIs.
    Members {
        /// Page, in order of ids.
        paging: Paging<NodeId>,
    }
    GET "/v1/members" -> MembersBody;
    tag: Nodes, needs: AnyRole, cost: CORE_READ;
    respond: members
}

async fn members(Members { paging: page }: Members, call: Call) -> Answer {
    listing(call, async move |api, out| {
        let mut members = api.cluster.members().list();
        let mut out = page.begin(out);
        members.retain(|member| page.admits(&member.node_id));
        out.list("members", members.into_iter().map(member_body)).await;
        Ok(out.finish())
    })
    .await
}

fn member_body(member: Member) -> MemberBody {
    MemberBody {
        node_id: member.node_id,
        state: member.state.to_owned(),
        address: member.address,
        api_address: member.api_address,
        instance_id: member.instance_id,
        boot_epoch: member.boot_epoch,
        incarnation: member.incarnation,
    }
}

operation! {
    /// Replace the key that encrypts gossip.
    RotateGossipKeys
    POST "/v1/gossip-keys" -> GossipKeysBody;
    tag: Credentials, needs: Administer, cost: CORE_WRITE, audit: "gossip-key.rotate";
    answer: rotate_gossip_keys
}

async fn rotate_gossip_keys(_: RotateGossipKeys, call: Call) -> Result<GossipKeysBody, ApiError> {
    let epoch = call.cluster.rotate_gossip_keys().await?;
    Ok(GossipKeysBody { epoch })
}

operation! {
    /// Create a token with which a new node gets its certificate.
    // Anyone who can create join tokens can impersonate any node.
    CreateJoinToken {
        /// Node that is to join.
        body: Json<MakeJoinTokenBody>,
    }
    POST "/v1/join-tokens" -> JoinTokenBody;
    tag: Credentials, needs: Administer, cost: CORE_WRITE, audit: "join-token.create";
    answer: make_join_token
}

async fn make_join_token(request: CreateJoinToken, call: Call) -> Result<JoinTokenBody, ApiError> {
    let MakeJoinTokenBody { node, life_s } = request.body.parse(r#"{"node":4,"life_s":3600}"#)?;
    let life = life_s.map_or(JOIN_TOKEN_LIFE, Duration::from_secs);
    let token = call.cluster.join_token(node, life).await?;
    Ok(JoinTokenBody {
        token: token.to_text().to_string(),
        id: token.id().to_string(),
        node,
        expires_s: token.expires_s(),
    })
}

operation! {
    /// List the finalised feature levels, and those that each member supports.
    Features
    GET "/v1/features" -> FeaturesBody;
    tag: Cluster, needs: View, cost: CORE_READ;
    answer: features
}

async fn features(_: Features, call: Call) -> Result<FeaturesBody, ApiError> {
    let view = call.cluster.features().await?;
    let feature = |(feature, levels): (String, FeatureLevels)| FeatureBody {
        feature,
        finalized: levels.finalized,
        common: levels.common(),
        members: levels
            .supported
            .into_iter()
            .map(|(node_id, level)| MemberLevelBody { node_id, level })
            .collect(),
    };
    Ok(FeaturesBody {
        features: view.features.into_iter().map(feature).collect(),
        silent: view.silent.into_iter().collect(),
    })
}

operation! {
    /// Finalise a feature level that every member supports.
    FinalizeFeature {
        /// Name of the feature.
        name: String,
        /// Level to finalise.
        level: u32,
    }
    POST "/v1/features/{*name}" -> FinalizedBody;
    tag: Cluster, needs: Manage, cost: CORE_WRITE, audit: "feature.finalize";
    answer: finalize_feature
}

async fn finalize_feature(request: FinalizeFeature, call: Call) -> Result<FinalizedBody, ApiError> {
    let level = call
        .cluster
        .finalize_feature(&request.name, request.level)
        .await?;
    Ok(FinalizedBody { level })
}
