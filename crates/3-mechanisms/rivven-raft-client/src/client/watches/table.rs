//! Watches of a client, and what the node that serves them knows of each. Sends nothing itself.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    sync::Arc,
};

use rivven_kv::{ChangePosition, KeyRange, KvAnswer, KvEvent};

use super::inbox::{Inbox, Reply};
use crate::watch::wire::{PushedChanges, Wanted, WatchPoll, WatchResults};

#[derive(Debug)]
struct Request {
    wanted: Wanted,
    inbox: Arc<Inbox>,
    /// Number of the call of the current session that has carried it.
    sent: Option<u64>,
}

impl Request {
    /// Passes on all changes before the revision `next`.
    fn advance(&mut self, events: Vec<KvEvent>, next: u64) {
        self.wanted.from = ChangePosition::at(next);
        self.inbox.push(events, next);
    }
}

/// Requests by the id of their watch.
#[derive(Debug, Default)]
pub(super) struct Table {
    requests: BTreeMap<u64, Request>,
    unsent: BTreeSet<u64>,
    /// Watches that the current session has, and those among them that have ended.
    known: BTreeSet<u64>,
    ended: BTreeSet<u64>,
    /// Number of restarts, which tells the current session from earlier ones.
    pub(super) epoch: u64,
    /// Number of the oldest call without an answer.
    awaited: u64,
    /// Changes that the call after it has pushed. They wait, because the two calls may use different connections.
    early: Vec<PushedChanges>,
    /// Whether changes were pushed since the last answer.
    has_pushed: bool,
    /// Whether a part of the current session could not be decoded, so that later ones would leave a gap.
    pub(super) has_gap: bool,
}

impl Table {
    /// Requests the next changes of a watch that has no request.
    pub(super) fn request(&mut self, id: u64, range: KeyRange, from: ChangePosition) -> Arc<Inbox> {
        let inbox = Arc::<Inbox>::default();
        let request = Request {
            wanted: Wanted { id, range, from },
            inbox: Arc::clone(&inbox),
            sent: None,
        };
        self.requests.insert(id, request);
        self.unsent.insert(id);
        inbox
    }

    /// Forgets a watch.
    pub(super) fn end(&mut self, id: u64) {
        self.requests.remove(&id);
        self.unsent.remove(&id);
        self.ended.extend(self.known.take(&id));
    }

    /// Whether a request waits to be sent. Ended watches wait for the next call, unless there are many.
    pub(super) fn has_news(&self) -> bool {
        !self.unsent.is_empty() || self.ended.len() >= WatchPoll::MAX_WATCHES
    }

    /// Whether the session has no watches, not even ended ones.
    pub(super) fn is_unused(&self) -> bool {
        self.unsent.is_empty() && self.known.is_empty() && self.ended.is_empty()
    }

    /// Wanted and ended watches for the call `number`. Ended ones go first, because they count towards the quota.
    pub(super) fn send(&mut self, number: u64) -> (Vec<Wanted>, Vec<u64>) {
        let ended = (0..WatchPoll::MAX_WATCHES)
            .map_while(|_| self.ended.pop_first())
            .collect();
        let mut wanted = Vec::new();
        while self.ended.is_empty()
            && wanted.len() < WatchPoll::MAX_WATCHES
            && let Some(request) = self.unsent.pop_first().and_then(|id| self.requests.get_mut(&id))
        {
            request.sent = Some(number);
            self.known.insert(request.wanted.id);
            wanted.push(request.wanted.clone());
        }
        (wanted, ended)
    }

    /// Delivers a part of the call `number` in the session `epoch`. `None` stands for a malformed one.
    pub(super) fn push(&mut self, epoch: u64, number: u64, part: Option<Vec<PushedChanges>>) {
        if epoch != self.epoch || self.has_gap {
            return;
        }
        match part {
            None => self.has_gap = true,
            Some(part) if number > self.awaited => self.early.extend(part),
            Some(part) => self.pass_on(part),
        }
    }

    /// Delivers the answer to the call `number`. Answers must be delivered in the order of their calls. Returns whether a
    /// watch has got anything since the previous answer.
    pub(super) fn deliver(&mut self, number: u64, answer: WatchResults) -> bool {
        let has_results = !answer.results.is_empty();
        for (id, result) in answer.results {
            if let Some(request) = self.requests.remove(&id) {
                self.unsent.remove(&id);
                request.inbox.end(Reply::Answered(result));
            }
        }
        // Beside busy watches, the quiet ones are not visited for every answer.
        if !has_results || self.requests.len() <= 16 || number.is_multiple_of(256) {
            self.note_quiet(number, answer.quiet_before);
        }
        self.awaited = number + 1;
        let early = mem::take(&mut self.early);
        self.pass_on(early);
        mem::take(&mut self.has_pushed) || has_results
    }

