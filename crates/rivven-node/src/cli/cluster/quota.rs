//! `rivven-node quota`: what clients use of the cluster, and what they may use.

use clap::Subcommand;
use rivven_admin::internal::{QuotasBody, ResourcesBody, ops};

use crate::cli::{
    args::AskArgs,
    failure::Failure,
    output::{Output, printable, table},
};

#[derive(Debug, Subcommand)]
pub(crate) enum QuotaCommand {
    /// List clients with the sessions, leases, keys and bytes that they use, and their quota.
    List {
        #[command(flatten)]
        ask: AskArgs,
    },
}

pub(crate) fn run(command: QuotaCommand, out: &mut Output) -> Result<(), Failure> {
    let QuotaCommand::List { ask } = command;
    let quotas = ask.ask(async |client| client.send(ops::Quotas::default()).await)?;
    if out.json(&quotas) {
        return Ok(());
    }
    let QuotasBody {
        in_force,
        client_quota,
        clients,
        total,
        total_limit,
    } = quotas;
    let mut table = table(["CLIENT", "SESSIONS", "LEASES", "KEYS", "BYTES"]);
    for (name, used) in &clients {
        table.add_row(row(&printable(name), used));
    }
    table.add_row(row("quota of each", &client_quota));
    table.add_row(row("all, with members", &total));
    table.add_row(row("limit for clients", &total_limit));
    out.table(table);
    out.line("");
    out.line(if in_force {
        "to change a quota: rivven-node settings set client-keys NUMBER"
    } else {
        "quotas do not apply yet: `rivven-node feature list` shows what the cluster waits for"
    });
    Ok(())
}

fn row(name: &str, resources: &ResourcesBody) -> [String; 5] {
    let ResourcesBody {
        sessions,
        leases,
        keys,
        bytes,
    } = resources;
    let [sessions, leases, keys, bytes] = [sessions, leases, keys, bytes].map(ToString::to_string);
    [name.to_owned(), sessions, leases, keys, bytes]
}
