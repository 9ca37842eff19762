//! `rivven-node kv lease`: leases, which delete their keys when nobody renews them.

use std::{collections::BTreeMap, time::Duration};

use clap::{Args, Subcommand};
use rivven_cluster::{
    Consistency, Kv,
    keys::{KvLease, LeaseId},
};
use rivven_types::codes;
use serde::Serialize;
use serde_json::json;

use super::connection::{ConnectArgs, with_kv, write_once};
use crate::{
    cli::{
        args::duration,
        failure::Failure,
        output::{Output, or_dash, printable, table},
        runtime::block_on,
    },
    signal::Stop,
};

#[derive(Debug, Subcommand)]
pub(crate) enum LeaseCommand {
    /// Create a lease, and print its id. Attach keys with `kv put --lease`.
    Grant {
        /// Time to live without a renewal: 1s to 30d.
        #[arg(value_name = "TIME", value_parser = duration)]
        ttl: Duration,
        #[command(flatten)]
        connection: ConnectArgs,
    },
    /// Renew a lease until Ctrl-C.
    Keep {
        #[command(flatten)]
        lease: LeaseArgs,
        /// Renew it once, and exit.
        #[arg(long)]
        once: bool,
    },
    /// End a lease, and delete its keys.
    Revoke(LeaseArgs),
    /// Show a lease, with the time that it has left.
    Show {
        #[command(flatten)]
        lease: LeaseArgs,
        /// Print its keys too.
        #[arg(long)]
        keys: bool,
    },
    /// List the leases. A client that is restricted to some keys sees only its own.
    List(ConnectArgs),
}

#[derive(Clone, Debug, Args)]
pub(crate) struct LeaseArgs {
    /// Id of the lease.
    #[arg(value_name = "ID")]
    id: u64,
    #[command(flatten)]
    connection: ConnectArgs,
}

/// Lease, for `-o json`.
#[derive(Serialize)]
struct LeaseBody {
    id: u64,
    ttl_ms: u64,
    remaining_ms: Option<u64>,
    keys: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_names: Option<Vec<String>>,
}

impl From<KvLease> for LeaseBody {
    fn from(lease: KvLease) -> Self {
        Self {
            id: lease.id.0,
            ttl_ms: lease.ttl_ms,
            remaining_ms: lease.remaining_ms,
            keys: lease.keys,
            key_names: None,
        }
    }
}

#[derive(Serialize)]
struct LeasesBody {
    leases: Vec<LeaseBody>,
}

pub(super) fn run(command: LeaseCommand, out: &mut Output) -> Result<(), Failure> {
    match command {
        LeaseCommand::Grant { ttl, connection } => {
            let granted = block_on(write_once(&connection, async |kv| {
                Ok(kv.grant_lease(ttl).await?)
            }))?;
            out.done(&BTreeMap::from([("lease", granted.0)]), granted);
            Ok(())
        }
        LeaseCommand::Keep { lease, once } => block_on(keep(&lease, once, out)),
        LeaseCommand::Revoke(LeaseArgs { id, connection }) => {
            block_on(write_once(&connection, async |kv| {
                Ok(kv.revoke_lease(LeaseId(id)).await?)
            }))?;
            out.fields(json!({ "lease": id }));
            out.line(format_args!("lease {id} has ended"));
            Ok(())
        }
        LeaseCommand::Show { lease, keys } => {
            let found = block_on(with_kv(&lease.connection, async |kv| {
                describe(&kv, lease.id, keys).await
            }))?;
            show(vec![found], out);
            Ok(())
        }
        LeaseCommand::List(connection) => {
            let leases = block_on(with_kv(&connection, async |kv| {
                Ok(kv
                    .leases(None, usize::MAX, Consistency::Linearizable)
                    .await?
                    .leases)
            }))?;
            show(leases.into_iter().map(LeaseBody::from).collect(), out);
            Ok(())
        }
    }
}

async fn find(kv: &Kv, id: u64) -> Result<KvLease, Failure> {
    let found = kv.lease(LeaseId(id), Consistency::Linearizable).await?;
    found.ok_or_else(|| no_such_lease(id))
}

async fn describe(kv: &Kv, id: u64, with_keys: bool) -> Result<LeaseBody, Failure> {
    let mut body = LeaseBody::from(find(kv, id).await?);
    if with_keys {
        let found = kv
            .lease_keys(LeaseId(id), None, usize::MAX, Consistency::Linearizable)
            .await?;
        body.key_names = Some(found.ok_or_else(|| no_such_lease(id))?.keys);
    }
    Ok(body)
}

fn no_such_lease(id: u64) -> Failure {
    let cause = format!("there is no lease {id}, or it has expired");
    let remedy = "create one with `rivven-node kv lease grant`";
    Failure::new(codes::LEASE_NOT_FOUND, cause).with_remedy(remedy)
}

/// Renews a lease several times per time to live.
async fn keep(args: &LeaseArgs, once: bool, out: &mut Output) -> Result<(), Failure> {
    let mut stop = Stop::listen_with_deadline()?;
    args.connection.announce();
    with_kv(&args.connection, async |kv| {
        let ttl_ms = find(&kv, args.id).await?.ttl_ms;
        let ttl = Duration::from_millis(ttl_ms);
        if once {
            kv.renew_lease(LeaseId(args.id)).await?;
            out.fields(json!({ "lease": args.id, "ttl_ms": ttl_ms }));
            out.line(format_args!("lease {} lives for another {ttl:?}", args.id));
            return Ok(());
        }
        tokio::select! {
            _ = stop.requested() => Ok(()),
            error = kv.keep_alive(LeaseId(args.id)) => Err(error.into()),
        }
    })
    .await
}

fn show(leases: Vec<LeaseBody>, out: &mut Output) {
    let body = LeasesBody { leases };
    if out.json(&body) {
        return;
    }
    let time = |ms| format!("{:?}", Duration::from_millis(ms));
    let mut table = table(["LEASE", "TIME TO LIVE", "KEYS", "REMAINING"]);
    for lease in &body.leases {
        table.add_row([
            lease.id.to_string(),
            time(lease.ttl_ms),
            lease.keys.to_string(),
            or_dash(lease.remaining_ms.map(time)),
        ]);
    }
    out.table(table);
    for keys in body.leases.iter().filter_map(|lease| lease.key_names.as_ref()) {
        out.line("");
        keys.iter().for_each(|key| out.line(printable(key)));
    }
}
