//! Reachability of the other members, and the difference of their clocks.
//!
//! Gossip detects that a node is gone, and Raft that there is no quorum, but neither reports the cause: a name that
//! does not resolve, another certificate authority, a wrong clock, a firewall. Calls between the members do.

mod clocks;

use std::{collections::BTreeMap, ops::RangeInclusive, sync::Mutex, time::Duration};

use bytes::Bytes;
use futures_util::future::{join_all, select_all};
use rivven_cluster_runtime::members::MAX_CALLING_MEMBERS;
use rivven_raft::RaftStatus;
use rivven_transport::{CallCtx, CallError, Method, Router, Transport, methods};
use rivven_transport_rpc::internal::unix_ms;
use rivven_types::{NodeId, internal::lock};
use tokio::time::{Instant, sleep_until};

use self::clocks::{Clocks, Now};

/// Timeout of a call.
const ASK_TIMEOUT: Duration = Duration::from_millis(750);

/// Interval at which a call without an answer is sent again.
const REPEAT_INTERVAL: Duration = Duration::from_millis(250);

// Otherwise a call would time out before it is sent again.
const _: () = assert!(REPEAT_INTERVAL.as_millis() < ASK_TIMEOUT.as_millis());

/// Maximum number of times that one call is sent. Its time limit follows a measured round trip, which may be long.
const MAX_REPEATS: u32 = 64;

/// Number of consecutive failed calls after which a member counts as silent. One fails with every restart, and two on a
/// slow link that loses packets.
const FAILED_CALLS_UNTIL_SILENT: u32 = 3;

/// Time without an answer after which a member counts as silent one failed call earlier. Over a long link, each call takes
/// long to fail.
const SILENT_TIME: Duration = Duration::from_millis(3_500);

/// Pause after an answer between two members of which one is a learner, for each member beyond [`FEW_MEMBERS`]. Their
/// number of calls would otherwise grow with the square of the members.
const PAUSE_PER_MEMBER: Duration = Duration::from_millis(700);

/// Number of members up to which each round calls all of them.
const FEW_MEMBERS: usize = 4;

/// Upper bound of [`learner_pause`].
const MAX_PAUSE: Duration = Duration::from_millis(3_500);

/// Age up to which the answer to any other call replaces a call of a round.
const RECENT_ANSWER: Duration = Duration::from_millis(400);

/// Longest time between two calls of a round to one member. Other answers show that it lives, but not its clock.
const CLOCK_INTERVAL: Duration = Duration::from_secs(5);

// Otherwise the reading of a member's clock would expire before the next one arrives.
const _: () = assert!(CLOCK_INTERVAL.as_millis() < clocks::MAX_AGE.as_millis());

/// Request of [`PaddedClock`]: as many bytes as the smallest packet that QUIC needs to pass.
static PADDING: [u8; 1_200] = [0; 1_200];

methods! {
    /// Call that returns the receiver's clock, in milliseconds since the Unix epoch.
    pub Clock = 0x0206, "cluster.clock", Control, 16 => 16, () => u64;
    /// Like [`Clock`], with a request that fills a packet, as log entries do.
    PaddedClock = 0x0226, "cluster.padded-clock", Control, 2 << 10 => 16, Bytes => u64;
}

/// Pause after an answer between two of `members` of which one is a learner.
pub fn learner_pause(members: usize) -> Duration {
    let beyond_few = u32::try_from(members.saturating_sub(FEW_MEMBERS)).unwrap_or(u32::MAX);
    PAUSE_PER_MEMBER.saturating_mul(beyond_few).min(MAX_PAUSE)
}

/// Answers the calls of other members for the time.
pub(crate) fn serve(router: &Router) {
    router.register::<Clock, _, _>(|_caller, ()| async { Ok(unix_ms()) });
    router.register::<PaddedClock, _, _>(|_caller, _padding| async { Ok(unix_ms()) });
}

/// Results of this node's calls to a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answers {
    /// Time since its last answer.
    pub unheard: Duration,
    /// Error of the last call, if so many have failed that the member counts as silent.
    pub silence: Option<String>,
    /// Milliseconds by which this node's clock is ahead of the member's, if it has answered the last call with it.
    pub ahead_ms: Option<i64>,
}

