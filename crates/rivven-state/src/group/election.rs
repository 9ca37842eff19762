//! Leader checks and elections in the Raft group of a state.
//!
//! A node may run many groups, so their Raft nodes send few heartbeats and have election timeouts of many seconds. This
//! module nevertheless replaces a dead leader about as fast as the cluster's own Raft group does.
//!
//! # Terms
//!
//! - A *check* is a read barrier. It succeeds if the group's leader proves that it has a quorum.
//! - The *controller* is the leader of the cluster's own Raft group.
//! - A node is *current* if a check has told it where the group's log ends, and that log contains every command that
//!   the group is known to have had.
//! - A *pre-vote* asks the other voters whether they would elect this node, without raising the term.
//!
//! # When a node checks
//!
//! Every change of leadership, in the group or in the cluster, causes a check. Further checks depend on the result of
//! the last one:
//!
//! | Result of the last check | Next check |
//! |---|---|
//! | the node is current, and the controller leads the group | on request, or once the cluster records a command that this node lacks |
//! | the node is current, and another node leads | after two election timeouts of the cluster |
//! | the node is not current, or there is no leader | after a pause that grows, see [`PAUSES`] |
//!
//! The first row is the usual case. It needs no timer: the group's leader is also the controller, so the cluster's
//! heartbeats detect its death.
//!
//! # When a node stands for election
//!
//! A voter stands for election if its check has failed, its [`ElectionTimer`] is due, and it wins a pre-vote
//! ([`Candidate`]). In the election itself, voters grant their vote even if they have recently heard from a leader.
//! Only the pre-vote therefore keeps an isolated node from deposing a working leader.

use std::{collections::BTreeSet, time::Duration};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use rivven_cluster::{NodeId, RaftNode, raft::ReadError};
use rivven_cluster_metadata::states::StateChange;
use rivven_types::internal::Backoff;
use tokio::time::{Instant, sleep, timeout};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::view::{Group, LogExtent};
use crate::{
    local::{IDLE_INTERVAL, LeaderCheck, Reports},
    sequencer::Sequencer,
    wire::{LogEnd, LogState},
};

/// Backoff between leader checks. It applies in two cases: the group has no leader, or this node has not yet confirmed
/// that the group's log contains all known commands.
const PAUSES: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(250));

/// Upper bound for the growth of [`ElectionTimer::candidate_timeout`].
const MAX_CANDIDATE_TIMEOUT: Duration = Duration::from_secs(2);

/// After one voter has answered a pre-vote, the candidate waits this long, plus four round trips, for the next answer.
const LATE_ANSWER_TIMEOUT: Duration = Duration::from_millis(20);

/// Tracks the group's leader in the shared `View`, and stands for election when the leader is gone. Never returns.
pub(super) async fn run(group: &Group, raft: &RaftNode<Sequencer>) {
    let local = &group.local;
    let group_watch = raft.watch();
    let cluster_watch = local.node.raft.started().await.watch();
    let election_timeout = Duration::from_millis(local.node.context.config.election_timeout_ms.start);
    let mut pauses = PAUSES;
    let mut timer = None::<ElectionTimer>;
    loop {
        // Remember the current leaders of the group and of the cluster, and clear the flag with which tasks request a
        // leader check. Doing this before the check ensures that no event is missed: if a leader changes or a request
        // arrives during the check, another check follows.
        let group_leadership = group_watch.leadership();
        let cluster_leadership = cluster_watch.leadership();
        group.leader_check.take();

        let leader = check(group, raft, election_timeout).await;
        report_loss(group).await;
        let is_current = group.view.borrow().start_index.is_some();
        let pause = match leader {
            Some(_) if is_current => {
                timer = None;
                pauses = PAUSES;
                election_timeout * 2
            }
            Some(_) => {
                timer = None;
                pauses.advance()
            }
            None => {
                let is_controller = local.controller() == Some(local.me());
                let term = group_watch.leadership().term;
                let timer = timer.get_or_insert_with(|| ElectionTimer::new(term, election_timeout));
                if timer.is_due(term, local.me(), is_controller) && wins_pre_vote(group, raft).await {
                    timer.restart();
                    tracing::debug!(node_id = local.me(), state = local.name, "standing for election");
                    raft.stand().await;
                }
                pauses.advance()
            }
        };

        let cluster_watches_leader = is_current && leader.is_some() && leader == cluster_leadership.leader;
        tokio::select! {
            biased;
            _ = group_watch.leadership_changed(group_leadership) => {}
            _ = cluster_watch.leadership_changed(cluster_leadership) => {}
            () = sleep(pause), if !cluster_watches_leader => {}
            () = leader_check_requested(group, election_timeout), if cluster_watches_leader => {}
        }
    }
}

