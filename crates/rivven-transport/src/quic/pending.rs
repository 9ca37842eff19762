//! Table of the calls that wait for their answers, without I/O.

use std::task::{Poll, Waker};

use bytes::Bytes;
use rivven_transport_rpc::{Rejection, internal::PartReceiver};
use tokio::time::Instant;

/// Number of low bits of a call number that contain its slot in the table. The others count the uses of the slot,
/// so that a late answer is not taken for that of a later call.
const SLOT_BITS: u32 = 16;

/// Outcome of a call.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Answer {
    Response(Bytes),
    Rejected(Rejection),
    /// The handler ended without an answer.
    Lost,
    /// The deadline has passed.
    Expired,
    /// The connection has ended. [`Pending::closed`] returns the cause.
    Closed,
}

/// Calls in flight on one call stream, by call number.
#[derive(Debug, Default)]
pub(super) struct Pending {
    slots: Vec<Slot>,
    free: Vec<usize>,
    waiting: usize,
    /// Number of the call that was added last.
    latest: u64,
    /// Time of the next call of [`Self::expire`]. No deadline in the table is earlier.
    next_expiry: Option<Instant>,
    closed: Option<String>,
}

#[derive(Debug)]
struct Slot {
    uses: u64,
    state: State,
}

#[derive(Debug)]
enum State {
    Free,
    Waiting {
        max_response: usize,
        deadline: Instant,
        waker: Option<Waker>,
        parts: Option<PartReceiver>,
    },
    Ended(Answer),
}

/// Result of [`Pending::enter`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Entered {
    /// Call number.
    pub(super) call: u64,
    /// True if no further call is likely to follow at once, so that the request should not wait for a batch.
    ///
    /// Further calls are likely while the previous call waits, and while other callers have yet to take their answers.
    /// Older calls that still wait, such as long polls, do not count.
    pub(super) alone: bool,
    /// True if the deadline is the earliest one, so that [`Pending::expire`] must be called by then.
    pub(super) alarm: bool,
}

impl Pending {
    /// Adds a call. `None` if the table is closed.
    pub(super) fn enter(&mut self, max_response: usize, deadline: Instant) -> Option<Entered> {
        if self.closed.is_some() {
            return None;
        }
        let has_untaken_answers = self.slots.len() > self.free.len() + self.waiting;
        let alone = !has_untaken_answers && self.max_response(self.latest).is_none();
        let at = self.free.pop().unwrap_or(self.slots.len());
        if at == self.slots.len() {
            let state = State::Free;
            self.slots.push(Slot { uses: 0, state });
        }
        let slot = self.slots.get_mut(at)?;
        slot.uses += 1;
        slot.state = State::Waiting {
            max_response,
            deadline,
            waker: None,
            parts: None,
        };
        self.waiting += 1;
        let alarm = self.next_expiry.is_none_or(|next| deadline < next);
        if alarm {
            self.next_expiry = Some(deadline);
        }
        let call = (slot.uses << SLOT_BITS) | at as u64;
        self.latest = call;
        Some(Entered { call, alone, alarm })
    }

    fn slot(&mut self, call: u64) -> Option<(usize, &mut Slot)> {
        let at = usize::try_from(call & ((1 << SLOT_BITS) - 1)).ok()?;
        let slot = self.slots.get_mut(at)?;
        (slot.uses == call >> SLOT_BITS).then_some((at, slot))
    }

    /// Maximum length of a call's response. `None` if the call no longer waits.
    pub(super) fn max_response(&mut self, call: u64) -> Option<usize> {
        match self.slot(call)?.1.state {
            State::Waiting { max_response, .. } => Some(max_response),
            State::Free | State::Ended(_) => None,
        }
    }

    /// Receiver of the parts of a call, which has none at first. `None` if the call no longer waits.
    pub(super) fn parts(&mut self, call: u64) -> Option<&mut Option<PartReceiver>> {
        match &mut self.slot(call)?.1.state {
            State::Waiting { parts, .. } => Some(parts),
            State::Free | State::Ended(_) => None,
        }
    }

