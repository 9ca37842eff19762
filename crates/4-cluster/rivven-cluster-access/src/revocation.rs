//! Revocation of certificates by an operator.

mod watch;

use std::{collections::BTreeMap, time::Duration};

use rivven_cluster_client::WriteError;
use rivven_cluster_metadata::{
    Revocation, Revoke, RevokeRefusal,
    certificates::{CertificateCommand, CertificateRegistry, checked},
    published::Published,
};
use rivven_cluster_runtime::{context::Context, raft_handle::RaftHandle};
use rivven_transport::identity::{CertificateRecord, Holder, KeyHash, NodeIdentity, Subject};
use rivven_transport_rpc::internal::now_s;
use rivven_types::{NodeId, explain};
use tokio::time::{Instant, sleep};

use self::watch::propose;

pub use self::watch::run;

/// Time in which other members report certificates that they have seen before a revocation.
const REPORT_TIME: Duration = Duration::from_millis(500);

/// Interval at which [`Cluster::revoke`] checks for such reports.
const POLL: Duration = Duration::from_millis(10);

/// Certificate that was not revoked, or a revocation that was not deleted.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RevokeError {
    /// The certificate belongs to a member, which would lose contact with the others. Nothing was changed.
    Member {
        /// Member that uses the certificate.
        node: NodeId,
    },
    /// Nothing was changed.
    #[error(transparent)]
    Refused(#[from] RevokeRefusal),
    /// The change was not recorded, or its outcome is unknown: look at the list, and repeat it.
    #[error(transparent)]
    Write(#[from] WriteError),
}

explain! {
    impl RevokeError -> &str {
        Self::Member { node } => MEMBER_NOT_REMOVED("node {node} is a member, and would be cut off")
            remedy(
                "remove it first with `rivven-node member remove {node}`, or give it a certificate with a \
                 new key before its earlier one is revoked",
            ),
        Self::Refused(refusal) => from(refusal),
        Self::Write(error) => from(error),
    }
}

/// Whether a certificate is accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CertificateState {
    /// Accepted.
    Valid,
    /// Expired by the clock of this node.
    Expired,
    /// Revoked.
    Revoked,
    /// Signed by an authority that this node does not trust: that of the cluster before a restore, or a replaced one.
    Untrusted,
}

impl CertificateState {
    /// Name as in the JSON of the admin API.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Valid => "valid",
            Self::Expired => "expired",
            Self::Revoked => "revoked",
            Self::Untrusted => "untrusted",
        }
    }
}

/// Known certificates and revocations, as this node has applied them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Certificates {
    /// Certificates that members have seen.
    pub known: Vec<(CertificateRecord, CertificateState)>,
    /// Revocations by number.
    pub revocations: BTreeMap<u64, Revocation>,
    /// For each revocation, the time until which it matters, in seconds since 1 January 1970: until then, one of its
    /// certificates could be valid or renewed.
    pub needed_until_s: BTreeMap<u64, u64>,
    /// Time of this list by the clock of this node, in seconds since 1 January 1970.
    pub now_s: u64,
}

/// Revokes certificates.
///
/// # Errors
/// A member still uses the certificate, the list is full, or no quorum has answered.
pub async fn revoke(
    raft: &RaftHandle,
    published: &Published,
    revoke: Revoke,
    reason: impl Into<String>,
) -> Result<u64, RevokeError> {
    // The guard compares serial numbers, which can be typed in several ways.
    let revoke = checked(revoke)?;
    if let Some(node) = member_using(raft, published, &revoke) {
        return Err(RevokeError::Member { node });
    }
    revoke_and_settle(raft, published, revoke, reason.into()).await
}

/// Revokes all certificates of a removed node, whether it was a full member or an observer.
///
/// # Errors
/// The list of revocations is full, or no quorum has answered.
pub async fn revoke_removed(
    raft: &RaftHandle,
    published: &Published,
    node: NodeId,
    reason: impl Into<String>,
) -> Result<(), RevokeError> {
    let reason = reason.into();
    let [member, observer] = of_node(node);
    propose_revocation(raft, observer, reason.clone(), now_s()).await?;
    // Not guarded: this node may learn of the removal later than the caller.
    revoke_and_settle(raft, published, member, reason).await?;
    Ok(())
}

/// Checks that `Cluster::revoke_removed` would succeed for `node`, for a caller that removes the node first.
///
/// # Errors
/// The list of revocations is full.
pub fn check_revoke_removed(published: &Published, node: NodeId) -> Result<(), RevokeError> {
    let book = published.certificates();
    let is_new = |revoke: &Revoke| !book.revocations.values().any(|known| known.revoked == *revoke);
    let new = of_node(node).iter().filter(|revoke| is_new(revoke)).count();
    if book.revocations.len() + new > CertificateRegistry::MAX_REVOCATIONS {
        return Err(RevokeRefusal::Full.into());
    }
    Ok(())
}

