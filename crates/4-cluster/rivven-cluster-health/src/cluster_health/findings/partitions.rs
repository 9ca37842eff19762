//! Findings about partitions.

use std::cmp::Reverse;

use rivven_cluster_runtime::{Action, ActionKind, BackupKind, BackupNote, ProblemKind};
use rivven_transport::identity::date_text;
use rivven_types::{NodeId, internal::ShellCommand};

use crate::cluster_health::{
    HealthFinding,
    finding::{command_of, counted, nodes},
    group::Group,
    partitions::{PartitionReport, ReplicaReport},
    survey::Survey,
};

const MIN_IN_SYNC: &str = "min-in-sync-replicas";

/// Codes of the findings of a restored node that has records to load.
const LOAD_FINDINGS: [&str; 2] = ["records-loading", "records-not-loaded"];

pub(super) fn of(survey: &Survey, group: &Group) -> Vec<HealthFinding> {
    let findings = [
        leaderless(survey, group),
        below_minimum(survey, group),
        under_replicated(survey, group),
        single_replica(&group.partitions),
        unserved_shards(survey),
    ];
    findings.into_iter().flatten().collect()
}

fn unserved_shards(survey: &Survey) -> Option<HealthFinding> {
    let name = survey.unserved_sets.first()?;
    let finding = HealthFinding::of(ProblemKind::ShardsNotServed, &[])
        .title(format!("no node serves the shards {name}"))
        .message(format!(
            "Their calls fail. Deploy a program that serves them. If they are no longer needed, run `{}`.",
            ShellCommand::new("rivven-node topic delete").operand(name)
        ));
    Some(finding.command("rivven-node status --watch"))
}

/// Title about some partitions, with the verb for one and for several.
fn title(count: u64, (one, several): (&str, &str), rest: &str) -> String {
    let verb = if count == 1 { one } else { several };
    format!("{} {verb} {rest}", counted(count, "partition"))
}

fn leaderless(survey: &Survey, group: &Group) -> Option<HealthFinding> {
    let report = &group.partitions;
    if report.leaderless == 0 {
        return None;
    }
    let finding = |nodes: &[NodeId]| {
        let title = title(report.leaderless, ("has", "have"), "no leader");
        HealthFinding::of(ProblemKind::PartitionsLeaderless, nodes).title(title)
    };
    if !group.has_quorum() {
        let voters: Vec<NodeId> = group.voters.iter().copied().collect();
        return Some(finding(&voters).message("No leader is confirmed or elected without a quorum."));
    }
    let first = report.first_leaderless.as_ref();
    if let Some(first) = first.filter(|first| first.disks_are_gone) {
        return Some(after_restore(survey, finding(&[]), first));
    }
    let first = first.filter(|first| first.complete == 0);
    if let Some(first) = first.filter(|first| !first.lacking.is_empty()) {
        // A failed replica may have more data, once it is salvaged.
        let failed = first
            .failed_last_copy
            .filter(|node| !first.lacking.contains(node));
        let concerned: Vec<NodeId> = first.lacking.iter().copied().chain(failed).collect();
        return Some(without_storage(survey, finding(&concerned), first));
    }
    if let Some((first, holder)) = first.and_then(|first| Some((first, first.failed_last_copy?))) {
        return Some(with_failed_holder(survey, finding(&[holder]), first, holder));
    }
    let Some((first, holder)) = first.and_then(|first| Some((first, *first.candidates.first()?))) else {
        let leaders: Vec<NodeId> = group.failed_leaders.iter().copied().collect();
        return Some(finding(&leaders).message("Other replicas take over in a moment, if they are in sync."));
    };
    let finding = finding(&first.candidates);
    Some(without_holder(survey, finding, first, holder))
}