/// Latest state of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Contact {
    /// The member answers. `ahead_ms` is how far this node's clock is ahead of the member's; `None` for earlier
    /// releases.
    Answers { ahead_ms: Option<i64> },
    /// The last `times` calls failed, the latest one with `cause`.
    Silent { times: u32, cause: String },
}

impl Contact {
    /// State after one more call.
    fn after(before: Option<&Self>, answer: Result<Option<i64>, String>) -> Self {
        match (answer, before) {
            (Ok(ahead_ms), _) => Self::Answers { ahead_ms },
            (Err(cause), Some(Self::Silent { times, .. })) => Self::Silent {
                times: times.saturating_add(1),
                cause,
            },
            (Err(cause), Some(Self::Answers { .. }) | None) => Self::Silent { times: 1, cause },
        }
    }

    /// Last error, if a member that was `unheard` for so long counts as silent.
    fn silence(&self, unheard: Duration) -> Option<&str> {
        let needed = FAILED_CALLS_UNTIL_SILENT - u32::from(unheard >= SILENT_TIME);
        match self {
            Self::Silent { times, cause } if *times >= needed => Some(cause),
            Self::Silent { .. } | Self::Answers { .. } => None,
        }
    }
}

/// Size of the request of a call for the time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CallSize {
    Small,
    FullPacket,
}

/// State of a member, with its times.
#[derive(Debug)]
struct Known {
    contact: Contact,
    /// Time of its last answer, or of the first call if it has given none.
    heard: Instant,
    /// End of the last call of a round.
    asked: Instant,
}

impl Known {
    /// Records the last answer to any call. Returns whether the member needs no call now: it was heard within `pause`,
    /// or just now.
    fn can_wait(&mut self, answered: Option<Instant>, pause: Duration, now: Instant) -> bool {
        if !matches!(self.contact, Contact::Answers { .. }) {
            return false;
        }
        self.heard = answered.map_or(self.heard, |answered| answered.max(self.heard));
        // Only an answer to some other call replaces the call of a round. Rounds are quick while another member is silent,
        // and the answer to the last round would delay the first call that notices a failure of this member.
        let recent = if self.heard > self.asked {
            RECENT_ANSWER
        } else {
            Duration::ZERO
        };
        now < self.heard + pause.max(recent) && now < self.asked + CLOCK_INTERVAL
    }
}

/// State of the members that this node calls.
#[derive(Debug)]
pub(crate) struct Contacts {
    known: Mutex<BTreeMap<NodeId, Known>>,
    clocks: Mutex<Clocks>,
    /// Last known leader.
    leader: Mutex<Option<NodeId>>,
    /// Time of the last call with a full-sized packet to each member.
    padded: Mutex<BTreeMap<NodeId, Instant>>,
    since: Instant,
}

impl Contacts {
    /// Creates the state of a node that starts now.
    pub(crate) fn new() -> Self {
        Self {
            known: Mutex::default(),
            clocks: Mutex::default(),
            leader: Mutex::default(),
            padded: Mutex::default(),
            since: Instant::now(),
        }
    }

    /// Time since the start of the node.
    pub(crate) fn age(&self) -> Duration {
        self.since.elapsed()
    }

    /// Current leader; during an election the previous one, since a new one follows shortly. `None` without a quorum,
    /// or while this node does not take part in Raft.
    pub(crate) fn steady_leader(&self, raft: &RaftStatus) -> Option<NodeId> {
        let mut last = lock(&self.leader);
        let elects = [&raft.no_quorum, &raft.suspended, &raft.stopped]
            .iter()
            .all(|cause| cause.is_none());
        if raft.leader.is_some() || !elects {
            *last = raft.leader;
        }
        *last
    }