    /// Ends a call. Returns the waker of its task, if the call still waits and was polled.
    pub(super) fn end(&mut self, call: u64, answer: Answer) -> Option<Waker> {
        let (_, slot) = self.slot(call)?;
        let waker = end(&mut slot.state, answer)?;
        self.waiting -= 1;
        waker
    }

    /// Returns the outcome of a call once, and frees its slot. Before that, registers `waker` for it.
    pub(super) fn poll(&mut self, call: u64, waker: &Waker) -> Poll<Answer> {
        let Some((at, slot)) = self.slot(call) else {
            return Poll::Ready(Answer::Closed);
        };
        match &mut slot.state {
            State::Waiting { waker: known, .. } => {
                if known.as_ref().is_none_or(|known| !known.will_wake(waker)) {
                    *known = Some(waker.clone());
                }
                Poll::Pending
            }
            State::Free => Poll::Ready(Answer::Closed),
            State::Ended(_) => {
                let state = std::mem::replace(&mut slot.state, State::Free);
                self.free.push(at);
                match state {
                    State::Ended(answer) => Poll::Ready(answer),
                    State::Free | State::Waiting { .. } => Poll::Ready(Answer::Closed),
                }
            }
        }
    }

    /// Removes a call whose outcome is not needed. Returns whether it still waited.
    pub(super) fn remove(&mut self, call: u64) -> bool {
        let Some((at, slot)) = self.slot(call) else {
            return false;
        };
        let state = std::mem::replace(&mut slot.state, State::Free);
        let waited = match state {
            State::Free => return false,
            State::Waiting { .. } => true,
            State::Ended(_) => false,
        };
        self.free.push(at);
        self.waiting -= usize::from(waited);
        waited
    }

    /// Ends the calls whose deadline has passed and adds their wakers. Returns when to call this again.
    ///
    /// Checks every slot. Their number is the highest number of calls that were in flight at the same time.
    pub(super) fn expire(&mut self, now: Instant, wakers: &mut Vec<Waker>) -> Option<Instant> {
        let mut earliest: Option<Instant> = None;
        for slot in &mut self.slots {
            let State::Waiting { deadline, .. } = slot.state else {
                continue;
            };
            if deadline <= now {
                wakers.extend(end(&mut slot.state, Answer::Expired).flatten());
                self.waiting -= 1;
            } else {
                earliest = Some(earliest.map_or(deadline, |earliest| earliest.min(deadline)));
            }
        }
        self.next_expiry = earliest;
        earliest
    }

    /// Promises a call of [`Self::expire`] by `time`, so that no later deadline needs an alarm. Returns when to call it.
    pub(super) fn expire_by(&mut self, time: Instant) -> Instant {
        *self
            .next_expiry
            .insert(self.next_expiry.map_or(time, |next| next.min(time)))
    }

    /// Ends all calls, adds their wakers, and accepts no further ones. The first cause counts.
    pub(super) fn close(&mut self, cause: &str, wakers: &mut Vec<Waker>) {
        self.closed.get_or_insert_with(|| cause.to_owned());
        for slot in &mut self.slots {
            wakers.extend(end(&mut slot.state, Answer::Closed).flatten());
        }
        self.waiting = 0;
    }

    /// Cause for which the table was closed. `None` if it is open.
    pub(super) fn closed(&self) -> Option<&str> {
        self.closed.as_deref()
    }

    /// Number of calls that wait for an answer.
    pub(super) fn waiting(&self) -> usize {
        self.waiting
    }
}

