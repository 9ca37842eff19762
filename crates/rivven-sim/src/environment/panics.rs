//! [`Panics`]: every panic of the process. Tokio, the router and the cluster catch them, so only the hook sees all.

use std::{
    panic::{self, PanicHookInfo},
    sync::{Arc, Mutex},
};

use rivven_types::internal::lock;

/// Part of the error of every write that the disk of a program refuses.
pub(crate) const REFUSED: &str = "this task should not run: start it with `Node::spawn`";

/// Maximum number of panics that wait for their report.
const MAX_WAITING: usize = 100;

/// Panics that have not been reported. Clones share them.
#[derive(Clone, Debug)]
pub(crate) struct Panics(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    waiting: Vec<String>,
    /// Parts of the descriptions of panics that fail no run.
    allowed: Vec<String>,
}

impl Panics {
    /// Records the panics of all threads from now on. The hook that was set before still runs.
    pub(crate) fn record() -> Self {
        let panics = Self(Arc::new(Mutex::new(State {
            waiting: Vec::new(),
            // A real task would not have run at all while its node is paused or off.
            allowed: vec![REFUSED.to_owned()],
        })));
        let recorder = panics.clone();
        let earlier = panic::take_hook();
        panic::set_hook(Box::new(move |panic| {
            recorder.add(panic);
            earlier(panic);
        }));
        panics
    }

    pub(crate) fn allow(&self, text: &str) {
        lock(&self.0).allowed.push(text.to_owned());
    }

    /// Forgets the latest panic if it has this message, because the caller reports it.
    pub(crate) fn forget(&self, message: &str) {
        lock(&self.0).waiting.pop_if(|latest| latest.ends_with(message));
    }

    /// Descriptions of the panics since the last call.
    pub(crate) fn take(&self) -> Vec<String> {
        std::mem::take(&mut lock(&self.0).waiting)
    }

    fn add(&self, panic: &PanicHookInfo<'_>) {
        let description = format!("a task {panic}").replacen('\n', " ", 1);
        let mut state = lock(&self.0);
        let is_allowed = state.allowed.iter().any(|text| description.contains(text));
        if !is_allowed && state.waiting.len() < MAX_WAITING {
            state.waiting.push(description);
        }
    }
}
