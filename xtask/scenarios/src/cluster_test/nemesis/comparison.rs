//! Table of fixed faults: how long keys and partitions are not served, the verdict, and etcd under the same fault.

use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use futures_util::future::OptionFuture;
use nix::sys::signal::Signal;
use rivven_admin::internal::ops;
use rivven_cluster::{NodeId, keys::MAX_VALUE_BYTES};
use tokio::time::{Instant, sleep, timeout};
use xtask_support::program::in_path;

use super::{
    etcd::Etcd,
    fault::{Damage, Fault, Injected},
    healed, probes,
    probes::longest_pause,
};
use crate::cluster_test::{context::Context, output::say};

/// Time for which each fault is observed, and the longest pause that counts as served.
const WINDOW: Duration = Duration::from_secs(15);
/// Age of a fault at which the verdict is taken.
const VERDICT_AFTER: Duration = Duration::from_secs(5);

/// Fault of the table. Nodes are numbered by their roles: 0 leads both systems, the others follow.
#[derive(Debug, Default)]
struct Row {
    name: &'static str,
    /// Time without any network, which ends before the faults begin.
    outage: Duration,
    sick: Vec<(NodeId, Fault)>,
    /// Fault of the link of every node.
    links: Vec<Fault>,
    /// Whether a value of the largest size is written at the beginning.
    large_value: bool,
}

impl Row {
    /// [`WINDOW`], and the time that thin links need for the large value: from the client to a follower, from there to
    /// the leader, and to each follower.
    fn window(&self, nodes: usize) -> Duration {
        let bits = (8 * MAX_VALUE_BYTES * (nodes + 1)) as u64;
        let transfers = self.links.iter().filter_map(|fault| match fault {
            Fault::Thin { kbit } if self.large_value => Some(Duration::from_millis(bits / u64::from(*kbit))),
            _ => None,
        });
        WINDOW + transfers.sum::<Duration>()
    }
}

fn rows(nodes: NodeId) -> Vec<Row> {
    let sick = |name, role, fault| Row {
        name,
        sick: vec![(role, fault)],
        ..Row::default()
    };
    let links = |name, links, large_value| Row {
        name,
        links,
        large_value,
        ..Row::default()
    };
    let cut = |to: &[NodeId], from: &[NodeId]| Fault::Cut {
        to: to.to_vec(),
        from: from.to_vec(),
    };
    let delayed = |delay_ms, jitter_ms| Fault::Delayed { delay_ms, jitter_ms };
    let followers: Vec<NodeId> = (1..nodes).collect();
    let mut rows = vec![
        sick("leader killed", 0, Fault::Killed),
        sick("leader suspended", 0, Fault::Suspended),
        sick("leader's disk hangs", 0, Fault::HungDisk),
        sick("follower's disk hangs", 1, Fault::HungDisk),
        sick(
            "leader's journal cut short",
            0,
            Fault::Damaged(Damage::CutShort, 1 << 28),
        ),
        sick("link from leader to follower cut", 1, cut(&[0], &[0])),
        sick("leader receives nothing", 0, cut(&[], &followers)),
        sick("leader's firewall rejects", 0, Fault::Rejected),
        Row {
            outage: Duration::from_secs(4),
            ..sick("4 s without network, later a follower killed", 1, Fault::Killed)
        },
        links("150 ms round trip", vec![delayed(37, 0)], false),
        links("1 MiB at 2 Mbit/s", vec![Fault::Thin { kbit: 2_000 }], true),
        links(
            "1 MiB at 60 ms, with loss and reordering",
            vec![delayed(15, 5), Fault::Lossy { percent: 1 }],
            true,
        ),
    ];
    if nodes >= 5 {
        let unreached: Vec<NodeId> = (2..nodes).collect();
        let mut row = sick(
            "leader reaches one follower, another is dead",
            0,
            cut(&unreached, &unreached),
        );
        row.sick.push((2, Fault::Killed));
        rows.push(row);
    }
    rows
}

pub(in crate::cluster_test) async fn run(context: &mut Context<'_>) -> anyhow::Result<()> {
    let program = in_path("etcd").context("etcd is not in PATH; on Debian: apt-get install etcd-server")?;
    super::start(context, false).await?;
    let mut etcd = Etcd::start_all(context.network()?, &context.harness.ids(), program)?;
    say(
        "| Fault | Keys | Partitions | First line of `status` | etcd: keys | etcd: members whose `/health` passes |",
    );
    say("|---|---|---|---|---|---|");
    let mut unserved = Vec::new();
    for row in rows(context.harness.ids().len() as NodeId) {
        if !measure(context, &mut etcd, &row).await.context(row.name)? {
            unserved.push(row.name);
        }
    }
    anyhow::ensure!(unserved.is_empty(), "not served: {}", unserved.join("; "));
    healed(context).await?;
    context.harness.stop_all().await
}

