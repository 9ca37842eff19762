//! [`FlowControl`]: slows senders of large messages to the rate at which their messages complete.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, Mutex},
    time::Duration,
};

use rivven_types::internal::lock;
use tokio::{sync::oneshot, time::Instant};

/// Bytes that may be in flight even if no message has completed recently.
const MIN_WINDOW: u64 = 64 << 10;

/// Time penalty of a waiting message, per byte of its size. Messages are ordered by arrival time plus penalty, so small
/// messages overtake large messages, but only for a bounded time.
///
/// For example, a message of 1 MB can be overtaken by tiny messages that arrive up to 4 s after it.
const WAIT_PER_BYTE: Duration = Duration::from_micros(4);

/// Messages that complete within this time of each other share one entry of `Window::completed`. This bounds the number
/// of entries.
const RECORD_TIME: Duration = Duration::from_millis(10);

/// Number of queues for waiting messages. A sender uses the queue `sender % QUEUES`, so several senders may share a
/// queue.
const QUEUES: u64 = 61;

/// `FlowControl::pause` adds this many bytes to the bytes in flight. The amount exceeds every limit, so no message is
/// admitted during the pause.
const PAUSE_BYTES: u64 = 1 << 44;

/// Adaptive limit on the bytes in flight. The limit follows the speed of links and disks, so that no long queue forms
/// in front of them.
///
/// The limit is 64 KiB plus the bytes that have completed within the last `period`. The bytes in flight therefore take
/// about one `period` to drain. Work that completes in less than a `period` is hardly limited.
///
/// - If nothing is in flight, a message of any size is admitted.
/// - Smaller messages overtake larger messages that wait, but only for a bounded time.
/// - Different [senders](Self::admit_from) take turns.
/// - The caller must bound the number of waiting messages.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() {
/// # async fn replicate(_: &[u8]) {}
/// # let batch = vec![0; 1 << 20];
/// let flow = rivven_transport_rpc::FlowControl::default();
/// let permit = flow.admit(batch.len(), std::time::Duration::from_millis(250)).await;
/// replicate(&batch).await;
/// permit.complete();
/// # }
/// ```
#[derive(Clone, Debug, Default)]
pub struct FlowControl(Arc<Mutex<Window>>);

/// Permit for one message. The message's bytes count as in flight until the permit is dropped or
/// [completed](Self::complete).
#[derive(Debug)]
#[must_use = "dropping the permit admits the next message"]
pub struct FlowPermit {
    flow: FlowControl,
    bytes: u64,
    admitted: Instant,
    is_complete: bool,
}

/// Sort key of a waiting message: its arrival time plus a delay that grows with its size, and then a serial number.
type QueuePosition = (Instant, u64);

#[derive(Debug, Default)]
struct Window {
    in_flight: u64,
    period: Duration,
    latency: Duration,
    /// Time and size in bytes of the messages that have completed within the last `period`, oldest first.
    completed: VecDeque<(Instant, u64)>,
    /// Queues that are not empty.
    queues: BTreeMap<u64, Queue>,
    serial: u64,
}

/// Waiting messages of one sender.
#[derive(Debug, Default)]
struct Queue {
    waiting: BTreeMap<QueuePosition, (u32, oneshot::Sender<FlowPermit>)>,
    /// Estimated completion time of the last message that was admitted from this queue.
    ///
    /// This time makes senders take turns. Waiting messages are ranked by arrival time plus a penalty for their size.
    /// If this queue's next message arrived before `busy_until`, it is ranked as if it had arrived at `busy_until`.
    busy_until: Option<Instant>,
}

impl Window {
    /// Removes the waiting message whose turn is next, and counts its bytes as in flight. Returns `None` if no message
    /// waits, or if that message would exceed the limit on bytes in flight.
    fn next(&mut self, now: Instant) -> Option<(u32, oneshot::Sender<FlowPermit>)> {
        let first = |(number, queue): (&u64, &Queue)| {
            let (position, (bytes, _)) = queue.waiting.first_key_value()?;
            let earliest = queue.busy_until.map(|until| until + WAIT_PER_BYTE * *bytes);
            Some((earliest.max(Some(position.0)), *position, *number, *bytes))
        };
        let (_, position, number, bytes) = self.queues.iter().filter_map(first).min()?;
        if !self.take(bytes.into(), now) {
            return None;
        }
        self.queues.get_mut(&number)?.busy_until = Some(now + self.latency);
        self.remove(number, position)
    }

