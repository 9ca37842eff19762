//! Help texts: commands grouped by task, and examples for each command.

use std::{fmt::Write as _, sync::LazyLock};

use clap::{Arg, Command, builder::StyledStr};

use super::name;

/// Commands by task, in the order of the help. A command that is not listed appears under "More".
const GROUPS: [(&str, &[&str]); 7] = [
    (
        "Run nodes",
        &["init", "join", "run", "config", "cert", "found", "demo"],
    ),
    (
        "See how the cluster is",
        &["status", "doctor", "debug", "explain"],
    ),
    (
        "Change the cluster",
        &[
            "member",
            "node",
            "leader",
            "settings",
            "feature",
            "gossip-keys",
            "token",
            "quota",
        ],
    ),
    ("Data", &["topic", "rebalance", "ring", "kv", "lock", "election"]),
    ("Records", &["produce", "consume", "group"]),
    (
        "Back up and repair",
        &["backup", "recover", "reset", "check", "store", "state", "idle"],
    ),
    ("Use this program", &["context", "completions", "help"]),
];

/// Title of the group with all other commands.
const MORE: &str = "More";

/// Examples by command.
pub(crate) const EXAMPLES: &[(&str, &[&str])] = &[
    (
        "init",
        &[
            "init --host node1 --nodes 3",
            "init --host 10.0.0.1 --set backup.dir=/mnt/backups",
        ],
    ),
    (
        "join",
        &["join --host node2", "join --host node2 --token-file token"],
    ),
    ("run", &["run", "run --config node1.yaml", "run --dev --records"]),
    (
        "produce",
        &[
            "produce orders --key-separator : --header source=shop",
            "produce orders --json --progress orders.progress",
            "produce images --files front.png back.png",
        ],
    ),
    (
        "consume",
        &[
            "consume orders --exit",
            "consume orders --from 15m -o json",
            "consume orders --group billing",
        ],
    ),
    ("group list", &["group list"]),
    ("group describe", &["group describe billing"]),
    ("group evict", &["group evict billing worker-2"]),
    (
        "group reset",
        &[
            "group reset billing --to earliest --plan",
            "group reset billing --topic orders --to 2h",
        ],
    ),
    (
        "group delete",
        &[
            "group delete billing",
            "group delete billing --topic orders",
            "group delete --prefix job- --plan",
        ],
    ),
    (
        "topic trim",
        &[
            "topic trim orders --before 7d",
            "topic trim orders --partition 2 --before 1500",
        ],
    ),
    ("config check", &["config check node1.yaml"]),
    ("cert init", &["cert init --nodes 1,2,3 --out certs"]),
    (
        "cert issue",
        &[
            "cert issue --ca certs --operator alice",
            "cert issue --ca certs --operator dashboard --role viewer",
            "cert issue --ca certs --node 4",
        ],
    ),
    (
        "cert renew",
        &["cert renew --config node1.yaml --ca-key certs/ca.key --watch"],
    ),
    (
        "cert rotate-ca",
        &["cert rotate-ca --ca certs --plan", "cert rotate-ca --ca certs"],
    ),
    ("cert list", &["cert list"]),
    ("cert revoke", &["cert revoke --operator alice --reason stolen"]),
    ("cert unrevoke", &["cert unrevoke 812"]),
    (
        "token create",
        &[
            "token create grafana --role viewer --expires 365d --out grafana.token",
            "token create billing --role client --write billing/",
        ],
    ),
    ("token list", &["token list"]),
    ("token revoke", &["token revoke grafana"]),
    (
        "cert join-token",
        &[
            "cert join-token --node 4 --ttl 30m",
            "cert join-token --node 3 --replace",
        ],
    ),
    (
        "status",
        &[
            "status",
            "status --server node1:9093,node2:9093 --tls-dir alice",
            "status --watch",
            "status --node -o json",
        ],
    ),
    ("doctor", &["doctor", "doctor -o json"]),
    (
        "debug",
        &[
            "debug",
            "debug --out incident.tar",
            "debug --out - > incident.tar",
        ],
    ),
    (
        "explain",
        &["explain no-leader", "explain link-full -o json", "explain"],
    ),
    ("member list", &["member list -o wide"]),
    ("member add", &["member add 4 --role observer"]),
    ("member remove", &["member remove 4 --plan", "member remove 4"]),
    ("member replace", &["member replace 3"]),
    ("member promote", &["member promote 4"]),
    ("member demote", &["member demote 4"]),
    ("node list", &["node list -o wide"]),
    ("node drain", &["node drain 2 --wait"]),
    ("node resume", &["node resume 2"]),
    ("leader transfer", &["leader transfer", "leader transfer --to 3"]),
    ("settings list", &["settings list"]),
    ("settings get", &["settings get moves-in-flight"]),
    ("settings set", &["settings set moves-in-flight 32"]),
    ("settings unset", &["settings unset moves-in-flight"]),
    ("node weight", &["node weight 3 50", "node weight 3"]),
    ("state skip", &["state skip bank 4711"]),
    ("state delete", &["state delete bank"]),
    ("feature list", &["feature list"]),
    ("feature finalize", &["feature finalize rivven 2"]),
    ("gossip-keys rotate", &["gossip-keys rotate"]),
    ("topic list", &["topic list", "topic list orders"]),
    ("topic describe", &["topic describe orders"]),
    (
        "topic create",
        &["topic create orders payments --partitions 12 --replication-factor 3"],
    ),
    (
        "topic change",
        &["topic change orders --partitions 24 --set retention-time=7d"],
    ),
    (
        "topic elect",
        &[
            "topic elect --all --reason restore",
            "topic elect orders --accept-loss --plan",
            "topic elect orders --partition 3 --node 2 --reason fire",
        ],
    ),
    ("topic delete", &["topic delete orders payments"]),
    (
        "rebalance plan",
        &["rebalance plan --exclude 3", "rebalance plan --replace-down"],
    ),
    ("rebalance start", &["rebalance start --exclude 3 --pin payments"]),
    ("rebalance move", &["rebalance move orders/3 --from 1 --to 4"]),
    ("rebalance rate", &["rebalance rate 20MiB", "rebalance rate auto"]),
    ("rebalance status", &["rebalance status"]),
    ("rebalance pause", &["rebalance pause 7"]),
    ("rebalance resume", &["rebalance resume 7"]),
    ("rebalance cancel", &["rebalance cancel 7"]),
    ("ring", &["ring --svg ring.svg"]),
    (
        "backup save",
        &[
            "backup save /mnt/backups --keep 7 --every 1d",
            "backup save /mnt/backups --keep 7 --plan",
            "backup save monday.backup --only keys",
            "backup save - orders > orders.records",
        ],
    ),
    ("backup list", &["backup list /mnt/backups"]),
    (
        "backup verify",
        &[
            "backup verify /mnt/backups --ca certs",
            "backup verify monday.backup",
        ],
    ),
    (
        "backup restore",
        &[
            "backup restore /mnt/backups --config /etc/rivven/node.yaml",
            "backup restore /mnt/backups orders --as orders-old --until 2026-12-24T18:00",
        ],
    ),
    ("store check", &["store check records"]),
    (
        "store trim",
        &[
            "store trim records --plan",
            "store trim records --topic-id 7 --keep-mib 100 --yes-data-may-be-lost",
        ],
    ),
    ("store salvage", &["store salvage records 7-3"]),
    (
        "store replay",
        &["store replay records/set-aside/7-3-50-100-2.records"],
    ),
    ("found", &["found --data-dir /var/lib/rivven"]),
    ("reset", &["reset --data-dir rivven-data/1"]),
    ("check", &["check --data-dir rivven-data/1"]),
    (
        "context set",
        &["context set prod --server node1:9093,node2:9093 --tls-dir alice"],
    ),
    ("context use", &["context use prod"]),
    ("context show", &["context show prod"]),
    ("context remove", &["context remove prod"]),
    ("kv get", &["kv get jobs/1", "kv get jobs/1 --json"]),
    (
        "kv put",
        &[
            "kv put jobs/1 running --if-revision 7",
            "kv put session alice --ttl 30m",
        ],
    ),
    (
        "kv delete",
        &["kv delete jobs/1", "kv delete --prefix jobs/ --confirm jobs/"],
    ),
    (
        "kv list",
        &["kv list jobs/", "kv list jobs/ --limit 100 --after jobs/99"],
    ),
    (
        "kv txn",
        &["kv txn 'put jobs/1 done' 'delete queue/1' --if 'jobs/1 = running'"],
    ),
    ("kv export", &["kv export jobs/ > jobs.jsonl"]),
    (
        "kv import",
        &["kv import jobs.jsonl --plan", "kv import - --existing skip"],
    ),
    ("kv lease grant", &["kv lease grant 60s"]),
    ("kv lease keep", &["kv lease keep 7"]),
    ("kv lease revoke", &["kv lease revoke 7"]),
    (
        "lock",
        &[
            "lock reports/daily -- ./report.sh",
            "lock reports/daily --wait 0s -- ./report.sh",
        ],
    ),
    (
        "election",
        &[
            "election scheduler --value 10.0.0.7:8080 -- ./scheduler",
            "election scheduler --show",
        ],
    ),
    (
        "completions",
        &["completions bash > /etc/bash_completion.d/rivven-node"],
    ),
    ("kv watch", &["kv watch jobs/ --from 1"]),
];

