//! [`Reader`]: follows many partitions, with one call to each leader.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    fmt,
    future::poll_fn,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use futures_util::{FutureExt as _, StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use rivven_cluster::{NodeId, Position, TopicId, transport::CallCtx};
use tokio::{
    task::yield_now,
    time::{Instant, sleep},
};

use super::{
    ahead::Ahead,
    handle::PartitionLog,
    reader::{self, Fetched, MAX_WAIT, POLL_INTERVAL, Record},
    route::Link,
};
use crate::{
    LogError,
    store::Key,
    wire::{MAX_PIECES, ReadMany, ReadManyRequest, ReadManyResponse},
};

/// A read of several partitions times out if it takes this much longer than its long-poll wait. Each of its partitions
/// is then read separately.
const ANSWER_TIME: Duration = Duration::from_secs(10);

/// Byte limit of a read of a single partition. It is small, because many such reads may run at once.
const SINGLE_BYTES: usize = 64 << 10;

/// Identifies one insertion of a partition into the reader, so that results from an earlier insertion can be discarded.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Ticket {
    key: Key,
    /// Number that rises with each insertion.
    serial: u64,
}

/// Reader that follows any set of partitions of one cluster, each from its own position. It detects a truncated log in
/// the same way as [`PartitionLog::read_after`]. One call reads up to 1,024 partitions of a leader. While the reader
/// is behind, the next call runs while the program works on the last records.
///
/// ```no_run
/// # async fn run(client: rivven_log::LogClient) -> Result<(), rivven_log::LogError> {
/// let mut reader = rivven_log::Reader::default();
/// for log in client.partitions("orders").await? {
///     reader.insert(&log, rivven_cluster::Position::EMPTY);
/// }
/// loop {
///     let ((_topic, partition), fetched) = reader.next().await;
///     println!("partition {partition} has {} more records", fetched?.records.len());
/// }
/// # }
/// ```
#[derive(Default)]
pub struct Reader {
    entries: BTreeMap<Key, Entry>,
    last_serial: u64,
    /// Partitions that wait for the next multi-partition read. The most recently served partitions come last.
    idle: VecDeque<Ticket>,
    shared: Vec<Shared>,
    single: FuturesUnordered<BoxFuture<'static, (Ticket, Result<Fetched, LogError>)>>,
    ready: VecDeque<(Ticket, Result<Fetched, LogError>)>,
}

struct Entry {
    link: Arc<Link>,
    position: Position,
    /// Serial number of the partition's current [`Ticket`].
    serial: u64,
    /// Whether the last read has ended before the end of the log.
    is_behind: bool,
}

/// Way in which a call runs.
#[derive(Clone, Copy)]
enum Run {
    /// Within [`Reader::next`].
    Awaited,
    Ahead,
}

/// Running call that reads several partitions from one leader.
struct Shared {
    leader: NodeId,
    parts: Vec<Ticket>,
    /// Pending response to the call. `None` if the call has failed; each partition is then read in a call of its own.
    answer: BoxFuture<'static, Option<ReadManyResponse>>,
}

impl Reader {
    /// Follows a partition from `position` on. If the reader already follows the partition, the position is replaced.
    /// If the epoch of `position` is 0, the reader does not check whether the log was truncated before that position.
    pub fn insert(&mut self, log: &PartitionLog, position: Position) {
        self.last_serial += 1;
        let key = (log.topic_id(), log.partition());
        let link = Arc::clone(&log.link);
        let serial = self.last_serial;
        self.entries.insert(
            key,
            Entry {
                link,
                position,
                serial,
                is_behind: false,
            },
        );
        self.idle.push_back(Ticket { key, serial });
    }

    /// Stops following a partition.
    pub fn remove(&mut self, partition: (TopicId, u32)) {
        self.entries.remove(&partition);
    }

    /// Waits for new records of any partition. If the reader has no partitions, it waits forever. After an error, the
    /// failed partition is removed from the reader; insert it again to continue.
    ///
    /// Cancel safety: no record is lost.
    pub async fn next(&mut self) -> ((TopicId, u32), Result<Fetched, LogError>) {
        loop {
            while let Some((ticket, result)) = self.ready.pop_front() {
                let Ticket { key, serial } = ticket;
                let Some(entry) = self.entries.get_mut(&key).filter(|entry| entry.serial == serial) else {
                    continue;
                };
                let Ok(fetched) = &result else {
                    self.remove(key);
                    return (key, result);
                };
                let Some(after) = fetched.records.last().map(Record::position_after) else {
                    self.idle.push_back(ticket);
                    continue;
                };
                // These records have been here before, and the next call has begun.
                if entry.position == after {
                    return (key, result);
                }
                // A program that wants only a few records causes one read.
                let was_behind = entry.is_behind;
                entry.is_behind = fetched.more_from().is_some();
                entry.position = after;
                let reads_ahead = was_behind && entry.is_behind && self.ready.is_empty();
                self.idle.push_back(ticket);
                if !reads_ahead {
                    return (key, result);
                }
                // The records wait in the queue, because this future may be dropped.
                self.ready.push_front((ticket, result));
                if poll_fn(|cx| Poll::Ready(self.poll_calls(cx))).await.is_pending() {
                    self.call(Run::Ahead).await;
                    yield_now().await;
                }
            }
            // Collect the finished calls first. `Self::call` may cancel and replace a call, and would then lose an
            // answer that has already arrived.
            if poll_fn(|cx| Poll::Ready(self.poll_calls(cx))).await.is_pending() {
                self.call(Run::Awaited).await;
                poll_fn(|cx| self.poll_calls(cx)).await;
            }
        }
    }

