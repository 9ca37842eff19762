//! Comparison of the replicas. The leader puts an entry into the log; each replica hashes its state there, and judges
//! itself by the hashes of the others.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, Write},
    sync::Arc,
    time::Duration,
};

use rivven_cluster::{NodeId, transport::TaskGroup};
use rivven_transport_rpc::internal::lock;
use rivven_types::internal::Backoff;
use tokio::{
    sync::mpsc,
    time::{Instant, sleep},
};
use xxhash_rust::xxh3::Xxh3;

use super::data::Replica;
use crate::{local::IDLE_INTERVAL, machine::Content, sequencer::Entry, wire::Digest};

/// Shortest interval of the comparisons of a state that changes, and of one that does not.
const INTERVAL: Duration = Duration::from_secs(10);
const IDLE_STATE_INTERVAL: Duration = Duration::from_secs(3_600);

/// The interval is at least this many times the duration of a hash.
const REST_FACTOR: u32 = 50;

/// Number of digests that a replica keeps for slower ones.
const KEPT: usize = 4;

/// Pauses while other replicas hash.
const PAUSES: Backoff = Backoff::new(Duration::from_millis(20), IDLE_INTERVAL);

/// State of a replica at an entry of the log.
pub(super) struct Comparison {
    pub(super) id: u64,
    pub(super) data_number: u64,
    pub(super) answers: Option<u64>,
    pub(super) content: Content,
    pub(super) began: Instant,
}

#[derive(Debug, PartialEq, Eq)]
enum Finding {
    /// No replica differs, or a majority agrees with this one.
    Agreed,
    /// This majority agrees on another state.
    Outvoted(Vec<NodeId>),
    /// The states of these nodes differ, and there is no majority.
    Disputed(Vec<NodeId>),
    /// These nodes have given other answers.
    OtherAnswers(Vec<NodeId>),
}

/// Carries out the comparisons, and begins them while this node leads. Never returns.
pub(super) async fn run(replica: Arc<Replica>, mut comparisons: mpsc::Receiver<Comparison>) {
    let local = &replica.local;
    let mut last = Instant::now();
    let mut took = Duration::ZERO;
    let mut compared = None;
    loop {
        tokio::select! {
            biased;
            Some(comparison) = comparisons.recv() => {
                took = compare(&replica, comparison).await;
                last = Instant::now();
            }
            () = local.node.context.pause(IDLE_INTERVAL) => {}
        }
        if lock(&replica.notes).set_aside.is_some() {
            replica.note_set_aside().await;
        }
        let leads = replica.group.view.borrow().leader == Some(local.me());
        if !leads || last.elapsed() < INTERVAL.max(took * REST_FACTOR) {
            continue;
        }
        // A node that has started anew may have other data, or a version that can be compared again.
        let members = local
            .node
            .context
            .swim
            .members()
            .into_iter()
            .filter(|member| member.state.is_live());
        let starts = Vec::from_iter(members.map(|member| (member.instance, member.boot_epoch)));
        let now = Some((starts, local.progress.borrow().index));
        let raft = replica
            .group
            .raft()
            .filter(|_| now != compared || last.elapsed() >= IDLE_STATE_INTERVAL);
        if let Some(raft) = raft.filter(|raft| raft.status().voters.len() > 1) {
            last = Instant::now();
            compared = raft.propose(Entry::Compare).await.ok().and(now);
        }
    }
}

/// Returns the time that the hash has taken.
async fn compare(replica: &Arc<Replica>, comparison: Comparison) -> Duration {
    let Comparison {
        id,
        data_number,
        answers,
        content,
        began,
    } = comparison;
    let local = &replica.local;
    let tasks = replica.local.node.tasks.clone();
    let hash = move || {
        let mut hasher = Hasher(Box::default(), tasks);
        content(&mut hasher).map(|()| hasher.0.digest())
    };
    let hashed = local.blocking(hash).await;
    let took = began.elapsed();
    if hashed.is_err() || !replica.opener.is_in_memory() {
        replica.note_image(hashed.as_ref().err());
    }
    let Ok(state) = hashed else { return took };
    let own = Digest { id, state, answers };
    {
        let digests = &mut lock(&replica.notes).digests;
        digests.retain(|digest| digest.id != id);
        digests.push(own);
        digests.drain(..digests.len().saturating_sub(KEPT));
    }
    let Some(finding) = ask(replica, own, INTERVAL / 2 + took * 3).await else {
        return took;
    };
    let difference = match finding {
        Finding::Agreed => None,
        Finding::Outvoted(majority) => {
            let text = format!("its data differs from that of nodes {majority:?}, and is replaced by theirs");
            replica.outvoted.send_replace((data_number, majority));
            Some(text)
        }
        Finding::Disputed(nodes) => Some(format!(
            "its data differs from that of nodes {nodes:?}, and no majority agrees"
        )),
        Finding::OtherAnswers(nodes) => Some(format!(
            "it has given other answers than nodes {nodes:?} to the same commands"
        )),
    };
    if let Some(difference) = &difference {
        tracing::error!(
            node_id = local.me(),
            state = local.name,
            difference,
            "the replicas of a state differ"
        );
    }
    lock(&replica.notes).difference = difference;
    took
}

