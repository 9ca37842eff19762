//! Finds what would keep a restore of records from finishing, or would delete its records afterwards.

use std::collections::BTreeMap;

use rivven_admin::internal::ops;
use rivven_backup::SavedTopic;
use rivven_cluster::{
    monitoring::unix_ms,
    partition::Scope,
    topics::{Settings, TopicName},
};
use rivven_group::Groups;
use rivven_types::{codes, internal::size};

use super::{
    common::Session,
    target::{Action, Target},
};
use crate::cli::{failure::Failure, output::remark};

pub(super) const RETENTION_TIME: &str = "retention-time";
const RETENTION_SIZE: &str = "retention-size";
const MIN_IN_SYNC: &str = "min-in-sync-replicas";

/// Settings of the cluster, which a topic inherits.
pub(super) struct Defaults(BTreeMap<String, String>);

impl Defaults {
    pub(super) async fn read(session: &mut Session) -> Result<Self, Failure> {
        let settings = session.admin.send(ops::Settings).await?.settings.into_iter();
        Ok(Self(
            settings.map(|(key, setting)| (key, setting.value)).collect(),
        ))
    }

    fn text<'a>(&'a self, target: &'a Target, key: &str) -> Option<&'a String> {
        target.settings.get(key).or_else(|| self.0.get(key))
    }

    /// Value of a setting with units, with its text.
    fn quantity<'a>(&'a self, target: &'a Target, key: &str) -> Option<(u64, &'a String)> {
        let text = self.text(target, key)?;
        let change = BTreeMap::from([(key.to_owned(), Some(text.clone()))]);
        let settings = Settings::default().with(Scope::Topic, &change).ok()?;
        Some((settings.quantity(key)?, text))
    }

    /// Retention time of `target`, if a record from `time_ms` is older than that.
    pub(super) fn expires<'a>(&'a self, target: &'a Target, time_ms: u64) -> Option<&'a String> {
        let (limit_ms, text) = self.quantity(target, RETENTION_TIME)?;
        (unix_ms().saturating_sub(time_ms) > limit_ms).then_some(text)
    }
}

/// Returns the obstacles of a restore, and prints warnings. With `is_whole`, all saved records are to be restored.
pub(super) async fn find(
    session: &mut Session,
    planned: &[(&SavedTopic, Target)],
    is_whole: bool,
) -> Result<Vec<Failure>, Failure> {
    let defaults = Defaults::read(session).await?;
    let health = session.admin.send(ops::Health).await?;
    let stores = Vec::from_iter(health.nodes.iter().filter_map(|node| node.store.as_ref()));
    let mut obstacles = Vec::new();
    let mut needed = 0_u64;
    for (saved, target) in planned {
        let obstacle = of_topic(target, &defaults, stores.len()).err();
        obstacles.extend(obstacle.map(|failure| failure.after(&format!("topic {}: ", target.restore.name))));
        if target.action != Action::Continue && is_whole {
            needed = needed.saturating_add(saved.bytes().saturating_mul(target.replicas as u64));
        }
        let partition_bytes = saved.bytes() / saved.partitions.len().max(1) as u64;
        let limit = defaults.quantity(target, RETENTION_SIZE);
        if let Some((_, text)) = limit.filter(|(limit, _)| partition_bytes > *limit) {
            remark(&format!(
                "warning: a partition of {} has about {}, and the oldest records beyond {text} expire at once; --set \
                 {RETENTION_SIZE}=unlimited keeps them",
                target.restore.name,
                size(partition_bytes)
            ));
        }
    }
    let rooms = stores
        .iter()
        .map(|store| Some(store.capacity_bytes?.saturating_sub(store.bytes)));
    if let Some(room) = rooms
        .sum::<Option<u64>>()
        .filter(|room| needed > *room && !stores.is_empty())
    {
        let cause = format!(
            "the replicas need about {}, and the nodes have room for {}",
            size(needed),
            size(room)
        );
        let remedy = "add nodes or disk space, or name fewer topics";
        obstacles.push(Failure::new(codes::NO_ROOM, cause).with_remedy(remedy));
    }
    obstacles.extend(reading_groups(session, planned).await?);
    Ok(obstacles)
}

fn of_topic(target: &Target, defaults: &Defaults, stores: usize) -> Result<(), Failure> {
    let name = &target.restore.name;
    let replicas = target.replicas;
    TopicName::new(name).map_err(|error| Failure::of(&error))?;
    let settings = target
        .settings
        .iter()
        .map(|(key, value)| (key.clone(), Some(value.clone())));
    let valid = Settings::default().with(Scope::Topic, &settings.collect());
    valid.map_err(|error| Failure::of(&error).and_remedy("change it with --set"))?;
    if target.action == Action::Create && !(1..=stores).contains(&replicas) {
        let cause = format!(
            "it is to have {replicas} replicas, and the number of running nodes that store records is {stores}"
        );
        let remedy = "start nodes with `records.enabled`, or choose --replication-factor";
        return Err(Failure::new(codes::NOT_ENOUGH_NODES, cause).with_remedy(remedy));
    }
    let minimum = defaults
        .text(target, MIN_IN_SYNC)
        .and_then(|text| text.parse::<usize>().ok());
    if let Some(minimum) = minimum.filter(|minimum| *minimum > replicas) {
        let cause = format!(
            "`{MIN_IN_SYNC}` is {minimum}, and the number of replicas that would run is {replicas}, so it would take \
             no record"
        );
        let remedy = format!(
            "start further nodes, or add --set {MIN_IN_SYNC}={}",
            replicas.max(1)
        );
        return Err(Failure::new(codes::NOT_ENOUGH_NODES, cause).with_remedy(remedy));
    }
    Ok(())
}

/// Groups whose offsets in a new topic cannot be set, because their members wait for that topic.
async fn reading_groups(
    session: &Session,
    planned: &[(&SavedTopic, Target)],
) -> Result<Vec<Failure>, Failure> {
    let mut obstacles = Vec::new();
    let mut scan = Groups::from(&session.client).scan("");
    while let Some(group) = scan.next().await.map_err(rivven_backup::ArchiveError::from)? {
        let is_blocked = |(saved, target): &&(&SavedTopic, Target)| {
            let is_set = target.action == Action::Create && target.restore.has_groups;
            is_set && saved.groups.contains_key(&group.name) && group.topics.contains(&target.restore.name)
        };
        obstacles.extend(planned.iter().find(is_blocked).map(|(_, target)| {
            let cause = format!(
                "group {} has members that read topic {}",
                group.name, target.restore.name
            );
            let remedy = "stop them, or add --no-groups";
            Failure::new(codes::GROUP_NOT_EMPTY, cause).with_remedy(remedy)
        }));
    }
    Ok(obstacles)
}