/// Ends a waiting call and returns its waker, if it was polled. `None` if the slot has no waiting call.
#[expect(
    clippy::option_option,
    reason = "outer: the call waited; inner: it was polled"
)]
fn end(state: &mut State, answer: Answer) -> Option<Option<Waker>> {
    match std::mem::replace(state, State::Free) {
        State::Waiting { waker, .. } => {
            *state = State::Ended(answer);
            Some(waker)
        }
        other @ (State::Free | State::Ended(_)) => {
            *state = other;
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn waker() -> Waker {
        Waker::noop().clone()
    }

    fn enter(pending: &mut Pending, deadline: Instant) -> u64 {
        pending.enter(100, deadline).unwrap().call
    }

    #[test]
    fn an_answer_reaches_the_call_with_its_number_once() {
        let mut pending = Pending::default();
        let deadline = Instant::now();
        let calls: Vec<_> = (0..300).map(|_| enter(&mut pending, deadline)).collect();
        assert!(pending.poll(calls[7], &waker()).is_pending());
        assert_eq!(pending.max_response(calls[7]), Some(100));
        assert!(pending.end(calls[7], Answer::Lost).is_some());
        assert_eq!(pending.max_response(calls[7]), None);
        assert!(pending.end(calls[7], Answer::Expired).is_none());
        assert_eq!(pending.poll(calls[7], &waker()), Poll::Ready(Answer::Lost));
        assert_eq!(pending.waiting(), 299);
        // The slot is reused. A late answer to the earlier call does not end the later one.
        let next = enter(&mut pending, deadline);
        assert_ne!(next, calls[7]);
        assert!(pending.end(calls[7], Answer::Lost).is_none());
        assert!(pending.poll(next, &waker()).is_pending());
        assert_eq!(pending.slots.len(), 300);
    }

    #[test]
    fn removing_a_call_tells_whether_it_still_waited() {
        let mut pending = Pending::default();
        let [one, two] = [(); 2].map(|()| enter(&mut pending, Instant::now()));
        assert!(pending.end(one, Answer::Lost).is_none());
        assert!(!pending.remove(one));
        assert!(pending.remove(two));
        assert!(!pending.remove(two));
        assert_eq!((pending.waiting(), pending.free.len()), (0, 2));
        let entered = pending.enter(1, Instant::now()).unwrap();
        assert!(entered.alone);
    }

    #[test]
    fn a_long_poll_delays_no_request_and_callers_that_were_answered_together_share_a_write() {
        let mut pending = Pending::default();
        let now = Instant::now();
        let [long_poll, one, two] = [(); 3].map(|()| pending.enter(1, now).unwrap());
        assert_eq!([long_poll.alone, one.alone, two.alone], [true, false, false]);
        pending.end(one.call, Answer::Lost);
        pending.end(two.call, Answer::Lost);
        let mut call_again = |before: Entered| {
            assert!(pending.poll(before.call, &waker()).is_ready());
            pending.enter(1, now).unwrap()
        };
        let again = [one, two].map(&mut call_again);
        assert_eq!(again.map(|entered| entered.alone), [false, false]);
        for entered in again {
            pending.remove(entered.call);
        }
        assert!(pending.enter(1, now).unwrap().alone);
    }

    #[test]
    fn only_the_earliest_deadline_changes_the_alarm() {
        let mut pending = Pending::default();
        let now = Instant::now();
        let ms = |ms| now + Duration::from_millis(ms);
        let alarms = [50, 60, 40, 40].map(|at| pending.enter(1, ms(at)).unwrap().alarm);
        assert_eq!(alarms, [true, false, true, false]);
        let mut woken = Vec::new();
        assert_eq!(pending.expire(ms(39), &mut woken), Some(ms(40)));
        assert_eq!((woken.len(), pending.waiting()), (0, 4));
        assert_eq!(pending.expire(ms(40), &mut woken), Some(ms(50)));
        assert_eq!(pending.waiting(), 2);
        assert_eq!(pending.expire(ms(60), &mut woken), None);
        assert!(pending.enter(1, ms(90)).unwrap().alarm);
        assert_eq!([95, 70].map(|by| pending.expire_by(ms(by))), [ms(90), ms(70)]);
        let alarms = [80, 65].map(|at| pending.enter(1, ms(at)).unwrap().alarm);
        assert_eq!(alarms, [false, true]);
    }

    #[test]
    fn a_closed_table_has_ended_all_calls_and_accepts_none() {
        let mut pending = Pending::default();
        let call = enter(&mut pending, Instant::now());
        assert!(pending.poll(call, &waker()).is_pending());
        let mut woken = Vec::new();
        pending.close("first", &mut woken);
        pending.close("second", &mut woken);
        assert_eq!((woken.len(), pending.closed()), (1, Some("first")));
        assert_eq!(pending.poll(call, &waker()), Poll::Ready(Answer::Closed));
        assert_eq!(pending.enter(1, Instant::now()), None);
    }
}
