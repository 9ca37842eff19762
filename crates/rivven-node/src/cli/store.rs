//! `rivven-node store`: the files in which a program with `rivven-log` keeps its records.

use std::{
    io,
    ops::Range,
    path::{Path, PathBuf},
};

use clap::Subcommand;
use rivven_cluster::TopicId;
use rivven_log::{
    LogClient, LogError, SetAside,
    offline::{self, ReplicaCheck},
};
use serde_json::json;

use super::{
    failure::Failure,
    kv::connection::{ConnectArgs, connect},
    output::{Output, joined},
    runtime::block_on,
    snapshot::owner::become_owner,
};

#[derive(Debug, Subcommand)]
pub(crate) enum StoreCommand {
    /// Read all records of a stopped node, and list those that are damaged.
    Check {
        /// Directory of the store.
        dir: PathBuf,
    },
    /// Build a replica that cannot be opened anew from its intact records. The others stay damaged.
    ///
    /// Only for a copy that a running node does not replace by itself. The former files are kept.
    Salvage {
        /// Directory of the store.
        dir: PathBuf,
        /// Replica, as `store check` names it: topic id and partition.
        #[arg(value_name = "ID-PARTITION", value_parser = replica)]
        replica: (TopicId, u32),
    },
    /// Append records that were set aside to the end of their partition. Can be repeated.
    Replay {
        /// File in `set-aside` of a store, or with --topic the directory of a replica. It is kept.
        path: PathBuf,
        /// Topic that takes the records, if the cluster lacks their own or they come from another cluster.
        #[arg(long, value_name = "NAME")]
        topic: Option<String>,
        /// Skip the records that are damaged in that directory.
        #[arg(long, requires = "topic")]
        accept_loss: bool,
        #[command(flatten)]
        connection: ConnectArgs,
    },
}

pub(super) fn run(command: StoreCommand, out: &mut Output) -> Result<(), Failure> {
    match command {
        StoreCommand::Check { dir } => {
            let _root_files = become_owner(&dir)?;
            let replicas = offline::check(&dir).map_err(failed)?;
            show(&replicas, out);
            conclude(&replicas, out)
        }
        StoreCommand::Salvage { dir, replica } => {
            let _root_files = become_owner(&dir)?;
            let (replica, former) = offline::salvage(&dir, replica).map_err(failed)?;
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
            out.line(format_args!("the former files are in {}", former.display()));
            Ok(())
        }
        StoreCommand::Replay {
            path,
            topic,
            accept_loss,
            connection,
        } => replay(&path, topic.as_deref(), accept_loss, &connection, out),
    }
}

fn replay(
    path: &Path,
    topic: Option<&str>,
    skips_holes: bool,
    connection: &ConnectArgs,
    out: &mut Output,
) -> Result<(), Failure> {
    if path.is_dir() && topic.is_none() {
        let message = "the directory of a replica needs --topic";
        return Err(Failure::usage("store-unusable", message));
    }
    let file = (!path.is_dir())
        .then(|| SetAside::open(path))
        .transpose()
        .map_err(failed)?;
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
        count.map_err(failed)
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
    let message = format!(
        "{count} of {} replicas are damaged; start the node, which mends them from the other replicas. Only for a last \
         copy that cannot be opened, run `rivven-node store salvage`",
        replicas.len()
    );
    Err(Failure::runtime("store-damaged", message))
}

fn failed(error: io::Error) -> Failure {
    match error.get_ref().and_then(|cause| cause.downcast_ref::<LogError>()) {
        Some(error) => Failure::runtime(error.code(), error),
        None => Failure::runtime("store-unusable", error),
    }
}

fn replica(text: &str) -> Result<(TopicId, u32), String> {
    let parse =
        |(topic, partition): (&str, &str)| Some((TopicId(topic.parse().ok()?), partition.parse().ok()?));
    let parsed = text.trim().split_once('-').and_then(parse);
    parsed.ok_or_else(|| "name the replica as `store check` does, for example 7-3".to_owned())
}