/// Adds examples to the commands of `command`, and groups them in its help.
pub(crate) fn explained(mut command: Command) -> Command {
    for (path, examples) in EXAMPLES {
        let names: Vec<&str> = path.split(' ').collect();
        command = with_examples(command, &names, examples);
    }
    let commands = grouped(&command);
    command.help_template(format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{commands}Options:\n{{options}}{{after-help}}"
    ))
}

/// Gives `command` the name of the running program, also in the commands that its texts mention.
pub(crate) fn renamed(command: Command) -> Command {
    // The program's own version is unknown here.
    static VERSION: LazyLock<String> = LazyLock::new(|| format!("(rivven-node {})", rivven_types::VERSION));
    if name::get() == name::SHIPPED {
        return command;
    }
    with_renamed_texts(command.name(name::get()).version(VERSION.as_str()))
}

fn with_renamed_texts(mut command: Command) -> Command {
    if let Some(text) = command.get_long_about().map(renamed_text) {
        command = command.long_about(text);
    }
    if let Some(text) = command.get_after_help().map(renamed_text) {
        command = command.after_help(text);
    }
    command
        .mut_args(with_renamed_help)
        .mut_subcommands(with_renamed_texts)
}

fn with_renamed_help(mut arg: Arg) -> Arg {
    if let Some(text) = arg.get_help().map(renamed_text) {
        arg = arg.help(text);
    }
    if let Some(text) = arg.get_long_help().map(renamed_text) {
        arg = arg.long_help(text);
    }
    arg
}

