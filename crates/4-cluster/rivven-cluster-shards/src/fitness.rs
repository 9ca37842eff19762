//! [`Fitness`]: decides whether this process can serve a set, and what it tells the controller. Pure.
//!
//! Only a gain shows whether a program works. So a process begins with a *trial*: it asks for one shard, and is not ready
//! until it has gained one. A shard that it fails moves to a server that has not failed it. What happens there tells
//! whose fault it is:
//!
//! | Other servers | The failure is | This node |
//! |---|---|---|
//! | gain the shard | *blamed* on this process | is not ready, and asks for the shard again after a growing pause |
//! | all fail it too | *excused*: the shard is poisoned, or the database is away | is ready, and leaves the shard where it is |
//!
//! Two rules keep nodes in service. An excuse lasts, so a corrected release does not make the old one unready. And a
//! process that has gained shards is compared only with older ones, so the oldest is always ready.

#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, time::Duration};

use rivven_partition::{ShardServer, Start};
use rivven_types::NodeId;
use tokio::time::Instant;

/// Time after which a process stops waiting for the shard of its trial. A controller of release 0.1.5 grants none.
const TRIAL_WAIT: Duration = Duration::from_secs(15);

/// Number of first trials. The second is for a first one that has met a poisoned shard. In an outage of the database,
/// each one closes a shard that still worked.
const MAX_FIRST_TRIALS: u32 = 2;

/// First and longest pause before a process asks again for a shard that it has failed.
const FIRST_PAUSE: Duration = Duration::from_secs(5);
const MAX_PAUSE: Duration = Duration::from_secs(320);

/// The pause is at least this multiple of the time for which the failed gain has kept its shard from service.
const PAUSE_PER_OUTAGE: u32 = 3;

/// Time after which a gain counts as hung. It doubles with the first failed trials, in case the program is merely slow.
const HANG_TIME: Duration = Duration::from_secs(20);
const MAX_HANG_DOUBLINGS: u32 = 2;

/// A gain may also take this multiple of the slowest one that has succeeded on any server.
const HANG_PER_SLOWEST: u32 = 4;

/// Number of failed shards that the key of a server lists. Further ones stay where they are.
const MAX_LISTED: usize = 256;

/// Other live server of the set.
#[derive(Debug)]
pub(crate) struct Peer {
    pub(crate) server: ShardServer,
    pub(crate) is_drained: bool,
    /// Whether it has been active for longer than this process.
    pub(crate) is_older: bool,
}

/// State of the cluster, as far as it concerns one set on this node.
pub(crate) struct Facts<'a> {
    pub(crate) now: Instant,
    pub(crate) me: NodeId,
    pub(crate) count: u32,
    pub(crate) is_drained: bool,
    /// Whether the set has too few shards for all nodes, and this node starts for the first time. It then replaces no
    /// release that worked, and a trial would only move a shard to and fro.
    pub(crate) is_spare: bool,
    /// Whether the controller is known to grant trials, so that the process waits for its own however long it takes.
    pub(crate) grants_trials: bool,
    /// Trial that the stored key of this process asks for.
    pub(crate) asked: Option<u32>,
    pub(crate) peers: &'a [Peer],
    /// Node that owns a shard, or is about to get it.
    pub(crate) owner: &'a dyn Fn(u32) -> Option<NodeId>,
}

impl Facts<'_> {
    /// Whether the owner of `shard` has failed it. `None` unless the owner is a peer.
    fn fails_at_peer(&self, shard: u32) -> Option<bool> {
        let owner = (self.owner)(shard)?;
        let peer = self.peers.iter().find(|peer| peer.server.start.node == owner)?;
        Some(peer.server.failed.contains(&shard))
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Blame {
    #[default]
    Open,
    Blamed,
    Excused,
}

/// Shard that this process has failed to gain.
#[derive(Clone, Copy, Debug, Default)]
struct Failure {
    blame: Blame,
    /// Whether its owner is another server, which has not failed it.
    works_elsewhere: bool,
}

/// Request for a shard.
#[derive(Clone, Copy, Debug)]
struct Trial {
    shard: u32,
    /// Whether this process has failed the shard before.
    is_repeated: bool,
    /// Time from which the controller could have granted it.
    since: Instant,
}

/// Reason why a node is not ready.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unfit {
    Untried,
    Failing,
}

