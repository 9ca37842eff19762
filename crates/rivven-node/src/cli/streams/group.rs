//! `rivven-node group`: consumer groups, their lag and their offsets.

mod delete;

use clap::{Args, Subcommand};
use rivven_admin::internal::{Edge, GroupBody, GroupsBody, ResetBody, ops};
use rivven_consumer::StartAt;
use rivven_types::{codes, internal::ShellCommand};

use self::delete::DeleteArgs;
use super::place::Place;
use crate::cli::{
    args::{AskArgs, ChangeArgs},
    failure::Failure,
    output::{Output, counted, or_dash, printable, table},
};

#[derive(Debug, Subcommand)]
pub(crate) enum GroupCommand {
    /// List the groups, with their number of members and their lag (the records that they have not committed yet).
    List(AskArgs),
    /// Show the members of a group, and the offset, the lag and the owner of each partition.
    Describe {
        /// Name of the group.
        name: String,
        #[command(flatten)]
        ask: AskArgs,
    },
    /// Stop a member of a group, so that its partitions move to the others.
    Evict {
        /// Name of the group.
        name: String,
        /// Name of the member, from `group describe`.
        member: String,
        #[command(flatten)]
        change: ChangeArgs,
    },
    /// Set the offsets of a group. The group must have no members.
    Reset(ResetArgs),
    /// Delete groups that have no members. With --topic, delete only their offsets in that topic.
    Delete(DeleteArgs),
}

#[derive(Debug, Args)]
pub(crate) struct ResetArgs {
    /// Name of the group.
    name: String,
    /// Where the group continues to read: earliest, latest, an offset, or a time.
    ///
    /// A time is an age such as 2h, a date such as 2026-12-24T18:00 (UTC), or @MS with milliseconds since 1970.
    #[arg(long, value_name = "PLACE", value_parser = Place::parse)]
    to: Place,
    /// Reset only this topic. Default: all topics in which the group has offsets.
    #[arg(long)]
    topic: Option<String>,
    /// Reset only this partition.
    #[arg(short, long, value_name = "NUMBER")]
    partition: Option<u32>,
    /// Show the new offsets, and change nothing.
    #[arg(long)]
    plan: bool,
    #[command(flatten)]
    change: ChangeArgs,
}

pub(crate) fn run(command: GroupCommand, out: &mut Output) -> Result<(), Failure> {
    match command {
        GroupCommand::List(ask) => list(&ask.ask(async |client| client.send(ops::Groups).await)?, out),
        GroupCommand::Describe { name, ask } => {
            describe(
                &ask.ask(async |client| client.send(ops::Group { name }).await)?,
                out,
            );
        }
        GroupCommand::Evict { name, member, change } => evict(&name, &member, &change, out)?,
        GroupCommand::Reset(args) => {
            let request = reset_request(&args)?;
            reset(&args.change.ask(async |client| client.send(request).await)?, out);
        }
        GroupCommand::Delete(args) => delete::run(&args, out)?,
    }
    Ok(())
}

fn reset_request(args: &ResetArgs) -> Result<ops::ResetGroup, Failure> {
    let mut request = ops::ResetGroup {
        name: args.name.clone(),
        topic: args.topic.clone(),
        partition: args.partition,
        plan: args.plan,
        ..Default::default()
    };
    match args.to {
        Place::At(StartAt::Earliest) => request.to = Some(Edge::Earliest),
        Place::At(StartAt::Latest) => request.to = Some(Edge::Latest),
        Place::At(StartAt::TimeMs(time_ms)) => request.moment.time_ms = Some(time_ms),
        Place::Offset(offset) => request.offset = Some(offset),
        Place::At(_) | Place::Last(_) => {
            return Err(Failure::new(
                codes::BAD_PARAMETER,
                "--to takes earliest, latest, an offset or a time",
            ));
        }
    }
    Ok(request)
}

