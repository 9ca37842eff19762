//! Bursts that begin on an idle cluster. Loads that warm up first hide the cost of a flow control that has to open.

use std::time::Duration;

use anyhow::Result;
use tokio::time::{Instant, sleep};

use super::{load::median, report::Report};

/// Size and repetitions of the bursts of one row.
#[derive(Clone, Copy)]
pub(super) struct Bursts {
    pub(super) bytes: usize,
    rounds: usize,
    /// Time without writes before a burst.
    pause: Duration,
}

impl Bursts {
    pub(super) const FULL: Self = Self {
        bytes: 20_000_000,
        rounds: 5,
        pause: Duration::from_secs(4),
    };

    pub(super) const QUICK: Self = Self {
        bytes: 3_000_000,
        rounds: 1,
        pause: Duration::from_secs(1),
    };

    /// Reports the median and the longest time of `burst` after a pause, beside those of one that follows at once.
    pub(super) async fn measure(
        self,
        report: &mut Report,
        writes: &str,
        burst: impl AsyncFn() -> Result<()>,
    ) -> Result<()> {
        // The first one also pays for new files and connections.
        burst().await?;
        let mut paused = Vec::new();
        let mut steady = Vec::new();
        for _ in 0..self.rounds {
            sleep(self.pause).await;
            for times in [&mut paused, &mut steady] {
                let began = Instant::now();
                burst().await?;
                times.push(began.elapsed().as_secs_f64() * 1e3);
            }
        }
        let case = format!("{} MB of {writes} after a pause", self.bytes / 1_000_000);
        let longest = |times: &[f64]| times.iter().copied().fold(f64::NAN, f64::max);
        let reference = [("without a pause", longest(&steady))];
        report.add(&case, "worst round", (longest(&paused), "ms"), &reference);
        let reference = [("without a pause", median(steady))];
        report.add(&case, "median", (median(paused), "ms"), &reference);
        Ok(())
    }
}
