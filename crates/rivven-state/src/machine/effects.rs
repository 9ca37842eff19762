//! [`EffectKind`]: type-erased wrapper of the program's functions that find and run one kind of effect.

use std::{any::Any, panic::AssertUnwindSafe, sync::Arc};

use futures_util::{FutureExt as _, future::BoxFuture};

use super::{
    failure::{Failure, run},
    interface::Machine,
    round_trip::EncodedCommand,
};
use crate::state::{BoxError, EffectRun, Messages};

/// Name that error messages use for the program's function that runs an effect.
const HANDLER: &str = "effect handler";

/// Pending effect.
pub(crate) struct Effect {
    pub(crate) id: u64,
    start: Box<dyn FnOnce(EffectRun) -> BoxFuture<'static, Result<EncodedCommand, BoxError>> + Send>,
}

impl Effect {
    /// Runs the effect, and returns the command that records its result.
    pub(crate) async fn run(self, attempt: EffectRun) -> Result<EncodedCommand, Failure> {
        let attempt = (self.start)(attempt);
        match AssertUnwindSafe(attempt).catch_unwind().await {
            Ok(result) => run(HANDLER, || result),
            Err(panic) => Err(Failure::of_panic(HANDLER, &*panic)),
        }
    }
}

type Pending = dyn Fn(&dyn Any, usize) -> Result<Vec<Effect>, BoxError> + Send + Sync;

/// The functions that were passed to one call of [`StateBuilder::effects`](crate::StateBuilder::effects). Cheap to
/// clone.
#[derive(Clone)]
pub(crate) struct EffectKind(Arc<Pending>);

impl EffectKind {
    pub(crate) fn new<S, E, F>(
        pending: impl Fn(&S, usize) -> Result<Vec<(u64, E)>, BoxError> + Send + Sync + 'static,
        handler: impl Fn(E, EffectRun) -> F + Send + Sync + 'static,
    ) -> Self
    where
        S: Messages,
        E: Send + 'static,
        F: Future<Output = Result<S::Command, BoxError>> + Send + 'static,
    {
        let handler = Arc::new(handler);
        let erase = move |(id, effect)| {
            let handler = Arc::clone(&handler);
            let start = move |attempt| {
                async move {
                    let command = handler(effect, attempt).await?;
                    EncodedCommand::of::<S>(&command)
                }
                .boxed()
            };
            Effect {
                id,
                start: Box::new(start),
            }
        };
        Self(Arc::new(move |state, most| {
            let state = state.downcast_ref().ok_or("the state has another type")?;
            Ok(pending(state, most)?.into_iter().take(most).map(&erase).collect())
        }))
    }

    /// Returns the effects that the state lists as not yet done, but no more than `most` of them. Blocks.
    pub(crate) fn pending(&self, machine: &dyn Machine, most: usize) -> Result<Vec<Effect>, Failure> {
        run("pending effects", || self.0(machine.state(), most))
    }
}