fn evict(name: &str, member: &str, change: &ChangeArgs, out: &mut Output) -> Result<(), Failure> {
    let request = ops::EvictMember {
        name: name.to_owned(),
        member: member.to_owned(),
    };
    let evicted = change.ask(async |client| client.send(request).await)?;
    let partitions = match evicted.has_left {
        true => "its partitions are free for the other members".to_owned(),
        false => format!(
            "its partitions move when its session ends; check that with `{}`",
            ShellCommand::new("rivven-node group describe").operand(name)
        ),
    };
    out.done(
        &evicted,
        format_args!("evicted {member} from {name}: {partitions}"),
    );
    Ok(())
}

fn list(body: &GroupsBody, out: &mut Output) {
    if out.json(body) {
        return;
    }
    if body.groups.is_empty() {
        return out.line("there are no groups; `rivven-node consume TOPIC --group NAME` begins one");
    }
    let mut rows = table(["GROUP", "MEMBERS", "LAG", "TOPICS"]);
    for group in &body.groups {
        let topics = Some(group.topics.join(", ")).filter(|topics| !topics.is_empty());
        rows.add_row([
            group.name.clone(),
            group.members.to_string(),
            or_dash(group.lag),
            or_dash(topics),
        ]);
    }
    out.table(rows);
    for group in &body.groups {
        if let Some(error) = &group.error {
            out.line(printable(&format!("group {}: {error}", group.name)));
        }
    }
}

fn describe(group: &GroupBody, out: &mut Output) {
    if out.json(group) {
        return;
    }
    let name = &group.name;
    let members = counted(group.members.len() as u64, "member");
    out.line(format_args!(
        "group {name} · {members} · lag {}\n",
        or_dash(group.lag)
    ));
    let mut rows = table(["TOPIC", "PARTITION", "START", "OFFSET", "END", "LAG", "OWNER"]);
    for of in &group.partitions {
        let [start, offset, end, lag] = [of.start, of.offset, of.end, of.lag].map(or_dash);
        let topic = or_dash(of.topic.as_ref());
        let owner = or_dash(of.owner.as_ref());
        rows.add_row([topic, of.partition.to_string(), start, offset, end, lag, owner]);
    }
    out.table(rows);
    if !group.member_details.is_empty() {
        out.line("");
        out.table(members_table(group));
    }
    for topic in &group.former_topics {
        out.line(format_args!(
            "\nno member reads {topic}, so it does not count as lag; to delete its offsets: \
             `{}`",
            ShellCommand::new("rivven-node group delete")
                .operand(name)
                .option("--topic", topic)
        ));
    }
    if (group.partitions.iter())
        .any(|of| of.offset.and(of.end).is_some() && !(of.start..=of.end).contains(&of.offset))
    {
        out.line(format_args!(
            "\nan offset is outside its partition, whose records were deleted or lost; choose another with \
             `{}`",
            ShellCommand::new("rivven-node group reset").operand(name)
        ));
    }
}

fn members_table(group: &GroupBody) -> comfy_table::Table {
    let mut rows = table(["MEMBER", "HOST", "CERTIFICATE", "PARTITIONS"]);
    for member in &group.member_details {
        let mark = if member.is_running { "" } else { " (stopped)" };
        rows.add_row([
            printable(&member.name),
            or_dash(member.host.as_ref()) + mark,
            or_dash(member.certificate.as_ref()),
            member.partitions.to_string(),
        ]);
    }
    rows
}

fn reset(body: &ResetBody, out: &mut Output) {
    if out.json(body) {
        return;
    }
    let mut rows = table(["TOPIC", "PARTITION", "FROM", "TO"]);
    for of in &body.partitions {
        rows.add_row([
            of.topic.clone(),
            of.partition.to_string(),
            or_dash(of.from),
            of.to.to_string(),
        ]);
    }
    out.table(rows);
    if body.is_plan {
        out.line("nothing was changed");
    }
}
