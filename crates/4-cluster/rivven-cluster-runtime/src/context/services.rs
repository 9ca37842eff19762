//! [`Services`]: the registry through which the other parts of a node call its services.

mod backup;
mod guard;

use std::{
    any::Any,
    collections::BTreeSet,
    fmt,
    path::Path,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures_util::future::join_all;
use rivven_raft::Backup;
use rivven_transport::{LocalIdentity, Router, TaskGroup};
use rivven_types::{NodeId, internal::lock};
use tokio::runtime::Handle;

pub use self::backup::BackupStates;
use self::{
    backup::{Assembler, WithParts},
    guard::{Guarded, MAX_CAUSE_BYTES, Method},
};
use super::service::{Service, ServiceNode};
use crate::{
    BuiltInRows, Check, FindingKind, StartError,
    status::services::{ServiceFinding, ServiceStatus, ServiceSurvey, is_name, shorten},
};

/// Maximum number of services on a node. The limit includes this project's own services, of which there are up to six.
const MAX_SERVICES: usize = 16;

const MAX_NAME_BYTES: usize = 32;

/// Maximum number of warnings of one service in the report of a shutdown.
const MAX_WARNINGS: usize = 32;

/// Time for which a health report waits for fresh reports from the services. If a service takes longer, its previous
/// report is used.
const REPORT_WAIT: Duration = Duration::from_millis(200);

/// Timeout of a call to a service's `judge` method.
const JUDGE_TIMEOUT: Duration = Duration::from_secs(1);

/// Reports of all services of a node.
#[derive(Clone, Debug, Default)]
pub struct Reports {
    /// Table of each service that has rows.
    pub tables: Vec<ServiceStatus>,
    /// Problems that the services report.
    pub findings: Vec<ServiceFinding>,
    /// Kinds of `findings`, as far as the services have declared them.
    pub kinds: Vec<FindingKind>,
    /// Readiness checks of the services.
    pub checks: Vec<Check>,
    /// Those of `checks` that fail, although their service reports no problem.
    pub unexplained_checks: Vec<Check>,
    /// Status rows of this project's own services. These rows have dedicated types, and are not part of `tables`.
    pub built_in: BuiltInRows,
}

#[derive(Default)]
struct Registered {
    services: Vec<Arc<Guarded>>,
    is_closed: bool,
}

impl Registered {
    /// Checks that a service `name` can be added.
    fn check(&self, name: &str) -> Result<(), StartError> {
        let cause = if !is_name(name, MAX_NAME_BYTES, b"-") {
            format!("a name has 1 to {MAX_NAME_BYTES} of the characters a-z, 0-9 and `-`; choose another")
        } else if self.services.iter().any(|other| other.name == name) {
            "it is added twice; give each service its own name".to_owned()
        } else if self.services.len() >= MAX_SERVICES {
            format!("a node has at most {MAX_SERVICES} services; join some of them")
        } else if self.is_closed {
            "the node has stopped; add it to one that runs".to_owned()
        } else {
            return Ok(());
        };
        Err(invalid(name, &cause))
    }
}

fn invalid(name: &str, cause: &str) -> StartError {
    let message = format!("service {name:?}: {cause}");
    StartError::InvalidService { message }
}

/// Services of this node. No method of this type hangs if a service hangs.
pub struct Services {
    node_id: NodeId,
    is_simulated: bool,
    runtime: Handle,
    registered: Mutex<Registered>,
    /// Codes of the findings that are already logged.
    logged: Mutex<BTreeSet<&'static str>>,
    whole: Assembler,
    /// Assembles partial backups, which omit the required services such as `rivven-state`. These backups do not share
    /// the assembler `whole`, because a required service that hangs can block that assembler.
    reduced: Assembler,
}

impl fmt::Debug for Services {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list()
            .entries(self.list().iter().map(|guarded| &guarded.name))
            .finish()
    }
}

impl Services {
    /// Creates an empty registry for a node that starts on the current tokio runtime.
    pub(super) fn new(local: &LocalIdentity, data_dir: &Path, is_simulated: bool) -> Self {
        Self {
            node_id: local.node,
            is_simulated,
            runtime: Handle::current(),
            registered: Mutex::default(),
            logged: Mutex::default(),
            whole: Assembler::new(local.clone(), data_dir.to_owned(), "backup.partial"),
            reduced: Assembler::new(local.clone(), data_dir.to_owned(), "backup-reduced.partial"),
        }
    }