/// Record of the gains of this process in one set.
#[derive(Debug, Default)]
pub(crate) struct Fitness {
    has_gained: bool,
    /// Whether the process goes without a first trial.
    is_waived: bool,
    failed_trials: u32,
    trial: Option<Trial>,
    failed: BTreeMap<u32, Failure>,
    /// Pause before the next repeated trial, and its end once it has begun.
    pause: Duration,
    repeat_at: Option<Instant>,
    slowest_gain: Duration,
    slowest_of_peers: Duration,
}

impl Fitness {
    /// Notes that a gain of `shard` has succeeded. Returns whether a [review](Self::review) is due.
    pub(crate) fn gained(&mut self, shard: u32, took: Duration) -> bool {
        let is_slower = took.as_secs() > self.slowest_gain.as_secs();
        let is_news = !self.has_gained || !self.failed.is_empty() || is_slower;
        self.has_gained = true;
        self.slowest_gain = self.slowest_gain.max(took);
        self.failed.remove(&shard);
        let passed = self
            .trial
            .take_if(|trial| !trial.is_repeated || trial.shard == shard);
        if passed.is_some_and(|trial| trial.is_repeated) {
            self.failed.retain(|_, failure| !failure.works_elsewhere);
        }
        if self.failed.is_empty() {
            self.failed_trials = 0;
            self.pause = Duration::ZERO;
        }
        is_news
    }

    /// Notes that `shard` has kept failing or has hung, for the time `took`.
    pub(crate) fn failed(&mut self, shard: u32, took: Duration) {
        self.failed.entry(shard).or_default();
        let mut pause = self.pause;
        if self.trial.take_if(|trial| trial.shard == shard).is_some() {
            self.failed_trials += 1;
            pause *= 2;
        }
        self.pause = pause.max(took * PAUSE_PER_OUTAGE).clamp(FIRST_PAUSE, MAX_PAUSE);
    }

    /// Judges the failures, and begins or ends a trial. Returns the time of the next review if no fact changes.
    pub(crate) fn review(&mut self, facts: &Facts<'_>) -> Option<Instant> {
        let slowest = facts.peers.iter().map(|peer| peer.server.slowest_gain_s).max();
        self.slowest_of_peers = Duration::from_secs(slowest.unwrap_or(0));
        self.judge(facts);
        self.is_waived |= facts.is_spare;
        self.review_trial(facts);
        if self.trial.is_none() && !facts.is_drained {
            let shard = self.first_trial(facts).or_else(|| self.repeated_trial(facts.now));
            self.trial = shard.map(|shard| Trial {
                shard,
                is_repeated: self.failed.contains_key(&shard),
                since: facts.now,
            });
        }
        if self.trial.is_some() || facts.is_drained {
            self.repeat_at = None;
        }
        self.trial
            .map(|trial| trial.since + TRIAL_WAIT)
            .or(self.repeat_at)
    }

    /// Value for the key of the process `start`.
    pub(crate) fn declaration(&self, start: Start, is_dataless: bool) -> ShardServer {
        let is_trusted = self.has_gained || (self.is_waived && self.failed.is_empty());
        ShardServer {
            start,
            is_unproven: !is_trusted,
            trial: self.trial.map(|trial| trial.shard),
            failed: self.listed().map(|(shard, _)| *shard).collect(),
            slowest_gain_s: self.slowest_gain.as_secs(),
            is_dataless,
        }
    }

