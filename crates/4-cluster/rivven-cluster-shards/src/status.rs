//! [`ShardService`]: shows this node's sets of shards in its status and its readiness, and closes their last shards at a
//! shutdown.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

use metrics::gauge;
use rivven_cluster_client::owner::ShardId;
use rivven_cluster_runtime::{
    Check, ProblemKind, Service, ServiceBudget, ServiceFinding, ServiceFuture, ServiceReport,
    context::Context,
};
use rivven_partition::TopicName;
use rivven_transport::{Lifecycle, MethodSpec};
use rivven_types::internal::lock;
use tokio::sync::Notify;

use crate::{
    fitness::{Fitness, Unfit},
    metrics::{FAILED, OWNED},
    priority::Priority,
};

/// Number of characters that are kept of an error of the program.
const MAX_ERROR_CHARS: usize = 500;

/// Number of bytes after which a warning about cut shards continues in another, since the node shortens long ones.
const MAX_WARNING_BYTES: usize = 400;

/// Time that the shards without a successor get to close at a shutdown.
const CLOSE_TIME: Duration = Duration::from_secs(30);

/// Reason why this node does not serve a set.
#[derive(Debug)]
pub(crate) struct Unserved {
    pub(crate) cause: String,
    pub(crate) remedy: Option<String>,
}

/// Offer of this node to serve a set.
#[derive(Debug, Default)]
pub(crate) struct Offer {
    /// Whether the controller has learned of it.
    is_declared: bool,
    /// Reason why it is not declared, or not up to date.
    pub(crate) refusal: Option<Unserved>,
}

/// State of one set on this node.
#[derive(Debug)]
pub(crate) struct SetStatus {
    pub(crate) name: TopicName,
    pub(crate) count: u32,
    /// Counts each ownership as work. Winds down when the node has to close the shards that it could not hand over.
    pub(crate) ownerships: Lifecycle,
    /// Shards that take calls.
    pub(crate) open: Mutex<BTreeSet<u32>>,
    pub(crate) offer: Mutex<Offer>,
    pub(crate) fitness: Mutex<Fitness>,
    /// Shards that this node owns, and whose gain fails or is slow.
    pub(crate) troubles: Mutex<BTreeSet<u32>>,
    /// Latest cause of such a trouble.
    last_error: Mutex<String>,
    /// Work that a shutdown has cut, by its shard.
    pub(crate) cut: Mutex<BTreeMap<u32, String>>,
}

impl SetStatus {
    pub(crate) fn note_offer(&self, is_declared: bool, refusal: Option<Unserved>) {
        *lock(&self.offer) = Offer { is_declared, refusal };
    }

    pub(crate) fn note_trouble(&self, shard: u32, error: &str) {
        let printable = error
            .chars()
            .map(|letter| if letter.is_control() { ' ' } else { letter });
        *lock(&self.last_error) = printable.take(MAX_ERROR_CHARS).collect();
        lock(&self.troubles).insert(shard);
    }

    fn finding(&self) -> Option<ServiceFinding> {
        let name = &self.name;
        if let Some(refusal) = &lock(&self.offer).refusal {
            let cause = format!("this node does not serve the shards {name}: {}", refusal.cause);
            let finding = ServiceFinding::of(ProblemKind::ShardsNotServed, cause);
            return Some(match &refusal.remedy {
                Some(remedy) => finding.with_remedy(remedy),
                None => finding,
            });
        }
        let failed = lock(&self.fitness).failed_count();
        let troubles = lock(&self.troubles);
        let what = match troubles.first() {
            Some(number) => {
                let count = troubles.len();
                format!("fails to gain {count} shards of {name}, such as {number}, so their calls fail")
            }
            None if failed > 0 => {
                format!("has failed to gain {failed} shards of {name}, which went to other nodes")
            }
            None => return None,
        };
        let cause = format!("the program {what}: {}", *lock(&self.last_error));
        let remedy = "remove the cause, or deploy a corrected program";
        Some(ServiceFinding::of(ProblemKind::ShardsNotServed, cause).with_remedy(remedy))
    }

    /// Reason why this set keeps the node from being ready.
    fn unready(&self) -> Option<String> {
        let name = &self.name;
        let offer = lock(&self.offer);
        if !offer.is_declared {
            return Some(match &offer.refusal {
                Some(refusal) => format!("this node does not serve the shards {name}: {}", refusal.cause),
                None => format!("this node has not offered to serve the shards {name} yet"),
            });
        }
        drop(offer);
        let unfit = lock(&self.fitness).unfit()?;
        Some(match unfit {
            Unfit::Untried => format!("the program has not gained a shard of {name} yet"),
            Unfit::Failing => format!(
                "the program fails to gain shards of {name}: {}",
                *lock(&self.last_error)
            ),
        })
    }

