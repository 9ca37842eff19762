//! `rivven-node member`: lists members and their roles, and plans and applies changes.

use std::{fmt, time::Duration};

use clap::{Args, Subcommand, ValueEnum};
use comfy_table::Table;
use rivven_admin::internal::{
    CertificatesBody, ChangeOptions, Encoded, MemberChangedBody, MemberPlanBody, MemberWaitBody,
    MembershipBody, MembershipMemberBody, Operation as _, QuorumBody, ops,
};
use rivven_cluster::{NodeId, membership::MemberRole};
use rivven_transport::identity::date_text;
use rivven_types::codes;

use crate::{
    cli::{
        args::{AskArgs, ChangeArgs, duration},
        failure::Failure,
        output::{Output, joined, or_dash, table},
        runtime::block_on,
    },
    client::ClientError,
};

/// Time limit of the answer itself, in addition to `--wait`.
const ANSWER_TIME: Duration = Duration::from_secs(15);

#[derive(Debug, Subcommand)]
pub(crate) enum MemberCommand {
    /// List the members of the cluster and their roles, as the Raft leader sees them.
    ///
    /// The role `client` gets only their states and addresses.
    List {
        #[command(flatten)]
        ask: AskArgs,
    },
    /// Name a node that may join, readmit a removed node id, or override the configured role of a new node.
    ///
    /// The nodes of `cert init`, and nodes that have used a join token, join without this command. Start the node with a
    /// certificate, an empty data directory, and the addresses of members in the setting raft.peers.
    Add {
        /// Role of the node. Default: the role in its configuration.
        #[arg(long, value_enum)]
        role: Option<RoleArg>,
        #[command(flatten)]
        change: MemberArgs,
    },
    /// Remove a node permanently. The cluster rejects its id until you run `member add`.
    ///
    /// If the node is the Raft leader, it first hands over its leadership.
    Remove {
        /// Also revoke the node's certificates and their keys, for example because its disk was stolen. The node can
        /// then return only with a new key.
        #[arg(long)]
        revoke: bool,
        #[command(flatten)]
        change: MemberArgs,
    },
    /// Let a node that has lost its data directory return with an empty one. The old directory becomes invalid.
    Replace {
        #[command(flatten)]
        change: MemberArgs,
    },
    /// Make a node a voter once it has caught up, even if the cluster already has raft.voter_target voters.
    Promote {
        #[command(flatten)]
        change: MemberArgs,
    },
    /// Make a node an observer: it receives the log and never votes.
    Demote {
        #[command(flatten)]
        change: MemberArgs,
    },
}

/// Role of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum RoleArg {
    /// Votes if the cluster needs another voter to reach raft.voter_target. Otherwise only receives the log.
    Auto,
    /// Votes even if the cluster already has raft.voter_target voters.
    Voter,
    /// Never a voter; receives the log.
    Observer,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct MemberArgs {
    /// Id of the node.
    #[arg(value_name = "ID")]
    node: NodeId,
    /// Show every step, and how many failed voters the cluster survives before and after the change. Changes nothing.
    ///
    /// A plan needs no admin token, unless the node requires a token for reads.
    #[arg(long)]
    plan: bool,
    /// Apply a change that would be refused as risky. REASON is logged, and shown among the cluster's events.
    ///
    /// You can force a change after which the cluster survives no further failure. You can force a change that may lose
    /// data, such as the only in-sync replica of a partition. You can also force `member replace` for a node that still
    /// answers.
    #[arg(long, value_name = "REASON")]
    force: Option<String>,
    /// Longest time to wait until the change is complete, up to 1m. If the time runs out, the cluster still continues
    /// the change.
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = duration)]
    wait: Duration,
    #[command(flatten)]
    ask: ChangeArgs,
}

impl MemberArgs {
    fn options(&self) -> ChangeOptions {
        ChangeOptions {
            plan: self.plan,
            force: self.force.clone(),
            wait_ms: Some(u64::try_from(self.wait.as_millis()).unwrap_or(u64::MAX)),
        }
    }
}

impl From<RoleArg> for MemberRole {
    fn from(role: RoleArg) -> Self {
        match role {
            RoleArg::Auto => Self::Auto,
            RoleArg::Voter => Self::Voter,
            RoleArg::Observer => Self::Observer,
        }
    }
}

