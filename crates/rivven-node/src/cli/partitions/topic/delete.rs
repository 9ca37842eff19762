//! `rivven-node topic delete`.

use std::collections::BTreeMap;

use clap::Args;
use rivven_admin::internal::{TopicOffsetsBody, ops};
use rivven_types::codes;

use crate::cli::{
    args::{
        ChangeArgs,
        confirm::{is_confirmed, is_typed},
    },
    failure::Failure,
    output::{Output, counted},
};

#[derive(Debug, Args)]
pub(crate) struct DeleteArgs {
    /// Names of the topics.
    #[arg(required = true, value_name = "NAME")]
    names: Vec<String>,
    /// Do not ask for confirmation, even at a terminal.
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    change: ChangeArgs,
}

pub(super) fn run(args: &DeleteArgs, out: &mut Output) -> Result<(), Failure> {
    if !args.yes && !out.is_json() && is_typed() {
        for name in &args.names {
            require_confirmation(name, &args.change)?;
        }
    }
    let mut deleted = Vec::new();
    let result = args.change.ask(async |client| {
        for name in &args.names {
            client
                .send(ops::DeleteTopic {
                    name: name.to_owned(),
                })
                .await?;
            deleted.push(name);
        }
        Ok(())
    });
    // Print the deleted topics even if a later deletion has failed, because those topics are already gone.
    if !out.json(&BTreeMap::from([("deleted", &deleted)])) {
        for name in &deleted {
            out.line(format_args!("deleted {name}"));
        }
    }
    result
}

fn require_confirmation(name: &str, change: &ChangeArgs) -> Result<(), Failure> {
    let request = ops::TopicOffsets {
        topic: name.to_owned(),
    };
    let content = change.ask(async |client| match client.send(request).await {
        Ok(topic) => Ok(content(&topic)),
        // If the topic does not exist, do not ask for confirmation. The delete request will report the unknown topic.
        Err(error) if error.code() == codes::UNKNOWN_TOPIC => Ok(None),

        // A program that serves the admin API without the feature `streams` has no such route.
        Err(error) if error.code() == codes::UNKNOWN_PATH => Ok(Some("may have records".to_owned())),
        Err(error) => Err(error),
    })?;
    let Some(content) = content else {
        return Ok(());
    };
    let question = format!("topic {name} {content}\nType `{name}` to delete it for good: ");
    if is_confirmed(name, None, &question)? {
        return Ok(());
    }
    let cause = format!("topic {name} {content}, and nothing was deleted");
    Err(Failure::new(codes::NOT_CONFIRMED, cause).with_remedy("type its name, or give --yes"))
}

/// Describes the records that a deletion would lose. Returns `None` if the topic certainly has no records.
fn content(topic: &TopicOffsetsBody) -> Option<String> {
    let records = match topic.records {
        _ if !topic.is_stored => return None,
        Some(0) => return None,
        Some(count) => format!("has {}", counted(count, "record")),
        None => "may have records".to_owned(),
    };
    let running = topic.groups.iter().flatten().filter(|group| group.members > 0);
    Some(match running.count() {
        0 => records,
        count => format!("{records} and {}", counted(count as u64, "running group")),
    })
}
