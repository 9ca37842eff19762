//! `rivven-node lock --show`, and `--list` of `lock` and `election`: who holds, and who waits.

use data_encoding::BASE64;
use rivven_cluster::locks::LockContender;
use serde::Serialize;

use crate::cli::{
    failure::Failure,
    kv::{ConnectArgs, shown, with_kv},
    output::{Output, or_dash, table},
    runtime::block_on,
};

/// Number of locks per request.
const PAGE: usize = 1_000;

/// Kind of the listed queues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Lock,
    Election,
}

/// Contenders, for `-o json`.
#[derive(Serialize)]
struct ContendersBody<'a> {
    contenders: Vec<ContenderBody<'a>>,
}

#[derive(Serialize)]
struct ContenderBody<'a> {
    name: &'a str,
    holds: bool,
    token: u64,
    /// `None` for a shared contender.
    max_holders: Option<u32>,
    lease: Option<u64>,
    value_base64: String,
}

/// Prints the contenders for the lock `name`.
pub(super) fn show_lock(name: &str, connection: &ConnectArgs, out: &mut Output) -> Result<(), Failure> {
    let found = block_on(with_kv(connection, async |kv| {
        Ok(kv.lock(name).contenders().await?)
    }))?;
    let rows: Vec<_> = found.iter().map(|contender| (name, contender)).collect();
    print(Kind::Lock, &rows, &format!("nobody holds {name}"), out);
    Ok(())
}

/// Prints the contenders of all queues whose names begin with `prefix`.
pub(super) fn list(
    kind: Kind,
    prefix: &str,
    connection: &ConnectArgs,
    out: &mut Output,
) -> Result<(), Failure> {
    let locks = block_on(with_kv(connection, async |kv| {
        let mut locks = Vec::new();
        let mut after = None;
        loop {
            let page = match kind {
                Kind::Lock => kv.locks(prefix, after.as_deref(), PAGE).await?,
                Kind::Election => kv.elections(prefix, after.as_deref(), PAGE).await?,
            };
            after = page
                .locks
                .last()
                .filter(|_| page.more)
                .map(|lock| lock.name.clone());
            locks.extend(page.locks);
            if after.is_none() {
                return Ok(locks);
            }
        }
    }))?;
    let mut rows = Vec::new();
    for lock in &locks {
        rows.extend(
            lock.contenders
                .iter()
                .map(|contender| (lock.name.as_str(), contender)),
        );
    }
    let if_empty = match kind {
        Kind::Lock => "no such lock is held",
        Kind::Election => "no such election has a leader",
    };
    print(kind, &rows, if_empty, out);
    Ok(())
}

fn print(kind: Kind, rows: &[(&str, &LockContender)], if_empty: &str, out: &mut Output) {
    if out.is_json() {
        let contenders = rows
            .iter()
            .map(|(name, contender)| body(name, contender))
            .collect();
        out.json(&ContendersBody { contenders });
        return;
    }
    if rows.is_empty() {
        return out.line(if_empty);
    }
    let mut table = table(["NAME", "STATE", "TOKEN", "LEASE", "VALUE"]);
    for (name, contender) in rows {
        table.add_row([
            (*name).to_owned(),
            state(kind, contender),
            contender.token.to_string(),
            or_dash(contender.lease),
            shown(&contender.value),
        ]);
    }
    out.table(table);
}

fn body<'a>(name: &'a str, contender: &LockContender) -> ContenderBody<'a> {
    ContenderBody {
        name,
        holds: contender.is_holder,
        token: contender.token,
        max_holders: contender.max_holders,
        lease: contender.lease.map(|lease| lease.0),
        value_base64: BASE64.encode(&contender.value),
    }
}

/// State in words, such as `holds, shared`.
fn state(kind: Kind, contender: &LockContender) -> String {
    let verb = match kind {
        Kind::Lock if contender.is_holder => "holds",
        Kind::Election if contender.is_holder => "leads",
        Kind::Lock | Kind::Election => "waits",
    };
    match contender.max_holders {
        Some(1) => verb.to_owned(),
        Some(holders) => format!("{verb}, one of {holders}"),
        None => format!("{verb}, shared"),
    }
}
