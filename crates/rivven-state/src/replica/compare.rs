//! Comparison of the replicas. The leader puts an entry into the log; each replica hashes its state there, and judges
//! itself by the hashes of the others. [`Poll`] has the rules of that judgement.
//!
//! A hash reads the whole state, so the leader begins a comparison only in these cases:
//!
//! | Case | Pause since the last comparison |
//! |---|---|
//! | commands were applied, or a node has started | [`INTERVAL`], or [`REST_FACTOR`] times the duration of a hash |
//! | nothing has changed | [`IDLE_STATE_INTERVAL`] |
//! | an upgrade waits for the replicas to have the same data | a second, or the duration of a hash |

use std::{
    collections::BTreeMap,
    io::{self, Write},
    sync::Arc,
    time::Duration,
};

use futures_util::future::join_all;
use rivven_cluster::{NodeId, transport::TaskGroup};
use rivven_transport_rpc::internal::lock;
use rivven_types::internal::Backoff;
use tokio::{
    sync::mpsc,
    time::{Instant, sleep},
};
use xxhash_rust::xxh3::Xxh3;

use super::{
    data::{DataCounts, Outvoted, Replica},
    files,
    verdict::{Poll, Verdict, digests_at, is_comparable},
};
use crate::{
    local::IDLE_INTERVAL,
    machine::Content,
    sequencer::Entry,
    wire::{Digest, LastHash},
};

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
    /// Counts from before the content was taken.
    pub(super) counts: DataCounts,
    pub(super) answers: Option<u64>,
    pub(super) content: Content,
    pub(super) began: Instant,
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
                took = compare(&replica, comparison, &comparisons).await;
                last = Instant::now();
            }
            () = local.node.context.pause(IDLE_INTERVAL) => {}
        }
        if lock(&replica.notes).set_aside.is_some() {
            replica.note_set_aside().await;
        }
        lock(&replica.answers).trim(local.queue.memory_share());
        let leads = replica.group.view.borrow().leader == Some(local.me());
        if !leads || last.elapsed() < IDLE_INTERVAL.max(took) {
            continue;
        }
        match alignment(&replica).await {
            Alignment::NotDue if last.elapsed() >= INTERVAL.max(took * REST_FACTOR) => {}
            Alignment::NotDue | Alignment::Proceeds => continue,
            Alignment::NeedsComparison => {
                if let Some(raft) = replica.group.raft() {
                    last = Instant::now();
                    // After a failure the next round repeats it.
                    drop(raft.propose(Entry::Compare).await);
                }
                continue;
            }
        }
        // A restart counts as a change: the node may have other data, or now the same version as the others.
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

/// Stage of the alignment that precedes the version of this program.
enum Alignment {
    /// The version is in use, or a member lacks it.
    NotDue,
    NeedsComparison,
    /// Replicas copy, or all are aligned. A comparison would outdate the hash that the copies inherit, and a state that is
    /// not deterministic would never be upgraded.
    Proceeds,
}

async fn alignment(replica: &Replica) -> Alignment {
    let local = &replica.local;
    if !local.is_upgrading() {
        return Alignment::NotDue;
    }
    let reports = local.ask_all().await;
    let Some(members) = local.upgrading_members(&reports) else {
        return Alignment::NotDue;
    };
    let applies = |node| reports.get(node).is_some_and(|report| report.index.is_some());
    match members.iter().all(applies) && !local.are_aligned(&members).await {
        true => Alignment::NeedsComparison,
        false => Alignment::Proceeds,
    }
}

/// Hashes the state, and judges this replica. Returns the time that the hash has taken. `later` has the comparisons
/// that wait.
async fn compare(
    replica: &Arc<Replica>,
    comparison: Comparison,
    later: &mpsc::Receiver<Comparison>,
) -> Duration {
    let Comparison {
        id,
        data_number,
        counts,
        answers,
        content,
        began,
    } = comparison;
    let local = &replica.local;
    let tasks = replica.local.node.tasks.clone();
    let hash = move || {
        let mut hasher = Hasher {
            hash: Box::default(),
            tasks,
        };
        content(&mut hasher).map(|()| hasher.hash.digest())
    };
    let hashed = local.blocking(hash).await;
    let took = began.elapsed();
    // A state in memory hashes without an image, so its success does not show that an image can be written.
    if hashed.is_err() || !replica.opener.is_in_memory() {
        replica.note_image(hashed.as_ref().err());
    }
    let Ok(state) = hashed else { return took };
    let own = Digest { id, state, answers };
    // The version may come into use before this replica judges. The hashes are then still those of the conversions.
    let is_alignment = local.is_upgrading();
    {
        let mut notes = lock(&replica.notes);
        if notes.counts.replacements != counts.replacements {
            return took;
        }
        if is_alignment {
            notes.origin.last_hash = LastHash::Known { id, state };
        }
        let digests = &mut notes.digests;
        digests.retain(|digest| digest.id != id);
        digests.push(own);
        digests.drain(..digests.len().saturating_sub(KEPT));
    }
    let Some(asked) = ask(replica, own, is_alignment, INTERVAL / 2 + took * 3, later).await else {
        return took;
    };
    if lock(&replica.notes).counts.replacements != counts.replacements {
        return took;
    }
    if !is_alignment {
        if replica.origin().copied_from.is_some() && asked.poll.confirms(own) {
            confirm(replica, counts).await;
        }
        judge(replica, &asked.poll, own, data_number);
        return took;
    }
    // Until all members have the version, its replicas may differ by the command at which each was converted.
    if asked.has_all_upgraded
        && local.is_upgrading()
        && let Some(majority) = asked.poll.side_to_copy()
    {
        replica.outvoted.send_replace(Outvoted {
            data_number,
            majority,
        });
    }
    took
}

