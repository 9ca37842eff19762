//! [`Fault`]: the reason why the node of a program has not started.

use std::{
    any::Any,
    io, iter,
    panic::{AssertUnwindSafe, catch_unwind},
};

use futures_util::{FutureExt as _, future::BoxFuture};
use rivven_cluster::{BoxError, Error, Result, StartError, configuration::ConfigError};
use rivven_log::LogError;
use rivven_transport::panic_text;
use rivven_types::{Explain, Explanation, codes};

/// Maximum number of errors of a chain that a message shows.
const MAX_CAUSES: usize = 8;

/// Failure of the setup or the start of a node.
#[derive(Debug)]
pub(crate) enum Fault {
    /// The node has refused its settings or its files. The error may have a position in a file, or advice.
    Node(Box<StartError>),
    /// Any other failure.
    Other(Explanation),
}

impl Fault {
    /// Runs a function of the program, and converts its error or its panic.
    pub(super) fn catch<T>(work: impl FnOnce() -> Result<T>) -> Result<T, Self> {
        Self::of_program(catch_unwind(AssertUnwindSafe(work)))
    }

    /// Like [`Self::catch`], for a future.
    pub(super) async fn catch_async<T>(work: BoxFuture<'_, Result<T>>) -> Result<T, Self> {
        Self::of_program(AssertUnwindSafe(work).catch_unwind().await)
    }

    fn of_program<T>(ended: Result<Result<T>, Box<dyn Any + Send>>) -> Result<T, Self> {
        let panicked = |panic: Box<dyn Any + Send>| {
            let cause = format!("the setup of the program has panicked: {}", panic_text(&*panic));
            Explanation::new(codes::SETUP_FAILED, cause)
        };
        ended.map_err(panicked)?.map_err(Self::returned)
    }

    /// Errors of the node keep their code, which decides whether a service manager starts the program again.
    fn returned(error: BoxError) -> Self {
        if let Some(config) = error.downcast_ref::<ConfigError>() {
            return config.clone().into();
        }
        match error.downcast::<StartError>() {
            Ok(start) => Self::Node(start),
            Err(other) => {
                let cause = format!("the setup of the program has failed: {}", with_causes(&*other));
                Explanation::new(codes::SETUP_FAILED, cause).into()
            }
        }
    }
}

impl From<StartError> for Fault {
    fn from(error: StartError) -> Self {
        Self::Node(Box::new(error))
    }
}

impl From<ConfigError> for Fault {
    fn from(error: ConfigError) -> Self {
        StartError::Config(error).into()
    }
}

impl From<Explanation> for Fault {
    fn from(explanation: Explanation) -> Self {
        Self::Other(explanation)
    }
}

impl From<Fault> for Error {
    fn from(fault: Fault) -> Self {
        match fault {
            Fault::Node(error) => (*error).into(),
            Fault::Other(explanation) => explanation.into(),
        }
    }
}

/// Message of `error`, followed by those of its sources that it does not contain already.
pub(super) fn with_causes(error: &(dyn std::error::Error + 'static)) -> String {
    let mut text = error.to_string();
    for source in iter::successors(error.source(), |error| error.source()).take(MAX_CAUSES) {
        let cause = source.to_string();
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    text
}

/// Explains the failure of a store of records, which reports its errors as I/O errors.
pub(crate) fn explain_store(error: &io::Error) -> Explanation {
    let inner = error.get_ref();
    let of_log = inner.and_then(|inner| inner.downcast_ref::<LogError>());
    let of_store = inner.and_then(|inner| inner.downcast_ref::<Explanation>());
    let explained = of_log.map(Explain::explain).or_else(|| of_store.cloned());
    explained.unwrap_or_else(|| Explanation::new(codes::STORE_UNUSABLE, error))
}
