//! [`Guarded`]: wraps one service, and protects the node from it. A panic of the service is caught, and a call times
//! out even if the service blocks its thread.

use std::{
    any::Any,
    collections::BTreeMap,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, Mutex},
    thread,
    time::Duration,
};

use futures_util::FutureExt as _;
use rivven_types::internal::lock;
use tokio::{
    runtime::Handle,
    sync::{OwnedSemaphorePermit, Semaphore, oneshot},
    time::{Instant, timeout},
};

use crate::{
    FindingKind, ProblemKind,
    context::service::{Service, ServiceBudget},
    status::services::{ServiceFinding, ServiceReport, shorten},
};

/// If the service's last report is at least this old, a status request starts a new report.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// A call to the service's `report` counts as failed if it runs this long. While the call runs within this limit, the
/// status shows the previous report.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// Upper limits on the `stop_time` and the `backup_time` that a service may ask for.
const MAX_STOP_TIME: Duration = Duration::from_secs(60);
const MAX_BACKUP_TIME: Duration = Duration::from_hours(1);

/// If a service returns an error or panics, its message is truncated to this many bytes. A warning that a service
/// returns during shutdown may be twice as long.
pub(super) const MAX_CAUSE_BYTES: usize = 500;

/// Method of a service. Each method runs on at most one thread at a time. A method that hangs therefore blocks only one
/// thread, and does not delay the other methods.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Method {
    Report,
    Judge,
    Backup,
    HandOver,
    Close,
}

impl Method {
    const fn name(self) -> &'static str {
        match self {
            Self::Report => "report",
            Self::Judge => "judge",
            Self::Backup => "backup",
            Self::HandOver => "hand_over",
            Self::Close => "close",
        }
    }
}

/// Report of a service, truncated to the size limits for reports.
#[derive(Clone, Default)]
pub(super) struct Limited {
    pub(super) report: ServiceReport,
    pub(super) omitted_rows: u64,
}

#[derive(Default)]
struct LastReport {
    limited: Limited,
    /// Time at which the latest call to the service's `report` began.
    began: Option<Instant>,
    is_running: bool,
}

pub(super) struct Guarded {
    pub(super) name: String,
    pub(super) service: Arc<dyn Service>,
    pub(super) budget: ServiceBudget,
    /// Whether a backup must fail if it cannot get this service's data. Set if the cluster's Raft log refers to that
    /// data.
    pub(super) is_required: bool,
    pub(super) can_resume: bool,
    pub(super) stores_records: bool,
    pub(super) schedules_backups: bool,
    pub(super) finding_kinds: &'static [FindingKind],
    /// Whether the node runs in a simulation, which has no threads.
    is_simulated: bool,
    runtime: Handle,
    threads: Mutex<BTreeMap<Method, Arc<Semaphore>>>,
    last: Mutex<LastReport>,
    /// Message about each method whose last call has failed.
    failures: Mutex<BTreeMap<Method, String>>,
}

impl Guarded {
    pub(super) fn new(service: Arc<dyn Service>, is_simulated: bool, runtime: Handle) -> Self {
        let mut budget = service.budget();
        budget.stop_time = budget.stop_time.min(MAX_STOP_TIME);
        budget.backup_time = budget.backup_time.min(MAX_BACKUP_TIME);
        budget.never_blocks |= is_simulated;
        Self {
            name: service.name().to_owned(),
            can_resume: service.can_resume(),
            is_required: service.is_required(),
            stores_records: service.stores_records(),
            schedules_backups: service.schedules_backups(),
            finding_kinds: service.finding_kinds(),
            service,
            budget,
            is_simulated,
            runtime,
            threads: Mutex::default(),
            last: Mutex::default(),
            failures: Mutex::default(),
        }
    }

    /// Returns the service's latest report without waiting. If methods of the service have failed, adds a finding about
    /// these failures.
    pub(super) fn report(self: &Arc<Self>) -> Limited {
        let mut limited = if self.budget.never_blocks {
            self.take_report()
        } else {
            self.renew_report(REPORT_INTERVAL);
            self.last_report()
        };
        let failures = Vec::from_iter(lock(&self.failures).values().cloned());
        if !failures.is_empty() {
            let message = format!("{}; the rest of the node works", failures.join(". Also "));
            let finding = ServiceFinding::of(ProblemKind::ServiceFailed, message);
            limited.report.findings.push(finding);
        }
        limited
    }

    /// Starts a new report, and waits up to `limit` for it to finish.
    pub(super) async fn await_report(self: &Arc<Self>, limit: Duration) {
        if !self.budget.never_blocks {
            self.renew_report(Duration::ZERO);
            let thread = self.thread_of(Method::Report);
            drop(timeout(limit, thread.acquire()).await);
        }
    }

