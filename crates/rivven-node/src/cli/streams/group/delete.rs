//! `rivven-node group delete`.

use std::collections::BTreeSet;

use clap::{ArgGroup, Args, builder::NonEmptyStringValueParser};
use rivven_admin::internal::ops;
use rivven_types::{codes, internal::shell_option};
use serde::Serialize;

use crate::cli::{
    args::{ChangeArgs, confirm::is_confirmed},
    failure::Failure,
    output::{Output, counted, joined},
};

/// Maximum number of group names that one message lists.
const MAX_NAMES: usize = 10;

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("groups").required(true).args(["names", "prefix", "all"])))]
pub(crate) struct DeleteArgs {
    /// Names of the groups.
    #[arg(value_name = "NAME")]
    names: Vec<String>,
    /// Delete the groups whose names begin with this text. Groups that are in use are kept.
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    prefix: Option<String>,
    /// Delete all groups, except those that are in use.
    #[arg(long)]
    all: bool,
    /// Delete only the offsets in this topic. This also works for groups with members, if those members read only other
    /// topics.
    #[arg(long)]
    topic: Option<String>,
    /// List the groups that the command would affect, and change nothing.
    #[arg(long)]
    plan: bool,
    /// Confirm the deletion without a prompt, for scripts. Give the same prefix as for --prefix, or the word `all` for
    /// --all.
    #[arg(long, value_name = "PREFIX", conflicts_with = "names")]
    confirm: Option<String>,
    #[command(flatten)]
    change: ChangeArgs,
}

/// Combined result of all deletion requests.
#[derive(Default, Serialize)]
struct Outcome {
    deleted: Vec<String>,
    offsets: u64,
    in_use: Vec<String>,
    is_plan: bool,
}

pub(super) fn run(args: &DeleteArgs, out: &mut Output) -> Result<(), Failure> {
    // A single group needs no dry run, and its result has the JSON of its own route.
    if let ([name], None, false) = (&args.names[..], &args.topic, args.plan) {
        let request = ops::DeleteGroup { name: name.clone() };
        let done = args.change.ask(async |client| client.send(request).await)?;
        out.done(&done, format!("deleted group {name}"));
        return Ok(());
    }
    // Do a dry run first, so that a wrong group name is found before anything is deleted.
    let mut outcome = args.request(args.choices(), true)?;
    if !args.plan {
        args.require_named_unused(&outcome)?;
        if !outcome.deleted.is_empty() {
            args.require_confirmation(&outcome)?;
            outcome = args.carry_out(outcome)?;
            args.require_named_unused(&outcome)?;
        }
    }
    outcome.is_plan = args.plan;
    if out.json(&outcome) {
        return Ok(());
    }
    if args.plan {
        outcome.deleted.iter().for_each(|name| out.line(name));
        out.line(format_args!(
            "would delete {}; nothing was changed",
            args.extent(&outcome)
        ));
    } else {
        out.line(format_args!("deleted {}", args.extent(&outcome)));
    }
    if !outcome.in_use.is_empty() {
        out.line(format_args!("in use, and kept: {}", some_of(&outcome.in_use)));
    }
    Ok(())
}

impl DeleteArgs {
    /// Deletes the groups. `plan` is the result of the earlier dry run.
    ///
    /// If the user has confirmed at a prompt, deletes only the groups that `plan` lists, one request per name, even if
    /// more groups match by now. If the user has passed `--confirm`, sends the original selection again and deletes all
    /// groups that match now. That takes far fewer requests.
    fn carry_out(&self, plan: Outcome) -> Result<Outcome, Failure> {
        if self.confirm.is_some() {
            return self.request(self.choices(), false);
        }
        let names = plan.deleted.into_iter().map(by_name);
        let mut outcome = self.request(names.collect(), false)?;
        outcome.in_use.extend(plan.in_use);
        Ok(outcome)
    }

    /// One request for each name, or a single one for the prefix or `--all`.
    fn choices(&self) -> Vec<ops::DeleteGroups> {
        if self.names.is_empty() {
            return vec![ops::DeleteGroups {
                prefix: self.prefix.clone(),
                all: self.all,
                ..Default::default()
            }];
        }
        let names = BTreeSet::from_iter(self.names.iter().cloned());
        names.into_iter().map(by_name).collect()
    }

    /// Requests the deletion of the groups that `choices` select, or only a plan if `is_plan` is set. Sends one request
    /// for each page of groups.
    fn request(&self, choices: Vec<ops::DeleteGroups>, is_plan: bool) -> Result<Outcome, Failure> {
        let mut outcome = Outcome::default();
        let asked = self.change.ask(async |client| {
            for mut request in choices {
                request.topic.clone_from(&self.topic);
                request.plan = is_plan;
                loop {
                    let page = match client.send(request.clone()).await {
                        // The group has disappeared since the plan was made, so there is nothing to delete.
                        Err(error) if !is_plan && error.code() == codes::UNKNOWN_GROUP => break,
                        page => page?,
                    };
                    outcome.deleted.extend(page.deleted);
                    outcome.offsets += page.offsets;
                    outcome.in_use.extend(page.in_use);
                    request.start_after = page.next;
                    if request.start_after.is_none() {
                        break;
                    }
                }
            }
            Ok(())
        });
        match asked {
            Ok(()) => Ok(outcome),
            Err(failure) if is_plan => Err(failure),
            Err(failure) => {
                Err(failure.after(&format!("after deleting at least {}: ", self.extent(&outcome))))
            }
        }
    }

    fn require_named_unused(&self, outcome: &Outcome) -> Result<(), Failure> {
        if self.names.is_empty() || outcome.in_use.is_empty() {
            return Ok(());
        }
        let activity = self
            .topic
            .as_ref()
            .map_or_else(|| "are running".to_owned(), |topic| format!("read {topic}"));
        let cause = format!("members of {} {activity}", some_of(&outcome.in_use));
        let remedy = "stop them, and wait until their sessions have ended";
        Err(Failure::new(codes::GROUP_NOT_EMPTY, cause).with_remedy(remedy))
    }

    fn require_confirmation(&self, plan: &Outcome) -> Result<(), Failure> {
        let word = self.prefix.as_deref().unwrap_or("all");
        let effect = format!(
            "this would delete {} ({})",
            self.extent(plan),
            some_of(&plan.deleted)
        );
        let question = format!("{effect}\nType `{word}` to go on: ");
        if !self.names.is_empty() || is_confirmed(word, self.confirm.as_deref(), &question)? {
            return Ok(());
        }
        let remedy = format!("confirm with {}", shell_option("--confirm", word));
        Err(Failure::new(codes::NOT_CONFIRMED, effect).with_remedy(remedy))
    }

    fn extent(&self, outcome: &Outcome) -> String {
        let groups = counted(outcome.deleted.len() as u64, "group");
        let offsets = counted(outcome.offsets, "offset");
        match &self.topic {
            Some(topic) => format!("{offsets} of {groups} in {topic}"),
            None => format!("{groups} with {offsets}"),
        }
    }
}

fn by_name(name: String) -> ops::DeleteGroups {
    ops::DeleteGroups {
        name: Some(name),
        ..Default::default()
    }
}

fn some_of(names: &[String]) -> String {
    let first = joined(names.iter().take(MAX_NAMES), ", ");
    match names.len().saturating_sub(MAX_NAMES) {
        0 => first,
        others => format!("{first} and {others} more"),
    }
}