/// Reports a difference, and has this replica refilled if it is outvoted.
fn judge(replica: &Replica, poll: &Poll, own: Digest, data_number: u64) {
    let local = &replica.local;
    let difference = match poll.judge(own) {
        Verdict::Agreed => None,
        Verdict::Outvoted(majority) => {
            let text = format!("its data differs from that of nodes {majority:?}, and is replaced by theirs");
            replica.outvoted.send_replace(Outvoted {
                data_number,
                majority,
            });
            Some(text)
        }
        Verdict::Disputed(nodes) if poll.sources.is_empty() => Some(format!(
            "its data differs from that of nodes {nodes:?}, and no majority agrees"
        )),
        Verdict::Disputed(nodes) => {
            let copies = poll.sources.iter();
            let copies =
                copies.map(|(copy, source)| format!("node {copy} has a copy of the data of node {source}"));
            let copies = Vec::from_iter(copies).join(", ");
            Some(format!(
                "its data differs from that of nodes {nodes:?}, and no majority agrees: {copies}, which counts once"
            ))
        }
        Verdict::OtherAnswers(nodes) => Some(format!(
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
}

/// Lets this replica count as a witness of its own, unless its data was replaced or copied since the hash, at which it had
/// these `counts`. A copy keeps the former origin, and may share a drift that the hash has not seen.
async fn confirm(replica: &Arc<Replica>, counts: DataCounts) {
    // With the data locked, no refill replaces the directory meanwhile, and no image is taken.
    let confirmed = replica.write(move |replica, data| {
        if data.is_none() || lock(&replica.notes).counts != counts {
            return;
        }
        // After a failure the next comparison repeats it.
        let dir = files::current(&replica.local.dir).ok().flatten();
        if dir.is_some_and(|dir| files::set_source(&dir, None).is_ok()) {
            lock(&replica.notes).origin.copied_from = None;
        }
    });
    confirmed.await;
}

struct Asked {
    poll: Poll,
    /// Whether the poll has all members that an upgrade to the version of this program needs.
    has_all_upgraded: bool,
}

/// Collects the digests of the others, until all have one, the time is up, or a later comparison waits. `None` if none of
/// them has one.
async fn ask(
    replica: &Replica,
    own: Digest,
    is_alignment: bool,
    within: Duration,
    later: &mpsc::Receiver<Comparison>,
) -> Option<Asked> {
    let local = &replica.local;
    let deadline = Instant::now() + within;
    let mut pauses = PAUSES;
    loop {
        sleep(pauses.advance()).await;
        let voters = replica.group.raft()?.status().voters;
        let generation = replica.group.view.borrow().generation;
        let mut reports = local.ask_all().await;
        let upgrading = local.upgrading_members(&reports);
        reports.retain(|_, report| is_comparable(report, local.version, generation, is_alignment));
        let digests = digests_at(&reports, own.id);
        if digests.len() < reports.len() && Instant::now() < deadline && later.is_empty() {
            continue;
        }
        if digests.len() <= 1 {
            return None;
        }
        let has_all_upgraded = upgrading.is_some_and(|members| members.iter().eq(digests.keys()));
        let poll = Poll {
            me: local.me(),
            sources: sources(replica, &digests).await?,
            digests,
            voters,
            members: local.members(),
        };
        return Some(Asked {
            poll,
            has_all_upgraded,
        });
    }
}

/// Source of each of these replicas that is an unconfirmed copy. `None` if one of them does not answer.
async fn sources(replica: &Replica, digests: &BTreeMap<NodeId, Digest>) -> Option<BTreeMap<NodeId, NodeId>> {
    let all_agree = digests
        .values()
        .zip(digests.values().skip(1))
        .all(|(one, next)| one.state == next.state);
    let mut sources = BTreeMap::new();
    // The sources matter only if replicas differ, or if this replica is a copy that awaits its confirmation.
    if all_agree && replica.origin().copied_from.is_none() {
        return Some(sources);
    }
    let origins = join_all(digests.keys().map(|node| replica.local.ask_origin(*node))).await;
    for (node, origin) in digests.keys().zip(origins) {
        sources.extend(origin?.copied_from.map(|source| (*node, source)));
    }
    Some(sources)
}

/// Writer that hashes, until the node stops.
struct Hasher {
    hash: Box<Xxh3>,
    tasks: TaskGroup,
}

impl Write for Hasher {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.tasks.is_aborted() {
            return Err(io::Error::other("the node stops"));
        }
        self.hash.update(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
