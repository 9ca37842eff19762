//! Measurements with one slow disk: syncs take up to a hundred times as long as on the others. The disk belongs to a
//! follower, and then to the leader.

use std::{fs::File, io::Write as _, path::Path, time::Duration};

use anyhow::Result;
use tokio::time::Instant;

use super::{
    Bench,
    group::{Group, NODES, Shape},
    put_load,
    writes::VALUE_BYTES,
};

/// Factor by which syncs are slower.
const TIMES: u32 = 100;

/// Maximum duration of a slow sync. A candidate must sync its vote before another node starts an election, so a node
/// whose syncs take longer than the election timeout (150 ms here) cannot become leader.
const LONGEST: Duration = Duration::from_millis(50);

/// Numbers of concurrent clients.
const CLIENTS: [usize; 2] = [1, 64];

/// Number of syncs from which the median duration is taken.
const SAMPLES: usize = 51;

impl Bench {
    pub(super) async fn slow_disk(&mut self) -> Result<()> {
        let dir = self.dir.path().join("slow");
        std::fs::create_dir(&dir)?;
        let sync = time_of_sync(&dir)?;
        let slow = (sync * TIMES).min(LONGEST);
        println!("slow disk: each sync waits for {slow:?}; one of a file of 4 KiB takes {sync:?} here");
        let shape = Shape {
            slow: Some((NODES, slow)),
            ..self.shape
        };
        let group = Group::start(&dir, shape).await?;
        for (leader, whose) in [(1, "a follower's"), (NODES, "the leader's")] {
            group.lead(leader).await?;
            for clients in CLIENTS {
                let case = format!("put {VALUE_BYTES} B, {clients} clients, {whose} disk slow");
                let load = put_load(&group, clients, self.effort.load).await?;
                self.loaded(&case, &load);
            }
        }
        group.stop().await;
        Ok(())
    }
}

/// Median duration of syncing a small write on this disk.
fn time_of_sync(dir: &Path) -> Result<Duration> {
    let path = dir.join("sync");
    let mut file = File::create(&path)?;
    let mut times = Vec::with_capacity(SAMPLES);
    for _ in 0..SAMPLES {
        let begin = Instant::now();
        file.write_all(&[7; 4096])?;
        file.sync_data()?;
        times.push(begin.elapsed());
    }
    std::fs::remove_file(&path)?;
    times.sort();
    Ok(times.get(SAMPLES / 2).copied().unwrap_or_default())
}
