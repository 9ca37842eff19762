//! [`Rows`]: chooses the groups that get their own status row and metric series. Does no I/O.
//!
//! Every group with members gets a row. Among the groups without members, only those with the most recent writes or the
//! most commits get a row. These groups are the most likely to belong to a crashed service, which needs an alert,
//! rather than to a finished job. The remaining groups share one summed row.
//!
//! Each node reports the lag only in the partitions that it leads. All nodes choose the same groups, because they rank
//! them by the same criteria. The nodes' figures for a group therefore add up to its whole lag.

use std::cmp::Reverse;

use rivven_cluster::monitoring::GroupStatus;

use crate::groups::scan::GroupInfo;

/// Number of groups without members that get their own status row because they were written to most recently.
const MOST_RECENT: usize = 100;

/// Among the groups without members, those with the most commits get their own status row. This is the number of such
/// rows. They come in addition to the `MOST_RECENT` rows for the most recently written groups.
const MOST_COMMITS: usize = 50;

/// Name of the row that sums up all groups without a row of their own. No group can have this name.
const SUM_NAME: &str = "(others without members)";

/// Status rows from one scan of the groups. Memory use stays bounded, however many groups without members there are.
#[derive(Default)]
pub(super) struct Rows {
    live: Vec<Row>,
    idle: Vec<Row>,
    summed_groups: u64,
    summed_lag: u64,
}

pub(super) struct Row {
    pub(super) name: String,
    pub(super) members: u64,
    /// Lag in the partitions that this node leads, or `None` if it leads none of the group's partitions.
    pub(super) lag: Option<u64>,
    last_revision: u64,
    commits: u64,
}

impl Rows {
    pub(super) fn add(&mut self, group: GroupInfo, lag: Option<u64>) {
        let row = Row {
            name: group.name,
            members: group.members,
            lag,
            last_revision: group.last_revision,
            commits: group.commits,
        };
        match row.members {
            0 => self.idle.push(row),
            _ => self.live.push(row),
        }
        if self.idle.len() >= 4 * (MOST_RECENT + MOST_COMMITS) {
            self.sum_surplus();
        }
    }

    pub(super) fn idle_groups(&self) -> u64 {
        self.idle.len() as u64 + self.summed_groups
    }

    /// Returns the rows of individual groups, the most urgent first. Also returns one row that sums up all other
    /// groups, if there are any.
    pub(super) fn finish(mut self) -> (Vec<Row>, Option<GroupStatus>) {
        self.sum_surplus();
        let mut named = self.live;
        named.sort_by_key(|row| Reverse(row.lag));
        named.extend(self.idle);
        let mut sum = GroupStatus::default();
        sum.name = SUM_NAME.to_owned();
        sum.lag = self.summed_lag;
        sum.summed_groups = Some(self.summed_groups);
        (named, (self.summed_groups > 0).then_some(sum))
    }

    fn sum_surplus(&mut self) {
        if self.idle.len() <= MOST_RECENT + MOST_COMMITS {
            return;
        }
        self.idle.sort_by_key(|row| Reverse(row.last_revision));
        let (_, older) = self.idle.split_at_mut(MOST_RECENT);
        older.sort_by_key(|row| Reverse(row.commits));
        for row in self.idle.drain(MOST_RECENT + MOST_COMMITS..) {
            self.summed_groups += 1;
            self.summed_lag = self.summed_lag.saturating_add(row.lag.unwrap_or(0));
        }
    }
}

impl From<Row> for GroupStatus {
    fn from(row: Row) -> Self {
        let mut status = Self::default();
        status.name = row.name;
        status.members = row.members;
        status.lag = row.lag.unwrap_or(0);
        status
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finished_jobs_displace_neither_a_live_group_nor_a_crashed_service() {
        let group = |name: &str, members, last_revision, commits| GroupInfo {
            members,
            last_revision,
            commits,
            ..GroupInfo::named(name)
        };
        let mut rows = Rows::default();
        rows.add(group("crashed", 0, 1, 900), Some(1));
        for job in 0..5_000 {
            rows.add(group(&format!("job-{job}"), 0, 10 + job, 1), Some(100));
        }
        rows.add(group("payments", 1, 2, 1), Some(1));
        assert_eq!(rows.idle_groups(), 5_001);
        let (named, sum) = rows.finish();
        let names = [0, 1, 1 + MOST_RECENT].map(|place| named[place].name.as_str());
        assert_eq!(names, ["payments", "job-4999", "crashed"]);
        let sum = sum.unwrap();
        assert_eq!(
            (named.len(), sum.summed_groups, sum.lag),
            (151, Some(4_851), 485_100)
        );
    }
}