    pub(crate) fn unfit(&self) -> Option<Unfit> {
        let counts = |failure: &Failure| match failure.blame {
            Blame::Open => !self.has_gained,
            Blame::Blamed => true,
            Blame::Excused => false,
        };
        if self.listed().any(|(_, failure)| counts(failure)) {
            return Some(Unfit::Failing);
        }
        let is_untried = self.trial.is_some_and(|trial| !trial.is_repeated);
        is_untried.then_some(Unfit::Untried)
    }

    pub(crate) fn failed_count(&self) -> usize {
        self.failed.len()
    }

    /// Time after which a gain that has not returned counts as failed.
    pub(crate) fn hang_time(&self) -> Duration {
        let slowest = self.slowest_gain.max(self.slowest_of_peers);
        let own = HANG_TIME * (1 << self.failed_trials.min(MAX_HANG_DOUBLINGS));
        own.max(slowest.saturating_mul(HANG_PER_SLOWEST))
    }

    fn listed(&self) -> impl Iterator<Item = (&u32, &Failure)> {
        self.failed.iter().take(MAX_LISTED)
    }

    fn judge(&mut self, facts: &Facts<'_>) {
        let has_gained = self.has_gained;
        let is_witness = |peer: &&Peer| {
            let is_senior = peer.is_older && !peer.is_drained;
            !peer.server.is_broken() && (is_senior || !has_gained)
        };
        for (shard, failure) in &mut self.failed {
            let has_failed = |peer: &Peer| peer.server.failed.contains(shard);
            let is_common = facts.peers.iter().filter(is_witness).all(has_failed);
            let is_excused = is_common && (has_gained || facts.peers.iter().any(has_failed));
            failure.blame = match is_excused || failure.blame == Blame::Excused {
                true => Blame::Excused,
                false => Blame::Blamed,
            };
            failure.works_elsewhere = facts.fails_at_peer(*shard) == Some(false);
        }
    }

    /// Ends a trial that is not needed any more, or that the controller does not grant.
    fn review_trial(&mut self, facts: &Facts<'_>) {
        let Some(trial) = &mut self.trial else {
            return;
        };
        let is_granted = (facts.owner)(trial.shard) == Some(facts.me);
        if is_granted || facts.grants_trials || facts.asked != Some(trial.shard) {
            trial.since = facts.now;
        }
        let is_overdue = facts.now >= trial.since + TRIAL_WAIT;
        self.is_waived |= is_overdue;
        if is_overdue || facts.is_drained || (self.is_waived && !trial.is_repeated) {
            self.trial = None;
        }
    }

    /// Shard for a first trial, if one is due. The best is one that works, and that this node has anyway.
    fn first_trial(&self, facts: &Facts<'_>) -> Option<u32> {
        let is_excused = self.listed().all(|(_, failure)| failure.blame == Blame::Excused);
        if self.has_gained || self.is_waived || self.failed_trials >= MAX_FIRST_TRIALS || !is_excused {
            return None;
        }
        let is_poisoned = |shard: u32| facts.fails_at_peer(shard) == Some(true);
        let is_taken = |shard: u32| facts.peers.iter().any(|peer| peer.server.trial == Some(shard));
        let is_foreign = |shard: u32| (facts.owner)(shard) != Some(facts.me);
        // Nodes that start together ask for different shards.
        let first = u32::try_from(facts.me % u64::from(facts.count)).unwrap_or(0);
        let shards = (first..facts.count).chain(0..first);
        let unknown = shards.filter(|shard| !self.failed.contains_key(shard));
        let best = unknown.min_by_key(|shard| (is_poisoned(*shard), is_taken(*shard), is_foreign(*shard)))?;
        (self.failed.is_empty() || !is_poisoned(best)).then_some(best)
    }

    /// Failed shard that has worked elsewhere for the whole pause.
    fn repeated_trial(&mut self, now: Instant) -> Option<u32> {
        let found = self.failed.iter().find(|(_, failure)| failure.works_elsewhere);
        let Some((&shard, _)) = found else {
            self.repeat_at = None;
            return None;
        };
        let due = *self.repeat_at.get_or_insert(now + self.pause);
        (now >= due).then_some(shard)
    }
}