/// If this replica has found that the group's log has lost commands, makes the loss visible to the other replicas.
///
/// The cluster's metadata records an index that the group has reached, and every replica stops if the log ends before
/// that index. This replica may have applied a higher index than the recorded one, and so be the only replica that sees
/// the loss. In that case, this function writes the higher index to the metadata.
async fn report_loss(group: &Group) {
    let local = &group.local;
    // Read both fields under one borrow, so that the loss and the generation belong to the same group.
    let (generation, lost) = {
        let view = group.view.borrow();
        (view.generation, view.lost)
    };
    let Some(LogExtent { known, .. }) = lost else {
        return;
    };
    if local.record().is_some_and(|record| record.reached < known) {
        let reach = StateChange::Reach(generation, known);
        // If this write fails, it is retried after the next leader check.
        drop(local.node.raft.change_state(&local.name, reach).await);
    }
}

/// Sleeps for `pause`, and then waits until there is a reason to check the leader. Either a task has requested a check,
/// or the cluster's metadata shows that the group has a command that this node has not received.
///
/// The sleep limits the rate of checks, because every caller whose answer is overdue requests one.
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

/// Runs a read barrier, by which the leader proves that it has a quorum, and publishes the result. Returns the leader
/// if the proof has succeeded.
async fn check(group: &Group, raft: &RaftNode<Sequencer>, within: Duration) -> Option<NodeId> {
    let local = &group.local;
    let status = raft.status();
    let slowest = status
        .voters
        .iter()
        .map(|voter| local.node.context.round_trip(*voter))
        .max();
    let within = within + slowest.unwrap_or_default() * 4;
    // Look up the highest index that the group is known to have reached, and do so before the read barrier. After the
    // barrier, this node's log must contain that index. If it does not, the group has lost commands.
    let known = known_index(group);
    // If this node knows no leader and the group has at most one voter, the group is new and no other node could answer
    // the read barrier. Use a timeout of zero in that case.
    let is_alone = status.leader.is_none() && status.voters.len() <= 1;
    let result = raft
        .read_barrier(if is_alone { Duration::ZERO } else { within })
        .await;

    // `Behind` means that the leader has its quorum, but this node has not applied the leader's entries yet. That
    // result confirms the leader, but does not tell where the log ends.
    let is_proven = matches!(result, Ok(()) | Err(ReadError::Behind { .. }));
    let leader = raft.watch().leadership().leader.filter(|_| is_proven);
    let extent = known.filter(|_| result.is_ok()).map(|known| LogExtent {
        end: local.queue.end(),
        known,
    });
    publish(group, leader, extent);
    leader
}

/// Stores the result of a leader check in `group.view`. Wakes the view's subscribers if `leader` or `start_index` has
/// changed.
fn publish(group: &Group, leader: Option<NodeId>, extent: Option<LogExtent>) {
    let local = &group.local;
    group.view.send_if_modified(|view| {
        let leader_before = view.leader;
        let start_index_before = view.start_index;

        view.leader = leader;
        if leader.is_none() && local.controller().is_some() {
            view.unled_since.get_or_insert_with(Instant::now);
        } else {
            view.unled_since = None;
        }
        match extent {
            Some(extent) if extent.lacks_commands() => {
                view.lost = Some(extent);
                view.start_index = None;
            }
            Some(extent) => {
                view.lost = None;
                let start_index = *view.start_index.get_or_insert(extent.end);
                // After a restart, this node may not know which commands it acknowledged before. All of them are in the
                // log, and the log ended at `start_index` after the restart. So record `start_index` as an upper bound
                // for their indexes.
                local.acknowledged.limit_earlier(view.generation, start_index);
            }
            None => {}
        }
        view.leader != leader_before || view.start_index != start_index_before
    });
}

/// Highest command index that the group is known to have reached, from the cluster's record or this replica's data.
/// `None` while this node's view of the cluster may be outdated.
fn known_index(group: &Group) -> Option<u64> {
    let record = group
        .local
        .record()
        .filter(|_| group.local.node.context.has_caught_up())?;
    let own = group.local.progress.borrow();
    // If this replica has applied more commands than the log contains, the log has normally lost commands. That is not
    // so after a disaster recovery, which may deliberately continue from a damaged log. So use the replica's index only
    // once the replica has applied a command that was written after the last recovery.
    let data_is_evidence = own.generation == record.generation && own.index >= record.first_index;
    Some(record.reached.max(if data_is_evidence { own.index } else { 0 }))
}

