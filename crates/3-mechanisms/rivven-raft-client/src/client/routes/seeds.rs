//! Addresses that a client was given, and when they are dialled.

use std::time::Duration;

use rivven_transport_rpc::{CallError, internal::PauseLimit};
use rivven_types::PeerAddr;
use tokio::time::Instant;

use super::question::{Asked, MIN_PAUSE, Question};

/// Time for which only the known members are asked, before the seeds are dialled too.
const SEED_DELAY: Duration = Duration::from_secs(1);

/// Longest delay before the next seed is dialled in parallel to those that have not answered yet. The last one is
/// dialled within [`SEED_DELAY`].
const SEED_STAGGER: Duration = Duration::from_millis(200);

/// Longest pause between two attempts at a seed. Each costs a handshake.
const MAX_SEED_PAUSE: Duration = Duration::from_secs(3);

/// Seeds of a client, in the order in which they are dialled.
#[derive(Debug, Default)]
pub(super) struct Seeds(Vec<Seed>);

#[derive(Debug)]
struct Seed {
    addr: PeerAddr,
    asked: Asked,
    /// Result of the last attempt.
    result: Option<Result<(), CallError>>,
}

impl Seeds {
    pub(super) fn new(addrs: &[PeerAddr]) -> Self {
        let seed = |addr: &PeerAddr| Seed {
            addr: addr.clone(),
            asked: Asked::Never,
            result: None,
        };
        Self(addrs.iter().map(seed).collect())
    }

    /// Attempts that are due after a search of this length. With `members_first`, those begin later.
    pub(super) fn questions(
        &mut self,
        now: Instant,
        searched: Duration,
        members_first: bool,
        limit: &PauseLimit,
    ) -> Vec<Question> {
        let delay = limit.pause(SEED_DELAY);
        let first = if members_first { delay } else { Duration::ZERO };
        let count = u32::try_from(self.0.len()).unwrap_or(u32::MAX).max(1);
        let stagger = SEED_STAGGER.min(delay / count);
        let pause = limit.pause((searched / 2).clamp(MIN_PAUSE, MAX_SEED_PAUSE));
        let due = self.0.iter_mut().zip(0_u32..).filter_map(|(seed, before)| {
            let is_due = searched >= first + stagger * before && seed.asked.begin(now, pause);
            // The first node that answers at a name may be the one that is of no use.
            is_due.then(|| Question::Seed {
                addr: seed.addr.clone(),
                all: matches!(seed.result, Some(Ok(()))),
            })
        });
        due.collect()
    }

    /// Records the result of an attempt.
    pub(super) fn answered(&mut self, addr: &PeerAddr, result: &Result<(), CallError>, now: Instant) {
        for seed in self.0.iter_mut().filter(|seed| seed.addr == *addr) {
            (seed.asked, seed.result) = (Asked::Ended(now), Some(result.clone()));
        }
    }

    /// Whether there are seeds, and each has too many clients.
    pub(super) fn are_full(&self) -> bool {
        let is_full = |seed: &Seed| matches!(seed.result, Some(Err(CallError::TooManyClients { .. })));
        !self.0.is_empty() && self.0.iter().all(is_full)
    }

    /// Reasons why seeds have not answered.
    pub(super) fn failures(&self) -> impl Iterator<Item = String> {
        self.0.iter().filter_map(|seed| match &seed.result {
            Some(result) => result.as_ref().err().map(CallError::to_string),
            None => Some(format!("no node has answered at {}", seed.addr)),
        })
    }
}
