//! Commands of `rivven-node`, as calls of the libraries.

use std::{path::Path, sync::Arc, time::Duration};

use anyhow::{Context as _, Result, bail, ensure};
use operator_scenarios::{
    Entry, Loss,
    program::{TOPIC, TOPIC_SETTINGS},
};
use rivven_cluster::{
    Cluster, TopicSpec,
    advice::{Action, ActionKind},
    lifecycle::BackupOptions,
    membership::{MemberChange, MemberOptions},
    offline,
    topics::{PlanOptions, TopicChange},
};
use rivven_log::{LogClient, SetAside};
use rivven_sim::{Host, Volume};

use super::site::Program;

/// Time limit of a command.
const TIMEOUT: Duration = Duration::from_secs(3);

const REASON: &str = "advised";

pub(super) async fn create_topic(member: &Cluster, name: &str, partitions: u32, replicas: u16) -> Result<()> {
    let mut spec = TopicSpec::new(partitions).replication_factor(replicas);
    for (setting, value) in TOPIC_SETTINGS {
        spec = spec.setting(setting, value);
    }
    member.partitions().create_topic(name, spec).await?;
    Ok(())
}

pub(super) async fn run(member: &Cluster, action: &Action) -> Result<Vec<Loss>> {
    let node = || action.node.context("it names no node");
    let change = match action.kind {
        ActionKind::AddMember => MemberChange::Add {
            node: node()?,
            role: None,
        },
        ActionKind::ReplaceMember => MemberChange::Replace { node: node()? },
        ActionKind::ElectLeaders => return elect(member, action).await,
        ActionKind::ChangeTopic => return change_topic(member, action).await.map(|()| Vec::new()),
        ActionKind::Rebalance => return rebalance(member).await.map(|()| Vec::new()),
        kind => bail!("{kind:?} is no command"),
    };
    let options = MemberOptions {
        wait: TIMEOUT,
        force: action.is_last_resort.then(|| REASON.to_owned()),
    };
    member.change_membership(change, options).await?;
    Ok(Vec::new())
}

async fn rebalance(member: &Cluster) -> Result<()> {
    let plan = member.partitions().plan(&PlanOptions::default()).await?;
    member.partitions().start_rebalance(&plan).await?;
    Ok(())
}

/// Elects the replica with the greatest position for each partition without a leader, as `topic elect` does.
async fn elect(member: &Cluster, action: &Action) -> Result<Vec<Loss>> {
    let partitions = member.partitions();
    let map = partitions.assignments();
    let mut leaderless = Vec::new();
    for topic in map.topics() {
        let name = topic.name.to_string();
        for number in 0..topic.partition_count() {
            let partition = topic.partition(number).context("no such partition")?;
            if partition.leader().is_none() && action.topic.as_ref().is_none_or(|named| *named == name) {
                let vouched = Vec::from_iter(partition.in_sync().chain(partition.eligible()));
                leaderless.push((name.clone(), number, vouched));
            }
        }
    }
    ensure!(!leaderless.is_empty(), "no partition lacks a leader");
    let mut losses = Vec::new();
    for (topic, partition, vouched) in leaderless {
        let positions = partitions.positions(&topic, partition).await?;
        let may_elect = action.is_last_resort || vouched.iter().any(|node| positions.contains_key(node));
        let best = positions.iter().max_by_key(|(_, position)| **position);
        let (node, position) = best.filter(|_| may_elect).context("no replica qualifies")?;
        partitions.elect_unclean(&topic, partition, *node, REASON).await?;
        let offsets = position.offset..u64::MAX;
        losses.extend((topic == TOPIC).then_some(Loss { partition, offsets }));
    }
    Ok(losses)
}

async fn change_topic(member: &Cluster, action: &Action) -> Result<()> {
    let settings = action.settings.clone().into_iter();
    let change = TopicChange {
        settings: settings.map(|(name, value)| (name, Some(value))).collect(),
        replication_factor: action.replication_factor,
        ..TopicChange::default()
    };
    let topic = action.topic.as_deref().context("it names no topic")?;
    member.partitions().change_topic(topic, change).await?;
    Ok(())
}

pub(super) async fn replay(member: &Cluster, action: &Action, topic: Option<&str>) -> Result<()> {
    let path = Path::new(action.path.as_deref().context("it names no path")?);
    let records = LogClient::from(member).with_timeout(TIMEOUT);
    match topic {
        Some(topic) => rivven_log::offline::replay(path, &records, topic, false).await?,
        None => SetAside::open(path)?.replay(&records).await?,
    };
    Ok(())
}

pub(super) async fn salvage(host: &Host<Program>) -> Result<Vec<Loss>> {
    let salvage = |dir: std::path::PathBuf| async move {
        let mut losses = Vec::new();
        for broken in rivven_log::offline::check(&dir)? {
            if broken.error.is_some() {
                let (salvaged, _) = rivven_log::offline::salvage(&dir, (broken.topic_id, broken.partition))?;
                losses.push(Loss {
                    partition: broken.partition,
                    offsets: 0..salvaged.offsets.start,
                });
            }
        }
        Ok(losses)
    };
    host.offline(Volume::Program, salvage).await
}

pub(super) async fn save_backup(node: &Cluster, is_stale: bool) -> Result<(Arc<Vec<u8>>, Entry)> {
    let mut backup = match is_stale {
        true => node.backup(BackupOptions::within(TIMEOUT).stale()).await?,
        false => node.backup(TIMEOUT).await?,
    };
    let mut bytes = Vec::new();
    while let Some(chunk) = backup.next().await? {
        bytes.extend_from_slice(&chunk);
    }
    let last = Entry {
        term: backup.last_term(),
        index: backup.last_index(),
    };
    Ok((Arc::new(bytes), last))
}

pub(super) async fn restore(host: &Host<Program>, backup: &[u8]) -> Result<()> {
    let mut config = host.config();
    let restore = |dir: std::path::PathBuf| async move {
        let file = dir.with_extension("backup");
        std::fs::write(&file, backup)?;
        config.data_dir = Some(dir);
        let mode = offline::RestoreMode::NewCluster(offline::Signer::Any);
        Box::pin(offline::restore(config, &file, mode)).await?;
        Ok(())
    };
    host.offline(Volume::DataDir, restore).await
}

pub(super) async fn plan_recovery(host: &Host<Program>) -> Result<Entry> {
    let plan = host.offline(Volume::DataDir, |dir| async move { offline::plan_recovery(&dir) });
    let last = plan.await?.last;
    Ok(Entry {
        term: last.term,
        index: last.index,
    })
}

pub(super) async fn recover(host: &Host<Program>) -> Result<String> {
    let recovered = host.offline(Volume::DataDir, |dir| async move { offline::recover(&dir).await });
    Ok(recovered.await?.founding.to_string())
}