/// Decides when this node may stand for election. The wait begins at the first failed leader check.
///
/// The *controller* is the leader of the cluster's own Raft group. The *candidate timeout* is the time that a candidate
/// has to win an election.
///
/// | Node | Wait before it stands |
/// |---|---|
/// | the controller, if no election has begun yet | none |
/// | the controller, after it has stood or the term has risen | one candidate timeout |
/// | any other voter | 1.5 to 2.5 candidate timeouts, chosen by a hash of the node id and the term |
///
/// The controller goes first, because the group should have the same leader as the cluster. The hash staggers the other
/// voters, so that they do not split the vote. With each term that has no leader, the candidate timeout grows by half,
/// so that an election also completes on slow disks and links.
struct ElectionTimer {
    /// Latest term of the group.
    term: u64,
    /// Start of the wait.
    since: Instant,
    /// Time that a candidate has to win its election before it stands again.
    candidate_timeout: Duration,
    /// Whether no election has begun since the leader was lost.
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

    /// Starts the wait again, because an election has begun.
    fn restart(&mut self) {
        self.since = Instant::now();
        self.is_first_round = false;
    }

    fn is_due(&mut self, term: u64, me: NodeId, is_controller: bool) -> bool {
        if term != self.term {
            self.term = term;
            let grown = (self.candidate_timeout * 3 / 2).min(MAX_CANDIDATE_TIMEOUT);
            // If the configured timeout is already above `MAX_CANDIDATE_TIMEOUT`, keep it.
            self.candidate_timeout = self.candidate_timeout.max(grown);
            self.restart();
        }
        let wait = match (is_controller, self.is_first_round) {
            (true, true) => Duration::ZERO,
            (true, false) => self.candidate_timeout,
            (false, _) => {
                let [random, ..] = xxh3_64_with_seed(&term.to_le_bytes(), me).to_le_bytes();
                self.candidate_timeout + self.candidate_timeout * (128 + u32::from(random)) / 256
            }
        };
        self.since.elapsed() >= wait
    }
}

/// Runs a pre-vote: asks the other voters whether they would elect this node. Returns `true` as soon as a quorum would.
/// Returns `false` if too few voters agree or answer in time.
async fn wins_pre_vote(group: &Group, raft: &RaftNode<Sequencer>) -> bool {
    let local = &group.local;
    let me = group.local.me();
    let configs = raft.members().configs;
    let voters: BTreeSet<NodeId> = configs.iter().flatten().copied().collect();
    let Some((end, may_stand)) = raft.candidacy().await else {
        return false;
    };
    if !may_stand || !voters.contains(&me) {
        return false;
    }
    let candidate = Candidate {
        me,
        generation: group.view.borrow().generation,
        end: LogEnd {
            term: end.term,
            index: end.index,
        },
    };
    let others = voters.into_iter().filter(|voter| *voter != me);
    // A voter refuses the pre-vote as long as it believes that the leader is alive. The request therefore also makes
    // the voter check the leader. If the leader is dead, the voter can then grant the next pre-vote.
    let ask = |voter| local.ask(voter, LeaderCheck::Request);
    let mut asked = FuturesUnordered::from_iter(others.map(ask));
    let mut reports = Reports::new();
    let mut within = IDLE_INTERVAL * 2;
    while !candidate.wins(&configs, &reports) {
        let Ok(Some(report)) = timeout(within, asked.next()).await else {
            return false;
        };
        if let Some((node, report)) = report {
            // Once one voter has answered, wait only briefly for the others. Otherwise a voter that is down would delay
            // the next pre-vote.
            within = LATE_ANSWER_TIMEOUT + local.node.context.round_trip(node) * 4;
            reports.insert(node, report);
        }
    }
    true
}

/// This node as the candidate of a pre-vote.
///
/// Another voter would elect this node if that voter runs the same group, has also lost the leader, and has no newer
/// log than this node.
struct Candidate {
    me: NodeId,
    generation: u64,
    end: LogEnd,
}

impl Candidate {
    /// Whether a majority of each voter set in `configs` would elect this node. During a change of the voters,
    /// `configs` has two sets.
    fn wins(&self, configs: &[BTreeSet<NodeId>], reports: &Reports) -> bool {
        let elects = |voter: &&NodeId| {
            **voter == self.me
                || reports.get(voter).is_some_and(|report| {
                    report.generation == self.generation
                        && report.log == LogState::Running
                        && report.leader.is_none()
                        && report.log_end <= Some(self.end)
                })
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
            end: LogEnd { term: 2, index: 10 },
        };
        let willing = Report {
            generation: 4,
            log: LogState::Running,
            log_end: Some(LogEnd { term: 2, index: 10 }),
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
                log_end: Some(LogEnd { term: 3, index: 5 }),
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
