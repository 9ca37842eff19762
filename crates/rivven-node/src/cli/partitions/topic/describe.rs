//! `rivven-node topic describe`.

use comfy_table::Table;
use rivven_admin::internal::{TopicGroupBody, TopicOffsetsBody, ops};
use rivven_types::internal::size;

use crate::cli::{
    args::AskArgs,
    failure::Failure,
    output::{Output, counted, joined, or_dash, table},
};

pub(super) fn run(name: &str, ask: &AskArgs, out: &mut Output) -> Result<(), Failure> {
    let request = ops::TopicOffsets {
        topic: name.to_owned(),
    };
    let topic = ask.ask(async |client| client.send(request).await)?;
    if out.json(&topic) {
        return Ok(());
    }
    let mut facts = vec![counted(topic.partitions.len() as u64, "partition")];
    facts.extend(topic.records.map(|records| counted(records, "record")));
    facts.extend(topic.bytes.map(size));
    out.line(format_args!("topic {name} · {}\n", facts.join(" · ")));
    out.table(partitions(&topic));
    match topic.groups.as_deref() {
        Some([]) => {}
        Some(named) => {
            out.line("");
            out.table(groups(named, topic.more_groups));
        }
        None => {
            out.line("\nthe lag is unknown, because the groups cannot be read; see `rivven-node group list`")
        }
    }
    let unknown = topic.partitions.iter().filter(|of| of.end.is_none()).count();
    if !topic.is_stored {
        out.line("\nthe nodes store no records; `records.enabled` lets them");
    } else if unknown > 0 {
        out.line(format_args!(
            "\nno leader has told the offsets of {}; `rivven-node status` says why",
            counted(unknown as u64, "partition")
        ));
    }
    if topic.partitions.iter().any(|of| of.replica_end.is_some()) {
        out.line("an end with ~ is that of the best running replica");
    }
    Ok(())
}

fn partitions(topic: &TopicOffsetsBody) -> Table {
    let mut rows = table([
        "PARTITION",
        "LEADER",
        "REPLICAS",
        "IN SYNC",
        "START",
        "END",
        "SIZE",
        "LAG",
    ]);
    for of in &topic.partitions {
        rows.add_row([
            of.partition.to_string(),
            of.leader
                .map_or_else(|| "none".to_owned(), |leader| leader.to_string()),
            joined(&of.replicas, ","),
            joined(&of.isr, ","),
            or_dash(of.start),
            of.replica_end
                .map_or_else(|| or_dash(of.end), |end| format!("~{end}")),
            or_dash(of.bytes.map(size)),
            match (of.lag, &of.slowest_group) {
                (Some(lag @ 1..), Some(group)) => format!("{lag} ({group})"),
                (lag, _) => or_dash(lag),
            },
        ]);
    }
    rows
}

fn groups(named: &[TopicGroupBody], more: u64) -> Table {
    let mut rows = table(["GROUP", "MEMBERS", "LAG"]);
    for group in named {
        rows.add_row([group.name.clone(), group.members.to_string(), or_dash(group.lag)]);
    }
    if more > 0 {
        rows.add_row([format!("{more} more in `group list`")]);
    }
    rows
}
