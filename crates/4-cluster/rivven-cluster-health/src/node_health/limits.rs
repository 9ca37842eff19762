//! Limits of the whole cluster that are nearly or wholly reached.

use rivven_cluster_metadata::{MAX_API_TOKENS, certificates::CertificateRegistry, published::Published};
use rivven_cluster_runtime::{Problem, ProblemKind, TotalUse, quotas, raft_handle::RaftHandle};
use rivven_partition::{MAX_PARTITIONS, MAX_TOPICS};
use rivven_raft::{RaftNode, membership::MAX_MEMBERS};
use rivven_transport::join::MAX_TOKENS;
use rivven_transport_rpc::internal::now_s;
use rivven_types::ClusterId;

/// Problems that report limits, each with the use in percent from which on it does.
const REPORTS: [(ProblemKind, u64); 3] = [
    (ProblemKind::StateNearlyFull, 80),
    (ProblemKind::RevocationsNearlyFull, 90),
    (ProblemKind::LimitNearlyReached, 80),
];

/// Use of one limit of the cluster.
#[derive(Clone, Debug)]
pub(crate) struct LimitUse {
    kind: ProblemKind,
    /// Counted things, in the plural.
    name: &'static str,
    used: u64,
    limit: u64,
    remedy: &'static str,
}

impl LimitUse {
    /// Use of all limits, as this node has applied them.
    pub(crate) fn all(raft: &RaftHandle, published: &Published, cluster: ClusterId) -> Vec<Self> {
        let fixed = |name, used: usize, limit: usize, remedy| Self {
            kind: ProblemKind::LimitNearlyReached,
            name,
            used: used as u64,
            limit: limit as u64,
            remedy,
        };
        let now_s = now_s();
        let members = raft.get().map_or(0, RaftNode::member_count);
        let (topics, partitions) =
            published.read(|state| (state.map().topic_count(), state.map().partition_count()));
        // Expired tokens make room for new ones.
        let api = published.api_tokens();
        let join = published.join_tokens();
        let api = api.of(cluster);
        let api = api.filter(|token| token.expires_s > now_s).count();
        let join = join.issued().filter(|token| token.expires_s > now_s).count();
        let mut all = vec![
            fixed(
                "members",
                members,
                MAX_MEMBERS,
                "`rivven-node member remove` makes room",
            ),
            fixed(
                "topics",
                topics,
                MAX_TOPICS,
                "`rivven-node topic delete` makes room",
            ),
            fixed(
                "partitions",
                partitions,
                MAX_PARTITIONS,
                "`rivven-node topic delete` makes room",
            ),
            fixed(
                "API tokens",
                api,
                MAX_API_TOKENS,
                "`rivven-node token revoke` makes room",
            ),
            fixed("join tokens", join, MAX_TOKENS, "each makes room when it expires"),
            Self::of_revocations(published.certificates().revocations.len()),
        ];
        all.extend(Self::of_state(&quotas::total_by_settings(raft, published)));
        all
    }

    pub(crate) const fn of_revocations(count: usize) -> Self {
        Self {
            kind: ProblemKind::RevocationsNearlyFull,
            name: "revocations of certificates",
            used: count as u64,
            limit: CertificateRegistry::MAX_REVOCATIONS as u64,
            remedy: "delete those that no certificate needs any more with `rivven-node cert unrevoke --ended`. If there \
                     are none, `rivven-node cert rotate-ca` ends all earlier ones",
        }
    }

    fn of_state(state: &TotalUse) -> impl Iterator<Item = Self> {
        let remedies = [
            "close sessions that are not needed, and lower the setting `client-sessions`",
            "revoke leases that are not needed, and lower the setting `client-leases`",
            "delete keys, or raise the setting `total-keys` if the nodes have the memory",
            "delete keys, or raise the setting `total-bytes` if the nodes have the memory",
        ];
        let pairs = state.used.named().into_iter().zip(state.limit.named());
        pairs
            .zip(remedies)
            .map(|(((name, used), (_, limit)), remedy)| Self {
                kind: ProblemKind::StateNearlyFull,
                name,
                used,
                limit,
                remedy,
            })
    }

    fn reaches(&self, percent: u64) -> bool {
        self.used > 0 && u128::from(self.used) * 100 >= u128::from(self.limit) * u128::from(percent)
    }

    fn describe(&self) -> String {
        let Self {
            name,
            used,
            limit,
            remedy,
            ..
        } = self;
        let refused = match self.kind {
            ProblemKind::StateNearlyFull => "clients can add none",
            _ => "none can be added",
        };
        format!("the cluster has {used} {name}, and {refused} from {limit} on; {remedy}")
    }
}

/// One problem of each kind that names all its limits that are nearly reached.
pub(super) fn problems(limits: &[LimitUse]) -> impl Iterator<Item = Problem> {
    REPORTS.into_iter().filter_map(|(kind, percent)| {
        let near = limits
            .iter()
            .filter(|limit| limit.kind == kind && limit.reaches(percent));
        let near: Vec<String> = near.map(LimitUse::describe).collect();
        let hint = match kind {
            ProblemKind::StateNearlyFull => ". `rivven-node quota list` shows who uses them",
            _ => "",
        };
        (!near.is_empty()).then(|| Problem::new(kind, near.join(". Also, ") + hint))
    })
}