    /// Gives all requests the same `reply`.
    pub(super) fn reply_to_all(&mut self, reply: &Reply) {
        self.unsent.clear();
        for request in mem::take(&mut self.requests).into_values() {
            request.inbox.end(reply.clone());
        }
    }

    /// Prepares for a new session, to which the requests are sent again.
    pub(super) fn restart(&mut self) {
        let mut requests = mem::take(&mut self.requests);
        // Each session would push more for a reader that does not read. So it must ask again.
        for (_, request) in requests.extract_if(.., |_, request| request.inbox.read_before().is_none()) {
            request.inbox.end(Reply::Answered(Ok(KvAnswer::Changes {
                events: Vec::new(),
                next: request.wanted.from,
                more: true,
            })));
        }
        requests.values_mut().for_each(|request| request.sent = None);
        *self = Self {
            unsent: requests.keys().copied().collect(),
            requests,
            epoch: self.epoch + 1,
            ..Self::default()
        };
    }

    fn pass_on(&mut self, part: Vec<PushedChanges>) {
        for PushedChanges { id, next, events } in part {
            self.has_pushed = true;
            if let Some(request) = self.requests.get_mut(&id) {
                request.advance(events, next);
            }
        }
    }

    /// Advances the requests that the node had at the call `number` to the revision `quiet_before`.
    fn note_quiet(&mut self, number: u64, quiet_before: u64) {
        let covered = |request: &&mut Request| request.sent.is_some_and(|sent| sent <= number);
        for request in self.requests.values_mut().filter(covered) {
            if request.wanted.from.revision < quiet_before {
                request.advance(Vec::new(), quiet_before);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::{super::inbox::Received, *};

    /// Part with one change of the watch 1.
    fn part(revision: u8) -> Option<Vec<PushedChanges>> {
        PushedChanges::decode(&[1, revision + 1, 1, revision, 1, b'k', 0, 0])
    }

    /// Revisions of the unread changes.
    fn unread(inbox: &Inbox) -> Vec<u64> {
        match inbox.receive().now_or_never() {
            Some(Received::Pushed { events, .. }) => events.iter().map(|event| event.revision).collect(),
            Some(Received::Last(_)) | None => Vec::new(),
        }
    }

    fn table_with_request() -> (Table, Arc<Inbox>) {
        let mut table = Table::default();
        let inbox = table.request(1, KeyRange::all(), ChangePosition::at(3));
        table.send(0);
        (table, inbox)
    }

    #[test]
    fn the_parts_of_a_call_wait_for_the_answer_to_the_call_before() {
        let (mut table, inbox) = table_with_request();
        table.push(0, 1, part(5));
        table.push(0, 0, part(4));
        assert_eq!(unread(&inbox), [4]);
        assert!(table.deliver(0, WatchResults::default()));
        table.push(0, 1, part(6));
        assert_eq!(unread(&inbox), [5, 6]);
    }

    #[test]
    fn a_new_session_continues_behind_the_last_part_before_a_malformed_one() {
        let (mut table, inbox) = table_with_request();
        table.push(0, 0, part(4));
        table.push(0, 0, None);
        table.push(0, 0, part(6));
        assert_eq!(unread(&inbox), [4]);
        table.restart();
        table.push(0, 0, part(7));
        assert!(unread(&inbox).is_empty());
        assert_eq!(table.send(0).0[0].from, ChangePosition::at(5));
    }

    #[test]
    fn a_new_session_sends_nothing_for_a_watch_with_unread_changes() {
        let (mut table, inbox) = table_with_request();
        table.push(0, 0, part(4));
        table.restart();
        assert!(table.is_unused());
        assert_eq!(unread(&inbox), [4]);
        assert!(matches!(inbox.receive().now_or_never(), Some(Received::Last(_))));
    }

    #[test]
    fn progress_counts_only_for_requests_that_the_node_had_and_survives_its_session() {
        let mut table = Table::default();
        let quiet = |quiet_before| WatchResults {
            quiet_before,
            ..WatchResults::default()
        };
        let _early = table.request(1, KeyRange::all(), ChangePosition::at(3));
        table.send(1);
        let _late = table.request(2, KeyRange::all(), ChangePosition::at(3));
        table.send(2);
        table.deliver(1, quiet(9));
        table.restart();
        let positions: Vec<_> = table
            .send(0)
            .0
            .iter()
            .map(|wanted| wanted.from.revision)
            .collect();
        assert_eq!(positions, [9, 3]);
        table.end(1);
        assert_eq!(table.send(1), (Vec::new(), vec![1]));
    }
}
