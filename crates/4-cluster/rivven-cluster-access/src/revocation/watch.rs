//! Task that passes revocations to the transport, and lists the certificates that peers present.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use rivven_cluster_client::WriteError;
use rivven_cluster_metadata::{
    RevokeRefusal, certificates::CertificateCommand, machine::OpResponse, op::Op, published::Published,
};
use rivven_cluster_runtime::{context::Context, raft_handle::RaftHandle};
use rivven_raft::sessions::ProposeOptions;
use rivven_transport::{
    Transport,
    identity::{CLOCK_TOLERANCE_S, CertificateRecord, PresentedCertificate, Revocations},
};
use rivven_transport_rpc::internal::now_s;
use rivven_types::internal::lock;
use tokio::{
    sync::Notify,
    time::{Instant, sleep_until},
};

/// Interval at which a node adds newly presented certificates to the list of the cluster.
const RECORD_INTERVAL: Duration = Duration::from_secs(2);

/// Maximum number of certificates in one command.
const MAX_BATCH: usize = 64;

/// Time limit of a change. Shorter than that of `rivven-node` for a request, which so learns the cause.
const TIMEOUT: Duration = Duration::from_secs(8);

/// Proposes a change of the list, and waits until it is applied.
pub(crate) async fn propose(
    raft: &RaftHandle,
    command: CertificateCommand,
) -> Result<Result<u64, RevokeRefusal>, WriteError> {
    let response = raft
        .propose(Op::Certificates(command), ProposeOptions::within(TIMEOUT))
        .await?;
    match response {
        OpResponse::Certificates(response) => Ok(response),
        other => Err(WriteError::unexpected(&other)),
    }
}

/// Revocations that this node has applied, and what the cluster does not know about them yet.
#[derive(Debug, Default)]
struct Applied {
    revoked: Mutex<Arc<Revocations>>,
    /// Certificates that were presented before those of their holder were revoked.
    earlier: Mutex<Vec<CertificateRecord>>,
    /// Notified after a revocation, whose certificates this node may have seen.
    grown: Notify,
}

/// Passes revocations to the transport as soon as they are applied, and adds presented certificates to the list.
/// Never returns.
pub async fn run(raft: &RaftHandle, context: &Context, published: &Published) {
    let applied = Applied::default();
    // A revocation must not wait while certificates are recorded.
    tokio::join!(
        pass_revocations(&context.transport, published, &applied),
        record_presented(raft, context, published, &applied)
    );
}

async fn pass_revocations(transport: &Transport, published: &Published, applied: &Applied) {
    let mut changes = published.subscribe_certificates();
    loop {
        let latest = {
            let book = changes.borrow_and_update();
            let members = book
                .known
                .values()
                .filter(|known| known.holder.subject().is_member());
            Arc::new(Revocations {
                members: members.cloned().collect(),
                ..book.revocations()
            })
        };
        let previous = std::mem::replace(&mut *lock(&applied.revoked), Arc::clone(&latest));
        if previous.holders != latest.holders || previous.serials != latest.serials {
            let earlier = presented_earlier(&transport.presented(), (&previous, &latest), now_s());
            lock(&applied.earlier).extend(earlier);
            applied.grown.notify_one();
        }
        transport.revoke(latest);
        if changes.changed().await.is_err() {
            return;
        }
    }
}

/// Certificates of newly revoked holders that were presented before the revocation, and whose keys are not revoked yet:
/// they are dated later, because the clock of the machine that issued them was fast.
fn presented_earlier(
    presented: &[PresentedCertificate],
    (previous, latest): (&Revocations, &Revocations),
    now_s: u64,
) -> Vec<CertificateRecord> {
    let is_earlier = |presented: &&PresentedCertificate| {
        let PresentedCertificate { record, first_s } = presented;
        let Some(at_s) = latest.holders.get(&record.holder) else {
            return false;
        };
        let is_new = previous
            .holders
            .get(&record.holder)
            .is_none_or(|known| known < at_s);
        // Usually a node applies a revocation at once. Only one that was behind has to compare clocks.
        let is_prompt = now_s <= at_s.saturating_add(CLOCK_TOLERANCE_S);
        is_new && (is_prompt || first_s <= at_s) && !latest.keys.contains(&record.key)
    };
    let earlier = presented.iter().filter(is_earlier);
    earlier.map(|presented| presented.record.clone()).collect()
}