pub(crate) fn run(command: MemberCommand, out: &mut Output) -> Result<(), Failure> {
    let revokes = matches!(command, MemberCommand::Remove { revoke: true, .. });
    let (request, change) = match command {
        MemberCommand::List { ask } => return show_members(&ask, out),
        MemberCommand::Add { role, change } => {
            let request = ops::AddMember {
                id: change.node,
                role: role.map(MemberRole::from),
                options: change.options(),
            };
            (request.encode(), change)
        }
        MemberCommand::Remove { revoke, change } => {
            // A plan needs only the right to read, and is the same with a revocation.
            let revoke = revoke && !change.plan;
            let request = ops::RemoveMember {
                id: change.node,
                revoke,
                options: change.options(),
            };
            (request.encode(), change)
        }
        MemberCommand::Replace { change } => {
            let request = ops::ReplaceMember {
                id: change.node,
                options: change.options(),
            };
            (request.encode(), change)
        }
        MemberCommand::Promote { change } => {
            let request = ops::PromoteMember {
                id: change.node,
                options: change.options(),
            };
            (request.encode(), change)
        }
        MemberCommand::Demote { change } => {
            let request = ops::DemoteMember {
                id: change.node,
                options: change.options(),
            };
            (request.encode(), change)
        }
    };
    plan_or_change(request, &change, revokes, out)
}

fn plan_or_change(
    request: Encoded<MemberChangedBody>,
    change: &MemberArgs,
    revokes: bool,
    out: &mut Output,
) -> Result<(), Failure> {
    if change.plan {
        let plan = block_on(async { Ok(change.ask.reader()?.send_as::<MemberPlanBody>(request).await?) })?;
        if out.json(&plan) {
            return Ok(());
        }
        show_plan(&plan, out);
        out.line("nothing was changed; leave out --plan to do it");
        return Ok(());
    }
    let changed = block_on(async {
        let mut client = change.ask.client().await?.with_timeout(change.wait + ANSWER_TIME);
        client.send(request).await.map_err(change_failed)
    })?;
    if out.json(&changed) {
        return Ok(());
    }
    show_plan(&changed.plan, out);
    show_end(&changed, out);
    if revokes && changed.finished {
        out.line("its certificates are revoked; it can return only with a new key");
    } else if revokes {
        return Err(not_revoked(change.node));
    }
    Ok(())
}

/// Failure of a change. A node that is no member answers with the remedy for that, which may be this very command.
fn change_failed(error: ClientError) -> Failure {
    let failure = Failure::from(error);
    if failure.code() == codes::NOT_READY {
        return failure.with_remedy("run this command on another member, or name one with --server");
    }
    failure
}

fn not_revoked(node: NodeId) -> Failure {
    let cause = format!("node {node} is not removed yet, so its certificates are still valid");
    let remedy = "repeat this command, which then revokes them";
    Failure::new(codes::MEMBER_NOT_REMOVED, cause).with_remedy(remedy)
}

fn show_members(ask: &AskArgs, out: &mut Output) -> Result<(), Failure> {
    let is_wide = out.is_wide();
    let found = ask.ask(async |client| {
        let view = match client.send(ops::Membership).await {
            Err(error) if error.code() == codes::ROLE_NOT_ALLOWED => return Ok(None),
            view => view?,
        };
        // The members are shown even if their certificates cannot be read.
        let certificates = match is_wide {
            true => client.send(ops::Certificates::default()).await.ok(),
            false => None,
        };
        Ok(Some((view, certificates)))
    })?;
    let Some((view, certificates)) = found else {
        return show_addresses(ask, out);
    };
    if out.json(&view) {
        return Ok(());
    }
    out.table(member_table(&view, certificates.as_ref(), is_wide));
    out.line("");
    out.line(quorum_line("quorum", &view.quorum));
    if !view.named.is_empty() {
        out.line(format_args!("may join {}", joined(&view.named, ", ")));
    }
    if !view.removed.is_empty() {
        out.line(format_args!("removed  {}", joined(&view.removed, ", ")));
    }
    match &view.next {
        Some(next) => out.line(format_args!("next     {}", next.text)),
        None => out.line("next     nothing is left to do"),
    }
    show_waits(&view.waits, out);
    Ok(())
}

