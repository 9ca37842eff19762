//! [`Records`]: the records of this node as a service of the cluster.
//!
//! It has rows and findings. Leaders are handed over, and files are closed, through the data plane; other replicas take
//! the place of a backup.

pub(super) mod traffic;

use std::{
    collections::BTreeMap,
    sync::{Mutex, PoisonError},
};

use rivven_cluster::{
    ProblemKind, StoreStatus, TopicId, TopicStatus,
    advice::Action,
    services::{BuiltInRows, Service, ServiceBudget, ServiceFinding, ServiceReport},
};
use tokio::time::Instant;

use self::traffic::{Stored, Traffic};

/// Cause and remedy of a problem, and the steps of that remedy.
#[derive(Clone, Debug, Default)]
pub(super) struct Advice {
    pub(super) message: String,
    /// Command that the status puts first. `None` for that of the catalogue.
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

    /// Advice about several problems. `None` if there is none.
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

    /// Sets the figures by which the cluster places replicas.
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

    /// Reports the problem `kind`, or ends it.
    pub(super) fn note(&self, kind: ProblemKind, advice: Option<Advice>) {
        let finding = advice.map(|advice| {
            let mut finding = ServiceFinding::of(kind, advice.message);
            finding.command = advice.command;
            finding.actions = advice.actions;
            finding
        });
        self.with(|reported| match finding {
            Some(finding) => reported.findings.insert(kind.code(), finding),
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
