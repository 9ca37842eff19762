//! [`Target`]: the topic into which a saved topic is restored.
//!
//! During a restore, the topic has the setting [`RESTORING_SETTING`], which closes it to clients. The setting's value
//! identifies the backup, so that an interrupted restore can be continued only from the same backup.

use std::{collections::BTreeMap, path::Path};

use clap::Args;
use rivven_admin::internal::{ChangeTopicBody, CreateTopicBody, Json, PartitionBody, PositionBody, ops};
use rivven_backup::{Archive, RestoreTarget, SavedTopic, TopicInfo};
use rivven_cluster::{NodeId, identity::date_text, partition::Scope, topics::Settings};
use rivven_log::RESTORING_SETTING;
use rivven_types::{codes, internal::ShellCommand};

use super::common::Session;
use crate::cli::{args::setting::setting, failure::Failure};

#[derive(Clone, Debug, Args)]
pub(crate) struct TargetArgs {
    /// Name of the new topic, if only one is restored. Default: the saved name.
    #[arg(long = "as", value_name = "NAME")]
    name: Option<String>,
    /// Replicas of each partition: 1 to 15. Default: as saved.
    #[arg(long, value_name = "N")]
    replication_factor: Option<u16>,
    /// Setting that replaces the saved one, as KEY=VALUE; KEY= removes it. May be repeated.
    #[arg(long = "set", value_name = "KEY=VALUE", value_parser = setting)]
    settings: Vec<(String, Option<String>)>,
    /// Leave out the saved offsets of groups.
    #[arg(long)]
    pub(crate) no_groups: bool,
    /// Restore the offsets of groups into a copy too, which --as makes of a topic that still exists.
    #[arg(long, conflicts_with = "no_groups")]
    groups: bool,
}

impl TargetArgs {
    /// Whether the topics are to be restored as they were saved.
    pub(crate) const fn is_default(&self) -> bool {
        self.name.is_none()
            && self.replication_factor.is_none()
            && self.settings.is_empty()
            && !self.no_groups
    }

    /// Values of `--set`. Fails if a topic cannot have them.
    pub(crate) fn checked_settings(&self) -> Result<Vec<(String, Option<String>)>, Failure> {
        let valid = Settings::default().with(Scope::Topic, &self.settings.iter().cloned().collect());
        valid.map_err(|error| Failure::of(&error))?;
        Ok(self.settings.clone())
    }
}

pub(super) struct Target {
    pub(super) restore: RestoreTarget,
    /// Settings that the topic will have.
    pub(super) settings: BTreeMap<String, String>,
    /// Number of replicas of a new topic, or the fewest that run of a partition of an existing one.
    pub(super) replicas: usize,
    pub(super) action: Action,
    step: Step,
}

/// What a restore does with a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Create,
    Fill,
    Continue,
}

/// Request that prepares a topic for the restore. It creates the topic or changes an existing one. Either way, clients
/// cannot use the topic until the restore ends.
enum Step {
    Create(CreateTopicBody),
    Change {
        body: ChangeTopicBody,
        /// Leader to elect, by partition.
        elections: BTreeMap<u32, NodeId>,
    },
}

/// Decides into which topics a backup is restored, and with which settings. Changes nothing in the cluster.
pub(super) struct Planner<'a> {
    path: &'a Path,
    args: &'a TargetArgs,
    until_ms: Option<u64>,
    existing: BTreeMap<String, TopicInfo>,
    /// Whether the backup was taken from this cluster, or from a cluster from which this cluster was restored. If so, a
    /// topic id means the same topic in the backup and in this cluster.
    is_same_history: bool,
}

impl<'a> Planner<'a> {
    pub(super) async fn new(
        session: &mut Session,
        archive: &Archive,
        path: &'a Path,
        args: &'a TargetArgs,
        until_ms: Option<u64>,
    ) -> Result<Self, Failure> {
        if args.name.is_some() && archive.topics().len() != 1 {
            return Err(Failure::new(codes::BAD_PARAMETER, "--as renames one topic")
                .with_remedy("name that after the backup"));
        }
        let earlier = session.admin.send(ops::Refoundings).await?.refoundings;
        let mut ids = earlier
            .into_iter()
            .map(|refounding| refounding.cluster_id)
            .chain([session.admin.send(ops::Status).await?.cluster_id]);
        Ok(Self {
            path,
            args,
            until_ms,
            is_same_history: ids.any(|id| id == archive.cluster_id()),
            existing: session.topics().await?,
        })
    }