    /// Runs the future `call`, which invokes the service's `method`. Returns an error message if the method panics or
    /// takes longer than `limit`.
    pub(super) async fn call<T: Send + 'static>(
        &self,
        method: Method,
        limit: Duration,
        call: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, String> {
        let call = timeout(limit, AssertUnwindSafe(call).catch_unwind());
        let result = if self.budget.never_blocks {
            call.await
        } else {
            let runtime = self.runtime.clone();
            self.on_thread(method, limit, move || runtime.block_on(call))
                .await?
        };
        let returned = result.map_err(|_| self.late(method, limit))?;
        returned.map_err(|panic| self.panicked(method, &*panic))
    }

    /// Runs `work`, which may block, on the thread of `method`.
    pub(super) async fn on_thread<T: Send + 'static>(
        &self,
        method: Method,
        limit: Duration,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, String> {
        let work = move || catch_unwind(AssertUnwindSafe(work));
        let run = async {
            if self.is_simulated {
                return Ok(work());
            }
            let permit = self.thread_of(method).acquire_owned().await;
            let permit = permit.map_err(|closed| self.failed(method, closed))?;
            let (done, result) = oneshot::channel();
            self.spawn(method, permit, move || drop(done.send(work())))?;
            result.await.map_err(|ended| self.failed(method, ended))
        };
        let returned = timeout(limit, run)
            .await
            .map_err(|_| self.late(method, limit))??;
        returned.map_err(|panic| self.panicked(method, &*panic))
    }

    /// Records the result of the last call of `method` for the status. `None` means success.
    pub(super) fn note(&self, method: Method, failure: Option<&String>) {
        let mut failures = lock(&self.failures);
        match failure {
            Some(failure) => failures.insert(method, failure.clone()),
            None => failures.remove(&method),
        };
    }

    pub(super) fn failed(&self, method: Method, cause: impl ToString) -> String {
        self.message(method, "failed", cause.to_string())
    }

    /// Calls the service's `report` on the current thread.
    fn take_report(&self) -> Limited {
        let report = catch_unwind(AssertUnwindSafe(|| self.service.report()));
        let report = report.map_err(|panic| self.panicked(Method::Report, &*panic));
        self.note(Method::Report, report.as_ref().err());
        let mut report = report.unwrap_or_default();
        let omitted_rows = report.limit();
        report.built_in.limit();
        Limited { report, omitted_rows }
    }

    /// Calls the service's `report` on a background thread. Does nothing if the previous call is still running, or
    /// began less than `max_age` ago.
    fn renew_report(self: &Arc<Self>, max_age: Duration) {
        let mut last = lock(&self.last);
        if last.began.is_some_and(|began| began.elapsed() < max_age) {
            return;
        }
        let Ok(permit) = self.thread_of(Method::Report).try_acquire_owned() else {
            return;
        };
        last.began = Some(Instant::now());
        let this = Arc::clone(self);
        let spawned = self.spawn(Method::Report, permit, move || {
            let limited = this.take_report();
            let mut last = lock(&this.last);
            last.limited = limited;
            last.is_running = false;
        });
        last.is_running = spawned.is_ok();
        if let Err(failure) = spawned {
            self.note(Method::Report, Some(&failure));
        }
    }

    fn last_report(&self) -> Limited {
        let last = lock(&self.last);
        if last.is_running && last.began.is_some_and(|began| began.elapsed() >= REPORT_TIMEOUT) {
            self.note(Method::Report, Some(&self.late(Method::Report, REPORT_TIMEOUT)));
            return Limited::default();
        }
        last.limited.clone()
    }

    /// Starts a detached thread. It is never joined, so a hanging service cannot keep the node or the runtime from
    /// shutting down.
    fn spawn(
        &self,
        method: Method,
        permit: OwnedSemaphorePermit,
        work: impl FnOnce() + Send + 'static,
    ) -> Result<(), String> {
        let runtime = self.runtime.clone();
        let spawned = thread::Builder::new()
            .name("rivven-service".into())
            .spawn(move || {
                let _runtime = runtime.enter();
                work();
                drop(permit);
            });
        spawned
            .map(drop)
            .map_err(|error| self.message(method, "got no thread", error.to_string()))
    }

    fn thread_of(&self, method: Method) -> Arc<Semaphore> {
        let mut threads = lock(&self.threads);
        Arc::clone(
            threads
                .entry(method)
                .or_insert_with(|| Arc::new(Semaphore::new(1))),
        )
    }

    fn late(&self, method: Method, limit: Duration) -> String {
        let name = &self.name;
        format!(
            "`{}` of service {name} has not returned within {limit:?}",
            method.name()
        )
    }

    fn panicked(&self, method: Method, panic: &(dyn Any + Send)) -> String {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
        self.message(method, "panicked", text.unwrap_or("without a message").to_owned())
    }

    fn message(&self, method: Method, event: &str, mut cause: String) -> String {
        shorten(&mut cause, MAX_CAUSE_BYTES);
        format!("`{}` of service {} {event}: {cause}", method.name(), self.name)
    }
}
