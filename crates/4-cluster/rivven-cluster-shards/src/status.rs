//! [`ShardService`]: shows this node's sets of shards in its status, and closes their last shards at a shutdown.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

use rivven_cluster_runtime::{
    ProblemKind, Service, ServiceBudget, ServiceFinding, ServiceFuture, ServiceReport, context::Context,
};
use rivven_partition::TopicName;
use rivven_transport::{Lifecycle, MethodSpec};
use rivven_types::internal::lock;

/// Time that the shards without a successor get to close at a shutdown.
const CLOSE_TIME: Duration = Duration::from_secs(30);

/// Reason why this node does not serve a set.
#[derive(Debug)]
pub(crate) struct Unserved {
    pub(crate) cause: String,
    pub(crate) remedy: Option<String>,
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
    /// Reason why this node does not serve the set.
    pub(crate) refusal: Mutex<Option<Unserved>>,
    /// Last error of each shard that the program fails to gain.
    pub(crate) failures: Mutex<BTreeMap<u32, String>>,
    /// Description of the last work that a shutdown has cut in this set.
    pub(crate) cut: Mutex<Option<String>>,
}

impl SetStatus {
    fn finding(&self) -> Option<ServiceFinding> {
        let name = &self.name;
        if let Some(refusal) = &*lock(&self.refusal) {
            let cause = format!("this node does not serve the shards {name}: {}", refusal.cause);
            let finding = ServiceFinding::of(ProblemKind::ShardsNotServed, cause);
            return Some(match &refusal.remedy {
                Some(remedy) => finding.with_remedy(remedy),
                None => finding,
            });
        }
        let failures = lock(&self.failures);
        let (number, error) = failures.first_key_value()?;
        let cause = format!(
            "the program fails to gain {} shards of {name}, such as {number}, so their calls fail: {error}",
            failures.len()
        );
        Some(
            ServiceFinding::of(ProblemKind::ShardsNotServed, cause)
                .with_remedy("remove the cause, or drain this node"),
        )
    }
}

/// Sets of shards that this node serves. It becomes a service of the node with the first one.
#[derive(Debug, Default)]
pub(crate) struct ShardService {
    sets: Mutex<Vec<Arc<SetStatus>>>,
    ownerships: Lifecycle,
    /// Methods that the sets serve, by their ids.
    pub(crate) methods: Mutex<BTreeMap<u16, ServedMethod>>,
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
            refusal: Mutex::default(),
            failures: Mutex::default(),
            cut: Mutex::default(),
        });
        sets.push(Arc::clone(&set));
        Ok(set)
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
        for set in lock(&self.sets).iter() {
            let owned = lock(&set.open).len();
            report.rows.push(vec![
                set.name.to_string(),
                set.count.to_string(),
                owned.to_string(),
            ]);
            report.findings.extend(set.finding());
        }
        report
    }

    fn hand_over(&self) -> ServiceFuture<'_, Vec<String>> {
        Box::pin(async {
            self.ownerships.stop();
            let late = self.ownerships.finish(CLOSE_TIME).await.into_iter();
            let mut warnings =
                Vec::from_iter(late.map(|name| format!("{name} did not close within {CLOSE_TIME:?}")));
            warnings.extend(lock(&self.sets).iter().filter_map(|set| lock(&set.cut).take()));
            warnings
        })
    }
}
