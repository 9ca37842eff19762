//! Runs the calls of a set with the data of their shards.

use std::{
    panic::{AssertUnwindSafe, resume_unwind},
    sync::Arc,
    time::Duration,
};

use futures_util::FutureExt as _;
use rivven_cluster_client::owner::in_shard;
use rivven_transport::{Rejection, Work};
use rivven_types::{Explanation, codes};
use tokio::time::{sleep, timeout};

use crate::{
    ownership::{Open, Owner},
    priority::Priority,
};

/// Time that a call waits at the new owner for the gain, before its caller has to try again.
const GAIN_WAIT: Duration = Duration::from_millis(250);

/// Time that a long poll gets to answer by itself once its shard moves.
const POLL_GRACE: Duration = Duration::from_millis(100);

/// Properties of a call that decide when its shard admits it, and how long a move waits for it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ShardCall {
    /// Name of the method.
    pub(crate) name: &'static str,
    pub(crate) priority: Priority,
    pub(crate) is_long_poll: bool,
}

impl<D> Open<D> {
    fn admit(self: &Arc<Self>, call: ShardCall) -> Option<(Arc<Self>, Work)> {
        let gates = [
            (Priority::Ordinary, &self.calls),
            (Priority::Awaited, &self.awaited_calls),
            (Priority::Last, &self.last_calls),
        ];
        let mut open = gates.into_iter().filter(|(needed, _)| *needed <= call.priority);
        let work = open.find_map(|(_, calls)| calls.begin(call.name))?;
        Some((Arc::clone(self), work))
    }
}

impl<D: Send + Sync + 'static> Owner<D> {
    /// Runs `handler` with the data of the shard `number`, if this node owns it.
    ///
    /// A panic of the handler passes through, and makes the node gain the shard anew.
    pub(crate) async fn call_shard<F: Future>(
        &self,
        number: u32,
        call: ShardCall,
        handler: impl FnOnce(Arc<D>) -> F,
    ) -> Result<F::Output, Rejection> {
        let admitted = self.open.borrow().get(&number).and_then(|open| open.admit(call));
        let (open, work) = match admitted {
            Some(admitted) => admitted,
            None => self.await_gain(number, call).await?,
        };
        let lead = &open.shard.lead;
        lead.check()?;
        let data = Arc::clone(&open.data);
        let handled = in_shard(open.shard.id(), async move { handler(data).await });
        let ends_poll = async {
            open.shard.moving().await;
            sleep(POLL_GRACE).await;
        };
        let answer = tokio::select! {
            biased;
            answer = AssertUnwindSafe(handled).catch_unwind() => answer,
            () = ends_poll, if call.is_long_poll => {
                return Err(Rejection::maybe_executed("the shard moves, which ends its long polls"));
            }
            () = work.cut() => {
                return Err(Rejection::maybe_executed("the shard has closed, and the handler has not ended in time"));
            }
        };
        let answer = answer.unwrap_or_else(|panic| {
            open.calls.stop();
            resume_unwind(panic)
        });
        // The handler may have taken so long that another node owns the shard.
        if lead.check().is_err() && lead.ready().await.is_err() {
            return Err(Rejection::maybe_executed(
                "the node has lost the shard during the call",
            ));
        }
        Ok(answer)
    }

    /// Waits briefly for a shard that this node is about to open. Any other call must go to the owner at once.
    async fn await_gain(&self, number: u32, call: ShardCall) -> Result<(Arc<Open<D>>, Work), Rejection> {
        let is_gaining = self.published.read(|state| {
            let set = state.map().topic(self.status.name.as_ref());
            let shard = set.and_then(|set| set.partition(number));
            shard.is_some_and(|shard| {
                shard.leader_start() == Some(self.context.start()) && shard.hand_over_to().is_none()
            })
        });
        if !is_gaining {
            return Err(self.not_owned(number));
        }
        let mut open = self.open.subscribe();
        let opened = open.wait_for(|all| all.get(&number).is_some_and(|open| open.calls.takes_work()));
        let opened = timeout(GAIN_WAIT, opened).await;
        let admitted = opened.ok().and_then(|all| all.ok()?.get(&number)?.admit(call));
        admitted.ok_or_else(|| {
            let cause = format!(
                "the owner in {} has not gained its shard in time",
                self.status.name
            );
            Explanation::new(codes::NOT_OPEN, cause)
                .with_remedy("see `rivven-node status`")
                .into()
        })
    }

    /// Refusal of a call for the shard `number`, after which the caller looks for the owner until its deadline.
    fn not_owned(&self, number: u32) -> Rejection {
        let set = &self.status.name;
        let cause = format!("the called node does not own shard {number} of {set}");
        let remedy = format!(
            "check that the call names the set {set}, which serves this method, and see `rivven-node status`"
        );
        Explanation::new(codes::LEADERSHIP_SUPERSEDED, cause)
            .with_remedy(remedy)
            .into()
    }
}
