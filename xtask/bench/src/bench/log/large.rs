//! One large partition: the memory of its nodes, reading and following it, and kills of its leader.

use std::{pin::pin, time::Duration};

use anyhow::{Result, ensure};
use rivven_log::PartitionLog;
use tokio::time::{Instant, timeout};

use super::{
    node::TOPIC,
    nodes::Nodes,
    setup::{RECORD, RECORD_BYTES, Setup},
    timing::ms_since,
};
use crate::bench::{
    cost::Cost,
    load::{LoadResults, median},
    report::Report,
};

/// Number of records in each append that fills the partition.
const FILL_RECORDS: u64 = 1_000;

/// Number of records in each append around a kill.
const BUSY_RECORDS: u64 = 16;

/// Time for which a leader is busy before it is killed.
const BUSY_TIME: Duration = Duration::from_millis(200);

/// Producer that knows where the partition must end.
struct Writer {
    log: PartitionLog,
    end: u64,
}

impl Writer {
    /// Appends `count` records, and checks that none was lost or doubled before them.
    async fn append(&mut self, count: u64) -> Result<()> {
        let offset = self.log.append_all((0..count).map(|_| RECORD)).await?;
        ensure!(offset == self.end, "record {} has the offset {offset}", self.end);
        self.end += count;
        Ok(())
    }

    async fn fill(&mut self, end: u64) -> Result<()> {
        while self.end < end {
            self.append(FILL_RECORDS.min(end - self.end)).await?;
        }
        Ok(())
    }
}

/// Results of one kill.
struct Kill {
    /// Time from the kill until an append that began after it has succeeded.
    pause_ms: f64,
    /// Times from the start of the new process until it listens, and until it is in sync.
    start_ms: f64,
    in_sync_ms: f64,
    /// Records that were acknowledged after the kill, and bytes that were read for the node at its return.
    missed_mb: f64,
    copied_mb: f64,
}

pub(super) async fn measure(setup: &Setup, report: &mut Report) -> Result<()> {
    let mut nodes = Nodes::start(setup).await?;
    nodes.create(1).await?;
    let log = nodes.partition(0).await?;
    let records = setup.sizes.records;
    let mut writer = Writer { log, end: 0 };
    let mut smaller = f64::NAN;
    for end in [records / 10, records] {
        writer.fill(end).await?;
        let case = format!("partition of {} MB", megabytes(end));
        let mib = nodes.memory_mib();
        report.add(case, "memory, own", (mib, "MiB"), &[("a tenth", smaller)]);
        smaller = mib;
    }
    follow(setup, &mut writer, report).await?;
    for (case, leads_raft) in [("leader killed", false), ("leader killed, of Raft too", true)] {
        let mut kills = Vec::new();
        for _ in 0..setup.sizes.rounds {
            kills.push(Box::pin(kill(&mut nodes, &mut writer, leads_raft, records / 100)).await?);
        }
        let middle = |value: fn(&Kill) -> f64| median(kills.iter().map(value));
        let longest = kills.iter().map(|kill| kill.pause_ms).fold(0.0, f64::max);
        report.add(case, "pause", (middle(|kill| kill.pause_ms), "ms"), &[]);
        report.add(case, "pause, max", (longest, "ms"), &[]);
        report.add(case, "start", (middle(|kill| kill.start_ms), "ms"), &[]);
        report.add(case, "in sync", (middle(|kill| kill.in_sync_ms), "ms"), &[]);
        let missed = [("missed", middle(|kill| kill.missed_mb))];
        report.add(case, "copied", (middle(|kill| kill.copied_mb), "MB"), &missed);
    }
    read(&nodes, &writer, report).await
}

/// Measures the time from the call of a lone append until a reader at the end has its record.
async fn follow(setup: &Setup, writer: &mut Writer, report: &mut Report) -> Result<()> {
    let mut tail = writer.log.follow(writer.end);
    let began = Instant::now();
    let mut acknowledged = Vec::new();
    let mut seen = Vec::new();
    while began.elapsed() < setup.sizes.load {
        let called = Instant::now();
        let read = async { anyhow::Ok(tail.next().await.map(|_| called.elapsed())?) };
        let append = async { writer.append(1).await.map(|()| called.elapsed()) };
        let (read, append) = tokio::try_join!(biased; read, append)?;
        seen.push(read);
        acknowledged.push(append);
    }
    let [seen, acknowledged] = [seen, acknowledged].map(|times| LoadResults::new(times, began.elapsed()));
    for (metric, percent) in [("p50", 50), ("p99", 99)] {
        let beside = [("its acknowledgement", acknowledged.percentile_us(percent))];
        report.add(
            "follow a lone producer",
            metric,
            (seen.percentile_us(percent), "us"),
            &beside,
        );
    }
    Ok(())
}

/// Kills the busy leader, appends `missed` further records, and starts the node again.
async fn kill(nodes: &mut Nodes, writer: &mut Writer, leads_raft: bool, missed: u64) -> Result<Kill> {
    let leader = nodes.client.leader_of(TOPIC, 0).await?.node;
    nodes
        .make_raft_leader(if leads_raft { leader } else { leader % 3 + 1 })
        .await?;
    let began = Instant::now();
    while began.elapsed() < BUSY_TIME {
        writer.append(BUSY_RECORDS).await?;
    }
    let before = writer.end;
    let (killed, process) = {
        // The first poll queues the append, so the kill meets it on its way.
        let mut last = pin!(writer.append(BUSY_RECORDS));
        let early = timeout(Duration::ZERO, &mut last).await;
        let killed = (Instant::now(), nodes.kill(leader)?);
        match early {
            Ok(appended) => appended?,
            Err(_) => last.await?,
        }
        killed
    };
    writer.append(BUSY_RECORDS).await?;
    let pause_ms = ms_since(killed);
    process.gone().await?;
    writer.fill(writer.end + missed).await?;
    let copied = nodes.catch_up_bytes().await?;
    let restarted = Instant::now();
    nodes.restart(leader).await?;
    let start_ms = ms_since(restarted);
    nodes.wait_whole().await?;
    Ok(Kill {
        pause_ms,
        start_ms,
        in_sync_ms: ms_since(restarted),
        missed_mb: megabytes(writer.end - before),
        copied_mb: (nodes.catch_up_bytes().await? - copied) as f64 / 1e6,
    })
}

/// Reads and checks all records.
async fn read(nodes: &Nodes, writer: &Writer, report: &mut Report) -> Result<()> {
    let all = async {
        let mut tail = writer.log.follow(0);
        for offset in 0..writer.end {
            let record = tail.next().await?;
            ensure!(
                (record.offset, record.value) == (offset, RECORD),
                "record {offset} differs"
            );
        }
        Ok(())
    };
    let ((), cost) = Cost::of(&nodes.pids(), false, all).await?;
    let case = "read from the start, one reader";
    let count = writer.end as f64;
    report.add(case, "rate", (count / cost.seconds, "1/s"), &[]);
    report.add(case, "cpu", (cost.cpu_us / count, "us each"), &[]);
    report.add(case, "client cpu", (cost.client_cpu_us / count, "us each"), &[]);
    Ok(())
}

fn megabytes(records: u64) -> f64 {
    records as f64 * RECORD_BYTES as f64 / 1e6
}
