//! Delays between elections, which grow while no candidate wins.
//!
//! A candidate can only win a term if its votes are on disk before another node starts the next term (Raft, section
//! 5.6: broadcast time ≪ election timeout). On a stalled disk this can take longer than the election timeout, and
//! an early candidate would end a term that was about to be won. So a node that has just granted its vote waits for
//! a leader as long as it would wait for one that it follows.

use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use rivven_types::NodeId;
use tokio::time::{Instant, sleep, sleep_until};

use crate::{
    core::{CoreHandle, network::VOTE_TIMEOUT},
    runtime::scope::NodeScope,
};

/// Number of terms without a leader before delays start. After a split vote the next attempt should follow at once.
const FREE_TERMS: u64 = 1;

/// Longest delay, unless the election timeout is longer.
const MAX_PAUSE: Duration = Duration::from_secs(2);

// A vote counts until the next term starts, so a candidate must wait for it at least until then.
const _: () = assert!(MAX_PAUSE.as_millis() < VOTE_TIMEOUT.as_millis());

/// Counter of consecutive terms without a leader.
#[derive(Debug)]
struct Terms {
    term: u64,
    lost: u64,
}

/// State of the newest term.
#[derive(Clone, Copy, Debug)]
enum Term {
    /// The term has a leader.
    HasLeader,
    /// This node is a candidate.
    Candidate,
    /// This node granted its vote to another candidate.
    VoteGranted,
}

/// Reason for this node to delay its candidacy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Leaderless {
    /// Number of consecutive terms without a leader.
    terms: u64,
    /// True if another candidate has this node's vote in the last term, and may still win.
    granted: bool,
}

impl Terms {
    /// Starts counting after `term`. The outcome of earlier terms is unknown.
    const fn after(term: u64) -> Self {
        Self { term, lost: 0 }
    }

    /// Records the state of the newest term. Returns `Some` if the term is new and has no leader.
    fn observe(&mut self, number: u64, term: Term) -> Option<Leaderless> {
        let passed = number.saturating_sub(self.term);
        self.term = self.term.max(number);
        let granted = match term {
            Term::HasLeader => {
                self.lost = 0;
                return None;
            }
            Term::Candidate => false,
            Term::VoteGranted => true,
        };
        self.lost = self.lost.saturating_add(passed);
        (passed > 0).then_some(Leaderless {
            terms: self.lost,
            granted,
        })
    }
}

/// Delay before the next candidacy; `None` for the usual election timeout.
fn candidacy_delay(lost: Leaderless, timeout: Duration, random: u64) -> Option<Duration> {
    let granted = lost
        .granted
        .then(|| random_between(timeout * 3 / 2, timeout * 2, random));
    backoff(lost.terms, timeout, random).max(granted)
}

/// Delay after `lost` terms without a leader: a random part of a range that doubles with each term, so that one
/// node becomes a candidate well before the others. `timeout` is the longest election timeout.
fn backoff(lost: u64, timeout: Duration, random: u64) -> Option<Duration> {
    let doublings = u32::try_from(lost.checked_sub(FREE_TERMS + 1)?).unwrap_or(u32::MAX);
    let longest = 2_u32
        .checked_pow(doublings.saturating_add(1))
        .and_then(|factor| timeout.checked_mul(factor))
        .map_or(MAX_PAUSE, |pause| pause.min(MAX_PAUSE))
        .max(timeout);
    Some(random_between(longest / 2, longest, random))
}

/// Duration between `least` and `most`, chosen by `random`.
fn random_between(least: Duration, most: Duration, random: u64) -> Duration {
    let micros = u64::try_from(most.saturating_sub(least).as_micros()).unwrap_or(u64::MAX);
    least + Duration::from_micros(random % micros.saturating_add(1))
}

/// Enables elections of a core after `first`, and suspends them during the delays, as long as the core runs.
/// `timeout` is the longest election timeout.
pub(crate) async fn pace_elections(
    (raft, node_id): (CoreHandle, NodeId),
    first: Duration,
    timeout: Duration,
    scope: NodeScope,
) {
    let mut servers = raft.server_metrics();
    let mut terms = Terms::after(servers.borrow_and_update().vote.leader_id.term);
    sleep(first).await;
    raft.set_elections_enabled(true);
    let mut until: Option<Instant> = None;
    loop {
        let (number, term) = {
            let server = servers.borrow_and_update();
            let term = match server.vote.leader_id.voted_for == node_id {
                _ if server.current_leader.is_some() => Term::HasLeader,
                true => Term::Candidate,
                false => Term::VoteGranted,
            };
            (server.vote.leader_id.term, term)
        };
        let lost = terms.observe(number, term);
        if matches!(term, Term::HasLeader) && until.take().is_some() {
            raft.set_elections_enabled(true);
        }
        if let Some(wait) = lost.and_then(|lost| candidacy_delay(lost, timeout, scope.next_u64())) {
            raft.set_elections_enabled(false);
            until = Some(Instant::now() + wait);
        }
        tokio::select! {
            biased;
            changed = servers.changed() => {
                if changed.is_err() {
                    return;
                }
            }
            () = sleep_until(until.unwrap_or_else(Instant::now)), if until.is_some() => {
                until = None;
                raft.set_elections_enabled(true);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn terms_without_a_leader_are_counted_until_there_is_one() {
        let mut terms = Terms::after(3);
        let lost = |terms, granted| Some(Leaderless { terms, granted });
        for (number, term, expected) in [
            (3, Term::VoteGranted, None),
            (3, Term::HasLeader, None),
            (3, Term::Candidate, None),
            (4, Term::Candidate, lost(1, false)),
            (4, Term::Candidate, None),
            (6, Term::VoteGranted, lost(3, true)),
            (6, Term::VoteGranted, None),
            (6, Term::HasLeader, None),
            (7, Term::VoteGranted, lost(1, true)),
        ] {
            assert_eq!(terms.observe(number, term), expected, "term {number}");
        }
    }

    #[test]
    fn who_has_given_its_vote_waits_for_a_leader_and_who_stands_may_stand_again() {
        let timeout = Duration::from_millis(120);
        let range = |terms, granted| {
            [0, u64::MAX].map(|random| {
                candidacy_delay(Leaderless { terms, granted }, timeout, random).map(|wait| wait.as_millis())
            })
        };
        assert_eq!(range(1, false), [None, None]);
        let granted = range(1, true);
        assert_eq!(granted[0], Some(180));
        assert!(granted[1] <= Some(240), "{granted:?}");
        // The longer delay applies.
        assert_eq!(range(4, true)[0], range(4, false)[0]);
    }

    #[test]
    fn pauses_double_up_to_the_longest_and_no_two_are_equal() {
        let timeout = Duration::from_millis(120);
        let range = |lost, timeout| {
            let ends = [0, u64::MAX].map(|random| backoff(lost, timeout, random));
            assert!(ends[0] <= backoff(lost, timeout, 12_345));
            ends[0].map(|least| least.as_millis())
        };
        let least = [0, 1, 2, 3, 4, 5, 6, 99, u64::MAX].map(|lost| range(lost, timeout));
        let expected = [None, None]
            .into_iter()
            .chain([120, 240, 480, 960, 1_000, 1_000, 1_000].map(Some));
        assert!(least.into_iter().eq(expected), "{least:?}");
        // The longest delay does not shorten an election timeout of half a minute.
        assert_eq!(range(2, Duration::from_secs(30)), Some(15_000));
        let all: Vec<_> = (0..100)
            .map(|random| backoff(5, timeout, random * 7_919))
            .collect();
        assert!(all.array_windows().all(|[first, next]| first != next));
    }
}
