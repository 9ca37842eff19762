//! Takes one call of an entity from its arrival to its reply.
//!
//! The call waits for the entity's turn, runs the handler, and hands the result to the ledger. It gives up the turn at once,
//! and replies when the result is stored. If the ledger discards it, the call queues again.
//!
//! Only a call that changes its entity needs a receipt. So does any repeat, or an earlier attempt that arrives late could
//! change the entity after the caller has heard that nothing has changed.

mod handler;

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::FutureExt as _;
use rivven_cluster_client::{
    Consistency, Context, Error, Lapsed,
    calls::Guarded,
    entity::{
        handling::Awaited,
        wire::{self, Head, Reply},
    },
};
use rivven_transport::{CallCtx, Rejection};
use rivven_types::{Explanation, codes, internal::lock};
use tokio::{
    sync::oneshot,
    time::{Instant, timeout_at},
};

use super::{Host, STORE_TIMEOUT, claim::Owned};
use crate::{
    circles::{self, AskWait, Wait},
    ledger::{Change, Latest},
    program::Begin,
    receipts::{Known, Receipt, Verdict},
    slots::{MAX_CALLS, Slot, Turn},
};

/// Time limit of one question in a search for circles.
const ASK_TIMEOUT: Duration = Duration::from_secs(1);

/// Most entities that the error of a circle names.
const MAX_NAMED: usize = 8;

/// Work of a call.
#[derive(Clone, Copy)]
pub(crate) enum Action {
    Handle(&'static str, Begin),
    Delete,
}

/// Next step of a call that has the turn.
enum Step {
    Load,
    Run(Latest),
    /// Another attempt of the call has ended on this copy, and is not stored yet.
    Await(Latest),
    Reply(Option<Verdict>, u64),
}

/// Result of a handler, before it is stored.
struct Ended {
    change: Change,
    result: Result<Bytes, Rejection>,
}

impl Ended {
    fn failed(error: impl Into<Rejection>) -> Self {
        Self {
            change: Change::None,
            result: Err(error.into()),
        }
    }
}

/// One attempt of a call, at the owner.
struct Visit<'a> {
    host: &'a Host,
    owned: &'a Owned,
    slot: Arc<Slot>,
    action: Action,
    head: Head,
    request: Bytes,
    cx: Context,
    /// Whether the handler has begun for this attempt, which the library can then no longer refuse.
    has_run: bool,
    /// Whether the call goes to the next owner if its shard begins to move while it queues. A shard that moves already has
    /// admitted it because another one waits for it.
    yields_to_move: bool,
}

impl Host {
    /// Answers `message`. The outer error is the library's, and the inner one the handler's.
    pub(crate) async fn answer(&self, owned: &Owned, action: Action, message: Bytes, cx: Context) -> Guarded {
        let (head, request) = wire::split::<Head>(&message)
            .map_err(|error| Rejection::new(codes::MALFORMED_REQUEST, format!("{}: {error}", self.name)))?;
        wire::check_id(self.name, cx.id())?;
        let key = wire::state_key(self.name, cx.id());
        if matches!(action, Action::Delete) && !cx.caller().rights.allows_keys(&key, true) {
            let cause = format_args!("{} may not write key {key:?}", cx.caller().rights.name());
            return Err(Explanation::new(codes::KEY_NOT_GRANTED, cause).into());
        }
        let slot = match self.enter(&key, head)? {
            Ok(slot) => slot,
            Err(mark) => return Ok(reply(None, mark)),
        };
        let mut visit = Visit {
            host: self,
            owned,
            slot,
            action,
            head,
            request,
            cx,
            has_run: false,
            yields_to_move: !head.is_nested && !owned.shard.is_moving(),
        };
        let answer = visit.run().await;
        answer.map_err(|refusal| match visit.has_run {
            true => Rejection::maybe_executed(refusal),
            false => refusal,
        })
    }

