//! [`Records`]: the records of this node as a service of the cluster.
//!
//! It has rows and findings. Leaders are handed over, and files are closed, through the data plane; other replicas take
//! the place of a backup.

use std::{
    collections::BTreeMap,
    sync::{Mutex, PoisonError},
};

use rivven_cluster::{
    ProblemKind, StoreStatus, TopicStatus,
    services::{BuiltInRows, Service, ServiceBudget, ServiceFinding, ServiceReport},
};

#[derive(Default)]
struct Reported {
    rows: BuiltInRows,
    /// By code.
    findings: BTreeMap<&'static str, ServiceFinding>,
}

/// Last figures and problems that the upkeep has found.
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

    /// Reports the problem `kind` with a message that names cause and remedy, or ends it.
    pub(super) fn note(&self, kind: ProblemKind, message: Option<String>) {
        self.with(|reported| match message {
            Some(message) => reported
                .findings
                .insert(kind.code(), ServiceFinding::of(kind, message)),
            None => reported.findings.remove(kind.code()),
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

    fn budget(&self) -> ServiceBudget {
        let mut budget = ServiceBudget::default();
        budget.never_blocks = true;
        budget
    }

    fn report(&self) -> ServiceReport {
        let mut report = ServiceReport::default();
        self.with(|reported| {
            report.built_in = reported.rows.clone();
            report.findings = reported.findings.values().cloned().collect();
        });
        report
    }
}