    /// Calls each of the other members that is due. Returns `true` if all have answered.
    pub(crate) async fn ask(&self, transport: &Transport, raft: &RaftStatus) -> bool {
        let mut members = raft.voters.clone();
        if raft.voters.len() + raft.learners.len() <= MAX_CALLING_MEMBERS {
            members.extend(&raft.learners);
        }
        if !members.remove(&raft.node_id) {
            members.clear();
        }
        lock(&self.known).retain(|node, _| members.contains(node));
        let pause = learner_pause(members.len() + 1);
        for (node, known) in lock(&self.known).iter_mut() {
            let are_voters = raft.voters.contains(node) && raft.voters.contains(&raft.node_id);
            let pause = if are_voters { Duration::ZERO } else { pause };
            if known.can_wait(transport.last_answer(*node), pause, Instant::now()) {
                members.remove(node);
            }
        }
        let asking = members.into_iter().map(|node| async move {
            let answer = ask(transport, node, self.next_call_size(node), &self.clocks).await;
            let answers = answer.is_ok();
            let mut known = lock(&self.known);
            let before = known.get(&node);
            let asked = Instant::now();
            let heard = before.filter(|_| !answers).map_or(asked, |before| before.heard);
            let contact = Contact::after(before.map(|before| &before.contact), answer);
            known.insert(
                node,
                Known {
                    contact,
                    heard,
                    asked,
                },
            );
            answers
        });
        join_all(asking).await.into_iter().all(|answers| answers)
    }

    /// Size of the next call to `node`. One call in each [`CLOCK_INTERVAL`] fills a packet, because a path may pass small
    /// packets and drop those with log entries.
    fn next_call_size(&self, node: NodeId) -> CallSize {
        let mut padded = lock(&self.padded);
        padded.retain(|_, at| at.elapsed() < CLOCK_INTERVAL);
        let is_due = !padded.contains_key(&node);
        padded.entry(node).or_insert_with(Instant::now);
        if is_due {
            CallSize::FullPacket
        } else {
            CallSize::Small
        }
    }

    /// Median of the members' clocks, or the range between the two in the middle. `None` unless a majority of the
    /// voters takes part. Calls voters only while too few readings are recent.
    pub(crate) async fn agreed_ms(
        &self,
        transport: &Transport,
        raft: &RaftStatus,
    ) -> Option<RangeInclusive<u64>> {
        let unread = || -> Vec<NodeId> {
            let clocks = lock(&self.clocks);
            let now = now();
            let others = raft.voters.iter().copied().filter(|node| *node != raft.node_id);
            others.filter(|node| clocks.of(*node, now).is_none()).collect()
        };
        let is_majority = || 2 * unread().len() < raft.voters.len();
        if !is_majority() {
            let calls = unread()
                .into_iter()
                .map(|node| ask(transport, node, CallSize::Small, &self.clocks));
            join_all(calls).await;
        }
        is_majority().then(|| lock(&self.clocks).median(now()))
    }

    /// Members that this node calls.
    pub(crate) fn called(&self) -> Vec<NodeId> {
        lock(&self.known).keys().copied().collect()
    }

    /// Results of the calls to `node`; `None` if this node does not call it.
    pub(crate) fn answers(&self, node: NodeId) -> Option<Answers> {
        let known = lock(&self.known);
        let Known { contact, heard, .. } = known.get(&node)?;
        let unheard = heard.elapsed();
        Some(Answers {
            unheard,
            silence: contact.silence(unheard).map(str::to_owned),
            ahead_ms: match contact {
                Contact::Answers { ahead_ms } => *ahead_ms,
                Contact::Silent { .. } => None,
            },
        })
    }
}

/// Sends a call that changes nothing again and again until one ends, so that lost packets do not look like a fault.
/// Returns its result and its duration.
pub async fn call_repeatedly<M: Method>(
    transport: &Transport,
    node: NodeId,
    request: &M::Request,
    limit: Duration,
) -> (Result<M::Response, CallError>, Duration) {
    let began = Instant::now();
    let deadline = began + limit;
    let mut calls = Vec::new();
    for at in delays(limit).map(|delay| began + delay) {
        calls.push(Box::pin(async move {
            if Instant::now() < at {
                sleep_until(at).await;
            }
            let sent = Instant::now();
            let result = transport.call::<M>(node, request, CallCtx::until(deadline)).await;
            (result, sent.elapsed())
        }));
    }
    let (first_to_end, _index, _others) = select_all(calls).await;
    first_to_end
}