    /// Adds a service.
    ///
    /// # Errors
    /// The service's name is invalid or already in use, the node has too many services, or the node has stopped.
    pub fn add(&self, service: Arc<dyn Service>) -> Result<(), StartError> {
        let guarded = Guarded::new(service, self.is_simulated, self.runtime.clone());
        let mut registered = lock(&self.registered);
        registered.check(&guarded.name)?;
        registered.services.push(Arc::new(guarded));
        Ok(())
    }

    /// Starts services of the program, and adds them. `cluster` is the `WeakCluster` of the node.
    ///
    /// # Errors
    /// As [`Self::add`], or a service refuses to start.
    pub fn start(
        &self,
        services: Vec<Arc<dyn Service>>,
        router: Router,
        tasks: TaskGroup,
        cluster: Box<dyn Any + Send + Sync>,
    ) -> Result<(), StartError> {
        let node = ServiceNode {
            router,
            tasks,
            cluster,
        };
        let guard = |service| Guarded::new(service, self.is_simulated, self.runtime.clone());
        let mut services = Vec::from_iter(services.into_iter().map(guard));
        // The states start first, because the tasks of another service may call them at once.
        services.sort_by_key(|guarded| !guarded.is_required);
        services
            .into_iter()
            .try_for_each(|guarded| self.start_one(guarded, &node))
    }

    fn start_one(&self, guarded: Guarded, node: &ServiceNode) -> Result<(), StartError> {
        let name = &guarded.name;
        lock(&self.registered).check(name)?;
        let started = Arc::clone(&guarded.service).start_on(node);
        started.map_err(|cause| invalid(name, &cause))?;
        // The lock was free during the start, in which the service may have added others.
        let mut registered = lock(&self.registered);
        registered.check(name)?;
        registered.services.push(Arc::new(guarded));
        Ok(())
    }

    /// Returns the latest reports of all services, without waiting for fresh reports.
    pub fn reports(&self) -> Reports {
        let mut reports = Reports::default();
        let mut to_log = Vec::new();
        for guarded in self.list() {
            let limited = guarded.report();
            let report = limited.report;
            if !report.rows.is_empty() {
                reports.tables.push(ServiceStatus {
                    name: guarded.name.clone(),
                    columns: report.columns,
                    rows: report.rows,
                    omitted_rows: limited.omitted_rows,
                });
            }
            // Log only the findings of optional services. A required service, such as `rivven-state`, logs its failures
            // itself. It also reports findings during a normal startup, and those are not errors.
            if !guarded.is_required {
                to_log.extend(report.findings.iter().cloned());
            }
            let failed = report
                .checks
                .iter()
                .filter(|check| !check.ok && report.findings.is_empty());
            reports.unexplained_checks.extend(failed.cloned());
            let kinds = report.findings.iter().filter_map(|finding| finding.kind);
            reports.kinds.extend(kinds);
            reports.findings.extend(report.findings);
            reports.checks.extend(report.checks);
            reports.built_in.merge(report.built_in, guarded.is_required);
        }
        self.log_new(&to_log);
        reports
    }

    /// Asks all services for fresh reports, and waits briefly for them.
    pub async fn renew_reports(&self) {
        join_all(
            self.list()
                .iter()
                .map(|guarded| guarded.await_report(REPORT_WAIT)),
        )
        .await;
    }

    /// Lets each service derive findings about the whole cluster, and returns all these findings. `survey` takes the
    /// name of a service, and returns that service's reports from all members.
    pub async fn judge(&self, survey: impl Fn(&str) -> ServiceSurvey) -> Vec<ServiceFinding> {
        let judged = self.list().into_iter().map(|guarded| {
            let survey = survey(&guarded.name);
            let service = Arc::clone(&guarded.service);
            async move {
                let call = async move { service.judge(&survey) };
                let findings = guarded.call(Method::Judge, JUDGE_TIMEOUT, call).await;
                guarded.note(Method::Judge, findings.as_ref().err());
                let mut findings = findings.unwrap_or_default();
                // Do not cap the number of findings of a required service. Such a service runs many replicated states,
                // and needs a finding for each state.
                if !guarded.is_required {
                    ServiceFinding::limit_all(&mut findings);
                }
                findings
            }
        });
        join_all(Vec::from_iter(judged)).await.concat()
    }

