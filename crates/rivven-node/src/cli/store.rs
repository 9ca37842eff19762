//! `rivven-node store`: the files in which a program with `rivven-log` keeps its records.

use std::{
    collections::BTreeMap,
    ops::Range,
    path::{Path, PathBuf},
};

use clap::{Args, Subcommand};
use rivven_cluster::TopicId;
use rivven_log::{
    LogClient, SetAside,
    offline::{self, ReplicaCheck},
};
use rivven_types::codes;
use serde_json::json;

use super::{
    data_dir::owner::become_owner,
    failure::{Failure, store_failed},
    kv::connection::{ConnectArgs, connect},
    output::{Output, joined, shown, table},
    runtime::block_on,
};

#[derive(Debug, Subcommand)]
pub(crate) enum StoreCommand {
    /// Read all records of a stopped node, and list those that are damaged.
    ///
    /// Like a starting node, the command completes interrupted writes, and notes damage of the journal in the store.
    Check {
        /// Directory in which the node stores its records, usually `records` in its data directory.
        dir: PathBuf,
    },
    /// Rebuild a replica that cannot be opened, from its intact records. Damaged records stay damaged.
    ///
    /// A running node usually replaces such a replica by itself. Use this command only if the node does not, and stop
    /// the node first. The replica's former files are kept.
    Salvage {
        /// Directory in which the node stores its records, usually `records` in its data directory.
        dir: PathBuf,
        /// Replica to rebuild, as `store check` names it: the topic id and the partition number, such as 7-3.
        #[arg(value_name = "ID-PARTITION", value_parser = replica)]
        replica: (TopicId, u32),
    },
    Trim(TrimArgs),
    /// Append records that a node has set aside to the end of their partition. Safe to repeat.
    ///
    /// A node sets records aside if the leader has given their offsets to other records. The node moves them to a file
    /// in the directory `set-aside` of its store.
    Replay {
        /// File in the directory `set-aside` of a store. With --topic, this path can also be the directory of a
        /// replica. The command deletes nothing at this path.
        path: PathBuf,
        /// Topic to append the records to. Use this if the cluster lacks their original topic, or if they come from
        /// another cluster.
        #[arg(long, value_name = "NAME")]
        topic: Option<String>,
        /// If PATH is the directory of a replica, skip its damaged records instead of stopping at the first one.
        #[arg(long, requires = "topic")]
        accept_loss: bool,
        #[command(flatten)]
        connection: ConnectArgs,
    },
}

/// Delete the oldest records of a stopped node, to free its disk. Needs neither free space nor a quorum.
///
/// This is a last resort. While the cluster has a quorum, use `topic trim` or the setting `retention-size` instead.
///
/// Other nodes keep their copies of the deleted records. But while this node leads a partition, consumers cannot read
/// the records that were deleted from it here.
#[derive(Debug, Args)]
pub(crate) struct TrimArgs {
    /// Directory in which the node stores its records, usually `records` in its data directory.
    dir: PathBuf,
    /// Amount of the newest records to keep in each partition, in MiB.
    #[arg(long, value_name = "MIB", required_unless_present = "plan")]
    keep_mib: Option<u64>,
    /// Trim only this topic, by the id that --plan shows.
    #[arg(long, value_name = "ID")]
    topic_id: Option<u64>,
    /// Show the size of each topic, and how much it would keep. Deletes nothing.
    #[arg(long, required_unless_present = "yes_data_may_be_lost")]
    plan: bool,
    /// Delete the records, and accept that data may be lost.
    #[arg(long, conflicts_with = "plan")]
    yes_data_may_be_lost: bool,
}

#[derive(Default, serde::Serialize)]
struct TopicTrim {
    topic_id: u64,
    replicas: u64,
    bytes: u64,
    kept_bytes: u64,
}

pub(super) fn run(command: StoreCommand, out: &mut Output) -> Result<(), Failure> {
    match command {
        StoreCommand::Check { dir } => {
            let _root_files = become_owner(&dir)?;
            let replicas = offline::check(&dir).map_err(|error| store_failed(&error))?;
            show(&replicas, out);
            conclude(&replicas, out)
        }
        StoreCommand::Salvage { dir, replica } => {
            let _root_files = become_owner(&dir)?;
            let (replica, former) = offline::salvage(&dir, replica).map_err(|error| store_failed(&error))?;
            let start = replica.offsets.start;
            let is_damaged = !replica.damaged.is_empty();
            show(&[replica], out);
            if start > 0 {
                out.line(format_args!(
                    "offsets before {start} are absent: retention has removed them, or they are lost"
                ));
            }
            if is_damaged {
                out.line("the running node fetches the damaged records from other replicas, or `status` names them");
            }
            out.fields(json!({ "former": former }));
            out.line(format_args!("the former files are in {}", shown(&former)));
            Ok(())
        }
        StoreCommand::Trim(args) => trim(&args, out),
        StoreCommand::Replay {
            path,
            topic,
            accept_loss,
            connection,
        } => replay(&path, topic.as_deref(), accept_loss, &connection, out),
    }
}