    fn entry(&self, Ticket { key, serial }: Ticket) -> Option<&Entry> {
        self.entries.get(&key).filter(|entry| entry.serial == serial)
    }

    /// Starts reading the partitions that have no read in flight, grouped by leader. If a running call to the same
    /// leader has room for these partitions, cancels that call and starts one combined call instead.
    async fn call(&mut self, run: Run) {
        let links = self
            .idle
            .iter()
            .filter_map(|ticket| Some((*ticket, Arc::clone(&self.entry(*ticket)?.link))));
        let mut by_leader = BTreeMap::<_, Vec<_>>::new();
        for (ticket, link) in Vec::from_iter(links) {
            by_leader.entry(link.leader().await).or_default().push(ticket);
        }
        self.idle.clear();
        for (leader, mut parts) in by_leader {
            let Some(leader) = leader else {
                parts.into_iter().for_each(|ticket| self.read_singly(ticket));
                continue;
            };
            let fits = |call: &Shared| call.leader == leader && call.parts.len() + parts.len() <= MAX_PIECES;
            if let Some(at) = self.shared.iter().position(fits) {
                parts.extend(self.shared.swap_remove(at).parts);
            }
            parts.retain(|ticket| self.entry(*ticket).is_some());
            let calls = parts
                .chunks(MAX_PIECES)
                .filter_map(|parts| self.share(leader, parts, run));
            let calls: Vec<_> = calls.collect();
            self.shared.extend(calls);
        }
    }

    fn share(&self, leader: NodeId, parts: &[Ticket], run: Run) -> Option<Shared> {
        let first = &self.entry(*parts.first()?)?.link;
        let link = Arc::clone(first);
        let entries = parts.iter();
        let entries = entries.filter_map(|ticket| self.entry(*ticket));
        let request = ReadManyRequest {
            parts: entries
                .map(|entry| (entry.link.target.clone(), entry.position.offset))
                .collect(),
            wait_ms: u32::try_from(MAX_WAIT.as_millis()).unwrap_or(u32::MAX),
        };
        let answer = async move {
            let sent = Instant::now();
            let answer = link
                .call_once::<ReadMany>(&request, CallCtx::timeout(MAX_WAIT + ANSWER_TIME))
                .await;
            // If too many reads are waiting at the leader, it cuts the long poll short and sends an empty answer. Back
            // off in that case.
            if answer.as_ref().is_ok_and(Vec::is_empty) && sent.elapsed() < MAX_WAIT / 2 {
                sleep(POLL_INTERVAL).await;
            }
            answer.ok()
        };
        Some(Shared {
            leader,
            parts: parts.to_vec(),
            answer: match run {
                Run::Awaited => answer.boxed(),
                Run::Ahead => Ahead::start(first, answer).map(Option::flatten).boxed(),
            },
        })
    }

    /// Reads one partition in a call of its own. Unlike a multi-partition read, this call follows leader changes,
    /// returns detailed errors, and checks for a truncation.
    fn read_singly(&mut self, ticket: Ticket) {
        if let Some(Entry { link, position, .. }) = self.entry(ticket) {
            let link = Arc::clone(link);
            let position = *position;
            let read = async move {
                (
                    ticket,
                    reader::read_after(&link, position, SINGLE_BYTES, POLL_INTERVAL).await,
                )
            };
            self.single.push(read.boxed());
        }
    }

    /// Handles the calls that have ended. Returns `Ready` if at least one call has ended.
    fn poll_calls(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let mut poll = Poll::Pending;
        while let Poll::Ready(Some(read)) = self.single.poll_next_unpin(cx) {
            self.ready.push_back(read);
            poll = Poll::Ready(());
        }
        for mut call in std::mem::take(&mut self.shared) {
            match call.answer.poll_unpin(cx) {
                Poll::Pending => {
                    self.shared.push(call);
                    continue;
                }
                Poll::Ready(Some(answers)) => self.handle(&call.parts, answers),
                Poll::Ready(None) => call.parts.into_iter().for_each(|ticket| self.read_singly(ticket)),
            }
            poll = Poll::Ready(());
        }
        poll
    }

    fn handle(&mut self, parts: &[Ticket], answers: ReadManyResponse) {
        let mut answered = BTreeSet::new();
        for (index, response) in answers {
            let ticket = parts
                .get(index as usize)
                .filter(|ticket| answered.insert(**ticket));
            let Some((&ticket, position)) =
                ticket.and_then(|ticket| Some((ticket, self.entry(*ticket)?.position)))
            else {
                continue;
            };
            // A leader never changes records that it has written. A check for a truncation is therefore needed only if
            // the leader epoch has changed.
            let continues = |fetched: &Fetched| {
                let first = fetched.records.first();
                first.is_some_and(|first| [first.epoch, Position::EMPTY.epoch].contains(&position.epoch))
            };
            match response
                .map(|response| Fetched::from_offset(position.offset, response))
                .filter(continues)
            {
                Some(fetched) => self.ready.push_back((ticket, Ok(fetched))),
                None => self.read_singly(ticket),
            }
        }
        self.idle
            .extend(parts.iter().filter(|ticket| !answered.contains(ticket)));
    }
}

impl fmt::Debug for Reader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let positions = self.entries.iter().map(|(key, entry)| (key, entry.position));
        f.debug_map().entries(positions).finish()
    }
}
