//! Certificates of clients and operators, from the list of the cluster.

use std::collections::{BTreeMap, BTreeSet};

use rivven_cluster_metadata::certificates::CertificateRegistry;
use rivven_transport::identity::CertificateRecord;
use rivven_transport_rpc::internal::now_s;

use crate::monitor::Monitor;

/// Latest certificate of each client and operator that has connected, sorted by its end.
#[derive(Clone, Debug, Default)]
pub(crate) struct Users(pub(super) Vec<CertificateRecord>);

impl Users {
    pub(crate) fn of(monitor: &Monitor) -> Self {
        let identity = monitor.context.identity.current();
        let registry = monitor.published.certificates();
        Self::in_registry(&registry, |issuer| identity.may_trust_issuer(issuer), now_s())
    }

    /// Leaves out revoked certificates, and those of replaced authorities.
    pub(super) fn in_registry(
        registry: &CertificateRegistry,
        is_trusted: impl Fn(&str) -> bool,
        now_s: u64,
    ) -> Self {
        let revoked = registry.revocations();
        let mut issuers = BTreeMap::new();
        let mut records: Vec<&CertificateRecord> = registry.known.values().collect();
        records.retain(|record| {
            !record.holder.subject().is_member()
                && revoked.find(record, now_s).is_none()
                && *issuers
                    .entry(record.issuer.clone())
                    .or_insert_with(|| is_trusted(&record.issuer))
        });
        records.sort_by_key(|record| std::cmp::Reverse(record.expires_s));
        let mut holders = BTreeSet::new();
        records.retain(|record| holders.insert(record.holder.clone()));
        Self(records.into_iter().rev().cloned().collect())
    }
}