/// Times after which a call with the time limit `limit` is sent; at least one.
fn delays(limit: Duration) -> impl Iterator<Item = Duration> {
    let all = (0..MAX_REPEATS).map(|number| REPEAT_INTERVAL * number);
    all.take_while(move |delay| delay.is_zero() || *delay < limit)
}

fn now() -> Now {
    Now {
        monotonic: Instant::now(),
        unix_ms: unix_ms(),
    }
}

/// Difference of the local clock to that of `member`, or the reason why it does not answer.
async fn ask(
    transport: &Transport,
    member: NodeId,
    size: CallSize,
    clocks: &Mutex<Clocks>,
) -> Result<Option<i64>, String> {
    let asked = unix_ms();
    let limit = transport.answer_timeout(member, ASK_TIMEOUT);
    let (answer, _took) = if size == CallSize::FullPacket {
        let padding = Bytes::from_static(&PADDING);
        call_repeatedly::<PaddedClock>(transport, member, &padding, limit).await
    } else {
        call_repeatedly::<Clock>(transport, member, &(), limit).await
    };
    match answer {
        Ok(theirs) => {
            lock(clocks).note(member, theirs, now());
            // The member read its clock between the two local readings.
            let ours = asked.midpoint(unix_ms());
            Ok(Some(ours.cast_signed().saturating_sub(theirs.cast_signed())))
        }
        // A refusal proves that the member is alive. It may be starting.
        Err(CallError::Rejected(_)) => Ok(None),
        // Only the cause: the problem text already says that the member is silent.
        Err(CallError::Unreachable { cause, .. }) => Err(cause),
        Err(error) => Err(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_repeats_of_a_call_do_not_grow_with_a_time_limit_of_days() {
        let repeats = |ms| delays(Duration::from_millis(ms)).count();
        assert_eq!([0, 750, 751, 864_000_000].map(repeats), [1, 3, 4, 64]);
    }

    #[test]
    fn a_member_is_silent_from_the_third_question_without_an_answer_until_the_next_answer() {
        let mut contact = None;
        for (answer, silent) in [
            (Err("a"), None),
            (Ok(Some(3)), None),
            (Err("b"), None),
            (Err("c"), None),
            (Err("d"), Some("d")),
            (Err("e"), Some("e")),
            (Ok(None), None),
        ] {
            let after = Contact::after(contact.as_ref(), answer.map_err(str::to_owned));
            assert_eq!(after.silence(Duration::ZERO), silent, "{after:?}");
            contact = Some(after);
        }
    }

    #[test]
    fn other_answers_replace_the_calls_of_a_round_until_the_clocks_must_be_compared() {
        let began = Instant::now();
        let at = |ms| began + Duration::from_millis(ms);
        let can_wait = |contact, answered_ms, pause_ms, now_ms| {
            let heard = began;
            let asked = began;
            let mut known = Known {
                contact,
                heard,
                asked,
            };
            known.can_wait(Some(at(answered_ms)), Duration::from_millis(pause_ms), at(now_ms))
        };
        let answers = || Contact::Answers { ahead_ms: None };
        assert!(can_wait(answers(), 700, 0, 750));
        assert!(!can_wait(answers(), 300, 0, 750), "the link may be cut");
        assert!(!can_wait(answers(), 0, 0, 250), "only the round was answered");
        assert!(!can_wait(answers(), 5_200, 0, 5_250));
        assert!(can_wait(answers(), 0, 3_500, 3_000));
        assert!(!can_wait(Contact::after(None, Err(String::new())), 700, 0, 750));
    }

    #[test]
    fn two_failed_calls_suffice_if_they_took_long() {
        let silence = |times| {
            let cause = String::new();
            Contact::Silent { times, cause }.silence(SILENT_TIME).is_some()
        };
        assert_eq!([1, 2].map(silence), [false, true]);
    }
}
