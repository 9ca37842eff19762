//! [`Records`]: presents this node's record store to the cluster as a service.
//!
//! The service only supplies table rows and problem reports for the cluster's status. It needs no shutdown hook,
//! because the store's `DataPlane` implementation hands over leaderships and closes files.
//!
//! It needs no backup hook either. Records are too large for the cluster's backup, so `rivven-backup` saves them
//! separately.

pub(super) mod traffic;

use std::{
    collections::BTreeMap,
    sync::{Mutex, PoisonError},
};

use rivven_cluster::{
    TopicId,
    advice::Action,
    monitoring::{StoreStatus, TopicStatus},
    services::{
        BuiltInRows, FindingKind, Service, ServiceBudget, ServiceFinding, ServiceReport, ServiceSurvey,
    },
};
use tokio::time::Instant;

use self::traffic::{Stored, Traffic};
use crate::findings::FINDINGS;

/// Advice to the operator about a problem: a message with its cause and remedy, and the actions that carry out the
/// remedy.
#[derive(Clone, Debug, Default)]
pub(super) struct Advice {
    pub(super) message: String,
    /// Command that the status suggests first. With `None`, the status uses the command from the catalogue of problems.
    pub(super) command: Option<String>,
    pub(super) actions: Vec<Action>,
}

impl Advice {
    pub(super) fn new(message: String, actions: impl IntoIterator<Item = Action>) -> Self {
        Self {
            message,
            command: None,
            actions: actions.into_iter().collect(),
        }
    }

    /// Combines the advice about several problems into one. Returns `None` if `parts` is empty.
    pub(super) fn joined(parts: impl IntoIterator<Item = Self>) -> Option<Self> {
        parts.into_iter().reduce(|mut all, part| {
            all.message = format!("{}; {}", all.message, part.message);
            all.command = all.command.or(part.command);
            all.actions.extend(part.actions);
            all
        })
    }
}

#[derive(Default)]
struct Reported {
    rows: BuiltInRows,
    traffic: Traffic,
    capacity_bytes: Option<u64>,
    /// Time of the last backup of each topic, by topic name.
    backups_s: BTreeMap<String, u64>,
    unfinished_restore: Option<ServiceFinding>,
    /// Current problems, by problem code.
    findings: BTreeMap<&'static str, ServiceFinding>,
}

/// Latest statistics and problems of the record store. The store's periodic maintenance updates them.
#[derive(Default)]
pub(super) struct Records(Mutex<Reported>);

impl Records {
    pub(super) fn set_rows(&self, store: StoreStatus, topics: Vec<TopicStatus>) {
        let mut rows = BuiltInRows::default();
        rows.store = Some(store);
        rows.topics = topics;
        rows.limit();
        self.with(|reported| reported.rows = rows);
    }

    pub(super) fn set_backups(
        &self,
        times_s: BTreeMap<String, u64>,
        unfinished_restore: Option<ServiceFinding>,
    ) {
        self.with(|reported| {
            reported.backups_s = times_s;
            reported.unfinished_restore = unfinished_restore;
        });
    }

    /// Updates the capacity and traffic figures that the cluster uses to place replicas.
    pub(super) fn set_usage(&self, capacity_bytes: Option<u64>, in_sync: Vec<Stored>) {
        self.with(|reported| {
            reported.capacity_bytes = capacity_bytes;
            reported.traffic.record(Instant::now(), in_sync);
        });
    }

    pub(super) fn capacity_bytes(&self) -> Option<u64> {
        self.with(|reported| reported.capacity_bytes)
    }

    pub(super) fn bytes_per_second(&self, replica: (TopicId, u32)) -> u64 {
        self.with(|reported| reported.traffic.bytes_per_second(replica))
    }

    /// Reports the problem `kind`. If `advice` is `None`, clears that problem.
    pub(super) fn note(&self, kind: impl Into<FindingKind>, advice: Option<Advice>) {
        let kind = kind.into();
        let finding = advice.map(|advice| {
            let mut finding = ServiceFinding::of(kind, advice.message);
            finding.command = advice.command;
            finding.actions = advice.actions;
            finding
        });
        self.with(|reported| match finding {
            Some(finding) => reported.findings.insert(kind.code, finding),
            None => reported.findings.remove(kind.code),
        });
    }

    fn with<T>(&self, access: impl FnOnce(&mut Reported) -> T) -> T {
        access(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl Service for Records {
    fn name(&self) -> &str {
        "rivven-log"
    }

    fn finding_kinds(&self) -> &'static [FindingKind] {
        FINDINGS
    }

    fn stores_records(&self) -> bool {
        true
    }

    fn budget(&self) -> ServiceBudget {
        let mut budget = ServiceBudget::default();
        budget.never_blocks = true;
        budget
    }

    fn report(&self) -> ServiceReport {
        let mut report = ServiceReport::default();
        self.with(|reported| {
            report.built_in = reported.rows.clone();
            for topic in &mut report.built_in.topics {
                topic.backup_taken_s = reported.backups_s.get(&topic.name).copied();
            }
            report.findings = reported.findings.values().cloned().collect();
        });
        report
    }

    fn judge(&self, _: &ServiceSurvey) -> Vec<ServiceFinding> {
        self.with(|reported| Vec::from_iter(reported.unfinished_restore.clone()))
    }
}
