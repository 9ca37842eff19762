//! Runs the program's code for one call, so that whatever goes wrong in it fails only that call.

use std::{panic::AssertUnwindSafe, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::FutureExt as _;
use rivven_cluster_client::entity::handling::Handling;
use rivven_transport::Rejection;
use rivven_transport_rpc::panic_text;
use rivven_types::{Explanation, codes};
use tokio::time::{Instant, timeout_at};

use super::{Action, Ended, Visit};
use crate::{
    ledger::{Change, Latest, MAX_ANSWER_BYTES},
    program::Begin,
    receipts::{Receipt, Verdict},
    slots::{Cached, Turn},
};

/// Time that a handler gets even if its caller has less.
const MIN_HANDLER_TIME: Duration = Duration::from_secs(10);

impl Visit<'_> {
    /// Runs the handler on `latest`. Afterwards `turn` has an instance only if that equals the result.
    pub(super) async fn run_handler(
        &mut self,
        turn: &mut Turn<'_>,
        latest: &Latest,
    ) -> Result<Ended, Rejection> {
        let cached = turn.cached.take().filter(|cached| cached.copy == latest.copy);
        let Action::Handle(name, begin) = self.action else {
            self.has_run = true;
            return Ok(Ended {
                change: Change::Delete,
                result: Ok(Bytes::new()),
            });
        };
        let run = Handling::new(Arc::clone(&self.slot.key), self.head);
        let shown = self.slot.show_running(&run);
        let limit = self.cx.deadline().max(Instant::now() + MIN_HANDLER_TIME);
        let handler = AssertUnwindSafe(self.handle(begin, cached, latest, &run)).catch_unwind();
        let handled = timeout_at(limit, Arc::clone(&run).scope(handler)).await;
        drop(shown);
        let key = &self.slot.key;
        let (ended, cached) = match handled {
            Ok(Ok(handled)) => handled?,
            Ok(Err(panic)) => {
                let text = panic_text(&*panic);
                tracing::error!(entity = ?key, call = name, panic = ?text, "the handler of an entity has panicked");
                let cause = format_args!("the handler of {name} has panicked: {text}");
                (
                    Ended::failed(Explanation::new(codes::HANDLER_FAILED, cause)),
                    None,
                )
            }
            Err(_) => {
                let cause =
                    format_args!("the handler of {name} has not ended in time for the entity {key:?}");
                (
                    Ended::failed(Explanation::new(codes::ENTITY_TOO_SLOW, cause)),
                    None,
                )
            }
        };
        self.has_run = true;
        *turn.cached = cached;
        Ok(ended)
    }

    /// Runs all of the program's code for one call. Returns the instance too, if it can serve the next call.
    async fn handle(
        &self,
        begin: Begin,
        cached: Option<Cached>,
        latest: &Latest,
        run: &Handling,
    ) -> Result<(Ended, Option<Cached>), Rejection> {
        let key = &*self.slot.key;
        let load = || (self.host.load)(key, latest.state.clone());
        let mut instance = match cached.map_or_else(load, |cached| Ok(cached.instance)) {
            Ok(instance) => instance,
            Err(error) => return Ok((Ended::failed(error), None)),
        };
        let answer = match begin(&mut *instance, &self.request, self.cx.clone())?.await {
            Ok(answer) => answer,
            Err(error) => return Ok((Ended::failed(error), None)),
        };
        let change = match run.deletes() {
            true => Ok(Change::Delete),
            false => instance
                .save(key)
                .map(|state| state.map_or(Change::None, Change::Put)),
        };
        let change = match change.and_then(|change| check_size(key, change, &answer)) {
            Ok(change) => change,
            Err(error) => return Ok((Ended::failed(error), None)),
        };
        let copy = latest.copy;
        let cached = (change != Change::Delete).then_some(Cached { copy, instance });
        let result = Ok(answer);
        Ok((Ended { change, result }, cached))
    }

    /// Receipt of this call, if it needs one.
    pub(super) fn receipt(&self, ended: &Ended) -> Option<Receipt> {
        let needs_one = self.head.is_repeat || ended.change != Change::None;
        needs_one.then(|| Receipt {
            id: self.head.id,
            verdict: match &ended.result {
                Ok(answer) if answer.len() <= MAX_ANSWER_BYTES => Verdict::Answer(answer.clone()),
                Ok(answer) => Verdict::failure(&answer_too_large(&self.slot.key, answer).into()),
                Err(error) => Verdict::failure(error),
            },
        })
    }
}

/// Refuses a change that would fail the write which it shares with others.
fn check_size(key: &str, change: Change, answer: &Bytes) -> Result<Change, Explanation> {
    const LIMIT: usize = rivven_kv::MAX_VALUE_BYTES;
    match &change {
        Change::Put(state) if state.len() > LIMIT => {
            let length = state.len();
            let cause =
                format_args!("the entity {key:?} would have {length} bytes, the fixed limit is {LIMIT}");
            Err(Explanation::new(codes::VALUE_TOO_LARGE, cause).with_remedy("keep less in it, or split it"))
        }
        Change::Put(_) | Change::Delete if answer.len() > MAX_ANSWER_BYTES => {
            Err(answer_too_large(key, answer))
        }
        Change::None | Change::Put(_) | Change::Delete => Ok(change),
    }
}

fn answer_too_large(key: &str, answer: &Bytes) -> Explanation {
    let cause = format_args!(
        "an answer of the entity {key:?} has {} bytes, and at most {MAX_ANSWER_BYTES} are stored, a fixed limit",
        answer.len()
    );
    Explanation::new(codes::RESPONSE_TOO_LARGE, cause)
        .with_remedy("return so much only from a call that changes nothing")
}
