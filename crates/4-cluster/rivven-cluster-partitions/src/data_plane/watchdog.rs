//! [`Watchdog`]: makes one call of the data plane, and fails the replica if the call panics or hangs.

use std::{
    any::Any,
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use rivven_cluster_runtime::context::Context;
use rivven_partition::Partition;
use rivven_types::internal::lock;
use tokio::{
    sync::{Semaphore, watch},
    time::sleep,
};

use super::{erased::Call, host::PlaneHost};
use crate::duty::{Assignments, Duty, DutySource, Failure, FailureCause, PartitionKey, Replica};

/// Maximum number of calls of `lead`, `release`, `close` and `repair` that have just begun; further ones wait.
const MAX_AT_ONCE: usize = 64;

/// Time for which a call counts towards [`MAX_AT_ONCE`], so that hung calls do not stop all others.
const COUNTED_FOR: Duration = Duration::from_millis(500);

/// Time after which a call is reported as hung.
const REPORT_AFTER: Duration = Duration::from_secs(3);

/// Interval at which a hung call that is left running is judged again.
const JUDGE_INTERVAL: Duration = Duration::from_secs(1);

/// Becomes `true` when another duty waits for the call.
pub(super) type Superseded = watch::Receiver<bool>;

/// End of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Done,
    /// A later duty arrived before the call began, or the node stops.
    Skipped,
    /// It panicked, was cancelled, or has not repaired the replica.
    Failed,
}

/// Parts that all calls share.
pub(super) struct Watchdog {
    pub(super) host: Arc<PlaneHost>,
    pub(super) context: Arc<Context>,
    pub(super) assignments: Arc<Assignments>,
    permits: Semaphore,
    /// Description of each hung call.
    hung: Mutex<BTreeMap<PartitionKey, String>>,
}

impl Watchdog {
    pub(super) fn new(host: Arc<PlaneHost>, source: &DutySource) -> Self {
        Self {
            host,
            context: Arc::clone(&source.context),
            assignments: Arc::clone(source.assignments()),
            permits: Semaphore::new(MAX_AT_ONCE),
            hung: Mutex::default(),
        }
    }

    /// Carries out a duty, and tells the cluster what follows from it.
    pub(super) async fn carry_out(&self, duty: Duty, superseded: Superseded) -> Outcome {
        let replica = duty.replica().clone();
        match self.call(&replica, Call::Duty(duty), superseded).await {
            Ok(Call::Duty(Duty::Lead(lead))) => lead.open(),
            Ok(Call::Duty(Duty::Release(release))) => {
                if let Err(error) = release.released().await {
                    tracing::warn!(partition = %replica, code = error.code(), %error, "the release of a partition was not confirmed");
                }
            }
            Ok(Call::Duty(Duty::Follow(_) | Duty::Close(_)) | Call::Repair(_)) => {}
            Err(outcome) => return outcome,
        }
        Outcome::Done
    }

    /// Lets the plane repair a failed replica, and waits until the failure has ended.
    pub(super) async fn repair(&self, replica: Replica, superseded: Superseded) -> Outcome {
        let key = replica.key();
        let conditions = &self.assignments.conditions;
        let Some(failed) = conditions.borrow().failed().get(&key).cloned() else {
            return Outcome::Done;
        };
        let failure = Failure {
            replica: replica.clone(),
            cause: failed.cause,
            reason: failed.reason,
            is_last_copy: !self.is_dispensable(key),
        };
        if !failed.is_intact
            && let Err(outcome) = self.call(&replica, Call::Repair(failure), superseded).await
        {
            // A leader can fill the replica again, so the next repair may discard the data. A program that has suspended
            // the replica decides that itself.
            let map = self.assignments.map();
            let leader = map.partition_of(key.0, key.1).and_then(Partition::leader);
            if outcome == Outcome::Failed && failed.cause == FailureCause::Hang && leader.is_some() {
                conditions.send_modify(|conditions| conditions.give_up_data(key, failed.serial));
            }
            return outcome;
        }
        let serial = failed.serial;
        let mut changes = conditions.subscribe();
        conditions.send_modify(|conditions| conditions.repair(key, serial));
        loop {
            let current = changes
                .borrow_and_update()
                .failed()
                .get(&key)
                .map(|failed| failed.serial);
            match current {
                None => return Outcome::Done,
                Some(current) if current != serial => return Outcome::Failed,
                // The sender is part of `self`.
                Some(_) => drop(changes.changed().await),
            }
        }
    }

    /// Message about the hung calls, if there are any.
    pub(super) fn problem(&self) -> Option<String> {
        let hung = lock(&self.hung);
        let (_, first) = hung.first_key_value()?;
        let more = match hung.len() - 1 {
            0 => String::new(),
            more => format!(", like {more} other calls"),
        };
        let limit = self.host.plane.time_limit();
        Some(format!(
            "{first} has not returned for {REPORT_AFTER:?}{more}; check the program and its disk. After {limit:?} the \
             replica fails, if another one can take over"
        ))
    }

