//! `rivven-node topic`: lists, creates, changes and deletes topics.

mod delete;
mod describe;
mod elect;

use std::{collections::BTreeMap, fmt::Display};

use clap::{Args, Subcommand};
use rivven_admin::internal::{
    AssignmentsBody, ChangeTopicBody, CreateTopicBody, Json, Paging, TopicsBody, ops,
};
use rivven_types::{codes, internal::shell_option};
use serde::{Deserialize, Serialize};

use crate::cli::{
    args::{AskArgs, ChangeArgs, setting::setting},
    failure::Failure,
    output::{Output, joined, printable, table},
    streams::trim,
};

#[derive(Debug, Subcommand)]
pub(crate) enum TopicCommand {
    /// List topics, or show the partitions and settings of one.
    List {
        /// Name of a topic. Default: list all topics.
        name: Option<String>,
        #[command(flatten)]
        page: PageArgs,
        #[command(flatten)]
        ask: AskArgs,
    },
    /// Show the first and last offset, the size, the leader and the lag of each partition of a topic.
    Describe {
        /// Name of the topic.
        name: String,
        #[command(flatten)]
        ask: AskArgs,
    },
    /// Create one or more topics.
    Create(CreateArgs),
    /// Change the partition count, the replication factor or the settings of a topic. Partitions can only be added.
    Change {
        /// Name of the topic.
        name: String,
        /// New total number of partitions, up to 16384. If you add partitions, most record keys then map to other
        /// partitions. Default: unchanged.
        #[arg(long, value_name = "N")]
        partitions: Option<u32>,
        /// Replicas of each partition: 1 to 15. Default: unchanged.
        #[arg(long, value_name = "N")]
        replication_factor: Option<u16>,
        /// Setting to change, as KEY=VALUE; KEY= removes it. May be repeated.
        #[arg(long = "set", value_name = "KEY=VALUE", value_parser = setting)]
        settings: Vec<(String, Option<String>)>,
        #[command(flatten)]
        change: ChangeArgs,
    },
    Elect(elect::ElectArgs),
    /// Delete the old records of a topic for all readers. Needs an admin's certificate, or a client's
    /// with `--write rivven/deleted-records/NAME/`.
    Trim(trim::TrimArgs),
    /// Delete topics and their records. If you type the command at a terminal, it asks before it deletes records.
    Delete(delete::DeleteArgs),
}

#[derive(Debug, Args)]
pub(crate) struct PageArgs {
    /// Maximum number of topics or partitions. Default: all.
    #[arg(long, value_name = "N")]
    limit: Option<usize>,
    /// List the topics after this name, or the partitions after this number, to continue a list.
    #[arg(long, value_name = "NAME|N")]
    after: Option<String>,
}

/// Listing, or a page of it.
#[derive(Serialize, Deserialize)]
struct Page<T> {
    #[serde(flatten)]
    body: T,
    /// True if there are more entries; missing for a whole listing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    more: Option<bool>,
}

/// Tells how to continue after the entry `last`, if there are more.
fn continuation(more: Option<bool>, last: Option<impl Display>, out: &mut Output) {
    if let (Some(true), Some(last)) = (more, last) {
        out.line(format_args!(
            "\nthere are more; continue with {}",
            shell_option("--after", last)
        ));
    }
}

pub(crate) fn run(command: TopicCommand, out: &mut Output) -> Result<(), Failure> {
    match command {
        TopicCommand::List { name, page, ask } => match name {
            None => list(&page, &ask, out)?,
            Some(name) => show(&name, &page, &ask, out)?,
        },
        TopicCommand::Describe { name, ask } => describe::run(&name, &ask, out)?,
        TopicCommand::Create(args) => create(&args, out)?,
        TopicCommand::Change {
            name,
            partitions,
            replication_factor,
            settings,
            change,
        } => {
            let body = ChangeTopicBody {
                partitions,
                replication_factor,
                settings: settings.into_iter().collect(),
            };
            let request = ops::ChangeTopic {
                name: name.clone(),
                body: Json::new(&body),
            };
            let changed = change.ask(async |client| client.send(request).await)?;
            out.done(&changed, format_args!("changed {name}"));
            if let Some(notice) = changed.notice.as_ref().filter(|_| !out.is_json()) {
                out.line(printable(notice));
            }
        }
        TopicCommand::Elect(args) => elect::run(&args, out)?,
        TopicCommand::Trim(args) => trim::run(&args, out)?,
        TopicCommand::Delete(args) => delete::run(&args, out)?,
    }
    Ok(())
}