/// Prints a row. Returns `true` if keys and partitions were served at its end.
async fn measure(context: &mut Context<'_>, etcd: &mut Etcd, row: &Row) -> anyhow::Result<bool> {
    if !row.outage.is_zero() {
        healed(context).await?;
        context.network()?.outage(sleep(row.outage)).await?;
    }
    let roles = common_leader(context, etcd).await?;
    let mut links = Vec::new();
    let mut sick = Vec::new();
    for node in &roles {
        for fault in &row.links {
            links.push(fault.clone().inject(context, *node).await?);
        }
    }
    for (role, fault) in &row.sick {
        let node = |role: &NodeId| {
            roles
                .iter()
                .zip(0..)
                .find(|(_, at)| at == role)
                .map_or(0, |(id, _)| *id)
        };
        let fault = match fault {
            Fault::Cut { to, from } => Fault::Cut {
                to: to.iter().map(node).collect(),
                from: from.iter().map(node).collect(),
            },
            other => other.clone(),
        };
        // The files of etcd are not damaged: it only loses the member.
        match fault {
            Fault::Killed | Fault::Damaged(..) => etcd.signal(node(role), Signal::SIGKILL)?,
            Fault::Suspended => etcd.signal(node(role), Signal::SIGSTOP)?,
            _ => {}
        }
        sick.push(fault.inject(context, node(role)).await?);
    }
    let served = observe(context, etcd, row, &sick).await?;
    for injected in links.into_iter().chain(sick) {
        match injected.fault {
            Fault::Killed | Fault::Damaged(..) => etcd.start(injected.node)?,
            Fault::Suspended => etcd.signal(injected.node, Signal::SIGCONT)?,
            _ => {}
        }
        injected.heal(context).await?;
    }
    Ok(served)
}

/// Waits until both systems are healthy, and lets the same host lead both. Returns the nodes, that one first.
async fn common_leader(context: &Context<'_>, etcd: &Etcd) -> anyhow::Result<Vec<NodeId>> {
    let leader = etcd.healed().await?;
    if healed(context).await? != leader {
        context
            .harness
            .node(leader)?
            .client()
            .send(ops::TransferLeader { to: Some(leader) })
            .await?;
        healed(context).await?;
    }
    let mut roles = context.harness.ids();
    roles.sort_by_key(|node| *node != leader);
    Ok(roles)
}

async fn observe(context: &Context<'_>, etcd: &Etcd, row: &Row, sick: &[Injected]) -> anyhow::Result<bool> {
    let probes = probes(&context.harness, sick);
    let asked = *probes.healthy.last().context("no node is healthy")?;
    let verdicts = async {
        sleep(VERDICT_AFTER).await;
        tokio::join!(probes.verdict(asked), etcd.passing_health_checks())
    };
    let name = row.name;
    let members = context.harness.ids().len();
    let window = row.window(members);
    let mut client = context.harness.node(asked)?.client().with_timeout(window);
    let large = client.put("large", Bytes::from(vec![b'x'; MAX_VALUE_BYTES]));
    let ours = Box::pin(async {
        tokio::join!(
            longest_pause(window, || probes.key()),
            longest_pause(window, || probes.partitions()),
            verdicts,
            OptionFuture::from(row.large_value.then(|| timed(window, large)))
        )
    });
    let theirs = async {
        let large = etcd.put(std::slice::from_ref(&asked), MAX_VALUE_BYTES);
        tokio::join!(
            longest_pause(window, || etcd.put(&probes.healthy, 3)),
            OptionFuture::from(row.large_value.then(|| timed(window, large)))
        )
    };
    // The two large values would share the links.
    let ((keys, partitions, (verdict, passing), ours), (theirs, large)) = match row.large_value {
        true => (ours.await, theirs.await),
        false => tokio::join!(ours, theirs),
    };
    let written = ours
        .zip(large)
        .map(|(ours, theirs)| format!(" ({ours}; etcd: {theirs})"));
    let written = written.unwrap_or_default();
    let [ours, led, theirs] = [keys, partitions, theirs].map(|pause| match pause {
        Some(pause) => format!("{:.1} s", pause.as_secs_f64()),
        None => format!("not within {} s", window.as_secs()),
    });
    let verdict = verdict.map_or_else(|error| error, |verdict| verdict.summary);
    say(format_args!(
        "| {name}{written} | {ours} | {led} | {verdict} | {theirs} | {passing} of {members} |"
    ));
    Ok([keys, partitions]
        .iter()
        .all(|pause| pause.is_some_and(|pause| pause <= WINDOW)))
}

/// Result of a write, as a remark for the table.
async fn timed<T, E>(limit: Duration, write: impl Future<Output = Result<T, E>>) -> String {
    let began = Instant::now();
    match timeout(limit, write).await {
        Ok(Ok(_)) => format!("written in {:.1} s", began.elapsed().as_secs_f64()),
        Ok(Err(_)) | Err(_) => "not acknowledged".to_owned(),
    }
}
