//! State of the node and of its cluster, feature levels, gossip keys and join tokens.

use std::time::Duration;

use rivven_cluster::{ClusterStatus, lifecycle::FeatureLevels, membership::Member, monitoring::DebugInfo};

use super::{Params, Prepared, answer, answer_to, listing::listing, paging::PageQuery};
use crate::api::{
    DiagnosisBody, FeatureBody, FeaturesBody, FinalizedBody, GossipKeysBody, HealthBody, JoinTokenBody,
    MakeJoinTokenBody, MemberBody, MemberLevelBody, MembersBody, ProblemBody, StatusBody,
};

/// Validity of a join token if the request names none.
const JOIN_TOKEN_LIFE: Duration = Duration::from_hours(1);

pub(super) fn status_body(status: ClusterStatus) -> StatusBody {
    let problems = status.problems.into_iter().map(|problem| ProblemBody {
        code: problem.code.to_owned(),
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

pub(crate) fn health(_: &mut Params<'_>) -> Prepared<HealthBody> {
    answer(async |api| Ok(api.cluster.health().await))
}

pub(crate) fn doctor(_: &mut Params<'_>) -> Prepared<DiagnosisBody> {
    answer(async |api| Ok(api.cluster.doctor().await))
}

pub(crate) fn debug_info(_: &mut Params<'_>) -> Prepared<DebugInfo> {
    answer(async |api| Ok(api.cluster.debug_info().await))
}

/// Members according to gossip.
pub(crate) fn members(params: &mut Params<'_>) -> Prepared<MembersBody> {
    let page = PageQuery::take(&mut params.query, "the id of a node")?;
    listing(async move |api, out| {
        let mut members = api.cluster.members().list();
        let mut out = page.begin(out);
        members.retain(|member| page.admits(&member.node_id));
        out.list("members", members.into_iter().map(member_body)).await;
        Ok(out.finish())
    })
}

fn member_body(member: Member) -> MemberBody {
    MemberBody {
        node_id: member.node_id,
        state: member.state.to_owned(),
        address: member.address,
        instance_id: member.instance_id,
        boot_epoch: member.boot_epoch,
        incarnation: member.incarnation,
    }
}

pub(crate) fn rotate_gossip_keys(_: &mut Params<'_>) -> Prepared<GossipKeysBody> {
    answer(async |api| {
        let epoch = api.cluster.rotate_gossip_keys().await?;
        Ok(GossipKeysBody { epoch })
    })
}

pub(crate) fn make_join_token(_: &mut Params<'_>) -> Prepared<JoinTokenBody, MakeJoinTokenBody> {
    answer_to(async |api, MakeJoinTokenBody { node, life_s }| {
        let life = life_s.map_or(JOIN_TOKEN_LIFE, Duration::from_secs);
        let token = api.cluster.join_token(node, life).await?;
        Ok(JoinTokenBody {
            token: token.to_text().to_string(),
            id: token.id().to_string(),
            node,
            expires_s: token.expires_s(),
        })
    })
}

pub(crate) fn features(_: &mut Params<'_>) -> Prepared<FeaturesBody> {
    answer(async |api| {
        let view = api.cluster.features().await?;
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
    })
}

pub(crate) fn finalize_feature(params: &mut Params<'_>) -> Prepared<FinalizedBody> {
    let feature = params.name()?;
    let level = params.query.require_number("level")?;
    answer(async move |api| {
        let level = api.cluster.finalize_feature(&feature, level).await?;
        Ok(FinalizedBody { level })
    })
}