fn list(page: &PageArgs, ask: &AskArgs, out: &mut Output) -> Result<(), Failure> {
    let paging = Paging {
        limit: page.limit,
        start_after: page.after.clone(),
    };
    let topics = ask.ask(async |client| client.send_as::<Page<TopicsBody>>(ops::Topics { paging }).await)?;
    if out.json(&topics) {
        return Ok(());
    }
    let mut table = table(["TOPIC", "PARTITIONS", "REPLICAS"]);
    if out.is_wide() {
        table.set_header(["TOPIC", "PARTITIONS", "REPLICAS", "SETTINGS"]);
    }
    for topic in &topics.body.topics {
        let partitions = topic.partitions;
        let factor = topic.replication_factor;
        let mut row = vec![topic.name.clone(), partitions.to_string(), factor.to_string()];
        let settings = topic
            .settings
            .iter()
            .map(|(key, value)| format!("{key}={}", printable(value)));
        row.extend(out.is_wide().then(|| joined(settings, " ")));
        table.add_row(row);
    }
    out.table(table);
    continuation(topics.more, topics.body.topics.last().map(|last| &last.name), out);
    Ok(())
}

/// Shows the partitions of a topic, and its settings.
fn show(name: &str, page: &PageArgs, ask: &AskArgs, out: &mut Output) -> Result<(), Failure> {
    let start_after = page
        .after
        .as_deref()
        .map(str::parse::<u32>)
        .transpose()
        .map_err(|_| {
            Failure::new(codes::BAD_PARAMETER, "--after is not the number of a partition")
                .with_remedy("name one, or leave the topic out")
        })?;
    let request = ops::Topic {
        name: name.to_owned(),
        paging: Paging {
            limit: page.limit,
            start_after,
        },
    };
    let shown = ask.ask(async |client| client.send_as::<Page<AssignmentsBody>>(request).await)?;
    if out.json(&shown) {
        return Ok(());
    }
    let mut table = table(["PARTITION", "LEADER", "EPOCH", "REPLICAS", "IN SYNC", "ELIGIBLE"]);
    for partition in &shown.body.partitions {
        let leader = partition
            .leader
            .map_or("none".into(), |leader| leader.to_string());
        table.add_row([
            partition.partition.to_string(),
            leader,
            partition.leader_epoch.to_string(),
            joined(&partition.replicas, ","),
            joined(&partition.isr, ","),
            joined(&partition.eligible, ","),
        ]);
    }
    out.table(table);
    if !shown.body.settings.is_empty() {
        out.line("");
        out.table(settings_table(&shown.body.settings));
    }
    let last = shown.body.partitions.last();
    continuation(shown.more, last.map(|last| last.partition), out);
    Ok(())
}

fn settings_table(settings: &BTreeMap<String, String>) -> comfy_table::Table {
    let mut table = table(["SETTING", "VALUE"]);
    for (key, value) in settings {
        table.add_row([printable(key), printable(value)]);
    }
    table
}

/// Created topic, for `-o json`.
#[derive(Serialize)]
struct CreatedTopic<'a> {
    name: &'a str,
    id: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    notice: Option<String>,
}

/// Creates topics with the same number of partitions and replicas.
#[derive(Debug, Args)]
pub(crate) struct CreateArgs {
    /// Names of the topics.
    #[arg(required = true, value_name = "NAME")]
    names: Vec<String>,
    /// Number of partitions of each topic: 1 to 16384.
    #[arg(long, value_name = "N")]
    partitions: u32,
    /// Replicas of each partition: 1 to 15. Default: `partitioning.replication_factor` of the asked node.
    #[arg(long, value_name = "N")]
    replication_factor: Option<u16>,
    /// Setting of each topic, as KEY=VALUE, such as retention-time=7d. May be repeated.
    #[arg(long = "set", value_name = "KEY=VALUE", value_parser = setting)]
    settings: Vec<(String, Option<String>)>,
    #[command(flatten)]
    change: ChangeArgs,
}

fn create(args: &CreateArgs, out: &mut Output) -> Result<(), Failure> {
    let mut created = Vec::new();
    let result = args.change.ask(async |client| {
        for name in &args.names {
            let settings = args
                .settings
                .iter()
                .filter_map(|(key, value)| Some((key.clone(), value.clone()?)));
            let body = CreateTopicBody {
                name: name.clone(),
                partitions: args.partitions,
                replication_factor: args.replication_factor,
                settings: settings.collect(),
            };
            let answer = client
                .send(ops::CreateTopic {
                    body: Json::new(&body),
                })
                .await?;
            created.push(CreatedTopic {
                name,
                id: answer.id,
                notice: answer.notice,
            });
        }
        Ok(())
    });
    // Those before a failure exist.
    if !out.json(&BTreeMap::from([("created", &created)])) {
        for CreatedTopic { name, id, notice } in &created {
            out.line(format_args!("created {name} as number {id}"));
            if let Some(notice) = notice {
                out.line(printable(notice));
            }
        }
    }
    result
}