/// Completes the finding about a partition whose replicas all belong to data directories that the cluster has given up.
fn after_restore(survey: &Survey, finding: HealthFinding, first: &ReplicaReport) -> HealthFinding {
    let mut problems = survey.reports().flat_map(|(_, report)| &report.problems);
    if let Some(load) = problems.find(|problem| LOAD_FINDINGS.contains(&problem.code.as_str())) {
        let message = format!(
            "The cluster was restored, and a topic serves again once its records are loaded. See the finding {}.",
            load.code
        );
        return finding
            .message(message)
            .command("rivven-node status --watch")
            .actions([]);
    }
    let accept_loss = accept_loss(first);
    let message = format!(
        "The data directories that had {} in sync are gone, as after a restore. If the same nodes run again and still \
         have the partition data, elect them: `rivven-node topic elect --all --plan`. {} Only without a backup, elect \
         the running replica with the most data, even an empty one: `{}`.",
        first.name(),
        restore_advice(survey),
        command_of(&accept_loss)
    );
    let mut stores = survey
        .reports()
        .filter_map(|(_, report)| report.built_in.store.as_ref());
    let are_empty = stores
        .next()
        .is_some_and(|first| first.bytes == 0 && stores.all(|store| store.bytes == 0));
    let command = match saved_records(survey).as_slice() {
        [note] if are_empty => ShellCommand::new("rivven-node backup restore")
            .operand(&note.place)
            .words("--plan")
            .to_string(),
        [_, _, ..] if are_empty => "rivven-node backup restore DIR --plan".to_owned(),
        _ => "rivven-node topic elect --all --plan".to_owned(),
    };
    finding
        .message(message)
        .command(command)
        .actions([Action::new(ActionKind::ElectLeaders), accept_loss])
}

/// Newest note of each place with backups of records.
///
/// The notes of a restored cluster do not tell which place has the newest records. They are as old as its keys, which
/// were saved before the records of the same run.
fn saved_records(survey: &Survey) -> Vec<&BackupNote> {
    let notes = survey.backups.notes().iter();
    let mut notes = Vec::from_iter(notes.filter(|note| note.kind == BackupKind::Records));
    notes.sort_by_key(|note| (&note.place, Reverse(note.taken_s)));
    notes.dedup_by_key(|note| &note.place);
    notes
}

/// Sentences about how lost records return from a backup.
fn restore_advice(survey: &Survey) -> String {
    const REMEDY: &str =
        "A topic that has lost all records returns from a backup with `rivven-node backup restore DIR`.";
    let describe = |note: &BackupNote| match note.taken_s {
        Some(taken_s) => format!("a {note}, of {} or later", date_text(taken_s)),
        None => format!("a {note}"),
    };
    let backups = Vec::from_iter(saved_records(survey).into_iter().map(describe));
    match backups.as_slice() {
        [] => REMEDY.to_owned(),
        [only] => format!("There is {only}. {REMEDY}"),
        several => format!(
            "There is {}. `rivven-node backup list DIR` shows which is the newest. {REMEDY}",
            several.join(", and ")
        ),
    }
}

/// Completes the finding about a partition whose only complete replica has failed on `holder`.
fn with_failed_holder(
    survey: &Survey,
    finding: HealthFinding,
    first: &ReplicaReport,
    holder: NodeId,
) -> HealthFinding {
    // The node runs, and may hold the only copies of other partitions, so it must not be removed.
    let (remedy, last_resort) = match first.replicas {
        1 => (
            "move its files away, restart the program, and follow `rivven-node status`.".to_owned(),
            None,
        ),
        _ => {
            let (remedy, action) = do_without(first, &[holder], "loses");
            (remedy, Some(action))
        }
    };
    let finding = finding.message(format!(
        "The replica of {} on node {holder} has failed, and no other live one has all acknowledged data. Repair it, \
         or restart its program. If `rivven-node store check DIR` finds that it cannot be opened, salvage it. If it \
         is lost for good, {remedy}",
        first.name(),
    ));
    let mut finding = survey.with_remedy(finding, ProblemKind::ReplicaFailed, holder);
    finding
        .actions
        .push(Action::new(ActionKind::SalvageStore).on(holder));
    finding.actions.extend(last_resort);
    finding
}

