//! Checks of the leader, and elections. A voter stands only if a quorum has lost the leader too and can elect it, so a
//! node that is cut off disturbs nobody.

use std::{collections::BTreeSet, time::Duration};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use rivven_cluster::{
    NodeId, RaftNode,
    raft::{ReadError, internal::GroupControl as _},
};
use rivven_cluster_state::states::StateChange;
use rivven_types::internal::Backoff;
use tokio::time::{Instant, sleep, timeout};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::view::Group;
use crate::{
    local::{IDLE_INTERVAL, Reports},
    sequencer::Sequencer,
    wire::LogState,
};

/// Pauses between the checks of a group without a leader.
const PAUSES: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(250));

/// Longest time that a candidate gets before this node stands.
const MAX_CANDIDATE_TIMEOUT: Duration = Duration::from_secs(2);

/// Keeps the leader in the group's view true, and stands for election when it is gone. Never returns.
pub(super) async fn run(group: &Group, raft: &RaftNode<Sequencer>) {
    let local = &group.local;
    let context = &group.local.node.context;
    let own = raft.watch();
    let cluster = local.node.raft.started().await.watch();
    let timeout = Duration::from_millis(context.config.election_timeout_ms.start);
    let mut pauses = PAUSES;
    let mut timer = None::<ElectionTimer>;
    loop {
        let seen = (own.leadership(), cluster.leadership());
        group.leader_check.take();
        let leader = check(group, raft, timeout).await;
        report_loss(group).await;
        let is_current = group.view.borrow().start_index.is_some();
        let pause = match leader {
            // The node has not caught up yet.
            Some(_) if !is_current => {
                timer = None;
                pauses.advance()
            }
            Some(_) => {
                (pauses, timer) = (PAUSES, None);
                timeout * 2
            }
            None => {
                let is_first = local.controller() == Some(local.me());
                let timer = timer.get_or_insert_with(|| ElectionTimer::new(own.leadership().term, timeout));
                if timer.is_due(own.leadership().term, local.me(), is_first) && may_win(group, raft).await {
                    timer.wait_again();
                    tracing::debug!(node_id = local.me(), state = local.name, "standing for election");
                    raft.stand().await;
                }
                pauses.advance()
            }
        };
        let is_vouched_for = is_current && leader.is_some() && leader == seen.1.leader;
        tokio::select! {
            biased;
            _ = own.leadership_changed(seen.0) => {}
            _ = cluster.leadership_changed(seen.1) => {}
            () = sleep(pause), if !is_vouched_for => {}
            () = leader_check_requested(group, timeout), if is_vouched_for => {}
        }
    }
}

/// Stops the other replicas too if only this one has the commands that the group has lost.
async fn report_loss(group: &Group) {
    let local = &group.local;
    // One borrow, so that the loss belongs to this generation.
    let (generation, lost) = {
        let view = group.view.borrow();
        (view.generation, view.lost)
    };
    if let Some((_, known)) =
        lost.filter(|(_, known)| local.record().is_some_and(|record| record.reached < *known))
    {
        // The next check repeats it.
        drop(
            local
                .node
                .raft
                .change_state(&local.name, StateChange::Reach(generation, known))
                .await,
        );
    }
}

/// Waits until a check of the leader is requested, but at least `pause`: every waiting caller may request one.
async fn leader_check_requested(group: &Group, pause: Duration) {
    sleep(pause).await;
    let local = &group.local;
    let signal = async {
        while !group.leader_check.take() {
            group.leader_check.wake.notified().await;
        }
    };
    tokio::select! {
        biased;
        () = signal => {}
        () = local.await_record(|record| (record?.reached > local.queue.end()).then_some(())) => {}
    }
}

/// Has the leader prove its quorum, and publishes the result.
async fn check(group: &Group, raft: &RaftNode<Sequencer>, within: Duration) -> Option<NodeId> {
    let local = &group.local;
    let status = raft.status();
    let slowest = status
        .voters
        .iter()
        .map(|voter| local.node.context.round_trip(*voter))
        .max();
    let within = within + slowest.unwrap_or_default() * 4;
    let known = known_index(group);
    // The first check of a new group has nobody to wait for.
    let is_alone = status.leader.is_none() && status.voters.len() <= 1;
    let result = raft
        .read_barrier(if is_alone { Duration::ZERO } else { within })
        .await;
    let is_proven = matches!(result, Ok(()) | Err(ReadError::Behind { .. }));
    let leader = raft.watch().leadership().leader.filter(|_| is_proven);
    let end = known
        .filter(|_| result.is_ok())
        .map(|known| (local.queue.end(), known));
    group.view.send_if_modified(|view| {
        let is_unled = leader.is_none() && local.controller().is_some();
        view.unled_since = view
            .unled_since
            .or_else(|| Some(Instant::now()))
            .filter(|_| is_unled);
        let before = (view.leader, view.start_index);
        view.leader = leader;
        if let Some((end, known)) = end {
            view.lost = (end < known).then_some((end, known));
            view.start_index = view.start_index.or(Some(end)).filter(|_| view.lost.is_none());
            if let Some(start) = view.start_index {
                local.acknowledged.limit_earlier(view.generation, start);
            }
        }
        before != (view.leader, view.start_index)
    });
    leader
}

