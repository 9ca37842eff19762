//! [`Run`]: one coordinator with the model of its driver.

use std::time::Duration;

use tokio::time::Instant;

use super::{
    SESSION,
    hashed::Hashed,
    store::{Store, Write},
};
use crate::{
    coordinator::{Coordinator, Timers},
    record::Head,
    tests::model::GROUP,
    wire::{Answer, Request},
};

#[derive(Clone, PartialEq, Hash)]
pub(super) struct Run {
    core: Hashed<Coordinator>,
    /// Fencing token of the singleton.
    token: u64,
    /// Revision of the last write of this coordinator.
    revision: u64,
    pub(super) write: Option<Hashed<Write>>,
    /// Whether time may pass before `write` is stored.
    pub(super) is_write_late: bool,
}

impl Run {
    /// Replaces the head and loads the members. `timers` are those of an earlier coordinator in the same process.
    pub(super) fn take_over(now: Instant, store: &mut Hashed<Store>, timers: Option<&Timers>) -> Self {
        let replaced = store.head();
        let token = replaced.map_or(1, |replaced| replaced.token + 1);
        let txn = head(token, store.revision).txn(Vec::new());
        *store = Hashed::new(store.after(txn).unwrap());

        let mut core = Coordinator::new(store.revision, SESSION);
        for member in &store.members {
            core.load(now, GROUP, &member.name, Some(member.record.clone()));
        }
        if let Some((timers, replaced)) = timers.zip(replaced) {
            core.resume(now, timers, replaced);
        }
        let mut run = Self {
            core: Hashed::new(core),
            token,
            revision: store.revision,
            write: None,
            is_write_late: false,
        };
        run.step(now, |_| ());
        run
    }

    /// Passes `input` to the core. Unless a write is in flight, it then ends sessions and plans the next write.
    pub(super) fn step<R>(&mut self, now: Instant, input: impl FnOnce(&mut Coordinator) -> R) -> R {
        self.core.update(|core| {
            let result = input(core);
            if self.write.is_none() {
                core.handle_timeout(now);
                let changes = core.poll_write(now, &|_| None);
                let txn = changes.map(|changes| head(self.token, self.revision).txn(changes));
                self.write = txn.map(Write).map(Hashed::new);
            }
            core.rewind(now, Duration::ZERO);
            result
        })
    }

    /// Completes the write in flight, which must be the last one in `store`.
    pub(super) fn handle_written(&mut self, now: Instant, store: &Store) {
        assert_eq!(store.head(), Some(head(self.token, self.revision)));
        let revision = store.revision;
        self.revision = revision;
        self.write = None;
        self.is_write_late = false;
        self.step(now, |core| core.handle_written(revision));
    }

    /// Answer to an accepted request whose wait ends in this moment.
    pub(super) fn answer(&self, request: &Request) -> Option<Answer> {
        self.core.answer(request, true)
    }

    pub(super) fn timers(&self, now: Instant) -> Timers {
        self.core.timers(now, self.token)
    }
}

const fn head(token: u64, after: u64) -> Head {
    Head {
        node: 1,
        token,
        after,
    }
}