/// Shows the members as the role `client` may read them.
fn show_addresses(ask: &AskArgs, out: &mut Output) -> Result<(), Failure> {
    let body = ask.ask(async |client| client.send(ops::Members::default()).await)?;
    if out.json(&body) {
        return Ok(());
    }
    let mut table = table(["NODE", "STATE", "GOSSIP ADDRESS", "HTTP API"]);
    for member in body.members {
        let api_address = or_dash(member.api_address);
        table.add_row([
            member.node_id.to_string(),
            member.state,
            member.address,
            api_address,
        ]);
    }
    out.table(table);
    Ok(())
}

fn member_table(view: &MembershipBody, certificates: Option<&CertificatesBody>, is_wide: bool) -> Table {
    let header = ["NODE", "STANDING", "ROLE", "ZONE", "ANSWERS", "LACKS", "ADDRESS"];
    let mut table = table(header);
    if is_wide {
        table.set_header(
            header
                .iter()
                .chain(&["CERTIFICATE UNTIL", "PRIORITY", "DATA DIRECTORY"]),
        );
    }
    for member in &view.members {
        let mut row = vec![
            member.node_id.to_string(),
            standing(member),
            member.role.clone(),
            member.zone.clone().unwrap_or_else(dash),
            answers(member),
            member.lag.map_or_else(dash, |lag| lag.to_string()),
            member.address.clone().unwrap_or_else(dash),
        ];
        if is_wide {
            let expiry = certificates.and_then(|seen| certificate_expiry(seen, member.node_id));
            row.extend([
                expiry.map_or_else(dash, date_text),
                member.priority.to_string(),
                member.instance_id.clone().unwrap_or_else(dash),
            ]);
        }
        table.add_row(row);
    }
    table
}

/// End of the newest certificate of a node, in seconds since 1970-01-01 UTC.
fn certificate_expiry(seen: &CertificatesBody, node: NodeId) -> Option<u64> {
    let holder = format!("node/{node}");
    let own = seen
        .certificates
        .iter()
        .filter(|certificate| certificate.holder == holder);
    let newest = own.max_by_key(|certificate| certificate.issued_s);
    newest.map(|certificate| certificate.expires_s)
}

fn standing(member: &MembershipMemberBody) -> String {
    if member.leaving {
        format!("{}, leaving", member.standing)
    } else {
        member.standing.clone()
    }
}

fn answers(member: &MembershipMemberBody) -> String {
    match (member.standing.as_str(), member.lives) {
        ("awaited", _) => dash(),
        (_, true) => "yes".to_owned(),
        (_, false) => format!("not for {:?}", Duration::from_secs(member.silent_ms / 1_000)),
    }
}

fn dash() -> String {
    "-".to_owned()
}

fn show_plan(plan: &MemberPlanBody, out: &mut Output) {
    for (at, step) in (1_u32..).zip(&plan.steps) {
        out.line(format_args!("{at:>3}. {}", step.text));
    }
    if plan.steps.is_empty() {
        out.line("no step is left to do");
    }
    if plan.voters_before != plan.voters_after {
        let before = joined(&plan.voters_before, ", ");
        let after = joined(&plan.voters_after, ", ");
        out.line(format_args!("voters   {before}  ->  {after}"));
    }
    out.line(quorum_line("before", &plan.before));
    out.line(quorum_line("after", &plan.after));
}

fn show_end(changed: &MemberChangedBody, out: &mut Output) {
    if changed.finished {
        out.line("done");
    } else {
        out.line("accepted; the leader continues the change: `rivven-node member list` shows its progress");
    }
    show_waits(&changed.waits, out);
}

fn show_waits(waits: &[MemberWaitBody], out: &mut Output) {
    for wait in waits {
        out.line(format_args!("waits    {}", wait.text));
    }
}

fn quorum_line(name: &str, quorum: &QuorumBody) -> impl fmt::Display {
    let QuorumBody {
        voters,
        live,
        needed,
        spare,
    } = quorum;
    let survives = match spare {
        None => "too few to agree on anything".to_owned(),
        Some(0) => "no further failure is survived".to_owned(),
        Some(1) => "1 further failure is survived".to_owned(),
        Some(spare) => format!("{spare} further failures are survived"),
    };
    format!("{name:<8} {live} of {voters} voters live, {needed} must agree: {survives}")
}