async fn record_presented(raft: &RaftHandle, context: &Context, published: &Published, applied: &Applied) {
    // Nodes that start together take turns, so that the first one lists a certificate for all.
    let turn = u32::try_from(context.local.node.saturating_sub(1) % 8).unwrap_or_default();
    let mut record_at = Instant::now() + RECORD_INTERVAL / 2 + RECORD_INTERVAL / 8 * turn;
    loop {
        tokio::select! {
            biased;
            () = applied.grown.notified() => {}
            () = sleep_until(record_at) => record_at = Instant::now().max(record_at + RECORD_INTERVAL),
        }
        record(raft, context, published, applied).await;
    }
}

/// Reports certificates that peers have presented to this node and that are not in the list, or whose keys must be
/// revoked. A failure is repeated later.
async fn record(raft: &RaftHandle, context: &Context, published: &Published, applied: &Applied) {
    let book = published.certificates();
    let revoked = lock(&applied.revoked).clone();
    let now_s = now_s();
    let is_unrevoked = |record: &CertificateRecord| {
        !revoked.keys.contains(&record.key) && revoked.holders.contains_key(&record.holder)
    };
    let earlier = {
        let mut earlier = lock(&applied.earlier);
        earlier.retain(is_unrevoked);
        earlier.iter().take(MAX_BATCH).cloned().collect::<Vec<_>>()
    };
    let presented = context.transport.presented();
    let presented = presented.into_iter().map(|presented| presented.record);
    let own = context.identity.current().record();
    let mut seen: Vec<_> = presented.chain(own).collect();
    let has_room = book.has_room(now_s);
    let is_known = |record: &CertificateRecord| book.known.contains_key(&record.serial);
    // The key of a certificate that only its date revokes may return in a later one.
    let is_unlearned =
        |record: &CertificateRecord| revoked.contains(record) && !revoked.keys.contains(&record.key);
    let is_missing = |record: &CertificateRecord| has_room && !is_known(record);
    seen.retain(|record| record.expires_s >= now_s && (is_missing(record) || is_unlearned(record)));
    if !earlier.is_empty() {
        let at_s = CertificateCommand::BEFORE_REVOCATION;
        propose_record(raft, context, published, earlier, at_s).await;
    }
    seen.truncate(MAX_BATCH);
    if !seen.is_empty() {
        propose_record(raft, context, published, seen, now_s).await;
    }
}

async fn propose_record(
    raft: &RaftHandle,
    context: &Context,
    published: &Published,
    seen: Vec<CertificateRecord>,
    now_s: u64,
) {
    let book = published.certificates();
    let is_new = |record: &&CertificateRecord| !book.known.contains_key(&record.serial);
    let new: Vec<_> = seen.iter().filter(is_new).cloned().collect();
    let command = CertificateCommand::Record { seen, now_s };
    match propose(raft, command).await {
        Ok(_) => new.iter().for_each(|new| context.audit.first_seen(new)),
        Err(error) => {
            tracing::debug!(%error, "the list of certificates was not extended")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_counts_as_earlier_only_for_a_new_revocation() {
        let holder: rivven_transport::identity::Holder = "client/a".parse().unwrap();
        let until = |at_s: Option<u64>| Revocations {
            holders: at_s.map(|at_s| (holder.clone(), at_s)).into_iter().collect(),
            ..Revocations::default()
        };
        // Earlier and new revocation, first use, present time.
        for (previous, latest, first_s, now_s, expected) in [
            (None, 100, 90, 100, true),
            // The clock of this node is a little fast.
            (None, 100, 101, 102, true),
            (Some(50), 100, 90, 100, true),
            (Some(100), 100, 90, 100, false),
            // This node has started later, or was cut off.
            (None, 100, 500, 501, false),
            (None, 100, 90, 501, true),
        ] {
            let record = CertificateRecord {
                holder: holder.clone(),
                serial: "A1".into(),
                key: [1; 32],
                issuer: "authority".into(),
                issued_s: 400,
                expires_s: 900,
            };
            let presented = [PresentedCertificate { record, first_s }];
            let found = presented_earlier(&presented, (&until(previous), &until(Some(latest))), now_s);
            assert_eq!(
                found.len(),
                usize::from(expected),
                "{previous:?} {latest} {first_s} {now_s}"
            );
        }
    }
}
