//! Watches of a client, and what the node that serves them knows of each. Sends nothing itself.

use std::collections::{BTreeMap, BTreeSet};

use crate::watch::wire::{Wanted, WatchPoll, WatchResults};
use rivven_kv::{ChangePosition, KeyRange, KvAnswer, Refusal};
use tokio::sync::watch;

/// State of a request for changes.
#[derive(Clone, Debug)]
pub(crate) enum Reply {
    /// There are no changes before this revision.
    Quiet(u64),
    /// Result of the request.
    Answered(Result<KvAnswer, Refusal>),
    /// The node cannot push changes, so the watch must send a query.
    Unsupported,
}

#[derive(Debug)]
struct Request {
    wanted: Wanted,
    reply: watch::Sender<Reply>,
    /// Number of the call of the current session that has carried it.
    sent: Option<u64>,
}

/// Requests by the id of their watch.
#[derive(Debug, Default)]
pub(super) struct Table {
    requests: BTreeMap<u64, Request>,
    unsent: BTreeSet<u64>,
    /// Watches that the current session has, and those among them that have ended.
    known: BTreeSet<u64>,
    ended: BTreeSet<u64>,
}

impl Table {
    /// Requests the next changes of a watch that has no request.
    pub(super) fn request(
        &mut self,
        id: u64,
        range: KeyRange,
        from: ChangePosition,
    ) -> watch::Receiver<Reply> {
        let (reply, receiver) = watch::channel(Reply::Quiet(0));
        let wanted = Wanted { id, range, from };
        let sent = None;
        self.requests.insert(id, Request { wanted, reply, sent });
        self.unsent.insert(id);
        receiver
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

    /// Delivers the answer to the call `number`. Answers must be delivered in the order of their calls.
    pub(super) fn deliver(&mut self, number: u64, answer: WatchResults) {
        let has_results = !answer.results.is_empty();
        for (id, result) in answer.results {
            if let Some(request) = self.requests.remove(&id) {
                self.unsent.remove(&id);
                request.reply.send_replace(Reply::Answered(result));
            }
        }
        // Beside busy watches, the quiet ones are not visited for every answer.
        let visits_all = !has_results || self.requests.len() <= 16 || number.is_multiple_of(256);
        if !visits_all || answer.quiet_before == 0 {
            return;
        }
        let covered = |request: &&mut Request| request.sent.is_some_and(|sent| sent <= number);
        for request in self.requests.values_mut().filter(covered) {
            if request.wanted.from.revision < answer.quiet_before {
                request.wanted.from = ChangePosition::at(answer.quiet_before);
                // A watch needs no wake-up for this: it looks when its wait ends.
                request.reply.send_if_modified(|reply| {
                    *reply = Reply::Quiet(answer.quiet_before);
                    false
                });
            }
        }
    }

    /// Gives all requests the same `reply`.
    pub(super) fn reply_to_all(&mut self, reply: &Reply) {
        self.unsent.clear();
        for request in std::mem::take(&mut self.requests).into_values() {
            request.reply.send_replace(reply.clone());
        }
    }

    /// Prepares for a new session, to which all requests are sent again.
    pub(super) fn restart(&mut self) {
        self.requests.values_mut().for_each(|request| request.sent = None);
        self.unsent = self.requests.keys().copied().collect();
        self.known.clear();
        self.ended.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