    /// Adds the parts of the services to `backup`.
    ///
    /// # Errors
    /// A part that `states` requires has failed, or the disk has no room for the backup.
    pub(crate) async fn add_parts(
        &self,
        backup: Backup,
        states: BackupStates,
        is_stale: bool,
        within: Duration,
    ) -> Result<WithParts, String> {
        let mut services = self.list();
        let assembler = match states {
            BackupStates::All | BackupStates::Available => &self.whole,
            BackupStates::None => {
                services.retain(|guarded| !guarded.is_required);
                &self.reduced
            }
        };
        assembler
            .add_parts(backup, services, states, is_stale, within)
            .await
    }

    /// Lets the services that can work again afterwards hand over, for a drain. Returns warnings.
    pub async fn hand_over_resumable(&self) -> Vec<String> {
        self.hand_over(|guarded| guarded.can_resume).await
    }

    /// Lets the optional services hand over. They may use the required ones for that. Returns warnings.
    pub async fn hand_over_optional(&self) -> Vec<String> {
        self.hand_over(|guarded| !guarded.is_required).await
    }

    /// Lets the required services hand over. Returns warnings.
    pub async fn hand_over_required(&self) -> Vec<String> {
        self.hand_over(|guarded| guarded.is_required).await
    }

    /// Lets the services for which `is_chosen` holds hand over their work concurrently.
    async fn hand_over(&self, is_chosen: fn(&Guarded) -> bool) -> Vec<String> {
        let mut chosen = self.list();
        chosen.retain(|guarded| is_chosen(guarded));
        let handed_over = chosen.into_iter().map(|guarded| async move {
            let service = Arc::clone(&guarded.service);
            let call = async move { service.hand_over().await };
            let warnings = guarded
                .call(Method::HandOver, guarded.budget.stop_time, call)
                .await;
            let mut warnings = warnings.unwrap_or_else(|failure| vec![failure]);
            warnings.truncate(MAX_WARNINGS);
            for warning in &mut warnings {
                shorten(warning, 2 * MAX_CAUSE_BYTES);
            }
            warnings
        });
        join_all(Vec::from_iter(handed_over)).await.concat()
    }

    /// Closes all services, at the same time. Returns warnings.
    pub async fn close(&self) -> Vec<String> {
        lock(&self.registered).is_closed = true;
        let closed = self.list().into_iter().map(|guarded| async move {
            let service = Arc::clone(&guarded.service);
            let call = async move { service.close().await };
            guarded
                .call(Method::Close, guarded.budget.stop_time, call)
                .await
                .err()
        });
        let failures = join_all(Vec::from_iter(closed)).await;
        // Drop the optional services, because they may hold a handle to the node.
        //
        // A service's destructor must not run while `registered` is locked. `_closed` therefore holds a second
        // reference to each service until this function returns.
        let _closed = self.list();
        lock(&self.registered)
            .services
            .retain(|guarded| guarded.is_required);
        failures.into_iter().flatten().collect()
    }

    /// Drops all services, to break a reference cycle: a service may own parts of the node, and those parts own this
    /// registry.
    pub fn clear(&self) {
        let services = std::mem::take(&mut lock(&self.registered).services);
        drop(services);
    }

    /// Kinds of the findings that the services declare.
    pub fn finding_kinds(&self) -> Vec<FindingKind> {
        let services = self.list();
        services
            .iter()
            .flat_map(|guarded| guarded.finding_kinds)
            .copied()
            .collect()
    }

    /// Whether a service stores records.
    pub(crate) fn stores_records(&self) -> bool {
        self.list().iter().any(|guarded| guarded.stores_records)
    }

    /// Whether a service runs the scheduled backups of records.
    pub(crate) fn schedules_backups(&self) -> bool {
        self.list().iter().any(|guarded| guarded.schedules_backups)
    }

    fn list(&self) -> Vec<Arc<Guarded>> {
        lock(&self.registered).services.clone()
    }

    fn log_new(&self, findings: &[ServiceFinding]) {
        let codes = findings.iter().map(|finding| finding.code).collect();
        let logged = std::mem::replace(&mut *lock(&self.logged), codes);
        for finding in findings.iter().filter(|finding| !logged.contains(finding.code)) {
            tracing::error!(
                node_id = self.node_id,
                code = finding.code,
                problem = finding.message,
                "a problem needs an operator"
            );
        }
    }
}