fn trim(args: &TrimArgs, out: &mut Output) -> Result<(), Failure> {
    let _root_files = become_owner(&args.dir)?;
    let limit = |topic: TopicId| {
        let keep_mib = args
            .keep_mib
            .filter(|_| args.topic_id.is_none_or(|id| id == topic.0));
        keep_mib.map_or(u64::MAX, |mib| mib.saturating_mul(1 << 20))
    };
    let replicas = offline::trim(&args.dir, |topic| if args.plan { u64::MAX } else { limit(topic) });
    let mut topics = BTreeMap::<u64, TopicTrim>::new();
    for replica in replicas.map_err(|error| store_failed(&error))? {
        let topic = topics.entry(replica.topic_id.0).or_default();
        topic.topic_id = replica.topic_id.0;
        topic.replicas += 1;
        topic.bytes += replica.bytes;
        topic.kept_bytes += match args.plan {
            true => replica.bytes.min(limit(replica.topic_id)),
            false => replica.kept_bytes,
        };
    }
    if let Some(id) = args.topic_id.filter(|id| !topics.contains_key(id)) {
        let cause = format!("the store has no topic with the id {id}");
        return Err(Failure::new(codes::BAD_PARAMETER, cause).with_remedy("--plan alone lists them"));
    }
    if !out.json(&json!({ "topics": Vec::from_iter(topics.values()), "is_plan": args.plan })) {
        let mut rows = table(["TOPIC ID", "REPLICAS", "MIB", "KEPT MIB"]);
        for topic in topics.values() {
            rows.add_row([
                topic.topic_id,
                topic.replicas,
                topic.bytes >> 20,
                topic.kept_bytes >> 20,
            ]);
        }
        out.table(rows);
        out.line(match args.plan {
            true => "nothing was deleted; with --keep-mib and --yes-data-may-be-lost it is done",
            false => "start the node, and give these topics a `retention-size`",
        });
    }
    Ok(())
}

fn replay(
    path: &Path,
    topic: Option<&str>,
    skips_holes: bool,
    connection: &ConnectArgs,
    out: &mut Output,
) -> Result<(), Failure> {
    if path.is_dir() && topic.is_none() {
        let cause = "the directory of a replica names no topic";
        return Err(Failure::new(codes::WRONG_USAGE, cause).with_remedy("name one with --topic"));
    }
    let file = (!path.is_dir())
        .then(|| SetAside::open(path))
        .transpose()
        .map_err(|error| store_failed(&error))?;
    let count = block_on(async {
        connection.announce();
        let client = connect(connection).await?;
        let log = LogClient::from(&client).with_timeout(connection.timeout);
        let count = match (&file, topic) {
            (Some(file), None) => file.replay(&log).await,
            (Some(file), Some(topic)) => file.replay_to(&log, topic).await,
            (None, _) => offline::replay(path, &log, topic.unwrap_or_default(), skips_holes).await,
        };
        client.shutdown().await;
        count.map_err(|error| store_failed(&error))
    })?;
    let origin = file.map_or_else(|| "are intact".to_owned(), |file| format!("had {file}"));
    let text = format!(
        "appended the {count} records that {origin}; now remove {}",
        path.display()
    );
    out.done(&json!({ "records": count }), text);
    Ok(())
}

fn show(replicas: &[ReplicaCheck], out: &mut Output) {
    let ranges = |ranges: &[Range<u64>]| {
        joined(
            ranges.iter().map(|of| format!("{} to {}", of.start, of.end - 1)),
            ", ",
        )
    };
    let mut fields = Vec::new();
    for replica in replicas {
        let ReplicaCheck {
            offsets,
            damaged,
            lost,
            error,
            may_lack_end,
            ..
        } = replica;
        let name = format!("{}-{}", replica.topic_id.0, replica.partition);
        let mut facts = vec![match error {
            Some(error) => format!("cannot be opened: {error}"),
            None if offsets.is_empty() => "no records".to_owned(),
            None => format!("offsets {}", ranges(std::slice::from_ref(offsets))),
        }];
        facts.extend((!damaged.is_empty()).then(|| format!("damaged: {}", ranges(damaged))));
        facts.extend((!lost.is_empty()).then(|| format!("given up: {}", ranges(lost))));
        facts.extend(may_lack_end.then(|| "later records may be missing".to_owned()));
        out.line(format_args!("{name}  {}", facts.join("; ")));
        fields.push(json!({
            "replica": name, "offsets": offsets, "damaged": damaged, "lost": lost, "error": error,
            "may_lack_end": may_lack_end,
        }));
    }
    out.fields(json!({ "replicas": fields }));
}

fn conclude(replicas: &[ReplicaCheck], out: &mut Output) -> Result<(), Failure> {
    let is_damaged = |replica: &&ReplicaCheck| {
        replica.error.is_some() || replica.may_lack_end || !replica.damaged.is_empty()
    };
    let count = replicas.iter().filter(is_damaged).count();
    if count == 0 {
        out.line("no replica is damaged");
        return Ok(());
    }
    let cause = format!("{count} of {} replicas are damaged", replicas.len());
    let remedy = "start the node, which mends them from the other replicas. Only for a last copy that cannot be \
                  opened, run `rivven-node store salvage`";
    Err(Failure::new(codes::STORE_DAMAGED, cause).with_remedy(remedy))
}

fn replica(text: &str) -> Result<(TopicId, u32), String> {
    let parse =
        |(topic, partition): (&str, &str)| Some((TopicId(topic.parse().ok()?), partition.parse().ok()?));
    let parsed = text.trim().split_once('-').and_then(parse);
    parsed.ok_or_else(|| "name the replica as `store check` does, for example 7-3".to_owned())
}