    /// Slot for a call, or a fresh mark if the call needs one.
    fn enter(&self, key: &str, head: Head) -> Result<Result<Arc<Slot>, u64>, Rejection> {
        let mut books = lock(&self.books);
        if !head.is_repeat && !books.receipts.is_fresh(head.mark) {
            return Ok(Err(books.receipts.revision()));
        }
        let slot = books.slots.enter(key, Instant::now());
        let is_over_limit = books.slots.is_over_limit();
        drop(books);
        if is_over_limit {
            self.evict();
        }
        slot.map(Ok).ok_or_else(|| {
            let cause = format!("the entity {key:?} has {MAX_CALLS} calls, a fixed limit");
            Rejection::new(codes::OVERLOADED, cause)
                .with_remedy("back off, or spread the calls over more entities")
        })
    }

    /// Copies an entity from the store into the ledger.
    async fn load(&self, owned: &Owned, key: &Arc<str>) -> Result<(), Error> {
        let known = lock(&self.books).ledger.fence(owned.number());
        let fence = match known {
            Some(fence) => fence,
            None => self.claim(owned).boxed().await?,
        };
        let read = self.raft.read(Consistency::Linearizable, STORE_TIMEOUT, |state| {
            let entry = state.kv.get(key);
            entry.map(|entry| (entry.mod_revision, entry.value.clone()))
        });
        let (revision, state) = read.await?.value.unzip();
        lock(&self.books)
            .ledger
            .load(key, fence, revision.unwrap_or(0), state);
        Ok(())
    }

    /// Asks the owner of an entity what `call` waits for. A question that fails finds no circle.
    async fn ask_wait(&self, call: Awaited) -> Option<Wait> {
        let owner = self.published.read(|state| {
            let shards = state.map().topic(&call.name)?.partition_count();
            let shard = rivven_hashring::key_partition(call.id.as_bytes(), shards);
            state.map().leader(&call.name, shard)
        });
        let (node, _) = owner?;
        let asked = self
            .requester
            .call::<AskWait>(node, &call, CallCtx::timeout(ASK_TIMEOUT));
        asked.await.ok()?
    }
}