/// Completes the finding about a partition that waits for `holder` or another of its candidates.
fn without_holder(
    survey: &Survey,
    finding: HealthFinding,
    first: &ReplicaReport,
    holder: NodeId,
) -> HealthFinding {
    let holders = nodes(&first.candidates);
    let name = first.name();
    let (others, loses) = match first.unverified.first() {
        Some(node) => (format!("node {node} has crashed and may lack"), "may lose"),
        None => ("no other replica has all".to_owned(), "loses"),
    };
    let cause = format!("Only {holders} may lead {name}, since {others} acknowledged data");
    let mut problems = survey
        .report(holder)
        .into_iter()
        .flat_map(|report| &report.problems);
    if problems.any(|problem| problem.kind() == Some(ProblemKind::InstanceDiffers)) {
        let replace = Action::new(ActionKind::ReplaceMember).on(holder).as_last_resort();
        let message = format!(
            "{cause}. Start node {holder} with its own data directory. If that is lost for good, keep the partition \
             data of node {holder}, run `{}`, and follow `rivven-node status`.",
            command_of(&replace)
        );
        let put_back = Action::new(ActionKind::UseOwnDataDir).on(holder);
        return finding.message(message).actions([put_back, replace]);
    }
    let (remedy, last_resort) = do_without(first, &first.candidates, loses);
    let finding = finding.message(format!(
        "{cause}. Start it. If its disk is lost for good, {remedy}"
    ));
    let mut finding = survey.with_remedy(finding, ProblemKind::MemberUnreachable, holder);
    finding.actions.push(last_resort);
    finding
}

/// Completes the finding about a partition that waits because storage is missing.
fn without_storage(survey: &Survey, finding: HealthFinding, partition: &ReplicaReport) -> HealthFinding {
    let lost = match partition.lacked {
        (stored, acknowledged) if stored < acknowledged => {
            format!(
                "lacks the acknowledged offsets {stored} to {}, and perhaps later ones",
                acknowledged - 1
            )
        }
        (stored, _) => format!("may lack acknowledged data from offset {stored} on"),
    };
    let start = match partition.candidates.as_slice() {
        [] => String::new(),
        down => format!("Start {}, which may have the data. ", nodes(down)),
    };
    let accept_loss = accept_loss(partition);
    let message = format!(
        "The storage of {} is missing or older than it was: {} {lost}. {start}If a volume is not mounted or a path is \
         wrong, restart the node with its storage. If `rivven-node store check DIR` finds a replica that cannot be \
         opened, salvage it. {} Only if the data is gone for good, accept the loss: `{}`.",
        nodes(&partition.lacking),
        partition.name(),
        restore_advice(survey),
        command_of(&accept_loss)
    );
    let mut actions = Vec::new();
    for (kind, nodes) in [
        (ActionKind::Start, &partition.candidates),
        (ActionKind::UseOwnStore, &partition.lacking),
        (ActionKind::SalvageStore, &finding.nodes),
    ] {
        actions.extend(nodes.iter().map(|node| Action::new(kind).on(*node)));
    }
    actions.push(accept_loss);
    let plan = ShellCommand::new("rivven-node topic elect")
        .operand(&partition.topic)
        .words("--accept-loss --plan")
        .to_string();
    finding.message(message).command(plan).actions(actions)
}

fn accept_loss(partition: &ReplicaReport) -> Action {
    let elect = Action::new(ActionKind::ElectLeaders).of_topic(&partition.topic);
    elect.as_last_resort()
}

/// Advice on how a partition gets a leader without the replicas on `holders`: the rest of a sentence, and its action.
fn do_without(partition: &ReplicaReport, holders: &[NodeId], loses: &str) -> (String, Action) {
    match holders {
        [holder, ..] if partition.replicas <= holders.len() as u64 => {
            let remove = Action::new(ActionKind::RemoveMember).on(*holder).as_last_resort();
            let remedy = format!(
                "no other replica can be elected: `{}` gives the partition an empty one. Then follow `rivven-node \
                 status`.",
                command_of(&remove)
            );
            (remedy, remove)
        }
        _ => {
            let remedy = format!(
                "elect another replica, which {loses} data: `{}`.",
                ShellCommand::new("rivven-node topic elect")
                    .operand(&partition.topic)
                    .words("--node ID --reason WHY")
            );
            (remedy, accept_loss(partition))
        }
    }
}

fn below_minimum(survey: &Survey, group: &Group) -> Option<HealthFinding> {
    let count = group.partitions.below_minimum;
    let first = group.partitions.tightest.as_ref().filter(|_| count > 0)?;
    let name = first.name();
    let in_sync = first.in_sync;
    let minimum = first.minimum;
    let finding = HealthFinding::of(ProblemKind::PartitionsBelowMinimum, &[])
        .title(title(count, ("accepts", "accept"), "no writes"))
        .message(format!(
            "{name} has {in_sync} in sync, and `min-in-sync-replicas` is {minimum}."
        ));
    // No number of nodes helps a topic that has fewer replicas than its minimum.
    if minimum > first.wanted {
        let lower = Action::new(ActionKind::ChangeTopic)
            .of_topic(&first.topic)
            .setting(MIN_IN_SYNC, first.wanted.to_string());
        return Some(finding.command(command_of(&lower)).actions([lower]));
    }
    Some(with_cause(survey, group, first, finding))
}

