//! `rivven-node recover`: restarts a cluster from one survivor after its quorum is permanently lost.

use std::path::PathBuf;

use clap::Args;
use rivven_cluster::offline::{self, RecoverOptions, RecoveryPlan};

use super::members::{describe_member, member_bodies};
use crate::cli::{
    args::RunArgs,
    failure::Failure,
    output::Output,
    run::{config, log},
    runtime::block_on,
};

/// Remedy for revocations that the survivor has missed.
const REVOKE_AGAIN: &str = "before clients reach it, repeat the missed revocations:
  - `rivven-node cert list`, `token list` and `member list` show what it knows
  - the audit logs of the lost nodes have the others: certificate.revoke, token.revoke, join-token.revoke, member.remove
  - without those logs, revoke the tokens that you do not know, and replace the authority: `rivven-node cert rotate-ca`";

/// Recover a cluster that has lost its quorum for good, from one surviving node. Stop that node first.
///
/// Use this command only if a majority of the voters is lost FOR GOOD. Every acknowledged write that is missing from
/// the survivor's Raft log will be lost. If you can still start enough voters for a quorum, start them instead.
///
/// The command also recovers a cluster of one node whose Raft log is damaged.
///
/// If you run the command as root, it switches to the user who owns the data directory.
#[derive(Clone, Debug, Args)]
pub(crate) struct RecoverArgs {
    /// Data directory of the survivor. Default: the one in its configuration.
    #[arg(long, value_name = "DIR", required_unless_present = "config")]
    data_dir: Option<PathBuf>,
    /// Configuration file (YAML) of the survivor, which names its data directory.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Show the log of this survivor, the lost members, and the data that may be lost. Changes nothing.
    #[arg(long, required_unless_present = "yes_data_may_be_lost")]
    plan: bool,
    /// Carry out the recovery, and accept that acknowledged writes may be lost.
    #[arg(long, conflicts_with = "plan")]
    yes_data_may_be_lost: bool,
}

pub(crate) fn run(args: RecoverArgs, out: &mut Output) -> Result<(), Failure> {
    log::start_for_command()?;
    let load = |path| {
        config::load(&RunArgs {
            config: Some(path),
            ..RunArgs::default()
        })
    };
    let configured = match (args.config.map(load), &args.data_dir) {
        (None, _) => None,
        // Next to a data directory, the configuration only names the audit log.
        (Some(loaded), Some(_)) => loaded.ok(),
        (Some(loaded), None) => Some(loaded?),
    };
    let configured_dir = || configured.as_ref().and_then(|config| config.effective().data_dir);
    let data_dir = args.data_dir.or_else(configured_dir).unwrap_or_default();
    let _root_files = crate::cli::data_dir::owner::become_owner(&data_dir)?;
    let plan = offline::plan_recovery(&data_dir)?;
    show(&plan, out);
    if data_dir.join("states").exists() {
        out.line("each state in `states` goes on with the replica and the log of this node, which must have had its data");
    }
    if args.plan {
        out.line("nothing was changed; with --yes-data-may-be-lost it is done");
        return Ok(());
    }
    let options = RecoverOptions {
        data_dir: &data_dir,
        config: configured.as_ref(),
    };
    let recovered = block_on(async { Ok(offline::recover(options).await?) })?;
    out.fields(serde_json::json!({ "is_done": true, "founding": recovered.founding.to_string() }));
    out.line(format_args!(
        "done: node {} is the only voter, under founding {}; start it, then let others join it",
        plan.node, recovered.founding
    ));
    out.line(REVOKE_AGAIN);
    Ok(())
}

fn show(plan: &RecoveryPlan, out: &mut Output) {
    let RecoveryPlan { node, cluster, .. } = plan;
    out.fields(serde_json::json!({
        "node_id": node,
        "cluster_id": cluster.to_string(),
        "last": plan.last,
        "committed": plan.committed,
        "uncertain_entries": plan.uncertain(),
        "is_incomplete": plan.is_incomplete,
        "members": member_bodies(&plan.members),
        "lost": plan.lost().map(|lost| lost.node).collect::<Vec<_>>(),
        "is_done": false,
    }));
    out.line(format_args!("survivor  node {node} of cluster {cluster}"));
    out.line(format_args!("log       ends with {}", plan.last));
    match plan.committed {
        Some(committed) => out.line(format_args!("committed {committed}, for certain")),
        None => out.line("committed nothing for certain"),
    }
    for member in &plan.members {
        out.line(format_args!("member    {}", describe_member(member)));
    }
    out.line(format_args!(
        "it goes on alone, as the only voter, with all {} entries:",
        plan.last.index
    ));
    if plan.uncertain() > 0 {
        out.line(format_args!(
            "  - kept though not known to be committed: {} entries; writes that failed or timed out may appear",
            plan.uncertain()
        ));
    }
    out.line("  - lost: whatever the others acknowledged that is not in this log");
    out.line(format_args!(
        "  - valid again: certificates, tokens and join tokens that were revoked after entry {}, and the ids of nodes \
         removed since",
        plan.last.index
    ));
    if plan.is_incomplete {
        out.line(
            "  - lost: the entries after a damage of this log; prefer an intact survivor, or a newer backup",
        );
    }
    for lost in plan.lost() {
        out.line(format_args!(
            "  - given up: node {}, whose data directory is shut out for good",
            lost.node
        ));
    }
    out.line(
        "if several survive: plan on each, and recover only the one whose log ends with the highest term and, within \
         it, the highest entry; run `rivven-node reset --data-dir DIR` on the others, which keeps their records, and start them",
    );
}
