//! `cargo xtask bench state`: the ledger of `rivven-state`, against our own puts, hiqlite and a plain copy.

mod cluster;
mod hiqlite;
mod large;

use std::{path::Path, time::Duration};

use anyhow::Result;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use rivven_cluster::Client;
use rivven_state::prelude::*;
use xtask_scenarios::cluster_test::state_releases::MINT;
use xtask_support::usage;

use self::cluster::{LIMIT, start};
use super::{
    accounts::{Ledger, transfer},
    burst::Bursts,
    load::{self, median},
    report::{CommonArgs, Report},
};

/// Numbers of callers.
const CLIENTS: [usize; 3] = [1, 64, 256];

/// Size of the large puts of a burst, and their number in flight.
const PUT_BYTES: usize = 100_000;
const PUTS_IN_FLIGHT: usize = 16;

/// Selection of the measurements, and output.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    common: CommonArgs,
    /// Run only this part.
    #[arg(long, value_name = "PART")]
    only: Option<Part>,
    /// Size of the large ledger in MB. The temporary directory needs three times that. Default 5,000; 100 with `--quick`.
    #[arg(long, value_name = "MB", value_parser = clap::value_parser!(u32).range(10..))]
    size: Option<u32>,
    /// Do not build and measure hiqlite, which needs a C compiler and some minutes. `--quick` implies it.
    #[arg(long)]
    no_peers: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Part {
    Commands,
    Bursts,
    Large,
}

pub(super) async fn main(root: &Path, args: &Args) -> Result<()> {
    println!("{}", usage::conditions());
    let mut report = Report::new("state");
    let quick = args.common.quick;
    let is_selected = |part| args.only.is_none_or(|only| only == part);
    if is_selected(Part::Commands) {
        let peer = (!quick && !args.no_peers).then(|| hiqlite::build(root)).flatten();
        let (rounds, duration) = if quick {
            (1, Duration::from_millis(300))
        } else {
            (3, Duration::from_secs(2))
        };
        commands(&mut report, peer.as_deref(), rounds, duration).await?;
    }
    if is_selected(Part::Bursts) {
        let sizes = if quick { Bursts::QUICK } else { Bursts::FULL };
        bursts(&mut report, sizes).await?;
    }
    if is_selected(Part::Large) {
        large::run(&mut report, args.size.unwrap_or(if quick { 100 } else { 5_000 })).await?;
    }
    report.write(&args.common)
}

/// Measures bursts of large puts, and of large commands to the ledger, that begin on idle nodes.
async fn bursts(report: &mut Report, bursts: Bursts) -> Result<()> {
    let (mut harness, client) = start(3).await?;
    let kv = client.kv().with_timeout(LIMIT);
    let puts = async || {
        let puts = stream::iter(0..bursts.bytes / PUT_BYTES).map(|_| kv.put("large", vec![7; PUT_BYTES]));
        let written = puts.buffer_unordered(PUTS_IN_FLIGHT).map_ok(drop);
        Ok(written.try_collect::<()>().await?)
    };
    bursts.measure(report, "large puts", puts).await?;
    let ledger = client.state::<Ledger>("ledger")?.with_timeout(LIMIT);
    let megabytes = u32::try_from(bursts.bytes / 1_000_000)?;
    let fill = async || large::fill(&ledger, megabytes).await;
    bursts.measure(report, "large commands", fill).await?;
    client.shutdown().await;
    harness.stop_all().await
}

/// Measures each kind of request in turn on one cluster, with one connection.
async fn commands(report: &mut Report, peer: Option<&Path>, rounds: usize, duration: Duration) -> Result<()> {
    let (mut harness, client) = start(3).await?;
    for clients in CLIENTS {
        let mut rates: [Vec<f64>; 4] = Default::default();
        for _ in 0..rounds {
            let ours = measure(&client, clients, duration).await?;
            let theirs = match peer {
                Some(peer) => hiqlite::measure(peer, clients, duration).await?,
                None => [f64::NAN; 2],
            };
            rates
                .iter_mut()
                .zip(ours.into_iter().chain(theirs))
                .for_each(|(all, rate)| all.push(rate));
        }
        let [puts, ledger, synced, unsynced] = rates.map(median);
        let of_disk = [
            ("puts", puts),
            ("hiqlite synced", synced),
            ("hiqlite unsynced", unsynced),
        ];
        report.add(
            format!("ledger, {clients} clients"),
            "commands",
            (ledger, "1/s"),
            &of_disk,
        );
    }
    client.shutdown().await;
    harness.stop_all().await
}

/// Rates of puts, and of commands to the ledger.
async fn measure(client: &Client, clients: usize, duration: Duration) -> Result<[f64; 2]> {
    let kv = client.kv();
    let puts = load::run(clients, duration, move || {
        let kv = kv.clone();
        Box::pin(async move { Ok(kv.put("balance/ann", "mint 100").await.map(drop)?) })
    });
    let puts = puts.await?;
    let ledger = client.state::<Ledger>("ledger")?;
    let commands = load::run(clients, duration, move || {
        let ledger = ledger.clone();
        Box::pin(async move { Ok(ledger.propose(transfer(MINT, "ann", 100)).await.map(drop)?) })
    });
    Ok([puts.per_second(), commands.await?.per_second()])
}