    pub(super) async fn target(&self, session: &mut Session, saved: &SavedTopic) -> Result<Target, Failure> {
        let name = self.args.name.as_ref().unwrap_or(&saved.info.name);
        let count = u32::try_from(saved.partitions.len()).unwrap_or(u32::MAX);
        let backup = RestoreTarget::source(saved, self.until_ms);
        let mut restore = RestoreTarget::new(name);
        // The groups of the original do not read its copy, and would only show a lag there.
        let is_copy = *name != saved.info.name && self.existing.contains_key(&saved.info.name);
        restore.has_groups = !self.args.no_groups && (self.args.groups || !is_copy);
        let Some(existing) = self.existing.get(name) else {
            let settings = applied(
                &saved.info.settings,
                &restore.closing(&backup, &self.args.settings),
            );
            let replicas = self
                .args
                .replication_factor
                .unwrap_or(saved.info.replication_factor);
            let body = CreateTopicBody {
                name: name.clone(),
                partitions: count,
                replication_factor: Some(replicas),
                settings: settings.clone(),
            };
            return Ok(Target {
                restore,
                settings,
                replicas: replicas.into(),
                action: Action::Create,
                step: Step::Create(body),
            });
        };
        let partitions = session
            .admin
            .send(ops::Topic {
                name: name.to_owned(),
                ..Default::default()
            })
            .await?
            .partitions;
        let unfinished = existing.settings.get(RESTORING_SETTING);
        restore.partitions_with_saved_epochs = match unfinished {
            Some(value) => continued(self.path, name, value, &backup)?,
            None if partitions.len() > saved.partitions.len() => {
                return Err(exists(
                    name,
                    "has more partitions than the saved one",
                    ", or delete it",
                ));
            }
            None if self.is_same_history && session.client.topic_id(name).await.ok() == Some(saved.id) => {
                let epochs = partitions
                    .iter()
                    .map(|partition| partition.leader_epoch + u64::from(partition.leader.is_none()));
                RestoreTarget::with_later_epochs(epochs, saved)
            }
            None => 0,
        };
        if unfinished.is_none() {
            require_no_remains(session, name, &partitions, saved).await?;
        }
        let mut elections = BTreeMap::new();
        let mut replicas = usize::MAX;
        for partition in &partitions {
            let positions = positions(session, partition).await?;
            replicas = replicas.min(positions.len());
            // A new restore checks that each partition is empty, and chooses a leader if the partition has none.
            //
            // A resumed restore skips this step, except for leaderless partitions. These remain if
            // the earlier run was interrupted before it had elected all leaders.
            if unfinished.is_none() || partition.leader.is_none() {
                let node = empty_replica(partition, &positions)?;
                elections.extend(partition.leader.is_none().then_some((partition.partition, node)));
            }
        }
        let body = ChangeTopicBody {
            partitions: (partitions.len() < saved.partitions.len()).then_some(count),
            replication_factor: self.args.replication_factor,
            settings: restore.closing(&backup, &self.args.settings),
        };
        let settings = applied(&existing.settings, &body.settings);
        Ok(Target {
            restore,
            settings,
            replicas,
            action: unfinished.map_or(Action::Fill, |_| Action::Continue),
            step: Step::Change { body, elections },
        })
    }
}

impl Target {
    pub(super) async fn close_to_clients(&self, session: &mut Session) -> Result<(), Failure> {
        let name = &self.restore.name;
        match &self.step {
            Step::Create(body) => {
                session
                    .admin
                    .send(ops::CreateTopic {
                        body: Json::new(body),
                    })
                    .await?;
            }
            Step::Change { body, elections } => {
                // New partitions get leaders at once, so the topic must be closed before it grows.
                let closing = ChangeTopicBody {
                    partitions: None,
                    replication_factor: None,
                    settings: body.settings.clone(),
                };
                let is_resized = body.partitions.is_some() || body.replication_factor.is_some();
                for body in [&closing].into_iter().chain(is_resized.then_some(body)) {
                    let change = ops::ChangeTopic {
                        name: name.to_owned(),
                        body: Json::new(body),
                    };
                    session.admin.send(change).await?;
                }
                for (&partition, &node) in elections {
                    let election = ops::ElectUnclean {
                        topic: name.clone(),
                        partition,
                        node,
                        reason: "records-restore".to_owned(),
                    };
                    session.admin.send(election).await?;
                }
            }
        }
        Ok(())
    }

    pub(super) async fn open_to_clients(&self, session: &mut Session) -> Result<(), Failure> {
        let body = ChangeTopicBody {
            partitions: None,
            replication_factor: None,
            settings: [(RESTORING_SETTING.to_owned(), None)].into(),
        };
        session
            .admin
            .send(ops::ChangeTopic {
                name: self.restore.name.clone(),
                body: Json::new(&body),
            })
            .await?;
        Ok(())
    }
}

fn applied(
    settings: &BTreeMap<String, String>,
    changes: &BTreeMap<String, Option<String>>,
) -> BTreeMap<String, String> {
    let mut settings = settings.clone();
    for (key, value) in changes {
        match value {
            Some(value) => settings.insert(key.clone(), value.clone()),
            None => settings.remove(key),
        };
    }
    settings
}

fn exists(topic: &str, cause: &str, alternative: &str) -> Failure {
    let cause = format!("topic {topic} {cause}");
    let remedy =
        format!("name the other topics or add --skip-existing, restore it with --as NAME{alternative}");
    Failure::new(codes::TOPIC_EXISTS, cause).with_remedy(remedy)
}