impl Visit<'_> {
    async fn run(&mut self) -> Guarded {
        let slot = Arc::clone(&self.slot);
        loop {
            let mut turn = self.turn(&slot).await?;
            let (latest, runs) = loop {
                self.check_may_begin()?;
                match self.next_step() {
                    Step::Load => self.load().await?,
                    Step::Run(latest) => break (latest, true),
                    Step::Await(latest) => break (latest, false),
                    // The caller would take this reply for a proof that nothing was applied.
                    Step::Reply(None, _) if self.has_run => {
                        return Err(Rejection::maybe_executed(
                            "the receipt of the call may have been dropped",
                        ));
                    }
                    Step::Reply(verdict, mark) => return Ok(reply(verdict.map(Verdict::into_result), mark)),
                }
            };
            if !runs {
                let (written, _) = self.stage(&latest, Change::None, None);
                let _ = written.await;
                continue;
            }
            let mut ended = self.run_handler(&mut turn, &latest).await?;
            let before = latest.state.as_ref().map(Bytes::len);
            let room = match &ended.change {
                Change::Put(state) => self.host.room.reserve(&slot.key, before, state.len()),
                Change::None | Change::Delete => Ok(None),
            };
            if let Err(full) = &room {
                *turn.cached = None;
                ended = Ended::failed(full.clone());
            }
            let receipt = self.receipt(&ended);
            let (written, is_backlog_full) = self.stage(&latest, ended.change, receipt);
            let _turn = is_backlog_full.then_some(turn);
            match written.await {
                Ok(Ok(mark)) => return Ok(reply(Some(ended.result), mark)),
                // The store would refuse a repeat too, so this counts as the handler's error.
                Ok(Err(error)) => return Ok(Err(error)),
                Err(_) => self.head.is_repeat = true,
            }
        }
    }

    /// Waits for the entity's turn, unless that is in vain.
    async fn turn<'s>(&self, slot: &'s Slot) -> Result<Turn<'s>, Rejection> {
        let turn = async {
            if !self.head.is_nested {
                return Ok(slot.turn().await);
            }
            tokio::select! {
                biased;
                turn = slot.nested_turn(self.head.id) => Ok(turn),
                refusal = self.find_circle().boxed() => Err(refusal),
            }
        };
        let turn = timeout_at(self.cx.deadline(), turn).await;
        turn.unwrap_or_else(|_| Err(self.too_late()))
    }

    /// Waits until this call must be refused because it is in a circle.
    async fn find_circle(&self) -> Rejection {
        let own = Awaited {
            name: self.host.name.to_owned(),
            id: self.cx.id().to_owned(),
            call: self.head.id,
        };
        let circle = circles::watch(&own, |call| self.host.ask_wait(call)).await;
        let named = circle.iter().take(MAX_NAMED);
        let named = Vec::from_iter(named.map(|call| format!("{} {:?}", call.name, call.id)));
        let cause = format_args!(
            "the call would close a circle of {} in which each entity waits for the next: {}",
            circle.len(),
            named.join(", ")
        );
        Explanation::new(codes::CIRCULAR_CALL, cause).into()
    }

    /// Checks that the caller still waits, and that no other node can run a handler of the entity.
    fn check_may_begin(&self) -> Result<(), Rejection> {
        self.owned.shard.check()?;
        if self.yields_to_move && !self.has_run && self.owned.shard.is_moving() {
            return Err(Lapsed::Released.into());
        }
        match Instant::now() < self.cx.deadline() {
            true => Ok(()),
            false => Err(self.too_late()),
        }
    }

    fn too_late(&self) -> Rejection {
        let cause = format!("the entity {:?} was busy until the deadline", self.slot.key);
        Rejection::new(codes::OVERLOADED, cause).with_remedy("back off, or give the call more time")
    }

    fn next_step(&self) -> Step {
        let Head { id, mark, .. } = self.head;
        let books = lock(&self.host.books);
        // With a copy, the shard has a valid claim, so its receipts are complete.
        let Some((latest, is_staged)) = books.ledger.latest(&self.slot.key, id) else {
            return Step::Load;
        };
        match books.receipts.find(self.owned.number(), id, mark) {
            Known::Ended(verdict) => Step::Reply(Some(verdict), books.receipts.revision()),
            Known::New | Known::Forgotten if is_staged => Step::Await(latest),
            Known::New => Step::Run(latest),
            Known::Forgotten => Step::Reply(None, books.receipts.revision()),
        }
    }

    /// A failure is a refusal after which the caller looks for the owner again.
    async fn load(&self) -> Result<(), Rejection> {
        let loaded = self.host.load(self.owned, &self.slot.key).boxed().await;
        loaded.map_err(|error| {
            let cause = format_args!("the owner cannot load the entity {:?}: ", self.slot.key);
            Explanation::new(codes::NOT_OPEN, cause)
                .because(error.explain())
                .into()
        })
    }

    /// Hands a result to the ledger. Returns the end of its write, and whether the next handler must wait for that.
    fn stage(
        &self,
        latest: &Latest,
        change: Change,
        receipt: Option<Receipt>,
    ) -> (oneshot::Receiver<Result<u64, Rejection>>, bool) {
        let key = &self.slot.key;
        let state_bytes = match &change {
            Change::None => latest.state.as_ref().map_or(0, Bytes::len),
            Change::Put(state) => state.len(),
            Change::Delete => 0,
        };
        let (waiter, written) = oneshot::channel();
        let mut books = lock(&self.host.books);
        books.slots.weigh(key, state_bytes);
        let is_backlog_full = books.ledger.stage((key, latest.copy), change, receipt, waiter);
        let may_have_write = books.ledger.may_have_write();
        drop(books);
        if may_have_write {
            self.host.has_write.notify_one();
        }
        (written, is_backlog_full)
    }
}

/// Reply with the handler's result. Without one, the mark of the call was too old.
fn reply(result: Option<Result<Bytes, Rejection>>, mark: u64) -> Result<Bytes, Rejection> {
    let message = match result.transpose()? {
        Some(answer) => wire::join(&Reply::Answer { mark }, &answer),
        None => wire::join(&Reply::Outdated { mark }, &[]),
    };
    Ok(message.into())
}
