//! Detects replicas whose state differs: nodes compare digests, and the majority decides.
//!
//! All replicas apply the same log, but a fault of memory, disk or program, or a state machine that is not
//! deterministic, can make one of them diverge unnoticed. Every node compares its digests with those of the voters
//! at common indexes. The digest is chained, so replicas that differed once differ from then on.

#[cfg(test)]
mod tests;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures_util::future::join_all;
use rivven_raft_client::Digest;
use rivven_transport_rpc::{CallCtx, Transport};
use rivven_types::NodeId;
use tokio::time::sleep;

use crate::{state::applied::Shared, status::StatusSource, wire::DigestUpTo};

/// Interval between comparisons.
const COMPARE_INTERVAL: Duration = Duration::from_secs(10);

/// Time limit for a voter's answer.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// Result of comparing a replica with the others at one index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Agreement {
    /// No answer differs.
    Agreed,
    /// Some answers differ, but a majority of the voters agrees with this replica.
    Confirmed,
    /// Some answers differ, and no digest has a majority.
    Unclear,
    /// A majority of the voters agrees on another digest.
    Outvoted,
}

/// Decides by the majority of all voters. Voters that do not answer count for neither side.
fn judge(own: u128, others: &[Option<u128>], own_votes: bool) -> Agreement {
    let voters = others.len() + usize::from(own_votes);
    let agree = others.iter().flatten().filter(|other| **other == own).count();
    let mut against: Vec<u128> = others
        .iter()
        .flatten()
        .copied()
        .filter(|other| *other != own)
        .collect();
    against.sort_unstable();
    let most = against.chunk_by(|one, next| one == next).map(<[u128]>::len).max();
    match most {
        None => Agreement::Agreed,
        Some(most) if most > voters / 2 => Agreement::Outvoted,
        Some(_) if agree + usize::from(own_votes) > voters / 2 => Agreement::Confirmed,
        Some(_) => Agreement::Unclear,
    }
}

/// Compares this node's replica with those of the voters while the node runs.
pub(crate) async fn compare_replicas(
    node_id: NodeId,
    shared: Arc<Shared>,
    transport: Transport,
    source: Arc<StatusSource>,
) {
    let comparer = Comparer {
        node_id,
        shared,
        transport,
    };
    loop {
        sleep(COMPARE_INTERVAL).await;
        if source.down().is_some() {
            continue;
        }
        let voters = source.status().voters;
        let (agreement, text) = comparer.compare(&voters).await;
        match agreement {
            Agreement::Agreed => source.set_divergence(None),
            Agreement::Confirmed | Agreement::Unclear => {
                tracing::error!(node_id, text, "replicas differ");
                source.set_divergence(Some(text));
            }
            Agreement::Outvoted => {
                tracing::error!(node_id, text, "this replica differs from a majority and stops");
                source.set_divergence(Some(text.clone()));
                source.stop(text);
            }
        }
    }
}

struct Comparer {
    node_id: NodeId,
    shared: Arc<Shared>,
    transport: Transport,
}

impl Comparer {
    /// Compares with each voter at the newest common index. If one differs, compares with all voters at that index.
    async fn compare(&self, voters: &BTreeSet<NodeId>) -> (Agreement, String) {
        let others: Vec<NodeId> = voters
            .iter()
            .copied()
            .filter(|voter| *voter != self.node_id)
            .collect();
        let Some(newest) = self.own(u64::MAX).await else {
            return (Agreement::Agreed, String::new());
        };
        let mut differs: Option<u64> = None;
        for theirs in self.ask(&others, newest.index).await.into_iter().flatten() {
            let own = self
                .shared
                .read_system(|system| system.chain.at(theirs.index))
                .await;
            if own.is_some_and(|own| own != theirs) {
                differs = Some(differs.map_or(theirs.index, |index| index.min(theirs.index)));
            }
        }
        let Some(index) = differs else {
            return (Agreement::Agreed, String::new());
        };
        let Some(own) = self.own(index).await.filter(|own| own.index == index) else {
            return (Agreement::Agreed, String::new());
        };
        let answers = self.ask(&others, index).await;
        let values: Vec<Option<u128>> = answers
            .iter()
            .map(|answer| {
                answer
                    .filter(|theirs| theirs.index == index)
                    .map(|theirs| theirs.value)
            })
            .collect();
        let agreement = judge(own.value, &values, voters.contains(&self.node_id));
        (agreement, describe(own, &others, &answers, agreement))
    }

    /// Newest kept digest of this node, up to an index.
    async fn own(&self, upto: u64) -> Option<Digest> {
        self.shared
            .read_system(|system| system.chain.kept_upto(upto))
            .await
    }

    async fn ask(&self, others: &[NodeId], upto: u64) -> Vec<Option<Digest>> {
        let asked = others.iter().map(|other| async move {
            let ctx = CallCtx::timeout(CALL_TIMEOUT);
            let answer = self.transport.call::<DigestUpTo>(*other, &upto, ctx).await;
            answer.ok().flatten()
        });
        join_all(asked).await
    }
}

fn describe(own: Digest, others: &[NodeId], answers: &[Option<Digest>], agreement: Agreement) -> String {
    let mut text = format!("the digest of this replica is {own}");
    for (other, answer) in others.iter().zip(answers) {
        let answer = answer.filter(|answer| answer.index == own.index);
        match answer {
            Some(theirs) if theirs == own => text.push_str(&format!(", as on node {other}")),
            Some(theirs) => text.push_str(&format!(", on node {other} it is {:032x}", theirs.value)),
            None => text.push_str(&format!(", node {other} did not answer")),
        }
    }
    match agreement {
        Agreement::Agreed => {}
        Agreement::Confirmed => text.push_str(&format!(
            "; the majority has the same digest. Rebuild the replica that differs with `rivven-node member replace`: {}",
            names(own, others, answers)
        )),
        Agreement::Outvoted => text.push_str(
            "; the majority has another digest: run `rivven-node reset --data-dir DIR`, which keeps the records, and \
             rebuild this node with `rivven-node member replace`",
        ),
        Agreement::Unclear => text.push_str(
            "; no majority says which replica is wrong: take a backup of each, and look for a fault of memory or \
             a state machine that is not deterministic",
        ),
    }
    text
}

/// Names of the nodes whose digest differs at the same index.
fn names(own: Digest, others: &[NodeId], answers: &[Option<Digest>]) -> String {
    let differs = |answer: &Option<Digest>| {
        answer.is_some_and(|theirs| theirs.index == own.index && theirs.value != own.value)
    };
    let odd = others.iter().zip(answers).filter(|(_, answer)| differs(answer));
    let odd: Vec<String> = odd.map(|(node, _)| format!("node {node}")).collect();
    odd.join(", ")
}
