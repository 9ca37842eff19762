//! Many idle partitions that each hold a record, beside the same nodes without a topic; then the kill of a node.

use anyhow::{Result, ensure};
use rivven_cluster::NodeId;
use rivven_log::PartitionLog;
use tokio::time::{Instant, sleep};

use super::{
    nodes::Nodes,
    setup::{RECORD, Setup},
    timing::ms_since,
};
use crate::bench::{cost::Cost, report::Report};

/// Node that is killed. It leads Raft, and a third of the partitions.
const KILLED: NodeId = 1;

pub(super) async fn measure(setup: &Setup, report: &mut Report) -> Result<()> {
    let mut nodes = Nodes::start(setup).await?;
    let count = setup.sizes.partitions;
    let case = format!("{count} partitions");
    sleep(setup.sizes.upkeep_interval).await;
    let empty = rest(setup, &nodes).await?;
    let began = Instant::now();
    nodes.create(count).await?;
    report.add(&case, "create", (ms_since(began), "ms"), &[]);
    let logs = nodes.partitions().await?;
    let began = Instant::now();
    append_to_each(&logs, 0).await?;
    report.add(&case, "first append", (ms_since(began), "ms"), &[]);
    // One pass of the upkeep tells the followers what is committed. Later ones save checkpoints, a few at a time.
    let began = Instant::now();
    nodes.wait_settled().await?;
    report.add(&case, "settled", (ms_since(began), "ms"), &[]);
    sleep(began.elapsed() + setup.sizes.upkeep_interval).await;
    for ((metric, value, unit), (_, base, _)) in rest(setup, &nodes).await?.into_iter().zip(empty) {
        if value.is_finite() {
            report.add(
                format!("{case}, idle"),
                metric,
                (value, unit),
                &[("no topic", base)],
            );
        }
    }
    nodes.make_raft_leader(KILLED).await?;
    let began = Instant::now();
    append_to_each(&logs, 1).await?;
    report.add(&case, "later append", (ms_since(began), "ms"), &[]);
    let unharmed = [("no kill", ms_since(began))];
    let case = format!("{case}, a node killed");
    let killed = Instant::now();
    let process = nodes.kill(KILLED)?;
    append_to_each(&logs, 2).await?;
    report.add(&case, "all append", (ms_since(killed), "ms"), &unharmed);
    process.gone().await?;
    let restarted = Instant::now();
    nodes.restart(KILLED).await?;
    report.add(&case, "start", (ms_since(restarted), "ms"), &[]);
    nodes.wait_whole().await?;
    report.add(&case, "in sync", (ms_since(restarted), "ms"), &[]);
    Ok(())
}

/// Metrics of all three nodes while nobody calls them, and the memory of the largest.
async fn rest(setup: &Setup, nodes: &Nodes) -> Result<[(&'static str, f64, &'static str); 4]> {
    let idle = async {
        sleep(setup.sizes.idle).await;
        Ok(())
    };
    let ((), cost) = Cost::of(&nodes.pids(), setup.is_isolated, idle).await?;
    Ok([
        ("packets", cost.packets / cost.seconds, "1/s"),
        ("bytes", cost.bytes / cost.seconds, "B/s"),
        ("cpu", cost.cpu_us / 1e3 / cost.seconds, "ms/s"),
        ("memory, own", nodes.memory_mib(), "MiB"),
    ])
}

/// Appends one record to each partition, which must get the offset `expected`.
async fn append_to_each(logs: &[PartitionLog], expected: u64) -> Result<()> {
    let mut receipts = Vec::new();
    for log in logs {
        receipts.push(log.submit(RECORD).await?);
    }
    for receipt in receipts {
        let offset = receipt.await?.offset;
        ensure!(offset == expected, "record {expected} has the offset {offset}");
    }
    Ok(())
}