    fn remove(&mut self, number: u64, position: QueuePosition) -> Option<(u32, oneshot::Sender<FlowPermit>)> {
        let waiting = &mut self.queues.get_mut(&number)?.waiting;
        let removed = waiting.remove(&position);
        if waiting.is_empty() {
            self.queues.remove(&number);
        }
        removed
    }

    /// Counts `bytes` as in flight if the limit allows that.
    fn take(&mut self, bytes: u64, now: Instant) -> bool {
        let ended = self.completed.partition_point(|(at, _)| *at + self.period < now);
        self.completed.drain(..ended);
        let limit = MIN_WINDOW + self.completed.iter().map(|(_, bytes)| bytes).sum::<u64>();
        let fits = self.in_flight == 0 || self.in_flight.saturating_add(bytes) <= limit;
        self.in_flight += if fits { bytes } else { 0 };
        fits
    }

    /// Records that a message of `bytes` has completed. `self.latency` must already be the latency of that message.
    fn record(&mut self, bytes: u64, now: Instant) {
        // The limit on bytes in flight is based on the bytes transferred during the last period. If the message took
        // longer than one period, count only one period's share of its bytes. For example, count half of the bytes if
        // it took two periods.
        let share = u128::from(bytes) * self.period.as_micros() / self.latency.as_micros().max(1);
        let bytes = bytes.min(share.try_into().unwrap_or(bytes));
        match self.completed.back_mut() {
            Some((at, sum)) if now < *at + RECORD_TIME => *sum += bytes,
            _ => self.completed.push_back((now, bytes)),
        }
    }
}

impl FlowControl {
    /// Waits until a message of `bytes` may be sent.
    ///
    /// The bytes in flight are limited to roughly the amount that has completed within the last `period`. Choose a
    /// `period` that is longer than the usual latency of one message.
    ///
    /// Cancel safe: dropping the future removes the message from the queue.
    pub async fn admit(&self, bytes: usize, period: Duration) -> FlowPermit {
        self.admit_from(0, bytes, period).await
    }

    /// Like [`Self::admit`], for one of several senders. The backlog of one `sender` does not delay the other senders.
    pub async fn admit_from(&self, sender: u64, bytes: usize, period: Duration) -> FlowPermit {
        let number = sender % QUEUES;
        let now = Instant::now();
        let size = u32::try_from(bytes).unwrap_or(u32::MAX);
        let (admit, admitted) = oneshot::channel();
        let position = {
            let mut window = lock(&self.0);
            window.period = period;
            if window.queues.is_empty() && window.take(size.into(), now) {
                return self.permit(size.into());
            }
            window.serial += 1;
            let position = (now + WAIT_PER_BYTE * size, window.serial);
            let queue = window.queues.entry(number).or_default();
            queue.waiting.insert(position, (size, admit));
            position
        };
        let _waiting = Waiting(self, number, position);
        self.admit_waiting();
        // The `await` cannot fail, so the empty fallback permit is never used. It would fail only if the message were
        // removed from the queue without a permit. Only dropping `_waiting` does that, which happens later.
        admitted.await.unwrap_or_else(|_| self.permit(0))
    }

    /// Admits no further message until the returned permit is dropped.
    pub fn pause(&self) -> FlowPermit {
        lock(&self.0).in_flight += PAUSE_BYTES;
        self.permit(PAUSE_BYTES)
    }

    /// Latency of the most recently ended message, from its admission until its permit was completed or dropped.
    #[must_use]
    pub fn latency(&self) -> Duration {
        lock(&self.0).latency
    }

    /// Number of messages that wait.
    #[must_use]
    pub fn waiting(&self) -> usize {
        lock(&self.0)
            .queues
            .values()
            .map(|queue| queue.waiting.len())
            .sum()
    }

    fn permit(&self, bytes: u64) -> FlowPermit {
        FlowPermit {
            flow: self.clone(),
            bytes,
            admitted: Instant::now(),
            is_complete: false,
        }
    }

    fn admit_waiting(&self) {
        let next = || lock(&self.0).next(Instant::now());
        // Send the permit without holding the lock. If its receiver is gone, the permit is dropped here, and dropping
        // it takes the lock.
        while let Some((bytes, admit)) = next() {
            drop(admit.send(self.permit(bytes.into())));
        }
    }
}

/// Removes a message from the queue when its caller stops waiting.
struct Waiting<'a>(&'a FlowControl, u64, QueuePosition);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let removed = lock(&self.0.0).remove(self.1, self.2);
        if removed.is_some() {
            self.0.admit_waiting();
        }
    }
}