    /// Makes a call on a task of its own. Returns it if it has succeeded.
    async fn call(&self, replica: &Replica, call: Call, mut superseded: Superseded) -> Result<Call, Outcome> {
        let method = Method::of(&call);
        let key = replica.key();
        // `follow` runs as long as its leader leads, for any number of partitions.
        let permit = tokio::select! {
            biased;
            () = is_set(&mut superseded) => return Err(Outcome::Skipped),
            () = async {}, if method == Method::Follow => None,
            permit = self.permits.acquire() => permit.ok(),
        };
        let plane = Arc::clone(&self.host.plane);
        let mut task = self
            .host
            .tasks
            .spawn(async move { plane.call(&call).await.then_some(call) });
        let named = || format!("`{}` of {replica}", method.name());
        let hang = async {
            let counted = async {
                if let Some(_permit) = permit {
                    sleep(COUNTED_FOR).await;
                }
            };
            tokio::join!(counted, self.hang((method, key), named, superseded));
        };
        let ended = tokio::select! {
            biased;
            ended = &mut task => Some(ended),
            () = hang => None,
        };
        let result = match ended {
            Some(Ok(Some(call))) => call.ok_or(Outcome::Failed),
            Some(Err(error)) if error.is_panic() => {
                let reason = format!("{} panicked: {}", named(), panic_text(&*error.into_panic()));
                Err(self.fail((method, key), FailureCause::Panic, &reason))
            }
            Some(Ok(None) | Err(_)) => Err(Outcome::Skipped),
            None => {
                let reason = format!(
                    "{} has not returned within {:?}",
                    named(),
                    self.host.plane.time_limit()
                );
                let outcome = self.fail((method, key), FailureCause::Hang, &reason);
                task.abort();
                // A call that blocks its thread cannot be cancelled. The next one must not overlap with it.
                let _ = task.await;
                Err(outcome)
            }
        };
        lock(&self.hung).remove(&key);
        result
    }

    /// Reports a call that takes long, and returns when it is to be cancelled.
    async fn hang(
        &self,
        (method, key): (Method, PartitionKey),
        named: impl Fn() -> String,
        mut superseded: Superseded,
    ) {
        if matches!(method, Method::Follow | Method::Repair) {
            is_set(&mut superseded).await;
        }
        let limit = self.host.plane.time_limit();
        let report = async {
            sleep(REPORT_AFTER).await;
            lock(&self.hung).insert(key, named());
            std::future::pending().await
        };
        let cancel = async {
            sleep(limit).await;
            // A slow call that nothing waits for, and that no other replica can make up for, may as well finish.
            while !*superseded.borrow() {
                if method != Method::Close && self.has_other_copy(key) {
                    return;
                }
                sleep(JUDGE_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            () = cancel => {}
            () = report => {}
        }
    }

    fn fail(&self, (method, key): (Method, PartitionKey), cause: FailureCause, reason: &str) -> Outcome {
        tracing::error!(
            node_id = self.assignments.me.node,
            reason,
            "a call of the data plane has failed"
        );
        // A replica that is being closed is no part of its partition any more.
        if method != Method::Close {
            self.assignments.fail(key, cause, reason);
        }
        Outcome::Failed
    }

    /// Whether the cluster has recorded the failure of this replica, and does not depend on its data.
    fn is_dispensable(&self, (topic, number): PartitionKey) -> bool {
        let me = self.assignments.me.node;
        let is_out = |partition: Partition<'_>| {
            partition.failed().any(|node| node == me)
                && !partition.is_last_copy(me)
                && partition.suspended().all(|node| node != me)
        };
        self.assignments
            .map()
            .partition_of(topic, number)
            .is_some_and(is_out)
    }

    /// Whether a replica on another node has all acknowledged data.
    fn has_other_copy(&self, (topic, number): PartitionKey) -> bool {
        let me = self.assignments.me.node;
        let has_other = |partition: Partition<'_>| {
            partition
                .in_sync()
                .chain(partition.eligible())
                .any(|node| node != me)
        };
        self.assignments
            .map()
            .partition_of(topic, number)
            .is_some_and(has_other)
    }
}

/// Waits until a call is superseded.
pub(super) async fn is_set(superseded: &mut Superseded) {
    // Without the sender the driver has ended, which supersedes everything.
    let _ = superseded.wait_for(|superseded| *superseded).await;
}

/// Method of the data plane.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Method {
    Lead,
    Follow,
    Release,
    Close,
    Repair,
}

impl Method {
    pub(super) const fn of_duty(duty: &Duty) -> Self {
        match duty {
            Duty::Lead(_) => Self::Lead,
            Duty::Follow(_) => Self::Follow,
            Duty::Release(_) => Self::Release,
            Duty::Close(_) => Self::Close,
        }
    }

    const fn of(call: &Call) -> Self {
        match call {
            Call::Duty(duty) => Self::of_duty(duty),
            Call::Repair(_) => Self::Repair,
        }
    }

    const fn name(self) -> &'static str {
        match self {
            Self::Lead => "lead",
            Self::Follow => "follow",
            Self::Release => "release",
            Self::Close => "close",
            Self::Repair => "repair",
        }
    }
}

fn panic_text(panic: &(dyn Any + Send)) -> &str {
    let owned = panic.downcast_ref::<String>().map(String::as_str);
    owned
        .or_else(|| panic.downcast_ref().copied())
        .unwrap_or("no message")
}