async fn propose_revocation(
    raft: &RaftHandle,
    revoke: Revoke,
    reason: String,
    now_s: u64,
) -> Result<u64, RevokeError> {
    let command = CertificateCommand::Revoke {
        revoke,
        reason,
        now_s,
    };
    change(raft, command).await
}

/// Revokes certificates, and waits until those issued later have a later date, and members have reported those that
/// they saw a moment before.
async fn revoke_and_settle(
    raft: &RaftHandle,
    published: &Published,
    revoke: Revoke,
    reason: String,
) -> Result<u64, RevokeError> {
    let at_s = now_s();
    let began = Instant::now();
    let id = propose_revocation(raft, revoke, reason, at_s).await?;
    let is_reported = || {
        let book = published.certificates();
        let revocation = book.revocations.get(&id);
        revocation.is_some_and(|revocation| !revocation.keys.is_empty())
    };
    // A clock that is set back must not delay the answer.
    while began.elapsed() < Duration::from_secs(1)
        && (now_s() <= at_s || began.elapsed() < REPORT_TIME && !is_reported())
    {
        sleep(POLL).await;
    }
    Ok(id)
}

/// Member whose latest certificate is among those in `revoke`.
fn member_using(raft: &RaftHandle, published: &Published, revoke: &Revoke) -> Option<NodeId> {
    let book = published.certificates();
    let node = book.holder_losing(revoke)?.subject().node();
    let status = raft.get()?.status();
    (status.voters.contains(&node) || status.learners.contains(&node)).then_some(node)
}

/// Deletes a revocation, so that its certificates are accepted again.
///
/// # Errors
/// There is no such revocation, or no quorum has answered.
pub async fn unrevoke(raft: &RaftHandle, id: u64) -> Result<(), RevokeError> {
    change(raft, CertificateCommand::Unrevoke { id }).await?;
    Ok(())
}

/// Certificates that were presented to members, and revocations.
#[must_use]
pub fn certificates(context: &Context, published: &Published) -> Certificates {
    let book = published.certificates();
    let identity = context.identity.current();
    let revoked = book.revocations();
    let now_s = now_s();
    let state = |record: &CertificateRecord| match revoked.find(record, now_s) {
        Some(_) => CertificateState::Revoked,
        None if record.expires_s < now_s => CertificateState::Expired,
        None if !identity.may_trust_issuer(&record.issuer) => CertificateState::Untrusted,
        None => CertificateState::Valid,
    };
    let grace_s = context.config.renewable_for.as_secs();
    let known = book.known.values();
    Certificates {
        known: known.map(|record| (record.clone(), state(record))).collect(),
        revocations: book.revocations.clone(),
        needed_until_s: needed_until(&book, &identity, grace_s),
        now_s,
    }
}

/// Revocations of all certificates of a node.
fn of_node(node: NodeId) -> [Revoke; 2] {
    [Subject::Node(node), Subject::Observer(node)].map(|subject| Revoke::Holder(Holder::from(subject)))
}

/// Use of a key in the known certificates.
#[derive(Clone, Copy, Debug, Default)]
struct KeyUse {
    /// End of the last trusted certificate, in seconds since 1 January 1970.
    expires_s: u64,
    is_member: bool,
}

/// Time until which each revocation matters. Members may renew an expired certificate for `grace_s`.
fn needed_until(book: &CertificateRegistry, identity: &NodeIdentity, grace_s: u64) -> BTreeMap<u64, u64> {
    let mut uses: BTreeMap<KeyHash, KeyUse> = BTreeMap::new();
    for record in book.known.values() {
        let key = uses.entry(record.key).or_default();
        key.is_member |= record.holder.subject().is_member();
        if identity.may_trust_issuer(&record.issuer) {
            key.expires_s = key.expires_s.max(record.expires_s);
        }
    }
    let until = |revocation: &Revocation| {
        let keys = || revocation.keys.iter().filter_map(|key| uses.get(key));
        let known = keys().map(|key| key.expires_s).max();
        let end = known.max(Some(identity.latest_expiry(revocation.at_s)));
        let may_be_member = match revocation.revoked.holder() {
            Some(holder) => holder.subject().is_member(),
            None => known.is_none() || keys().any(|key| key.is_member),
        };
        let grace_s = if may_be_member { grace_s } else { 0 };
        end.filter(|end| *end > 0)
            .map_or(0, |end| end.saturating_add(grace_s))
    };
    let revocations = book.revocations.iter();
    revocations
        .map(|(id, revocation)| (*id, until(revocation)))
        .collect()
}

async fn change(raft: &RaftHandle, command: CertificateCommand) -> Result<u64, RevokeError> {
    Ok(propose(raft, command).await??)
}
