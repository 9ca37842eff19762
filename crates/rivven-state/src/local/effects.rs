//! [`Effects`]: the attempts of a state's effects on this node, and their hand-over to the next leader.

use std::{collections::BTreeMap, sync::Mutex, time::Duration};

use rivven_cluster::{
    NodeId,
    transport::{CallCtx, Lifecycle},
};
use rivven_cluster_runtime::context::Context;
use rivven_types::internal::lock;
use tokio::time::Instant;

use super::schedule::{MAX_BEGUN, Schedule};
use crate::wire::{FailedEffect, PassEffects};

/// Time limit for telling the next leader of the effects that have failed.
const PASS_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(crate) struct Effects {
    /// Counts the running attempts, and refuses new ones while the leadership moves.
    pub(crate) attempts: Lifecycle,
    /// Schedule of each kind of effect, by its number. Only the kinds of this program have one.
    schedules: Mutex<BTreeMap<usize, Schedule>>,
    /// Held during a hand-over, so that the end of one does not resume the attempts during another.
    handing_over: tokio::sync::Mutex<()>,
}

impl Effects {
    pub(crate) fn with_schedule<T>(&self, kind: usize, change: impl FnOnce(&mut Schedule) -> T) -> T {
        change(lock(&self.schedules).entry(kind).or_default())
    }

    /// Continues the effects that have failed under the previous leader.
    pub(crate) fn import(&self, failed: &[FailedEffect]) {
        let mut schedules = lock(&self.schedules);
        let now = Instant::now();
        for effect in failed {
            if let Some(schedule) = schedules.get_mut(&effect.kind) {
                schedule.import(effect, now);
            }
        }
    }

    /// Runs `transfer`, which moves the leadership to the node `to`, once the running effects have ended. Otherwise that
    /// node would repeat them.
    pub(crate) async fn hand_over<T>(
        &self,
        context: &Context,
        state: &str,
        to: NodeId,
        transfer: impl Future<Output = T>,
    ) -> T {
        let _handing_over = self.handing_over.lock().await;
        self.attempts.refuse_work();
        let _paused = Paused(&self.attempts);
        let cut = self.attempts.finish(context.lifecycle.finish_time()).await;
        if !cut.is_empty() {
            tracing::warn!(
                node_id = context.local.node,
                ?cut,
                "effects have not ended within the finish time, and the next leader repeats them"
            );
        }
        let request = (state.to_owned(), self.export());
        if !request.1.is_empty() {
            // Without the list, the next leader counts the attempts from 1.
            drop(
                context
                    .transport
                    .call::<PassEffects>(to, &request, CallCtx::timeout(PASS_TIMEOUT))
                    .await,
            );
        }
        transfer.await
    }

    fn export(&self) -> Vec<FailedEffect> {
        let now = Instant::now();
        let schedules = lock(&self.schedules);
        let all = schedules
            .iter()
            .flat_map(|(kind, schedule)| schedule.export(*kind, now));
        all.take(MAX_BEGUN).collect()
    }
}

/// Lets attempts begin again when it is dropped.
struct Paused<'a>(&'a Lifecycle);

impl Drop for Paused<'_> {
    fn drop(&mut self) {
        self.0.resume();
    }
}