impl FlowPermit {
    /// Reports that the message was delivered. This raises the limit on bytes in flight by the size of the message, for
    /// the next `period`. If the message has failed, drop the permit instead.
    pub fn complete(mut self) {
        self.is_complete = self.bytes < PAUSE_BYTES;
    }
}

impl Drop for FlowPermit {
    fn drop(&mut self) {
        {
            let mut window = lock(&self.flow.0);
            window.in_flight -= self.bytes;
            if self.bytes < PAUSE_BYTES {
                window.latency = self.admitted.elapsed();
            }
            if self.is_complete {
                window.record(self.bytes, Instant::now());
            }
        }
        self.flow.admit_waiting();
    }
}

#[cfg(test)]
mod tests {
    use futures_util::{FutureExt as _, future::join_all};
    use tokio::time::{sleep, sleep_until, timeout};

    use super::*;

    const PERIOD: Duration = Duration::from_millis(250);

    /// Sends 1,000 messages of 100 kB at once over a link. Returns the time for all, and the longest time in flight.
    async fn send(bytes_per_ms: u64, delay_ms: u64) -> (u128, u128) {
        let flow = FlowControl::default();
        let begun = Instant::now();
        let busy = Mutex::new(begun);
        let one = async |_| {
            let permit = flow.admit(100_000, PERIOD).await;
            let sent = Instant::now();
            let left = sent.max(*lock(&busy)) + Duration::from_micros(100_000_000 / bytes_per_ms);
            *lock(&busy) = left;
            sleep_until(left + Duration::from_millis(delay_ms)).await;
            permit.complete();
            sent.elapsed()
        };
        let longest = join_all((0..1_000).map(one)).await.into_iter().max();
        (begun.elapsed().as_millis(), longest.unwrap().as_millis())
    }

    #[tokio::test(start_paused = true)]
    async fn a_link_stays_busy_and_its_queue_short() {
        // Rate, delay, and bounds in ms: for all messages, and for one.
        for (bytes_per_ms, delay_ms, all, one) in [
            (500, 1, 201_000, 800),
            (12_500, 1, 8_100, 300),
            (12_500, 100, 9_500, 300),
            (1_000_000, 1, 130, 130),
        ] {
            let took = send(bytes_per_ms, delay_ms).await;
            assert!(took.0 <= all && took.1 <= one, "{bytes_per_ms}: {took:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn batches_that_complete_at_once_do_not_grow_on_a_slow_link() {
        let flow = FlowControl::default();
        for _ in 0..20 {
            let batch: Vec<_> = std::iter::from_fn(|| flow.admit(10_000, PERIOD).now_or_never()).collect();
            let millis = batch.len() as u64 * 100;
            assert!(millis <= 1_000, "{millis} ms");
            sleep(Duration::from_millis(millis)).await;
            batch.into_iter().for_each(FlowPermit::complete);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_smaller_message_passes_a_larger_one_for_a_while() {
        for (later_s, passes) in [(1, true), (5, false)] {
            let flow = FlowControl::default();
            let first = flow.admit(1 << 20, PERIOD).await;
            let mut large = flow.admit(1 << 20, PERIOD).boxed();
            assert!(timeout(Duration::from_secs(later_s), &mut large).await.is_err());
            let mut small = flow.admit(5_000, PERIOD).boxed();
            assert!((&mut small).now_or_never().is_none());
            drop(first);
            assert_eq!((&mut small).now_or_never().is_some(), passes);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn senders_take_turns_however_long_their_backlogs_are() {
        let flow = FlowControl::default();
        let order = Mutex::new(String::new());
        let one = async |sender: u8| {
            let _permit = flow.admit_from(sender.into(), 100_000, PERIOD).await;
            lock(&order).push(sender.into());
            sleep(PERIOD).await;
        };
        join_all(b"aaaaaabbc".map(one)).await;
        assert_eq!(*lock(&order), "aabcabaaa");
    }

    #[tokio::test(start_paused = true)]
    async fn a_pause_admits_nothing_and_cancelled_calls_leave_nothing_behind() {
        let flow = FlowControl::default();
        let pause = flow.pause();
        assert!(timeout(PERIOD, flow.admit(1, PERIOD)).await.is_err());
        let mut admitted_late = flow.admit(1, PERIOD).boxed();
        assert!((&mut admitted_late).now_or_never().is_none());
        assert_eq!(flow.waiting(), 1);
        pause.complete();
        sleep(PERIOD).await;
        drop(admitted_late);
        let window = lock(&flow.0);
        assert_eq!(
            (window.in_flight, window.queues.len(), window.completed.len()),
            (0, 0, 0)
        );
    }
}