/// Index that the group must have reached. `None` while this node's view of the cluster may be old.
fn known_index(group: &Group) -> Option<u64> {
    let record = group
        .local
        .record()
        .filter(|_| group.local.node.context.has_caught_up())?;
    let own = group.local.progress.borrow();
    // After a recovery, the data may be ahead of a damaged log.
    let counts = own.generation == record.generation && own.index >= record.first_index;
    Some(record.reached.max(if counts { own.index } else { 0 }))
}

/// Time at which this node may stand. The cluster's leader goes first, and each candidate gets longer than the last.
struct ElectionTimer {
    term: u64,
    since: Instant,
    candidate_timeout: Duration,
    is_first_round: bool,
}

impl ElectionTimer {
    fn new(term: u64, candidate_timeout: Duration) -> Self {
        Self {
            term,
            since: Instant::now(),
            candidate_timeout,
            is_first_round: true,
        }
    }

    fn wait_again(&mut self) {
        (self.since, self.is_first_round) = (Instant::now(), false);
    }

    fn is_due(&mut self, term: u64, me: NodeId, is_first: bool) -> bool {
        if term != self.term {
            self.term = term;
            self.candidate_timeout = self
                .candidate_timeout
                .max((self.candidate_timeout * 3 / 2).min(MAX_CANDIDATE_TIMEOUT));
            self.wait_again();
        }
        let random = u32::from(xxh3_64_with_seed(&term.to_le_bytes(), me).to_le_bytes()[0]);
        let wait = match (is_first, self.is_first_round) {
            (true, true) => Duration::ZERO,
            (true, false) => self.candidate_timeout,
            (false, _) => self.candidate_timeout + self.candidate_timeout * (128 + random) / 256,
        };
        self.since.elapsed() >= wait
    }
}

/// Asks the other voters until a quorum would elect this node.
async fn may_win(group: &Group, raft: &RaftNode<Sequencer>) -> bool {
    let local = &group.local;
    let me = group.local.me();
    let configs = raft.members().configs;
    let voters: BTreeSet<NodeId> = configs.iter().flatten().copied().collect();
    let Some((end, true)) = raft.candidacy().await.filter(|_| voters.contains(&me)) else {
        return false;
    };
    let candidate = Candidate {
        me,
        generation: group.view.borrow().generation,
        end: (end.term, end.index),
    };
    let others = voters.into_iter().filter(|voter| *voter != me);
    let mut asked = FuturesUnordered::from_iter(others.map(|voter| local.ask(voter, true)));
    let mut reports = Reports::new();
    // Once one voter has answered, a silent one must not delay the next round.
    let mut within = IDLE_INTERVAL * 2;
    while !candidate.wins(&configs, &reports) {
        let Ok(Some(report)) = timeout(within, asked.next()).await else {
            return false;
        };
        if let Some((node, report)) = report {
            within = Duration::from_millis(20) + local.node.context.round_trip(node) * 4;
            reports.insert(node, report);
        }
    }
    true
}

struct Candidate {
    me: NodeId,
    generation: u64,
    /// Term and index of its last entry.
    end: (u64, u64),
}

impl Candidate {
    fn wins(&self, configs: &[BTreeSet<NodeId>], reports: &Reports) -> bool {
        let elects = |voter: &&NodeId| {
            let report = reports
                .get(voter)
                .filter(|report| report.generation == self.generation);
            let report = report.filter(|report| report.log == LogState::Running && report.leader.is_none());
            **voter == self.me || report.is_some_and(|report| report.log_end <= Some(self.end))
        };
        configs
            .iter()
            .all(|voters| voters.iter().filter(elects).count() > voters.len() / 2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::Report;

    #[test]
    fn a_voter_stands_if_a_quorum_has_no_leader_and_no_longer_log() {
        let candidate = Candidate {
            me: 1,
            generation: 4,
            end: (2, 10),
        };
        let willing = Report {
            generation: 4,
            log: LogState::Running,
            log_end: Some((2, 10)),
            ..Report::default()
        };
        let wins = |configs: &[BTreeSet<NodeId>], report: &Report| {
            candidate.wins(configs, &[(2, report.clone())].into())
        };
        assert!(wins(&[[1, 2, 3].into()], &willing));
        assert!(!wins(&[[1, 2, 3].into(), [1, 2, 3, 4].into()], &willing));
        for other in [
            Report {
                leader: Some(3),
                ..willing.clone()
            },
            Report {
                log_end: Some((3, 5)),
                ..willing.clone()
            },
            Report {
                log: LogState::Missing,
                ..willing.clone()
            },
            Report {
                generation: 3,
                ..willing.clone()
            },
        ] {
            assert!(!wins(&[[1, 2, 3].into()], &other), "{other:?}");
        }
    }
}
