//! `rivven-node kv lease`: leases, which delete their keys when nobody renews them.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use clap::{Args, Subcommand};
use rivven_cluster::{
    Consistency, Kv,
    keys::{KeyRange, KvLease, LeaseId},
};
use rivven_types::codes;
use serde::Serialize;
use serde_json::json;

use super::connection::{ConnectArgs, with_kv, write_once};
use crate::{
    cli::{
        args::duration,
        failure::Failure,
        output::{Output, table},
        runtime::block_on,
    },
    signal::Stop,
};

/// Number of keys per request of `list`.
const PAGE: usize = 1_000;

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
    /// Show a lease.
    Show(LeaseArgs),
    /// List the leases that have keys.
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
    keys: usize,
}

impl From<KvLease> for LeaseBody {
    fn from(lease: KvLease) -> Self {
        Self {
            id: lease.id.0,
            ttl_ms: lease.ttl_ms,
            keys: lease.keys,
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
        LeaseCommand::Show(LeaseArgs { id, connection }) => {
            let found = block_on(with_kv(&connection, async |kv| find(&kv, id).await))?;
            show(vec![found.into()], out);
            Ok(())
        }
        LeaseCommand::List(connection) => {
            let leases = block_on(with_kv(&connection, async |kv| list(&kv).await))?;
            show(leases, out);
            Ok(())
        }
    }
}

async fn find(kv: &Kv, id: u64) -> Result<KvLease, Failure> {
    let found = kv.lease(LeaseId(id), Consistency::Linearizable).await?;
    found.ok_or_else(|| {
        let cause = format!("there is no lease {id}, or it has expired");
        let remedy = "create one with `rivven-node kv lease grant`";
        Failure::new(codes::LEASE_NOT_FOUND, cause).with_remedy(remedy)
    })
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

/// Leases of all keys.
async fn list(kv: &Kv) -> Result<Vec<LeaseBody>, Failure> {
    let mut range = KeyRange::all();
    let mut revision = None;
    let mut ids = BTreeSet::new();
    loop {
        let page = kv
            .range(&range, revision, PAGE, Consistency::Linearizable)
            .await?;
        revision = Some(page.revision);
        for (_, entry) in &page.entries {
            ids.extend(entry.lease.map(|lease| lease.0));
        }
        match page.entries.last() {
            Some((key, _)) if page.more => range = range.after(key),
            _ => break,
        }
    }
    let mut leases = Vec::new();
    for id in ids {
        // One that has ended meanwhile is left out.
        let lease = kv.lease(LeaseId(id), Consistency::Stale).await?;
        leases.extend(lease.map(LeaseBody::from));
    }
    Ok(leases)
}

fn show(leases: Vec<LeaseBody>, out: &mut Output) {
    let body = LeasesBody { leases };
    if out.json(&body) {
        return;
    }
    let mut table = table(["LEASE", "TIME TO LIVE", "KEYS"]);
    for lease in body.leases {
        let ttl = format!("{:?}", Duration::from_millis(lease.ttl_ms));
        table.add_row([lease.id.to_string(), ttl, lease.keys.to_string()]);
    }
    out.table(table);
}
