//! `DELETE /v1/groups`: deletes many groups, or their offsets in one topic.

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use rivven_cluster::TopicId;
use rivven_group::{GroupError, GroupInfo, Groups};
use rivven_types::codes;

use super::{groups_of, keys_of, unknown_group};
use crate::{
    api::DeletedGroupsBody,
    error::ApiError,
    handlers::{Api, Call, Rules, operation::operation},
    query::bad_parameter,
};

/// Maximum number of groups that one request scans.
const PAGE_GROUPS: usize = 500;

/// Maximum number of groups that are deleted or changed concurrently.
const MAX_WRITES: usize = 32;

/// Topic whose offsets are deleted.
#[derive(Clone)]
struct Topic {
    name: String,
    id: TopicId,
}

/// Group that matches the request. The request deletes either the whole group, or the group's offsets in one topic.
struct Candidate {
    name: String,
    offsets: u64,
    is_in_use: bool,
}

operation! {
    /// Delete many consumer groups without members, or their offsets in one topic.
    DeleteGroups {
        /// Name of the only group. Give exactly one of `name`, `prefix` and `all`.
        name: Option<String>,
        /// Prefix of the names of the groups.
        prefix: Option<String>,
        /// Select all groups.
        all: bool,
        /// Keep the groups, and delete only their offsets in this topic.
        topic: Option<String>,
        /// Field `next` of the previous answer.
        start_after: Option<String>,
        /// Only show what would be deleted.
        plan: bool,
    }
    DELETE "/v1/groups" -> DeletedGroupsBody;
    tag: Groups, needs: ChangeKeys, cost: GROUPS_DELETE, audit: "group.delete";
    answer: delete, rules: covers_groups
}

async fn delete(
    DeleteGroups {
        name,
        prefix,
        all: wants_all,
        topic,
        start_after,
        plan: is_plan,
    }: DeleteGroups,
    call: Call,
) -> Result<DeletedGroupsBody, ApiError> {
    let groups = groups_of(&call);
    let topic = topic.map(|name| find_topic(&call, name)).transpose()?;
    let (candidates, next) = match (name, prefix, wants_all) {
        (Some(name), None, false) => {
            let group = groups
                .group(&name)?
                .info()
                .await?
                .ok_or_else(|| unknown_group(&name))?;
            (Vec::from_iter(Candidate::of(&group, topic.as_ref())), None)
        }
        // Refuse an empty prefix, so that an unset variable in a script does not select all groups.
        (None, Some(prefix), false) if !prefix.is_empty() => {
            page(&groups, &prefix, start_after, topic.as_ref()).await?
        }
        (None, None, true) => page(&groups, "", start_after, topic.as_ref()).await?,
        _ => {
            return Err(bad_parameter(
                "exactly one of `name`, `all=true` and a `prefix` that is not empty is needed",
            ));
        }
    };
    let candidates = match is_plan {
        true => candidates,
        false => {
            let writes = stream::iter(candidates).map(move |one| one.delete(groups.clone(), topic.clone()));
            writes.buffered(MAX_WRITES).try_collect().await?
        }
    };
    let (in_use, deleted): (Vec<_>, Vec<_>) = candidates.into_iter().partition(|one| one.is_in_use);
    Ok(DeletedGroupsBody {
        offsets: deleted.iter().map(|one| one.offsets).sum(),
        deleted: deleted.into_iter().map(|one| one.name).collect(),
        in_use: in_use.into_iter().map(|one| one.name).collect(),
        next,
        is_plan,
    })
}

fn covers_groups(request: &DeleteGroups, rules: &mut Rules) {
    rules.keys = match &request.name {
        Some(name) => keys_of(name),
        None => format!("rivven/groups/{}", request.prefix.as_deref().unwrap_or_default()),
    };
}

fn find_topic(api: &Api, name: String) -> Result<Topic, ApiError> {
    let id = api
        .cluster
        .partitions()
        .assignments()
        .topic(&name)
        .map(|topic| topic.id);
    match id {
        Some(id) => Ok(Topic { name, id }),
        None => Err(ApiError::new(
            codes::UNKNOWN_TOPIC,
            format!("there is no topic {name}"),
            "check the name with `rivven-node topic list`. The offsets in a deleted topic go by themselves within three \
             minutes",
        )),
    }
}

/// Scans the next page of groups whose names begin with `prefix`. Returns the groups that the request selects. If more
/// groups may follow, also returns the name of the last scanned group.
async fn page(
    groups: &Groups,
    prefix: &str,
    mut last: Option<String>,
    topic: Option<&Topic>,
) -> Result<(Vec<Candidate>, Option<String>), GroupError> {
    let mut scan = groups.scan(prefix);
    if let Some(last) = &last {
        scan.skip_past(last);
    }
    let mut candidates = Vec::new();
    for _ in 0..PAGE_GROUPS {
        let Some(group) = scan.next().await? else {
            return Ok((candidates, None));
        };
        candidates.extend(Candidate::of(&group, topic));
        last = Some(group.name);
    }
    Ok((candidates, last))
}

impl Candidate {
    /// Selects `group` for the deletion. If the request deletes only the offsets in `topic`, and the group has no
    /// offset in that topic, returns `None`.
    fn of(group: &GroupInfo, topic: Option<&Topic>) -> Option<Self> {
        let partitions = group.offsets.keys();
        let offsets = partitions
            .filter(|of| topic.is_none_or(|topic| of.topic == Some(topic.id)))
            .count();
        (topic.is_none() || offsets > 0).then(|| Self {
            name: group.name.clone(),
            offsets: offsets as u64,
            is_in_use: topic.map_or(group.members > 0, |topic| group.topics.contains(&topic.name)),
        })
    }

    async fn delete(mut self, groups: Groups, topic: Option<Topic>) -> Result<Self, GroupError> {
        if self.is_in_use {
            return Ok(self);
        }
        let group = groups.group(&self.name)?;
        let deleted = match topic {
            Some(topic) => group.delete_offsets(&topic.name, topic.id).await,
            None => group.delete().await,
        };
        match deleted {
            // A member has joined since the scan.
            Err(GroupError::NotEmpty) => self.is_in_use = true,
            other => other?,
        }
        Ok(self)
    }
}