/// Collects the digests of the others. `None` if none of them has one.
async fn ask(replica: &Replica, own: Digest, within: Duration) -> Option<Finding> {
    let local = &replica.local;
    let deadline = Instant::now() + within;
    let mut pauses = PAUSES;
    loop {
        sleep(pauses.advance()).await;
        let voters = replica.group.raft()?.status().voters;
        let generation = replica.group.view.borrow().generation;
        let mut reports = local.ask_all().await;
        reports.retain(|_, report| {
            (report.version, report.generation) == (local.version, generation) && report.index.is_some()
        });
        let digests = reports.iter().filter_map(|(node, report)| {
            Some((*node, *report.digests.iter().find(|digest| digest.id == own.id)?))
        });
        let digests: BTreeMap<NodeId, Digest> = digests.collect();
        if digests.len() == reports.len() || Instant::now() >= deadline {
            return (digests.len() > 1).then(|| judge(own, &digests, &voters));
        }
    }
}

/// `digests` includes that of this node.
fn judge(own: Digest, digests: &BTreeMap<NodeId, Digest>, voters: &BTreeSet<NodeId>) -> Finding {
    let nodes = |is_like: &dyn Fn(&Digest) -> bool| -> Vec<NodeId> {
        digests
            .iter()
            .filter(|(_, digest)| is_like(digest))
            .map(|(node, _)| *node)
            .collect()
    };
    let is_majority =
        |nodes: &[NodeId]| nodes.iter().filter(|node| voters.contains(node)).count() > voters.len() / 2;
    let others = nodes(&|digest| digest.state != own.state);
    if !others.is_empty() && !is_majority(&nodes(&|digest| digest.state == own.state)) {
        let mut sides = digests
            .values()
            .map(|side| nodes(&|digest| digest.state == side.state));
        return sides
            .find(|side| is_majority(side))
            .map_or(Finding::Disputed(others), Finding::Outvoted);
    }
    let others = nodes(&|digest| {
        digest.state == own.state
            && digest
                .answers
                .zip(own.answers)
                .is_some_and(|(one, other)| one != other)
    });
    match others.is_empty() || is_majority(&nodes(&|digest| digest.answers == own.answers)) {
        true => Finding::Agreed,
        false => Finding::OtherAnswers(others),
    }
}

/// Writer that hashes, until the node stops.
struct Hasher(Box<Xxh3>, TaskGroup);

impl Write for Hasher {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.1.is_aborted() {
            return Err(io::Error::other("the node stops"));
        }
        self.0.update(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::{Finding::*, *};

    #[test]
    fn only_a_majority_of_the_voters_outvotes_a_replica() {
        // State and answers of nodes 1 to 4, of which the last is a learner.
        for (hashes, expected) in [
            (&[(7, 0), (7, 0), (7, 0)][..], Agreed),
            (&[(7, 0), (7, 0), (8, 0)], Agreed),
            (&[(8, 0), (7, 0), (7, 0)], Outvoted(vec![2, 3])),
            (&[(8, 0), (7, 0)], Disputed(vec![2])),
            (&[(8, 0), (7, 0), (9, 0), (7, 0)], Disputed(vec![2, 3, 4])),
            (&[(7, 1), (7, 0), (7, 0)], OtherAnswers(vec![2, 3])),
            (&[(7, 1), (7, 1), (7, 0)], Agreed),
        ] {
            let digest = |&(state, answers)| Digest {
                id: 1,
                state,
                answers: Some(answers),
            };
            let digests: BTreeMap<_, _> = (1..).zip(hashes.iter().map(digest)).collect();
            assert_eq!(
                judge(digests[&1], &digests, &[1, 2, 3].into()),
                expected,
                "{hashes:?}"
            );
        }
    }
}