    /// Takes the warnings that name every shard whose work was cut.
    fn take_warnings(&self) -> Vec<String> {
        let cut = std::mem::take(&mut *lock(&self.cut));
        let mut warnings = Vec::new();
        let mut shards = Vec::new();
        let mut works = BTreeSet::new();
        for (at, (number, work)) in cut.iter().enumerate() {
            shards.push(format!("{}/{number}", self.name));
            works.insert(work.as_str());
            let named = shards.join(", ");
            if named.len() >= MAX_WARNING_BYTES || at + 1 == cut.len() {
                let work = Vec::from_iter(std::mem::take(&mut works)).join(", ");
                warnings.push(format!(
                    "work of the shards {named} did not end in time, and was cut: {work}"
                ));
                shards.clear();
            }
        }
        warnings
    }
}

/// Sets of shards that this node serves. It becomes a service of the node with the first one.
#[derive(Debug, Default)]
pub(crate) struct ShardService {
    sets: Mutex<Vec<Arc<SetStatus>>>,
    ownerships: Lifecycle,
    /// Methods that the sets serve, by their ids and names.
    pub(crate) methods: Mutex<BTreeMap<(u16, String), ServedMethod>>,
    /// Shards that are closing on this node, with the priority of the calls that they make.
    pub(crate) closing: Mutex<BTreeMap<ShardId, Priority>>,
    /// Notifies of a new set, and of a change in the fitness of one.
    pub(crate) changed: Notify,
}

/// Method of a set of shards.
#[derive(Clone, Debug)]
pub(crate) struct ServedMethod {
    pub(crate) set: TopicName,
    pub(crate) spec: MethodSpec,
}

impl ShardService {
    pub(crate) fn add(
        self: &Arc<Self>,
        context: &Context,
        name: TopicName,
        count: u32,
    ) -> Result<Arc<SetStatus>, String> {
        let mut sets = lock(&self.sets);
        if sets.iter().any(|set| set.name == name) {
            return Err("this node serves the set already; keep the first handle".into());
        }
        if sets.is_empty() {
            let added = context.services.add(Arc::clone(self) as Arc<dyn Service>);
            added.map_err(|error| error.to_string())?;
        }
        let set = Arc::new(SetStatus {
            name,
            count,
            ownerships: self.ownerships.clone(),
            open: Mutex::default(),
            offer: Mutex::default(),
            fitness: Mutex::default(),
            troubles: Mutex::default(),
            last_error: Mutex::default(),
            cut: Mutex::default(),
        });
        sets.push(Arc::clone(&set));
        self.changed.notify_one();
        Ok(set)
    }

    pub(crate) fn sets(&self) -> Vec<Arc<SetStatus>> {
        lock(&self.sets).clone()
    }

    pub(crate) fn note_gain(&self, set: &SetStatus, shard: u32, took: Duration) {
        if lock(&set.fitness).gained(shard, took) {
            self.changed.notify_one();
        }
    }

    pub(crate) fn note_failure(&self, set: &SetStatus, shard: u32, took: Duration) {
        lock(&set.fitness).failed(shard, took);
        self.changed.notify_one();
    }
}

impl Service for ShardService {
    fn name(&self) -> &'static str {
        "rivven-shards"
    }

    fn budget(&self) -> ServiceBudget {
        let mut budget = ServiceBudget::default();
        budget.stop_time = 2 * CLOSE_TIME;
        budget.never_blocks = true;
        budget
    }

    fn report(&self) -> ServiceReport {
        let mut report = ServiceReport::with_columns(["set", "shards", "owned"]);
        let sets = self.sets();
        for set in &sets {
            let owned = lock(&set.open).len();
            let failed = lock(&set.fitness).failed_count();
            gauge!(OWNED, "set" => set.name.to_string()).set(as_gauge(owned));
            gauge!(FAILED, "set" => set.name.to_string()).set(as_gauge(failed));
            report.rows.push(vec![
                set.name.to_string(),
                set.count.to_string(),
                owned.to_string(),
            ]);
            report.findings.extend(set.finding());
        }
        report
            .checks
            .push(match sets.iter().find_map(|set| set.unready()) {
                Some(reason) => Check::new("shards", false, reason),
                None => Check::new("shards", true, "served"),
            });
        report
    }

    fn hand_over(&self) -> ServiceFuture<'_, Vec<String>> {
        Box::pin(async {
            self.ownerships.stop();
            let late = self.ownerships.finish(CLOSE_TIME).await.into_iter();
            let mut warnings =
                Vec::from_iter(late.map(|name| format!("{name} did not close within {CLOSE_TIME:?}")));
            warnings.extend(self.sets().iter().flat_map(|set| set.take_warnings()));
            warnings
        })
    }
}

/// Number of shards as the value of a gauge.
fn as_gauge(count: usize) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}