fn under_replicated(survey: &Survey, group: &Group) -> Option<HealthFinding> {
    let first = group.partitions.first_under_replicated.as_ref()?;
    let count = group.partitions.under_replicated;
    let finding = HealthFinding::of(ProblemKind::PartitionsUnderReplicated, &[])
        .title(title(count, ("has", "have"), "too few replicas in sync"))
        .message(format!(
            "{} has {} of {} in sync.",
            first.name(),
            first.complete,
            first.wanted
        ));
    Some(with_cause(survey, group, first, finding))
}

/// Adds to `finding` why `example` lacks replicas in sync, the nodes concerned, and the command.
fn with_cause(
    survey: &Survey,
    group: &Group,
    example: &ReplicaReport,
    mut finding: HealthFinding,
) -> HealthFinding {
    // Removed nodes still hold replicas for a while, but are not asked.
    let holds = |node: &NodeId| {
        group
            .partitions
            .nodes
            .get(node)
            .is_some_and(|share| share.held > 0)
    };
    let holders = survey.answers.keys().copied().filter(holds);
    finding.nodes = holders.filter(|node| group.impaired.contains(node)).collect();
    let members = survey.answers.len() as u64;
    let (cause, finding) = match finding.nodes.iter().copied().find(|node| !survey.answers(*node)) {
        Some(node) => (
            format!(
                "Node {node} holds replicas and does not answer: start it. Otherwise other nodes take its replicas over \
                 after a while."
            ),
            survey.with_remedy(finding, ProblemKind::MemberUnreachable, node),
        ),
        None if members < example.wanted => too_few_nodes(finding, example, members),
        None if example.complete == 0 => ("They are filled once one of them leads.".to_owned(), finding),
        None if is_nothing_copied(survey) => (
            "No copy has begun. If that lasts, `rebuild` is off, or no node in a fitting zone has room for one within \
             95 % of its capacity: see `rivven-node rebalance plan`."
                .to_owned(),
            finding,
        ),
        None => ("The others are being filled.".to_owned(), finding),
    };
    let message = format!("{} {cause}", finding.message);
    finding.message(message)
}

/// Whether all nodes have told their sizes, and none waits for a copy.
fn is_nothing_copied(survey: &Survey) -> bool {
    survey.progress.len() == survey.answers.len() && survey.progress.iter().all(|row| row.replicas_left == 0)
}

/// Advice for a topic that needs more than these `members`. After a restore or recovery the others are still to join,
/// so the command that lowers its safety is not the remedy.
fn too_few_nodes(finding: HealthFinding, example: &ReplicaReport, members: u64) -> (String, HealthFinding) {
    let mut lower = change_replicas(&example.topic, members);
    if example.minimum > members && !example.needs_majority {
        lower = lower.setting(MIN_IN_SYNC, members.to_string());
    }
    let command = command_of(&lower);
    if rivven_types::internal::is_planted("fewer-replicas") {
        return (format!("`{command}`."), finding.actions([lower]));
    }
    let advice = format!(
        "The cluster has too few nodes: start or add some. Only if it is to stay this small: `{command}`."
    );
    (advice, finding)
}

fn change_replicas(topic: &str, count: u64) -> Action {
    let mut change = Action::new(ActionKind::ChangeTopic).of_topic(topic);
    change.replication_factor = count.try_into().ok();
    change
}

/// Information about a topic that was created with one replica, if the cluster has more nodes.
fn single_replica(report: &PartitionReport) -> Option<HealthFinding> {
    let weakest = report.weakest.as_ref().filter(|weakest| weakest.wanted == 1)?;
    let nodes = report.nodes.len().min(3);
    if nodes < 2 {
        return None;
    }
    let topic = &weakest.topic;
    let title = format!("topic {topic} has 1 replica");
    let finding = HealthFinding::of(ProblemKind::SingleReplica, &[]).title(title);
    let raise = change_replicas(topic, nodes as u64);
    Some(
        finding
            .message("The failure of one node stops some of its partitions, and may lose their data.")
            .command(command_of(&raise))
            .actions([raise]),
    )
}
