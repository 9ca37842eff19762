//! Keeps a release that cannot read the stored entities from gaining a shard, and so stops its deploy.
//!
//! Unreadable states alone prove nothing, since an operator may have damaged them. So a node that fails most of a sample
//! asks the other members to read it. It gives up the shard only if it reads less than half of what one of them does. The
//! best reader always passes, so a type never loses all its owners.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::join_all;
use rivven_cluster_client::{Consistency, Error, entity::wire};
use rivven_kv::KvStore;
use rivven_transport::{CallCtx, methods};
use rivven_types::{Explanation, NodeId, codes};

use super::{Host, STORE_TIMEOUT};

/// Most states in a sample, and the bytes after which it takes no further one.
const MAX_SAMPLED_STATES: usize = 32;
const MAX_SAMPLED_BYTES: usize = 256 << 10;

/// Most members that are asked, and the time that they get.
const MAX_ASKED_MEMBERS: usize = 16;
const SAMPLE_TIMEOUT: Duration = Duration::from_secs(3);

methods! {
    /// Asks a node how many states of the named type's sample its release can read.
    pub(crate) AskReadable = 0x0262, "cluster.entity-sample", Client, 1 << 10 => 16, String => usize;
}

/// Result of reading the first stored states of a type.
#[derive(Default)]
pub(crate) struct Sample {
    pub(crate) readable: usize,
    failures: Vec<Explanation>,
}

impl Host {
    /// Fails if another member reads the stored entities much better than this release.
    pub(super) async fn check_release(&self) -> Result<(), Error> {
        let Sample { readable, failures } = self.sample(Consistency::Linearizable).await?;
        let size = readable + failures.len();
        let Some(failure) = failures.into_iter().next().filter(|_| 2 * readable < size) else {
            return Ok(());
        };
        let mut questions = Vec::new();
        for node in self.members() {
            questions.push(self.readable_on(node));
        }
        let best = join_all(questions).await.into_iter().max().unwrap_or(0);
        if 2 * readable >= best {
            return Ok(());
        }
        let cause = format!(
            "this release reads {readable} of {size} sampled entities, and that of another node reads {best}: "
        );
        let error = failure
            .after(cause)
            .with_remedy("deploy a release that reads the stored states");
        Err(error.into())
    }

    pub(crate) async fn sample(&self, consistency: Consistency) -> Result<Sample, Error> {
        let prefix = wire::state_key(self.name, "");
        let read = self.raft.read(consistency, STORE_TIMEOUT, |state| {
            first_states(&state.kv, &prefix)
        });
        let states = read.await?.value;
        let mut sample = Sample::default();
        for (key, state) in states {
            match catch_unwind(AssertUnwindSafe(|| (self.load)(&key, Some(state)).map(drop))) {
                Ok(Ok(())) => sample.readable += 1,
                Ok(Err(failure)) => sample.failures.push(failure),
                Err(_) => {
                    let cause = format!("the program has panicked when it decoded key {key:?}");
                    sample
                        .failures
                        .push(Explanation::new(codes::VALUE_NOT_DECODABLE, cause));
                }
            }
        }
        Ok(sample)
    }

    fn members(&self) -> Vec<NodeId> {
        let Some(raft) = self.raft.get() else {
            return Vec::new();
        };
        let status = raft.status();
        let members = status.voters.iter().chain(&status.learners);
        members.copied().take(MAX_ASKED_MEMBERS).collect()
    }

    /// A member that does not answer reads nothing.
    async fn readable_on(&self, node: NodeId) -> usize {
        let name = self.name.to_owned();
        let asked = self
            .requester
            .call::<AskReadable>(node, &name, CallCtx::timeout(SAMPLE_TIMEOUT));
        asked.await.unwrap_or(0)
    }
}

fn first_states(store: &KvStore, prefix: &str) -> Vec<(String, Bytes)> {
    let mut states = Vec::new();
    let mut bytes = 0;
    for (key, entry) in store.prefix(prefix).take(MAX_SAMPLED_STATES) {
        states.push((key.to_owned(), entry.value.clone()));
        bytes += entry.value.len();
        if bytes >= MAX_SAMPLED_BYTES {
            break;
        }
    }
    states
}