fn renamed_text(text: &StyledStr) -> String {
    name::in_commands(&text.to_string()).into_owned()
}

/// Adds examples to the subcommand at `path`, if there is one.
fn with_examples(command: Command, path: &[&str], examples: &[&str]) -> Command {
    let Some((name, rest)) = path.split_first() else {
        let lines: Vec<String> = examples
            .iter()
            .map(|example| format!("  rivven-node {example}"))
            .collect();
        return command.after_help(format!("Examples:\n{}", lines.join("\n")));
    };
    if command.find_subcommand(name).is_none() {
        return command;
    }
    command.mut_subcommand(name, |inner| with_examples(inner, rest, examples))
}

/// List of all commands, by task.
fn grouped(command: &Command) -> String {
    let visible = || command.get_subcommands().filter(|command| !command.is_hide_set());
    let width = visible()
        .map(|command| command.get_name().len())
        .max()
        .unwrap_or(0);
    let is_listed = |name: &str| GROUPS.iter().any(|(_, names)| names.contains(&name));
    let more: Vec<&str> = visible()
        .map(Command::get_name)
        .filter(|name| !is_listed(name))
        .collect();
    let mut text = String::new();
    for (title, names) in GROUPS.iter().copied().chain([(MORE, more.as_slice())]) {
        let commands: Vec<&Command> = names
            .iter()
            .filter_map(|name| command.find_subcommand(name))
            .collect();
        if commands.is_empty() {
            continue;
        }
        // Writing to a string cannot fail.
        let _ = writeln!(text, "{title}:");
        for command in commands {
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            let first_sentence = about.split(". ").next().unwrap_or_default();
            let _ = writeln!(text, "  {:<width$}  {first_sentence}", command.get_name());
        }
        text.push('\n');
    }
    text
}
