//! [`Turns`]: the cells of a row take turns, so that a change of the machine's speed affects all of them alike.

use std::time::Duration;

use anyhow::{Context as _, Result};
use tokio::time::{Instant, timeout};

use super::{
    cell::{LIMIT, OpenCell},
    rig::Rig,
    row::{Column, Row},
};
use crate::bench::load::median;

/// Number and length of the turns of a cell.
#[derive(Clone, Copy, Debug)]
pub(super) struct Turns {
    pub(super) rounds: usize,
    pub(super) time: Duration,
    /// Length of a first turn that does not count, if there is one.
    pub(super) warm_up: Option<Duration>,
    /// Time after which a cell takes no further turn.
    pub(super) budget: Duration,
}

/// Cell with its results so far.
struct Lane {
    cell: Result<OpenCell>,
    seconds: Vec<f64>,
    spent: Duration,
}

impl Turns {
    /// Returns the median seconds for each operation of each cell. `name` begins the names that only this row uses.
    pub(super) async fn measure(
        self,
        rig: &mut Rig<'_>,
        row: &Row,
        name: &str,
    ) -> Vec<(Column, Result<f64>)> {
        let mut lanes = Vec::new();
        for (number, cell) in row.cells.iter().enumerate() {
            let opened = OpenCell::open(rig, row, cell, format!("{name}-{number}"));
            lanes.push(Lane {
                cell: within(LIMIT, Box::pin(opened)).await,
                seconds: Vec::new(),
                spent: Duration::ZERO,
            });
        }
        if let Some(time) = self.warm_up {
            for lane in &mut lanes {
                lane.turn(rig, time).await;
                lane.seconds.clear();
                lane.spent = Duration::ZERO;
            }
        }
        for round in 0..self.rounds {
            // The order changes, because a cell also pays for the snapshots that the one before it has made due.
            let mut order = Vec::from_iter(&mut lanes);
            order.rotate_left(round.checked_rem(row.cells.len()).unwrap_or(0));
            for lane in order.into_iter().filter(|lane| lane.spent < self.budget) {
                lane.turn(rig, self.time).await;
            }
        }
        let mut results = Vec::new();
        for (cell, lane) in row.cells.iter().zip(lanes) {
            let result = lane.finish().await;
            if let Some(fixture) = row.leaves.as_ref().filter(|_| result.is_ok()) {
                rig.note(cell.system, fixture.clone());
            }
            results.push((cell.column, result));
        }
        results
    }
}

impl Lane {
    async fn turn(&mut self, rig: &mut Rig<'_>, time: Duration) {
        let Ok(cell) = &mut self.cell else { return };
        let began = Instant::now();
        match within(time + LIMIT, Box::pin(cell.turn(rig, time))).await {
            Ok(seconds) => self.seconds.push(seconds),
            Err(error) => self.cell = Err(error),
        }
        self.spent += began.elapsed();
    }

    async fn finish(self) -> Result<f64> {
        within(LIMIT, Box::pin(self.cell?.finish())).await?;
        Ok(median(self.seconds))
    }
}

async fn within<T>(limit: Duration, work: impl Future<Output = Result<T>>) -> Result<T> {
    let result = timeout(limit, work).await;
    result.with_context(|| format!("no result within {limit:?}"))?
}