/// Checks that the unfinished restore of `topic` was started from `backup`, and fails otherwise.
///
/// The unfinished restore has left `value` in the topic's `RESTORING_SETTING`. That value has the form `BACKUP:COUNT`.
/// Returns `COUNT`, the number of partitions whose restored records keep their leader epochs from the backup.
fn continued(path: &Path, topic: &str, value: &str, backup: &str) -> Result<u32, Failure> {
    if let Some(count) = RestoreTarget::continued(value, backup) {
        return Ok(count);
    }
    let (earlier, _) = value.split_once(':').unwrap_or_default();
    let mut times_ms = earlier
        .split('/')
        .skip(1)
        .filter_map(|text| text.parse::<u64>().ok());
    let taken_ms = times_ms.next().unwrap_or_default();
    let taken = date_text(taken_ms / 1_000);
    let mut backups = rivven_backup::list(path).into_iter().flatten().rev();
    let source = backups
        .find(|listed| {
            listed
                .topics
                .iter()
                .flatten()
                .any(|topic| topic.taken_ms == taken_ms)
        })
        .map_or_else(
            || "that backup".to_owned(),
            |listed| format!("--backup {}", listed.number),
        );
    let until = times_ms
        .find(|ms| *ms < u64::MAX)
        .map_or_else(|| "no --until".to_owned(), |ms| format!("--until @{ms}"));
    let cause = format!("topic {topic} has a part of another restore, from a backup of {taken}");
    let remedy = format!("continue that one with {source} and {until}, or delete the topic");
    Err(Failure::new(codes::TOPIC_EXISTS, cause).with_remedy(remedy))
}

/// Fails if a topic without leaders still has records, as when a disk has survived. Says which of the two reaches further.
async fn require_no_remains(
    session: &mut Session,
    name: &str,
    partitions: &[PartitionBody],
    saved: &SavedTopic,
) -> Result<(), Failure> {
    if partitions.iter().all(|partition| partition.leader.is_some()) {
        return Ok(());
    }
    let mut has_records = false;
    let mut only_saved = 0_u64;
    let mut only_stored = 0_u64;
    for (partition, saved) in partitions.iter().zip(&saved.partitions) {
        let positions = positions(session, partition).await?;
        let end = positions
            .iter()
            .map(|position| position.offset)
            .max()
            .unwrap_or(0);
        has_records |= end > 0;
        only_saved =
            only_saved.saturating_add(saved.offsets.end.saturating_sub(end.max(saved.offsets.start)));
        only_stored = only_stored.saturating_add(end.saturating_sub(saved.offsets.end));
    }
    if !has_records {
        return Ok(());
    }
    let elect = format!(
        "`{}`",
        ShellCommand::new("rivven-node topic elect")
            .operand(name)
            .words("--reason restore")
    );
    let replace = format!(
        "run `{}`, and repeat this command",
        ShellCommand::new("rivven-node topic delete").operand(name)
    );
    let (extent, remedy) = match (only_saved, only_stored) {
        (0, _) => (
            "they reach as far as the backup".to_owned(),
            format!("run {elect}, and add --skip-existing for the other topics"),
        ),
        (_, 0) => (format!("the backup has {only_saved} more"), replace),
        _ => (
            format!("{only_stored} are newer than the backup, and {only_saved} are only in the backup"),
            format!("to keep both, run {elect}, and restore it with --as NAME"),
        ),
    };
    let cause = format!("running nodes still have records of topic {name}, and {extent}");
    Err(Failure::new(codes::TOPIC_EXISTS, cause).with_remedy(remedy))
}

/// Ends of the replicas of a partition that run.
async fn positions(session: &mut Session, partition: &PartitionBody) -> Result<Vec<PositionBody>, Failure> {
    let request = ops::Positions {
        topic: partition.topic.clone(),
        partition: partition.partition,
    };
    Ok(session.admin.send(request).await?.replicas)
}

/// Chooses the replica that is to lead an empty partition. The replica must be running. Fails if any replica has
/// records.
///
/// If the partition has a leader, chooses that leader. Otherwise chooses the first replica that answers, in the order
/// of the partition's replica list. That list begins with the preferred leader.
fn empty_replica(partition: &PartitionBody, positions: &[PositionBody]) -> Result<NodeId, Failure> {
    let topic = &partition.topic;
    let number = partition.partition;
    if let Some(position) = positions.iter().find(|position| position.offset > 0) {
        let cause = format!(
            "has records in partition {number} on node {}, or has had some, up to offset {}, and an offset is never \
             used twice",
            position.node,
            position.offset - 1
        );
        return Err(exists(topic, &cause, ", or delete it"));
    }
    let has_answered = |node: &NodeId| positions.iter().any(|position| position.node == *node);
    let node = match partition.leader {
        Some(leader) => Some(leader).filter(has_answered),
        None => partition.replicas.iter().copied().find(has_answered),
    };
    node.ok_or_else(|| {
        let cause = format!("no replica of {topic}/{number} answers");
        let remedy = format!(
            "start the nodes that `{}` shows, with records enabled. Only if they are lost for good, delete the \
             topic, and repeat this command",
            ShellCommand::new("rivven-node topic list").operand(topic)
        );
        Failure::new(codes::NO_REPLICA_TO_ELECT, cause).with_remedy(remedy)
    })
}
